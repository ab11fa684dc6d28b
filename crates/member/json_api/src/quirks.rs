//! The clients that need other responses than etcd's. This is the only place that recognizes a client.

use http::HeaderMap;
use http::header::USER_AGENT;

/// A client's deviations from etcd's responses. Other clients must not get these changes: they may reject
/// unknown fields, and a closed connection would hide the reason from them.
#[derive(Clone, Copy, Debug)]
pub struct ClientQuirks {
    /// The client reads the text of an error only from the field `error`, which older gateways sent. Patroni
    /// 3 needs that text to know when to log in.
    pub needs_error_field: bool,
    /// The client tries another member only if the connection fails, and never after an error response.
    pub fails_over_only_on_closed_connection: bool,
}

impl ClientQuirks {
    /// Recognizes the client by the headers of its request.
    pub fn of(headers: &HeaderMap) -> Self {
        let agent = headers.get(USER_AGENT);
        let is_patroni = agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Patroni/"));
        ClientQuirks { needs_error_field: is_patroni, fails_over_only_on_closed_connection: is_patroni }
    }
}
