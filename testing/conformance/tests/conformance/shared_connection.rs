//! A proxy carries the calls of many clients on one connection, and so comes nearest to the limits on
//! requests, watchers and backups. It is served.

use conformance::trial::{Trial, TrialResult};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use grpc::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{PutRequest, RangeRequest, SnapshotRequest, WatchCreateRequest, WatchRequest};
use testkit::Server;
use testkit::tools::Tools;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::new("honest_proxy_writes_and_reads_many_of_the_largest_values", async |tools| {
            with_channel(tools, largest_values).await
        }),
        Trial::new("honest_proxy_has_all_watchers_on_one_stream", async |tools| {
            with_channel(tools, watchers).await
        }),
        Trial::new("honest_proxy_requests_more_backups_than_there_are_threads", async |tools| {
            with_channel(tools, backups).await
        }),
    ]
}

async fn with_channel(tools: &Tools, work: impl AsyncFn(Channel) -> TrialResult) -> TrialResult {
    let server = Server::start(&tools.ours, &[]).await?;
    let endpoint = Endpoint::from_shared(format!("http://{}", server.address()));
    // With a smaller window, this client's own library would close the connection because of many small
    // frames.
    let endpoint = endpoint.expect("an address makes a URL").initial_connection_window_size(1 << 30);
    work(endpoint.connect_lazy()).await
}

/// Nearly `--max-request-bytes`.
const VALUE_BYTES: usize = (1536 << 10) - 100;

async fn put(channel: &Channel, value_bytes: usize) -> Result<(), Status> {
    let put = PutRequest { key: "k".into(), value: vec![b'v'; value_bytes].into(), ..PutRequest::default() };
    KvClient::new(channel.clone()).put(put).await.map(drop)
}

/// The writes are more than the window of the connection, and the reads more than a caller's memory for
/// responses.
async fn largest_values(channel: Channel) -> TrialResult {
    try_join_all((0..16).map(|_| put(&channel, VALUE_BYTES))).await?;
    let get = async |_| {
        let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
        let found = KvClient::new(channel.clone()).range(range).await?;
        Ok::<_, Status>(found.into_inner().kvs[0].value.len())
    };
    assert_eq!(try_join_all((0..100).map(get)).await?, [VALUE_BYTES; 100]);
    Ok(())
}

/// One event for all of them is far more than the responses that may be pending on a stream.
async fn watchers(channel: Channel) -> TrialResult {
    const WATCHERS: usize = 100_000;
    let create = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "k".into(),
            ..WatchCreateRequest::default()
        })),
    };
    let requests = stream::repeat(create).take(WATCHERS).chain(stream::pending());
    let mut responses = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
    for _ in 0..WATCHERS {
        let response = responses.message().await?.unwrap_or_default();
        assert!(response.created && !response.canceled, "{response:?}");
    }
    put(&channel, 1).await?;
    for _ in 0..WATCHERS {
        assert_eq!(responses.message().await?.unwrap_or_default().events.len(), 1);
    }
    Ok(())
}

async fn backups(channel: Channel) -> TrialResult {
    put(&channel, VALUE_BYTES).await?;
    let backup = async |_| {
        let pieces = MaintenanceClient::new(channel.clone()).snapshot(SnapshotRequest {}).await?;
        pieces.into_inner().try_fold(0, async |size, piece| Ok(size + piece.blob.len())).await
    };
    let sizes = try_join_all((0..40).map(backup)).await?;
    assert!(sizes.iter().all(|size| *size > VALUE_BYTES), "{sizes:?}");
    Ok(())
}
