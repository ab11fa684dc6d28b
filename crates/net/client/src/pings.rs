//! The interval between pings, which adapts to a server's `--grpc-keepalive-min-time`.
//!
//! A server does not announce that limit. It closes a connection that keeps pinging too often, and the client
//! then doubles its interval for new connections, as gRPC's clients do.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::info;

use crate::config::KEEP_ALIVE_INTERVAL;

/// The interval for new connections. Clones share it.
#[derive(Clone)]
pub(crate) struct PingInterval(Arc<Mutex<Duration>>);

/// The interval is not raised beyond this, so that no server can make it overflow.
const RAISED_MAX: Duration = Duration::from_hours(24);

impl PingInterval {
    pub(crate) fn new(configured: Duration) -> Self {
        PingInterval(Arc::new(Mutex::new(configured.max(KEEP_ALIVE_INTERVAL))))
    }

    pub(crate) fn get(&self) -> Duration {
        *self.0.lock()
    }

    /// Raises the interval to twice the one that a server has refused.
    pub(crate) fn back_off(&self, refused: Duration) {
        let mut interval = self.0.lock();
        *interval = refused.saturating_mul(2).min(RAISED_MAX).max(*interval);
        info!(interval = ?*interval, "the server asks for fewer pings");
    }
}

/// Whether a connection has ended because of its pings. Crate `h2` has a GOAWAY frame's data only as text.
pub(crate) fn is_too_many_pings(cause: &str) -> bool {
    cause.contains("too_many_pings")
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, copy, sink};
    use tokio::net::TcpListener;

    use crate::{Config, HttpProxy, dialer, endpoints};

    const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
    /// A GOAWAY frame with the code ENHANCE_YOUR_CALM, up to its 14 bytes of data.
    const GO_AWAY: &[u8] = b"\0\0\x16\x07\0\0\0\0\0\0\0\0\0\0\0\0\x0b";

    #[tokio::test]
    async fn ping_interval_doubles_when_a_server_refuses_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let endpoint = endpoints([address.as_str()], false).unwrap().remove(0);
        let dialer = dialer(HttpProxy::default(), None, &Config::default(), &[]).unwrap();

        for (data, secs) in [("too_many_calls", 10), ("too_many_pings", 20), ("too_many_pings", 40)] {
            let accept = async {
                let (mut socket, _) = listener.accept().await.unwrap();
                socket.write_all(SETTINGS).await.unwrap();
                socket
            };
            let (connection, mut socket) = tokio::join!(dialer.dial(&endpoint, drop), accept);
            let connection = connection.unwrap();

            socket.write_all(&[GO_AWAY, data.as_bytes()].concat()).await.unwrap();
            copy(&mut socket, &mut sink()).await.unwrap();
            let cause = connection.ended.await.unwrap();
            assert_eq!(dialer.ping_interval.as_ref().unwrap().get().as_secs(), secs, "{cause}");
        }
    }
}
