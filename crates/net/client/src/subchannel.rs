//! The connection to one endpoint, which a task keeps open.
//!
//! A connection is taken out of use when it is silent, or when its member has no leader. The endpoint is
//! then connected again, because a gateway may lead to another member this time.
//!
//! A connection to a member without a leader remains as a last resort until its replacement is open, because
//! some calls need no leader, and others may wait for one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use http::Request;
use http::uri::{Parts, PathAndQuery, Scheme, Uri};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tonic::body::Body;
use tracing::{debug, info};

use crate::dial::{Connection, Dialer, SendRequest};
use crate::endpoint::Endpoint;
use crate::error::Cause;

pub(crate) const SHUTTING_DOWN: &str = "the runtime is shutting down";

/// The wait before reconnecting after the first failure. Each further failure multiplies the wait by 1.6, up
/// to `PAUSE_MAX`.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A connection that closes sooner than this counts as a failure, since a server may accept connections only
/// to drop them.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// One endpoint and the state of the connection to it.
pub(crate) struct Subchannel {
    pub endpoint: Endpoint,
    pub state: watch::Sender<State>,
    /// The task that keeps the endpoint connected. It is aborted when the subchannel is dropped.
    pub task: JoinHandle<()>,
}

pub(crate) enum State {
    /// Not connected, with the cause if an attempt has failed.
    Down(Option<Cause>),
    Up(Arc<SendRequest>, Standing),
    /// The task that connects has ended with its runtime.
    Closed,
}

/// Whether new calls should use a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    InUse,
    /// The member has reported that it has no leader.
    LastResort,
}

impl State {
    fn has(&self, sender: &Arc<SendRequest>) -> bool {
        matches!(self, State::Up(current, _) if Arc::ptr_eq(current, sender))
    }
}

impl Subchannel {
    pub(crate) fn new(endpoint: Endpoint, dialer: Arc<Dialer>) -> Arc<Self> {
        let state = watch::Sender::new(State::Down(None));
        let task = tasks::spawn(keep_connected(endpoint.clone(), CloseOnDrop(state.clone()), dialer));
        Arc::new(Subchannel { endpoint, state, task })
    }

    /// The open connection, if there is one.
    pub(crate) fn sender(&self) -> Option<(Arc<SendRequest>, Standing)> {
        match &*self.state.borrow() {
            State::Up(sender, standing) if !sender.is_closed() => Some((sender.clone(), *standing)),
            _ => None,
        }
    }

    /// Stops sending new calls on the connection `failed`. Calls that are already on it may still get a
    /// response.
    pub(crate) fn retire(&self, failed: &Arc<SendRequest>) {
        self.change(failed, State::Down(None));
    }

    /// Makes a connection the last resort, and has it replaced.
    pub(crate) fn demote(&self, leaderless: &Arc<SendRequest>) {
        self.change(leaderless, State::Up(leaderless.clone(), Standing::LastResort));
    }

    /// Sets the state, unless the connection has been replaced already.
    fn change(&self, connection: &Arc<SendRequest>, new: State) {
        self.state.send_if_modified(|state| {
            let is_current = state.has(connection);
            if is_current {
                *state = new;
            }
            is_current
        });
    }

    /// Sets the scheme and the authority of a request to those of the endpoint.
    pub(crate) fn set_target(&self, request: &mut Request<Body>) {
        let path = request.uri().path_and_query().cloned();
        let scheme = if self.endpoint.is_secure { Scheme::HTTPS } else { Scheme::HTTP };
        let mut parts = Parts::default();
        parts.scheme = Some(scheme);
        parts.authority = Some(self.endpoint.authority.clone());
        parts.path_and_query = path.or(Some(PathAndQuery::from_static("/")));
        // `from_parts` can't fail, because all three parts are set.
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    }
}

impl Drop for Subchannel {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Closes a subchannel when its task is dropped, so that calls from another runtime don't wait forever.
struct CloseOnDrop(watch::Sender<State>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.send_replace(State::Closed);
    }
}

