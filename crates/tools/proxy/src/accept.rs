//! Accepts the connections of the gateway, up to a limit.

use std::sync::Arc;
use std::time::Duration;

use logging::Limit;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tracing::warn;

static CONNECTIONS: Limit = Limit::new(
    "connections of a proxy",
    "new ones wait; close unused ones, or raise the limit of open files (LimitNOFILE)",
);

/// The pause before retrying a failed `accept`. Such a failure means that the process has run out of file
/// descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Acceptor {
    listener: TcpListener,
    permits: Arc<Semaphore>,
}

impl Acceptor {
    /// Connections beyond `connections_max` wait to be accepted.
    pub(crate) fn new(listener: TcpListener, connections_max: usize) -> Self {
        let permits = Arc::new(Semaphore::new(connections_max.min(Semaphore::MAX_PERMITS)));
        Acceptor { listener, permits }
    }

    /// Accepts the next connection. It counts against the limit until its permit is dropped. Returns `None`
    /// only if the semaphore is closed.
    pub(crate) async fn accept(&self) -> Option<(TcpStream, OwnedSemaphorePermit)> {
        if self.permits.available_permits() == 0 {
            CONNECTIONS.reached(None);
        }
        let permit = self.permits.clone().acquire_owned().await.ok()?;
        loop {
            match self.listener.accept().await {
                Ok((socket, _)) => return Some((socket, permit)),
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn limit_of_connections_is_logged_and_delays_the_next() {
        let acceptor = Acceptor::new(TcpListener::bind("127.0.0.1:0").await.unwrap(), 3);
        let address = acceptor.listener.local_addr().unwrap();
        let _client = TcpStream::connect(address).await.unwrap();
        let others = acceptor.permits.try_acquire_many(3).unwrap();
        assert!(acceptor.accept().now_or_never().is_none());
        assert!(Limit::was_logged("connections of a proxy"));
        drop(others);
        assert!(acceptor.accept().await.is_some());
    }
}
