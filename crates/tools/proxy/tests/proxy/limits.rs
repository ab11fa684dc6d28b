//! The checks of a member's ports, for those of `etcd grpc-proxy`.

use http2::FrameLimits;
use testkit::limits::{Port, resets_of_streams, third_stream_is_refused};
use testkit::ports::Ports;
use testkit::server::Server;
use testkit::tools::ours;

use crate::grpc_proxy::{config, start};

/// Starts a proxy, and runs `check` with its ports for clients and for metrics.
async fn with_proxy(streams_max: Option<u32>, check: fn([Port<'_>; 2])) {
    let server = Server::start(ours(), &[]).await.unwrap();
    let mut config = config(&server);
    let addresses = [config.listen.clone(), format!("127.0.0.1:{}", Ports::next())];
    config.listen_metrics = Some(format!("http://{}", addresses[1]));
    config.streams_max = streams_max;
    start(config).await;
    let burst = FrameLimits::usual(None).burst;
    let run = move || check(addresses.each_ref().map(|address| Port { address, burst }));
    tokio::task::spawn_blocking(run).await.unwrap();
}

#[tokio::test]
async fn grpc_proxy_closes_connections_that_exceed_limits() {
    with_proxy(None, |ports| {
        for port in &ports {
            port.rapid_resets_close_the_connection();
            port.endless_headers_close_the_connection();
            port.header_bomb_closes_the_connection();
            port.idle_frame_flood_closes_the_connection();
        }
        ports[0].empty_data_flood_closes_the_connection();
    })
    .await;
}

#[tokio::test]
async fn grpc_proxy_serves_honest_clients_near_its_limits() {
    with_proxy(None, |ports| {
        for port in &ports {
            port.is_usable_after_cancelling(16_384);
            port.windows_may_be_returned_in_small_steps();
            port.malformed_requests_are_reset_alone();
            port.http1_response_arrives_while_client_still_sends_body();
            port.stream_is_not_reset_while_client_still_sends_body();
        }
    })
    .await;
}

#[tokio::test]
async fn grpc_proxy_refuses_streams_above_its_limit() {
    with_proxy(Some(2), |[port, _]| third_stream_is_refused(port.address)).await;
    with_proxy(Some(100), |[port, _]| {
        assert_eq!(resets_of_streams(port.address, 5000), 4900)
    })
    .await;
}
