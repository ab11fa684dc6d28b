//! HTTP responses as etcd sends them.

pub use connections::response::{HttpResponse, text, typed};
use http::header::{HeaderName, HeaderValue};
use types::ClusterId;

/// Adds the cluster ID, which most responses on the peer port have.
pub fn with_cluster_id(mut response: HttpResponse, cluster_id: ClusterId) -> HttpResponse {
    let id = HeaderValue::from_str(&cluster_id.to_string()).expect("hex digits are a header's value");
    response.headers_mut().insert(CLUSTER_ID, id);
    response
}

/// The header with the ID of the cluster.
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
