//! The clients that need other responses than etcd's. This is the only place that recognizes a client.

use bytes::Bytes;
use http::HeaderMap;
use http::header::USER_AGENT;
use json_gateway::ErrorResponse;

/// A client's deviations from etcd's responses. Other clients must not get these changes: they may reject
/// unknown fields, and a closed connection would hide the reason from them.
#[derive(Clone, Copy, Debug)]
pub struct ClientQuirks {
    /// The client reads errors only from the fields `error` and `grpc_code`, which older gateways sent.
    /// Patroni 3 needs them to know when to log in, and when to retry.
    pub needs_legacy_errors: bool,
    /// The client tries another member only if the connection fails, and never after an error response.
    pub fails_over_only_on_closed_connection: bool,
}

impl ClientQuirks {
    /// Recognizes the client by the headers of its request.
    pub fn of(headers: &HeaderMap) -> Self {
        let agent = headers.get(USER_AGENT);
        let is_patroni = agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Patroni/"));
        ClientQuirks { needs_legacy_errors: is_patroni, fails_over_only_on_closed_connection: is_patroni }
    }

    /// The last line of a stream that ends with `error`.
    pub(crate) fn error_line(self, error: &ErrorResponse) -> Bytes {
        Bytes::from(if self.needs_legacy_errors { error.legacy_line() } else { error.line() })
    }
}
