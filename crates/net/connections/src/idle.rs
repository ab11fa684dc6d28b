//! Decides when a connection without requests is closed.
//!
//! etcd never closes such a connection, and clients take a closed one for a failure. But unused connections
//! must not keep other clients out. So on a port that keeps idle connections, their timeouts take effect only
//! while the port is crowded.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use crate::connection_limit::Crowding;

/// How often a connection whose timeout has passed checks whether its port has become crowded.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Creates the timeouts of idle connections. The default timer does not wait for a crowded port.
#[derive(Clone, Default)]
pub(crate) struct IdleTimer(pub Option<Crowding>);

impl IdleTimer {
    /// Returns a future that is ready once `deadline` has passed and the port is crowded.
    pub(crate) fn at(&self, deadline: Instant) -> IdleTimeout {
        IdleTimeout { sleep: Box::pin(sleep_until(deadline)), crowding: self.0.clone() }
    }
}

pub(crate) struct IdleTimeout {
    sleep: Pin<Box<Sleep>>,
    crowding: Option<Crowding>,
}

impl Future for IdleTimeout {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.sleep.as_mut().poll(context));
            if self.crowding.as_ref().is_none_or(Crowding::is_crowded) {
                return Poll::Ready(());
            }
            self.sleep.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        }
    }
}

impl hyper::rt::Sleep for IdleTimeout {}

/// An HTTP/1 server of hyper uses its timer only to wait for the head of the next request.
impl hyper::rt::Timer for IdleTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(self.at(Instant::now() + duration))
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(self.at(deadline.into()))
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into()
    }

    fn reset(&self, sleep: &mut Pin<Box<dyn hyper::rt::Sleep>>, deadline: std::time::Instant) {
        if let Some(mut timeout) = sleep.as_mut().downcast_mut_pin::<IdleTimeout>() {
            timeout.sleep.as_mut().reset(deadline.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::ConnectionLimit;

    #[tokio::test(start_paused = true)]
    async fn idle_timeout_waits_until_half_of_the_connections_are_in_use() {
        const DAY: Duration = Duration::from_hours(24);
        let limit = ConnectionLimit::new(4);
        let mut idle = IdleTimer(Some(limit.crowding())).at(Instant::now());
        let _half = [limit.acquire().await, limit.acquire().await];
        assert!(timeout(DAY, &mut idle).await.is_err());

        let _third = limit.acquire().await;
        assert!(timeout(DAY, &mut idle).await.is_ok());
    }
}
