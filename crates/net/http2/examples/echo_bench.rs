//! CPU time of the protocol per call: this crate against crate `h2`.
//!
//! Both servers answer each request with its own bytes, head and trailers as gRPC has them. The requests come
//! from memory, as the system calls for a socket would cost more than what is compared. On a virtual x86-64
//! core, a small call costs 0.6 µs here and 4.3 µs with `h2`.
//!
//! ```console
//! $ cargo run --release -p http2 --example echo_bench
//! ```

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::BytesMut;
use http::{HeaderMap, HeaderValue, Response};
use http2::{Connection, Event, FrameLimits, Settings, Trailers};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

const CALLS: usize = 1_000_000;
/// Number of requests that arrive together.
const BATCH: usize = 20;
const MESSAGE: &[u8] = &[7; 100];

/// A client's side of a connection, which sends its requests whatever the server answers.
struct Client {
    unsent: BytesMut,
    calls: usize,
    /// Bytes of responses that must arrive before the next batch is sent.
    awaited: usize,
    reader: Option<Waker>,
    received: usize,
}

impl Client {
    fn new() -> Client {
        let mut unsent = BytesMut::from(&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..]);
        push_frame(&mut unsent, 4, 0, 0, &[]);
        push_frame(&mut unsent, 8, 0, 0, &0x7000_0000_u32.to_be_bytes());
        Client { unsent, calls: 0, awaited: 0, reader: None, received: 0 }
    }

    fn push_call(&mut self) {
        let stream = self.calls as u32 * 2 + 1;
        // `:method: POST` and `:scheme: http`, then five fields that the first request adds to the dynamic
        // table.
        let mut block = vec![0x83, 0x86];
        if self.calls == 0 {
            for (name, value) in [
                (&[0x44][..], "/etcdserverpb.KV/Range"),
                (&[0x41], "localhost"),
                (&[0x5f], "application/grpc"),
                (b"\x40\x02te", "trailers"),
                (&[0x7a], "bench"),
            ] {
                block.extend_from_slice(name);
                block.push(value.len() as u8);
                block.extend_from_slice(value.as_bytes());
            }
        } else {
            block.extend_from_slice(&[0xc2, 0xc1, 0xc0, 0xbf, 0xbe]);
        }
        push_frame(&mut self.unsent, 1, 0x4, stream, &block);
        push_frame(&mut self.unsent, 0, 0x1, stream, MESSAGE);
        self.calls += 1;
        self.awaited += MESSAGE.len();
    }
}

fn push_frame(out: &mut BytesMut, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    out.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
}

impl AsyncRead for Client {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unsent.is_empty() {
            if self.awaited > 0 {
                self.reader = Some(context.waker().clone());
                return Poll::Pending;
            }
            for _ in 0..BATCH.min(CALLS - self.calls) {
                self.push_call();
            }
        }
        let count = self.unsent.len().min(out.remaining());
        out.put_slice(&self.unsent.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Client {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.received += data.len();
        self.awaited = self.awaited.saturating_sub(data.len());
        if self.awaited == 0
            && let Some(reader) = self.reader.take()
        {
            reader.wake();
        }
        Poll::Ready(Ok(data.len()))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let client = self.get_mut();
        let mut count = 0;
        for slice in slices {
            count += ready!(Pin::new(&mut *client).poll_write(context, slice))?;
        }
        Poll::Ready(Ok(count))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

async fn serve_http2(socket: &mut Client) {
    let mut connection = Connection::new(Settings {
        streams_max: 1000,
        stream_window: 1 << 20,
        connection_window: 1 << 20,
        header_bytes_max: 16 << 10,
        frame_limits: FrameLimits { burst: 1 << 20, per_sec: 1 << 20, ping_interval_min: None },
    });
    let mut unread = Vec::with_capacity(64 << 10);
    while socket.read_buf(&mut unread).await.is_ok_and(|count| count > 0) {
        let mut input = &unread[..];
        while let Some(event) =
            connection.receive(&mut input, Duration::ZERO).expect("the client follows the protocol")
        {
            match event {
                Event::Request { stream, .. } => connection.set_tag(stream, 0),
                Event::Data { stream, data, .. } if !data.is_empty() => {
                    connection.release(stream, data.len());
                    connection.send_head(stream, false, |block| {
                        block.status(200);
                        block.fixed("content-type", "application/grpc");
                    });
                    connection.send_message(stream, data.len(), |out| out.extend_from_slice(data));
                    connection.finish(stream, Some(Trailers::Fixed(&[("grpc-status", "0")])));
                }
                Event::Data { .. } | Event::Reset { .. } => {}
            }
        }
        let read = unread.len() - input.len();
        unread.drain(..read);
        while connection.refill_output() || !connection.output().is_empty() {
            let mut slices = [IoSlice::new(&[]); 8];
            let count = connection.output().slices(&mut slices);
            let written = socket.write_vectored(&slices[..count]).await.expect("the client reads");
            connection.output().advance(written);
        }
    }
}

/// One task for the connection, and the calls handled in it, which is the least that crate `h2` needs.
async fn serve_h2(socket: &mut Client) {
    let mut connection = h2::server::handshake(socket).await.expect("the client follows the protocol");
    while let Some(call) = connection.accept().await {
        let (request, mut respond) = call.expect("the client follows the protocol");
        tokio::spawn(async move {
            let mut body = request.into_body();
            let mut received = BytesMut::new();
            while let Some(Ok(data)) = body.data().await {
                received.extend_from_slice(&data);
                let _ = body.flow_control().release_capacity(data.len());
            }
            let head = Response::builder().header("content-type", "application/grpc").body(());
            let mut response =
                respond.send_response(head.expect("a valid head"), false).expect("an open stream");
            let _ = response.send_data(received.freeze(), false);
            let trailers = HeaderMap::from_iter([(
                http::HeaderName::from_static("grpc-status"),
                HeaderValue::from_static("0"),
            )]);
            let _ = response.send_trailers(trailers);
        });
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    for name in ["h2", "http2", "h2", "http2"] {
        let mut client = Client::new();
        let before = cpu_time();
        match name {
            "h2" => serve_h2(&mut client).await,
            _ => serve_http2(&mut client).await,
        }
        let took = cpu_time() - before;
        assert!(client.received > CALLS * MESSAGE.len(), "each call was answered");
        println!("{name}: {:.2} µs per call", took.as_secs_f64() * 1e6 / CALLS as f64);
    }
}
