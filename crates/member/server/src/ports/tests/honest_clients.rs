//! The clients that come nearest to the time limits without doing anything wrong. They are served.

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;

use super::simulated::*;
use super::*;

const MBIT: usize = 1_000_000;

#[tokio::test(start_paused = true)]
async fn honest_client_reads_many_values_at_once_over_a_slow_link() {
    for windows in [SMALL_WINDOWS, SHARED_WINDOWS, LARGE_WINDOWS] {
        for (port, path, count, rate) in [
            (PortKind::Grpc, RANGE, 46, MBIT),
            (PortKind::Grpc, SNAPSHOT, 4, MODEM),
            (PortKind::HttpOnly, JSON_RANGE, 16, MODEM),
        ] {
            let client = Http2Client::new(slow(connect(port), rate), windows).await;
            let sizes = join_all((0..count).map(|_| client.call(path, 0))).await;
            assert!(sizes.iter().all(|size| *size > MIB), "{path} {windows:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn honest_client_writes_many_values_at_once_over_a_slow_link() {
    for (port, path) in [(PortKind::Grpc, PUT), (PortKind::Grpc, USER_ADD), (PortKind::HttpOnly, JSON_PUT)] {
        let client = Http2Client::new(slow(connect(port), MODEM), SMALL_WINDOWS).await;
        let sizes = join_all((0..20).map(|_| client.call(path, MIB / 4))).await;
        assert!(sizes.iter().all(|size| *size > 0), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn honest_http1_client_writes_and_reads_over_a_slow_link() {
    // The last request is refused before its body has arrived.
    for (path, status, size) in [(JSON_PUT, 200, 0), (JSON_RANGE, 200, MIB), ("/v3/unknown", 404, 0)] {
        let (mut socket, body) = (slow(connect(PortKind::Grpc), MODEM), request_body(path, MIB));
        socket.write_all(http1_post(path, body.len()).as_bytes()).await.unwrap();
        socket.write_all(&body).await.expect(path);
        let response = read_until_closed(socket).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")) && response.len() > size, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn honest_client_reads_a_backup_with_pauses() {
    let client = Http2Client::new(connect(PortKind::Grpc), SMALL_WINDOWS).await;
    let (mut backup, mut size) = (client.request(SNAPSHOT, 0).await, 0);
    while let Some(data) = backup.data().await.transpose().unwrap() {
        if size / 65_536 != (size + data.len()) / 65_536 {
            sleep(Duration::from_secs(29)).await;
        }
        size += data.len();
        backup.flow_control().release_capacity(data.len()).unwrap();
    }
    assert!(size > 2 * MIB);
}

#[tokio::test(start_paused = true)]
async fn honest_client_pauses_a_stream_of_requests_for_any_time() {
    let client = Http2Client::new(connect(PortKind::Grpc), SHARED_WINDOWS).await;
    let (response, _requests) = client.begin(KEEP_ALIVE, "").await;
    let mut responses = response.await.unwrap().into_body();
    sleep(HOUR).await;
    for _ in 0..100 {
        let data = responses.data().await.unwrap().unwrap();
        responses.flow_control().release_capacity(data.len()).unwrap();
    }
    for port in [PortKind::Grpc, PortKind::HttpOnly] {
        let client = Http2Client::new(connect(port), SHARED_WINDOWS).await;
        let (response, _requests) = client.begin("/v3/watch", "").await;
        assert!(tokio::time::timeout(HOUR, response).await.is_err(), "{port:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn honest_grpc_client_with_a_certificate_connects_long_before_its_first_call() {
    let client = Http2Client::new(connect_with_certificate(PortKind::Grpc), SMALL_WINDOWS).await;
    sleep(HOUR).await;
    assert!(client.call(PUT, 0).await > 0);
}

#[tokio::test(start_paused = true)]
async fn honest_grpc_client_is_idle_after_its_first_call() {
    let client = Http2Client::new(connect(PortKind::Grpc), SMALL_WINDOWS).await;
    for pause in [Duration::from_secs(8), HOUR] {
        sleep(pause).await;
        assert!(client.call(PUT, 0).await > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn honest_client_with_a_certificate_keeps_an_idle_http1_connection() {
    for port in [PortKind::Grpc, PortKind::HttpOnly] {
        let mut socket = connect_with_certificate(port);
        for _ in 0..3 {
            sleep(Duration::from_secs(290)).await;
            socket.write_all(b"GET /livez HTTP/1.1\r\nhost: h\r\n\r\n").await.unwrap();
            let mut response = Vec::with_capacity(1000);
            socket.read_buf(&mut response).await.unwrap();
            assert!(response.ends_with(b"ok\n"), "{port:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn honest_client_has_a_large_token_and_the_headers_of_several_proxies() {
    let token = "t".repeat(60 << 10);
    for port in [PortKind::Grpc, PortKind::HttpOnly] {
        let client = Http2Client::new(connect(port), SMALL_WINDOWS).await;
        let (response, mut body) = client.begin(JSON_PUT, &token).await;
        body.send_data("{}".into(), true).unwrap();
        assert_eq!(response.await.unwrap().status(), 200, "{port:?}");
    }
    let mut socket = connect(PortKind::Grpc);
    let fields = format!("\r\ntoken: {token}{}\r\n\r\n", "\r\nx-forwarded-for: 192.0.2.1".repeat(90));
    let request = http1_post(JSON_PUT, 0).replace("\r\n\r\n", &fields);
    socket.write_all(request.as_bytes()).await.unwrap();
    assert!(read_until_closed(socket).await.starts_with("HTTP/1.1 200"));
}
