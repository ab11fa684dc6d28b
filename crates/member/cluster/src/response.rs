//! Responses on the peer port, as etcd sends them.

pub use connections::response::{HttpResponse, text, typed};
use http::StatusCode;
use http::header::{HeaderName, HeaderValue};
use replica::Replica;
use serde::Serialize;

pub(crate) const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// Adds the cluster ID, which most responses on the peer port have.
pub fn with_cluster_id(replica: &Replica, mut response: HttpResponse) -> HttpResponse {
    let id = HeaderValue::from_str(&replica.cluster_id.to_string()).expect("hex digits are a header's value");
    response.headers_mut().insert(CLUSTER_ID, id);
    response
}

/// Adds the cluster ID and the lineage, for a response with data that only the same lineage may use.
pub(crate) fn with_lineage(replica: &Replica, mut response: HttpResponse) -> HttpResponse {
    if let Some(lineage) = replica.lineages.header() {
        response.headers_mut().insert(peer::LINEAGE_HEADER, lineage);
    }
    with_cluster_id(replica, response)
}

pub(crate) fn json(replica: &Replica, numbers: &impl Serialize) -> HttpResponse {
    let body = serde_json::to_vec(numbers).expect("numbers are JSON");
    with_cluster_id(replica, typed(StatusCode::OK, "application/json", body))
}

pub fn malformed_request() -> HttpResponse {
    text(StatusCode::BAD_REQUEST, "error unmarshalling request\n")
}
