//! The checks of a member's ports, for those of `etcd grpc-proxy`.

use std::time::Duration;

use http2::FrameLimits;
use logging::Limit;
use proxy::grpc_proxy::{Config, PortLimits, run_with_limits};
use testkit::Server;
use testkit::limits::{
    Port, address_leaves_a_connection_for_others, incomplete_handshakes_are_closed, resets_of_streams,
    third_stream_is_refused,
};
use testkit::ports::Ports;
use testkit::raw_http2::{
    DATA, END_STREAM, HEADERS, PING, PUT, RST_STREAM, RawClient, frame, frames, request,
};
use testkit::tools::ours;
use tokio::sync::oneshot;

use crate::grpc_proxy::config;

/// Replaces a timeout whose expiry a test waits for.
const SHORT: Duration = Duration::from_millis(100);

/// Starts a proxy, and runs `check` with its ports for clients and for metrics.
async fn with_changed_proxy(
    change_config: impl FnOnce(&mut Config),
    change_limits: fn(&mut PortLimits),
    check: fn([Port<'_>; 2]),
) {
    let server = Server::start(ours(), &[]).await.unwrap();
    let mut config = config(&server);
    change_config(&mut config);
    let addresses = [config.listen.clone(), format!("127.0.0.1:{}", Ports::next())];
    let scheme = if config.tls.is_some() { "https" } else { "http" };
    config.listen_metrics = Some(format!("{scheme}://{}", addresses[1]));
    let mut limits = PortLimits::new(&config);
    change_limits(&mut limits);
    let burst = limits.connection.frame_limits.burst;
    let (ready, listens) = oneshot::channel();
    let proxy = run_with_limits(config, limits, Box::new(move || ready.send(()).unwrap()));
    tokio::spawn(async { proxy.await.unwrap() });
    listens.await.unwrap();
    let run = move || check(addresses.each_ref().map(|address| Port { address, burst }));
    tokio::task::spawn_blocking(run).await.unwrap();
}

async fn with_proxy(streams_max: Option<u32>, check: fn([Port<'_>; 2])) {
    with_changed_proxy(|config| config.streams_max = streams_max, |_| (), check).await;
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
    with_proxy(Some(100), |[port, _]| assert_eq!(resets_of_streams(port.address, 5000), 4900)).await;
}

#[tokio::test]
async fn grpc_proxy_leaves_connections_for_other_addresses() {
    with_changed_proxy(
        |_| (),
        |limits| limits.connections_max = 4,
        |ports| {
            for port in ports {
                address_leaves_a_connection_for_others(port.address);
            }
        },
    )
    .await;
    assert!(Limit::was_logged("connections from one address"));
}

#[tokio::test]
async fn grpc_proxy_ends_incomplete_handshakes() {
    let dir = tempfile::tempdir().unwrap();
    let settings = tls::Settings {
        identity: Some(tls::self_signed(dir.path(), &["localhost".to_owned()], 1).unwrap()),
        ..tls::Settings::default()
    };
    with_changed_proxy(
        |config| config.tls = Some(settings),
        |limits| limits.connection.handshake_timeout = SHORT,
        |ports| {
            for port in ports {
                incomplete_handshakes_are_closed(port.address);
            }
        },
    )
    .await;
    assert!(Limit::was_logged("TLS handshake"));
}

#[tokio::test]
async fn grpc_proxy_closes_a_connection_that_resets_served_streams() {
    with_changed_proxy(
        |_| (),
        |limits| {
            limits.connection.frame_limits = FrameLimits { burst: 100, per_sec: 0, ping_interval_min: None };
        },
        |[port, _]| port.resets_of_served_streams_close_the_connection(),
    )
    .await;
}

#[tokio::test]
async fn grpc_proxy_ends_stalled_calls_and_keeps_their_connection() {
    with_changed_proxy(
        |_| (),
        |limits| limits.connection.stall_timeout = SHORT,
        |[port, _]| {
            // The initial window of each stream is 0, so the body of a response can't be sent.
            let mut client = RawClient::with_settings(port.address, &[0, 4, 0, 0, 0, 0]);
            client.send(&request(1, 0, PUT));
            assert!(frames(&mut client).any(|sent| sent == (HEADERS, 1)));
            assert!(Limit::was_logged("a request that makes no progress"));

            let put_of_key_k = frame(DATA, END_STREAM, 3, b"\0\0\0\0\x03\x0a\x01k");
            client.send(&[request(3, 0, PUT), put_of_key_k].concat());
            assert!(frames(&mut client).any(|sent| sent == (RST_STREAM, 3)));

            client.send(&frame(PING, 0, 0, &[0; 8]));
            assert!(frames(&mut client).any(|(kind, _)| kind == PING));
        },
    )
    .await;
}
