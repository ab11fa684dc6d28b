//! Connections and timeouts for gRPC calls.

use std::net::SocketAddr;
use std::time::Duration;

use ::http::uri::PathAndQuery;
use prost::Message;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A channel that connects when it is first used, and again after the connection is lost.
pub fn channel(address: SocketAddr) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let endpoint = endpoint.expect("an address makes a URL");
    endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy()
}

/// Waits for the response to a call. After `CALL_TIMEOUT`, returns `DeadlineExceeded`.
pub async fn with_timeout<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    match timeout(CALL_TIMEOUT, call).await {
        Ok(response) => response.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("no answer comes")),
    }
}

/// Calls the method with this path. The clients of crate `grpc` would make this crate, and with it most
/// test programs, depend on the product's store and watches.
pub(crate) async fn unary<T: Message + 'static, R: Message + Default + 'static>(
    channel: Channel,
    path: &'static str,
    request: Request<T>,
) -> Result<Response<R>, Status> {
    let mut client = Grpc::new(channel);
    client.ready().await.map_err(|error| Status::unknown(format!("the channel is not ready: {error}")))?;
    client.unary(request, PathAndQuery::from_static(path), ProstCodec::default()).await
}
