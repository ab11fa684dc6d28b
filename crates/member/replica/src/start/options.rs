//! The arguments of a start.

use std::sync::Arc;

use auth::Tokens;
use initial_cluster::Bootstrap;
use metrics::Metrics;
use parking_lot::Mutex;
use tokio::runtime::Handle;

/// The inputs of [`start`](crate::start) besides the configuration.
pub struct StartOptions {
    pub metrics: Arc<Metrics>,
    /// The number of connection runtimes.
    pub runtimes: usize,
    /// The runtime for connections to other members.
    pub peer_runtime: Handle,
    /// The client for small requests to other members.
    pub client: peer::Client,
    /// The TLS settings for connections to other members.
    pub tls: Option<tls::Client>,
    /// The tokens of signed-in users. It is `None` with JWT, whose tokens members need not store.
    pub tokens: Option<Arc<Mutex<Tokens>>>,
    /// The initial cluster, if there is no data yet.
    pub bootstrap: Option<Bootstrap>,
}
