//! Errors, as JSON and as an HTTP status.

use serde::Serialize;

/// An error response, or the end of a stream with an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ErrorResponse {
    /// The gRPC status code.
    #[serde(skip_serializing_if = "is_zero")]
    pub code: i32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
}

fn is_zero(code: &i32) -> bool {
    *code == 0
}

impl ErrorResponse {
    /// etcd counts nested transactions as operations.
    pub(crate) const TOO_DEEP: &str = "etcdserver: too many operations in txn request";

    /// Whether a request could not be read because it is too large or too deep.
    pub fn is_over_limit(&self) -> bool {
        self.code == 8 || self.message == Self::TOO_DEEP
    }

    pub fn new(code: i32, message: impl Into<String>) -> Self {
        ErrorResponse { code, message: message.into() }
    }

    /// An error with the gRPC code `InvalidArgument`.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        ErrorResponse::new(3, message)
    }

    pub fn http_status(&self) -> u16 {
        http_status(self.code)
    }
}

pub fn http_status(code: i32) -> u16 {
    match code {
        0 => 200,
        1 => 499,
        3 | 9 | 11 => 400,
        4 => 504,
        5 => 404,
        6 | 10 => 409,
        7 => 403,
        8 => 429,
        12 => 501,
        14 => 503,
        16 => 401,
        _ => 500,
    }
}
