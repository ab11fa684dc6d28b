//! HTTP/2 clients of `etcd grpc-proxy` whose `:authority` is no host name.

use http2::frame::{FrameHead, HEAD_BYTES, PAYLOAD_MAX, flag, kind};
use http2::{Decoder, Encoder, PREFACE};
use prost::Message;
use proto::etcdserverpb::StatusRequest;
use testkit::Server;
use testkit::tools::ours;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::grpc_proxy::{config, put, start};

struct RawClient {
    socket: TcpStream,
    encoder: Encoder,
    decoder: Decoder,
    stream: u32,
}

impl RawClient {
    async fn connect(address: &str) -> Self {
        let mut socket = TcpStream::connect(address).await.unwrap();
        let settings = FrameHead::bytes(0, kind::SETTINGS, 0, 0);
        socket.write_all(&[&PREFACE[..], &settings].concat()).await.unwrap();
        RawClient { socket, encoder: Encoder::default(), decoder: Decoder::default(), stream: 1 }
    }

    /// Makes a call with a header of `extra_bytes`. Returns its `grpc-status`, or `None` if it is not served.
    /// From the second call on, the authority is a reference to the table of headers.
    async fn call(
        &mut self,
        authority: &'static str,
        path: &'static str,
        message: &[u8],
        extra_bytes: usize,
    ) -> Option<String> {
        let stream = self.stream;
        self.stream += 2;
        let mut bytes = Vec::new();
        let mut block = self.encoder.block(&mut bytes);
        block.fixed(":method", "POST");
        block.fixed(":scheme", "http");
        block.fixed(":path", path);
        block.fixed(":authority", authority);
        block.fixed("content-type", "application/grpc");
        block.field(b"x-extra", &vec![b'x'; extra_bytes]);
        let frame = |kind, flags, payload: &[u8]| {
            [&FrameHead::bytes(payload.len(), kind, flags, stream), payload].concat()
        };
        let (mut frames, count) = (Vec::new(), bytes.len().div_ceil(PAYLOAD_MAX));
        for (number, payload) in (1..).zip(bytes.chunks(PAYLOAD_MAX)) {
            let kind = if number == 1 { kind::HEADERS } else { kind::CONTINUATION };
            frames.extend(frame(kind, if number == count { flag::END_HEADERS } else { 0 }, payload));
        }
        let body = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        frames.extend(frame(kind::DATA, flag::END_STREAM, &body));
        self.socket.write_all(&frames).await.ok()?;
        self.status().await
    }

    async fn status(&mut self) -> Option<String> {
        loop {
            let mut head = [0; HEAD_BYTES];
            self.socket.read_exact(&mut head).await.ok()?;
            let head = FrameHead::parse(&head);
            let mut payload = vec![0; head.length];
            self.socket.read_exact(&mut payload).await.ok()?;
            let mut status = None;
            match head.kind {
                kind::RST_STREAM | kind::GOAWAY => return None,
                kind::HEADERS => {
                    let decoded = self.decoder.decode(&payload, |field| {
                        if field.name == "grpc-status" {
                            status = Some(String::from_utf8_lossy(&field.value).into_owned());
                        }
                    });
                    decoded.unwrap();
                    if head.has(flag::END_STREAM) {
                        return status;
                    }
                }
                _ => {}
            }
        }
    }
}

#[tokio::test]
async fn grpc_proxy_serves_clients_with_any_authority_and_large_headers() {
    const PUT: &str = "/etcdserverpb.KV/Put";
    /// The proxy forwards this call unchanged.
    const STATUS: &str = "/etcdserverpb.Maintenance/Status";
    let server = Server::start(ours(), &[]).await.unwrap();
    let proxy = start(config(&server)).await;
    let (put, status) = (put("k", "v").encode_to_vec(), StatusRequest {}.encode_to_vec());
    for authority in ["h:1", "", "#initially=[127.0.0.1:2379]", "services/etcd"] {
        let mut client = RawClient::connect(&proxy.endpoints()[0].replace("http://", "")).await;
        for (path, message, extra_bytes) in
            [(PUT, &put, 0), (STATUS, &status, 0), (PUT, &put, 60 << 10), (PUT, &put, 0)]
        {
            let code = client.call(authority, path, message, extra_bytes).await;
            assert_eq!(code.as_deref(), Some("0"), "{authority:?} {path} {extra_bytes}");
        }
        assert_eq!(client.call(authority, PUT, &put, 70 << 10).await, None, "{authority:?}");
    }
}
