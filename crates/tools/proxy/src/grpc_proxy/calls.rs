//! Helpers for calls that the proxy makes to the cluster on behalf of a caller.

use client::{Client, Error};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Response, Status};

/// Returns a client that acts for the caller of `request`.
pub(crate) fn for_call<T>(client: &Client, request: &Request<T>) -> Client {
    for_caller(client, token(request), requires_leader(request))
}

/// Returns a client that sends a caller's token. Without a quorum, its calls fail soon, so that the caller
/// can try another proxy.
pub(crate) fn for_caller(client: &Client, token: Option<AsciiMetadataValue>, needs_leader: bool) -> Client {
    let client = client.on_behalf_of(token).trying_each_endpoint_once();
    if needs_leader { client.requiring_leader() } else { client }
}

pub(crate) fn token<T>(request: &Request<T>) -> Option<AsciiMetadataValue> {
    let metadata = request.metadata();
    metadata.get("token").or_else(|| metadata.get("authorization")).cloned()
}

/// Whether the caller has set `hasleader`, to get an error instead of waiting when the member has no leader.
pub(crate) fn requires_leader<T>(request: &Request<T>) -> bool {
    let value = request.metadata().get("hasleader");
    value.is_some_and(|value| value == "true")
}

pub(crate) fn response<T>(response: Result<T, Error>) -> Result<Response<T>, Status> {
    response.map(Response::new).map_err(status)
}

/// Converts an error to the status for the caller. Errors from the cluster keep their code and text. Most
/// others become `Unavailable`, because they mean that the cluster can't be reached.
pub(crate) fn status(error: Error) -> Status {
    match error {
        Error::Server { code, message } => Status::new(code, message),
        error @ Error::Compacted { .. } => Status::out_of_range(error.to_string()),
        error @ Error::TooLarge { .. } => Status::resource_exhausted(error.to_string()),
        error => Status::unavailable(error.to_string()),
    }
}