/// Connects to `endpoint`, and reconnects whenever the connection is lost.
async fn keep_connected(endpoint: Endpoint, state: CloseOnDrop, dialer: Arc<Dialer>) {
    let state = &state.0;
    let mut failures = 0;
    loop {
        let overdue = |cause| drop(state.send_replace(State::Down(Some(cause))));
        match dialer.dial(&endpoint, overdue).await {
            Ok(connection) => {
                let begin = Instant::now();
                debug!(%endpoint, "connected");
                offer(&endpoint, connection, state, &dialer).await;
                failures = if begin.elapsed() < STABLE_AFTER { failures + 1 } else { 0 };
            }
            Err(cause) => {
                info!(%endpoint, %cause, "cannot connect");
                state.send_replace(State::Down(Some(cause)));
                failures += 1;
            }
        }
        let pause = pause(failures, &mut Rng::new());
        sleep(pause).await;
    }
}

/// Makes a connection available to calls, and replaces it whenever its member has no leader. Returns when the
/// current connection breaks or is retired.
async fn offer(
    endpoint: &Endpoint,
    mut connection: Connection,
    state: &watch::Sender<State>,
    dialer: &Dialer,
) {
    let mut replacements = 0;
    loop {
        let sender = Arc::new(connection.sender);
        state.send_replace(State::Up(sender.clone(), Standing::InUse));
        let is_retired = wait_for(state, |state| !state.has(&sender));
        connection = tokio::select! {
            ended = connection.ended => {
                let cause = ended.unwrap_or_else(|_| SHUTTING_DOWN.into());
                info!(%endpoint, %cause, "connection lost");
                state.send_replace(State::Down(Some(Cause::Io(cause))));
                return;
            }
            () = is_retired => return,
            successor = successor(endpoint, state, dialer, &mut replacements) => successor,
        };
    }
}

/// Waits until the connection is demoted, and opens another. `attempts` counts recent reconnections for the
/// backoff, so that a cluster without a leader is not flooded with connections.
async fn successor(
    endpoint: &Endpoint,
    state: &watch::Sender<State>,
    dialer: &Dialer,
    attempts: &mut u32,
) -> Connection {
    let begin = Instant::now();
    wait_for(state, |state| matches!(state, State::Up(_, Standing::LastResort))).await;
    info!(%endpoint, "connecting again, because the member has no leader");
    if begin.elapsed() > PAUSE_MAX {
        *attempts = 0;
    }

    loop {
        let pause = pause(*attempts, &mut Rng::new());
        sleep(pause).await;
        *attempts += 1;
        match dialer.dial(endpoint, drop).await {
            Ok(connection) => return connection,
            Err(cause) => info!(%endpoint, %cause, "cannot connect"),
        }
    }
}

async fn wait_for(state: &watch::Sender<State>, condition: impl FnMut(&State) -> bool) {
    // Waiting can't fail, because the sender outlives it.
    let _ = state.subscribe().wait_for(condition).await;
}

/// Returns the wait before reconnecting after `failures` consecutive failures, with a random jitter of up to
/// 20%.
fn pause(failures: u32, chance: &mut Rng) -> Duration {
    if failures == 0 {
        return Duration::ZERO;
    }
    let growth = 1.6_f64.powi(failures.min(32) as i32 - 1);
    PAUSE.mul_f64(growth).min(PAUSE_MAX).mul_f64(0.8 + 0.4 * chance.f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconnect_wait_grows_up_to_ten_seconds() {
        let mut chance = Rng::with_seed(7);
        assert_eq!(pause(0, &mut chance), Duration::ZERO);
        for (failures, millis) in [(1, 100.0), (2, 160.0), (3, 256.0), (12, 10_000.0), (u32::MAX, 10_000.0)] {
            let wait = pause(failures, &mut chance).as_secs_f64() * 1000.0;
            assert!((0.8 * millis..1.2 * millis + 1.0).contains(&wait), "{failures}: {wait}");
        }
    }
}
