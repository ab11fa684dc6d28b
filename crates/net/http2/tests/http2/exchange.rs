//! Whole exchanges with crate `h2` as the client: random requests at the same time, over pipes of random
//! size.

use std::collections::HashMap;
use std::io::IoSlice;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request};
use http2::{Connection, Event, FrameLimits, Settings, StreamId, Trailers};
use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

pub(crate) const SETTINGS: Settings = Settings {
    streams_max: 100,
    stream_window: 100_000,
    connection_window: 200_000,
    header_bytes_max: 16 << 10,
    frame_limits: FrameLimits { burst: 10_000, per_sec: 1000, ping_interval_min: None },
};

/// Serves requests for `/N`: the response has what was received, and N bytes more.
async fn serve(mut socket: DuplexStream) {
    let mut connection = Connection::new(SETTINGS);
    let mut requests: HashMap<usize, (StreamId, usize, Vec<u8>)> = HashMap::new();
    let mut unread = Vec::new();
    loop {
        while connection.refill_output() || !connection.output().is_empty() {
            let mut slices = [IoSlice::new(&[]); 8];
            let count = connection.output().slices(&mut slices);
            match socket.write_vectored(&slices[..count]).await {
                Ok(written) => connection.output().advance(written),
                Err(_) => return,
            }
        }
        assert!(connection.unsent_bytes() == 0 || !connection.is_finished());
        if connection.is_finished() || socket.read_buf(&mut unread).await.unwrap_or(0) == 0 {
            return;
        }
        let mut input = &unread[..];
        while let Some(event) = connection.receive(&mut input, Duration::ZERO).expect("h2 keeps the rules") {
            let (done, is_end) = match event {
                Event::Request { stream, head, is_end } => {
                    let more = std::str::from_utf8(&head.path[1..]).unwrap().parse().unwrap();
                    requests.insert(stream as usize, (stream, more, Vec::new()));
                    connection.set_tag(stream, stream as usize);
                    (stream as usize, is_end)
                }
                Event::Data { stream, tag, data, is_end } => {
                    requests.get_mut(&tag).unwrap().2.extend_from_slice(data);
                    connection.release(stream, data.len());
                    (tag, is_end)
                }
                Event::Reset { tag } => {
                    requests.remove(&tag);
                    continue;
                }
            };
            if is_end && let Some((id, more, received)) = requests.remove(&done) {
                connection.send_head(id, false, |block| {
                    block.status(200);
                    block.fixed("content-type", "application/grpc");
                });
                connection.send_message(id, received.len(), |out| out.extend_from_slice(&received));
                connection.send_data(id, vec![b'x'; more].into());
                connection.finish(id, Some(Trailers::Fixed(&[("grpc-status", "0")])));
            }
        }
        let read = unread.len() - input.len();
        unread.drain(..read);
    }
}

async fn call(mut client: h2::client::SendRequest<Bytes>, sent: usize, more: usize) {
    let request = Request::builder()
        .method(Method::POST)
        .uri(format!("http://localhost/{more}"))
        .header("user-agent", "test")
        .header("sent", sent.to_string());
    let (response, mut body) = client.send_request(request.body(()).unwrap(), false).unwrap();
    let sending = async {
        let mut left = Bytes::from(vec![b's'; sent]);
        while !left.is_empty() {
            body.reserve_capacity(left.len());
            let capacity = std::future::poll_fn(|context| body.poll_capacity(context)).await;
            let piece = left.split_to(capacity.unwrap().unwrap().min(left.len()));
            body.send_data(piece, false).unwrap();
        }
        body.send_data(Bytes::new(), true).unwrap();
    };
    let receiving = async {
        let mut body = response.await.unwrap().into_body();
        let mut received = Vec::new();
        while let Some(data) = body.data().await {
            let data = data.unwrap();
            body.flow_control().release_capacity(data.len()).unwrap();
            received.extend_from_slice(&data);
        }
        let trailers: HeaderMap = body.trailers().await.unwrap().unwrap();
        assert_eq!(trailers["grpc-status"], "0");
        assert_eq!(received.len(), sent + more);
        assert!(received[..sent].iter().all(|byte| *byte == b's'));
        assert!(received[sent..].iter().all(|byte| *byte == b'x'));
    };
    tokio::join!(sending, receiving);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn requests_of_any_size_are_answered_whole_whatever_the_windows(
        calls in prop::collection::vec((0usize..300_000, 0usize..300_000), 1..12),
        pipe in 1usize..100_000,
        window in 65_535u32..1_000_000,
        frame in 16_384u32..100_000,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let (near, far) = tokio::io::duplex(pipe);
            let server = tokio::spawn(serve(far));
            let mut builder = h2::client::Builder::new();
            builder.initial_window_size(window).initial_connection_window_size(window).max_frame_size(frame);
            let (client, connection) = builder.handshake::<_, Bytes>(near).await.unwrap();
            let connection = tokio::spawn(connection);
            let calls = calls.into_iter().map(|(sent, more)| {
                let client = client.clone();
                tokio::spawn(async move { call(client.ready().await.unwrap(), sent, more).await })
            });
            for call in calls.collect::<Vec<_>>() {
                call.await.unwrap();
            }
            drop(client);
            connection.await.unwrap().unwrap();
            server.await.unwrap();
        });
    }
}
