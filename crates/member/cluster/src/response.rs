//! HTTP responses as etcd sends them.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};
use types::ClusterId;

/// A response whose body is in memory.
pub type HttpResponse = Response<Bytes>;

pub fn typed(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// A text response. The header `nosniff` stops browsers from treating it as another content type.
pub fn text(status: StatusCode, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = typed(status, PLAIN, body);
    response
        .headers_mut()
        .insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Adds the cluster ID, which most responses on the peer port have.
pub fn with_cluster_id(mut response: HttpResponse, cluster_id: ClusterId) -> HttpResponse {
    let id = HeaderValue::from_str(&cluster_id.to_string()).expect("hex digits are a header's value");
    response.headers_mut().insert(CLUSTER_ID, id);
    response
}

/// The header with the ID of the cluster.
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

pub const PLAIN: &str = "text/plain; charset=utf-8";
