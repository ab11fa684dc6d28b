//! Rows of a member's report at `/keelson/insight`. The server writes them, and `etcdctl top` reads and prints them.
//!
//! Every field may be missing, because the member may run another release.

use serde::{Deserialize, Serialize};

/// The load from one user at one address.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct CallerRate {
    pub user: String,
    /// The common name of the client's certificate.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub certificate: String,
    pub address: String,
    pub per_sec: f64,
    pub bytes_per_sec: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct SlowRequest {
    /// When it ended, as in RFC 3339.
    pub time: String,
    pub method: String,
    /// The first key of the request.
    pub key: String,
    pub took_secs: f64,
    pub user: String,
    /// The common name of the client's certificate.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub certificate: String,
    pub address: String,
}
