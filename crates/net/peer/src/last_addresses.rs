//! Remembers the addresses of other members, for use during a DNS outage.
//!
//! Raft's streams stay open during such an outage, so writes continue. Requests such as forwarded lease
//! renewals may need a new connection, and must continue too. Every connection still starts a lookup, so a
//! changed address takes effect as soon as a name server reports it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dialer::{NameError, Problem};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The maximum number of remembered hosts. At this limit, a new host replaces an arbitrary one.
const HOSTS_MAX: usize = 256;

type LookupResult = Result<Vec<SocketAddr>, NameError>;

/// The result of the last successful lookup for each `host:port`. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct LastAddresses(Arc<Mutex<BTreeMap<String, Vec<SocketAddr>>>>);

impl LastAddresses {
    /// Returns the result of `lookup`. If the name servers fail, or do not respond within `timeout`, returns
    /// the last known addresses of `authority` instead, if there are any.
    pub(crate) async fn resolve(
        &self,
        authority: &str,
        timeout: Duration,
        lookup: impl Future<Output = LookupResult> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let last = self.0.lock().get(authority).cloned();
        let Some(last) = last else {
            let result = lookup.await;
            self.record(authority, &result);
            return Ok(result?);
        };

        // The lookup continues after the timeout, so that a slow name server can still report a new address.
        let (sender, receiver) = oneshot::channel();
        let (addresses, authority) = (self.clone(), authority.to_owned());
        tasks::spawn(async move {
            let result = lookup.await;
            addresses.record(&authority, &result);
            let _ = sender.send(result);
        });

        match tokio::time::timeout(timeout, receiver).await {
            Ok(Ok(Ok(current))) => Ok(current),
            Ok(Ok(Err(error))) if error.problem == Problem::NoSuchHost => Err(error.into()),
            _ => Ok(last),
        }
    }

    fn record(&self, authority: &str, result: &LookupResult) {
        let mut hosts = self.0.lock();
        match result {
            Ok(addresses) => {
                if hosts.len() == HOSTS_MAX && !hosts.contains_key(authority) {
                    hosts.pop_first();
                }
                hosts.insert(authority.to_owned(), addresses.clone());
            }
            // The address of a deleted name may already belong to another server.
            Err(error) if error.problem == Problem::NoSuchHost => {
                hosts.remove(authority);
            }
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);
    const FAST: Duration = Duration::ZERO;
    const SLOW: Duration = Duration::from_secs(5);

    /// Resolves a name whose lookup takes `delay`. A port number stands for each address.
    async fn resolve(last: &LastAddresses, delay: Duration, result: Result<u16, Problem>) -> Option<u16> {
        let lookup = async move {
            tokio::time::sleep(delay).await;
            match result {
                Ok(port) => Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))]),
                Err(problem) => Err(NameError { name: "member".to_owned(), problem }),
            }
        };
        Some(last.resolve("member:2380", TIMEOUT, lookup).await.ok()?[0].port())
    }

    #[tokio::test(start_paused = true)]
    async fn dns_outage_uses_the_last_address_until_the_name_is_deleted() {
        let last = LastAddresses::default();
        assert_eq!(resolve(&last, SLOW, Ok(1)).await, Some(1));
        assert_eq!(resolve(&last, FAST, Ok(2)).await, Some(2));
        assert_eq!(resolve(&last, FAST, Err(Problem::NoResponse)).await, Some(2));

        assert_eq!(resolve(&last, FAST, Err(Problem::NoSuchHost)).await, None);
        assert_eq!(resolve(&last, FAST, Err(Problem::NoResponse)).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn dns_response_after_the_timeout_applies_to_the_next_connection() {
        let last = LastAddresses::default();
        assert_eq!(resolve(&last, FAST, Ok(1)).await, Some(1));
        assert_eq!(resolve(&last, SLOW, Ok(2)).await, Some(1));

        tokio::time::sleep(SLOW).await;
        assert_eq!(resolve(&last, SLOW, Ok(3)).await, Some(2));
    }
}
