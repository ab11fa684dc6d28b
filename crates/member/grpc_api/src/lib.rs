//! The gRPC services of the client port. A handler checks the request, converts it, passes it to the replica,
//! and converts the result.

mod auth;
mod cluster;
pub mod direct;
mod election;
mod encode;
mod health;
mod job_progress;
mod kv;
mod lease;
mod lock;
mod lock_steps;
mod maintenance;
mod past;
mod repair;
mod require_leader;
mod services;
mod watch;

use std::error::Error;

use proto::etcdserverpb::ResponseHeader;
use tonic::{Code, Status};
use types::ErrorKind;

use crate::node::Node;
use replica::pending::Done;

pub use auth::Auth;
pub use cluster::{Cluster, promote_here};
pub use election::Election;
pub use health::Health;
pub use job_progress::JobProgress;
pub use kv::Kv;
pub use lease::Leases;
pub use lock::Lock;
pub use maintenance::Maintenance;
pub use past::Past;
pub use repair::Repair;
pub use services::Services;
pub use watch::Watches;

/// Converts an error to a gRPC status.
pub fn status(error: ErrorKind) -> Status {
    let (code, text) = error.parts();
    Status::new(Code::from(code as i32), text)
}

/// Adds the cluster ID, member ID and term to a header that has only a revision.
fn complete_header(header: &mut Option<ResponseHeader>, node: &Node) {
    let revision = header.as_ref().map_or(0, |header| header.revision);
    *header = Some(node.header(revision));
}

/// Counts a stream that failed because of an invalid request. If the client has disconnected, the error has a
/// transport error as its source and is not counted.
fn count_failure(node: &Node, api: &str, error: &Status) {
    if error.source().is_none() {
        let failures = &node.metrics.network_server_stream_failures_total;
        failures.with(&["receive", api]).inc();
        let what = api.replace('-', " ");
        tracing::warn!(error = %error, "failed to receive {what} request from gRPC stream");
    }
}

/// Runs work that may wait for the disk in the blocking thread pool.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tasks::run_blocking(work)
        .await
        .map_err(|_| status(ErrorKind::Stopped))
}

/// The outcome has another type than the request. This is a bug, but must not stop the server.
fn unexpected_outcome(done: Done) -> Status {
    Status::internal(format!("keelson: unexpected result type: {:?}", done.outcome))
}
