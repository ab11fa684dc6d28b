//! Avoids an endpoint that accepts calls but does not complete them.
//!
//! A member whose disk hangs, or whose messages to the leader are lost, still answers pings and still knows a
//! leader. Only its calls show the fault. So when a call is slow or times out, new calls prefer the other
//! endpoints, and a task repeats a linearizable read at the endpoint until one succeeds. The call itself is
//! neither canceled nor repeated here.
//!
//! A learner refuses most calls and the check, so it is avoided in the same way until it is promoted.
//!
//! Health only orders the endpoints: a failing one is still used if no better one is connected. A client with
//! a single endpoint has no choice, so it makes no checks.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use fastrand::Rng;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proto::etcdserverpb::MemberListRequest;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Code;
use tracing::info;
use types::ErrorKind;

use crate::call::{Call, Retry};
use crate::channel::{Route, is_no_leader};
use crate::error::Failure;
use crate::hedge::SILENCE;
use crate::subchannel::{Subchannel, pause};
use crate::{Client, Core, Error};

/// A check fails after this time, so that a member that lags far behind does not count as recovered.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// After a failed call, its endpoint is avoided for this long even if it passes the check, because a member
/// may complete reads but no writes. The time doubles whenever the endpoint fails again, up to `PENALTY_MAX`.
const PENALTY: Duration = Duration::from_millis(500);
const PENALTY_MAX: Duration = Duration::from_secs(10);
/// The penalty starts from `PENALTY` again after this long without a failed call.
const PENALTY_FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// The check lists the members, because that is the only linearizable read that needs no permission.
const CHECK_PATH: &str = "/etcdserverpb.Cluster/MemberList";

/// The metadata key that marks a check. Checks precede the login, and a Keelson member would otherwise report
/// them as the calls of a client that is locked out.
const CHECK_KEY: &str = "keelson-endpoint-check";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Health {
    #[default]
    Working,
    /// The endpoint is being checked, or its penalty has not ended.
    Suspect,
    /// The last check has failed.
    Failing,
}

/// The state of one endpoint. Exactly one task checks the endpoint while it is not `Working`.
#[derive(Default)]
pub(crate) struct HealthRecord {
    health: Health,
    /// The length and the end of the latest penalty.
    penalty: Option<(Duration, Instant)>,
}

impl HealthRecord {
    fn penalize(&mut self, now: Instant) {
        let length = match self.penalty {
            // Calls that fail together count once.
            Some((_, end)) if now < end => return,
            Some((length, end)) if now < end + PENALTY_FORGOTTEN_AFTER => (2 * length).min(PENALTY_MAX),
            _ => PENALTY,
        };
        self.penalty = Some((length, now + length));
    }

    /// Records a successful check. Returns the end of the penalty if the endpoint has to wait for that.
    fn pass_check(&mut self, now: Instant) -> Option<Instant> {
        let penalty_end = self.penalty.map(|(_, end)| end).filter(|end| now < *end);
        self.health = if penalty_end.is_some() { Health::Suspect } else { Health::Working };
        penalty_end
    }
}

impl Subchannel {
    pub(crate) fn health(&self) -> Health {
        self.health.lock().health
    }

    /// Changes the record, and wakes the calls that wait for a better connection.
    fn update_health<T>(&self, update: impl FnOnce(&mut HealthRecord) -> T) -> T {
        let result = update(&mut self.health.lock());
        self.state.send_modify(|_| ());
        result
    }
}

impl Client {
    /// Waits for the `response` to a request on `route`, and suspects the request's endpoint if the response
    /// is late or is a timeout. Without a route, this only waits.
    ///
    /// A read that outlasts its caller's deadline may just be large. The check is a read too, so it shows
    /// whether the endpoint is at fault, and no penalty is needed.
    pub(crate) async fn observe_call<T>(
        &self,
        route: Option<&Route>,
        is_read: bool,
        mut response: Pin<&mut impl Future<Output = Result<T, Failure>>>,
    ) -> Result<T, Failure> {
        let Some(route) = route.filter(|_| self.core.channel.len() > 1) else {
            return response.await;
        };
        let mut call = ObservedCall { client: self, route, verdict: Verdict::Doubtful };
        let if_given_up = if is_read { Verdict::Doubtful } else { Verdict::Failed };
        let result = match timeout(SILENCE, &mut response).await {
            Ok(result) => result,
            Err(_) => {
                if let Some(subchannel) = route.subchannel() {
                    self.suspect(&subchannel);
                }
                call.verdict = if_given_up;
                response.await
            }
        };
        call.verdict = result.as_ref().err().map_or(Verdict::Responded, |it| verdict(it, if_given_up));
        result
    }

    /// Checks the endpoint of the stream on `route` after [`SILENCE`]. Returns `false` once the endpoint
    /// works, and `true` if it fails the check after another one has passed it. Without a quorum all of them
    /// fail, and the stream stays, because its token may have expired and could not open another.
    pub(crate) async fn must_leave(self, route: Route) -> bool {
        sleep(SILENCE).await;
        let Some(subchannel) = route.subchannel().filter(|_| self.core.channel.len() > 1) else {
            return false;
        };
        self.suspect(&subchannel);

        let channel = &self.core.channel;
        let decision = || match subchannel.health() {
            Health::Working => Some(false),
            Health::Suspect => None,
            Health::Failing => channel.has_connection(Health::Working).then_some(true),
        };
        let check = |subchannel: &Arc<Subchannel>| passes_check(self.core.clone(), subchannel.clone());
        while channel.wait_until(decision).await.unwrap_or(false) {
            let checks: FuturesUnordered<_> = channel.subchannels().iter().map(check).collect();
            if checks.any(std::future::ready).await {
                return !check(&subchannel).await;
            }
            sleep(SILENCE).await;
        }
        false
    }

    /// Checks all endpoints and waits for one that works, if the client is to do so before its first call.
    pub(crate) async fn check_endpoints_once(&self) {
        let Some(first_check) = &self.core.first_check else {
            return;
        };
        let check = || async {
            let subchannels = self.core.channel.subchannels();
            if subchannels.len() == 1 {
                return;
            }
            for subchannel in subchannels.iter() {
                self.suspect(subchannel);
            }
            // The call has to get its chance even if no check ends in time.
            let limit = self.timeout.map_or(CHECK_TIMEOUT, |timeout| CHECK_TIMEOUT.min(timeout / 2));
            let _ = timeout(limit, self.core.channel.wait_for_health_checks()).await;
        };
        first_check.get_or_init(check).await;
    }

    /// Makes new calls avoid the endpoint of `route` if it has refused a request because it is a learner.
    pub(crate) fn avoid_if_learner(&self, route: &Route, error: Option<ErrorKind>) {
        if self.may_avoid_learner(error)
            && let Some(subchannel) = route.subchannel()
        {
            self.suspect(&subchannel);
        }
    }

    /// Whether `error` is the refusal of a learner, and the client has another endpoint.
    pub(crate) fn may_avoid_learner(&self, error: Option<ErrorKind>) -> bool {
        error == Some(ErrorKind::NotSupportedForLearner) && self.core.channel.len() > 1
    }

    /// Makes new calls avoid an endpoint until it has passed a check.
    fn suspect(&self, subchannel: &Arc<Subchannel>) {
        let mut record = subchannel.health.lock();
        if record.health != Health::Working {
            return;
        }
        record.health = Health::Suspect;
        drop(record);

        let check = check_until_working(Arc::downgrade(&self.core), Arc::downgrade(subchannel));
        tasks::spawn_on(&self.core.runtime, check);
    }
}

/// What a call shows about its endpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Responded,
    /// The cause may as well be the caller, so the endpoint is checked, but gets no penalty.
    Doubtful,
    Failed,
}

fn verdict(failure: &Failure, if_given_up: Verdict) -> Verdict {
    match failure {
        Failure::Lost(lost) if lost.is_unprocessed => Verdict::Doubtful,
        Failure::Lost(_) => Verdict::Failed,
        // The channel has already demoted this connection.
        Failure::Status(status) if is_no_leader(status) => Verdict::Responded,
        Failure::Status(status) => match (status.code(), ErrorKind::from_text(status.message())) {
            (Code::Unavailable, _) => Verdict::Failed,
            (Code::DeadlineExceeded, _) | (_, Some(ErrorKind::ContextDeadlineExceeded)) => if_given_up,
            // A member returns this error if it cannot keep up with the log, but also to a greedy client.
            (_, Some(ErrorKind::TooManyRequests)) => Verdict::Doubtful,
            _ => Verdict::Responded,
        },
    }
}

/// Acts on its verdict when it is dropped, because a caller's timeout ends a call by dropping it.
struct ObservedCall<'a> {
    client: &'a Client,
    route: &'a Route,
    verdict: Verdict,
}

impl Drop for ObservedCall<'_> {
    fn drop(&mut self) {
        if self.verdict == Verdict::Responded {
            return;
        }
        let Some(subchannel) = self.route.subchannel() else {
            return;
        };
        if self.verdict == Verdict::Failed {
            subchannel.health.lock().penalize(Instant::now());
        }
        self.client.suspect(&subchannel);
    }
}

/// Repeats the check until the endpoint is `Working`. The references are weak, so that this task ends when
/// the client is dropped or the endpoint is removed.
async fn check_until_working(core: Weak<Core>, subchannel: Weak<Subchannel>) {
    let mut failures = 0;
    loop {
        let (Some(core), Some(subchannel)) = (core.upgrade(), subchannel.upgrade()) else {
            return;
        };
        let endpoint = &subchannel.endpoint;
        let next_check = if passes_check(core, subchannel.clone()).await {
            if failures > 0 {
                info!(%endpoint, "the member completes reads again");
            }
            failures = 0;
            match subchannel.update_health(|record| record.pass_check(Instant::now())) {
                Some(penalty_end) => sleep_until(penalty_end),
                None => return,
            }
        } else {
            if failures == 0 {
                info!(%endpoint, "avoiding the member, because it does not complete a read");
            }
            failures += 1;
            subchannel.update_health(|record| record.health = Health::Failing);
            sleep(pause(failures, &mut Rng::new()))
        };
        drop(subchannel);
        next_check.await;
    }
}

async fn passes_check(core: Arc<Core>, subchannel: Arc<Subchannel>) -> bool {
    let channel = core.channel.through(subchannel);
    let client = Client::of(core).requiring_leader().with_channel(channel);
    let request = MemberListRequest { linearizable: true };
    let call = Call { flag: Some(CHECK_KEY), ..Call::new(CHECK_PATH, &request, Retry::Always) };
    match timeout(CHECK_TIMEOUT, client.attempt(&call, None, &Route::default())).await {
        Ok(Ok(_)) => true,
        // A member looks at the token only after it has caught up, so the refusal of a token is a success.
        Ok(Err(failure)) => {
            let error = Error::from(failure);
            let is_refused_early =
                matches!(error.kind(), Some(ErrorKind::NotSupportedForLearner | ErrorKind::TooManyRequests));
            !is_refused_early && !error.is_transient() && !error.may_have_taken_effect()
        }
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn endpoint_is_penalized_for_a_late_write_but_not_for_a_late_read() {
        for is_read in [true, false] {
            let config = crate::Config::new(["unix:///nonexistent/a", "unix:///nonexistent/b"]);
            let client = Client::connect(config).await.unwrap();
            let subchannel = client.core.channel.subchannels()[0].clone();
            let route = Route::through(&subchannel);

            let response = std::pin::pin!(std::future::pending::<Result<(), Failure>>());
            assert!(
                timeout(2 * SILENCE, client.observe_call(Some(&route), is_read, response)).await.is_err()
            );
            assert_ne!(subchannel.health(), Health::Working);
            assert_eq!(subchannel.health.lock().penalty.is_none(), is_read);
        }
    }

    #[test]
    fn endpoint_penalty_grows_while_calls_keep_failing_and_is_then_forgotten() {
        let mut record = HealthRecord::default();
        let mut now = Instant::now();
        for millis in [500, 1000, 2000, 4000, 8000, 10_000, 10_000] {
            record.penalize(now);
            record.penalize(now + Duration::from_millis(1));
            let end = now + Duration::from_millis(millis);
            assert_eq!((record.pass_check(now), record.health), (Some(end), Health::Suspect));
            assert_eq!((record.pass_check(end), record.health), (None, Health::Working));
            now = end;
        }

        now += PENALTY_FORGOTTEN_AFTER;
        record.penalize(now);
        assert_eq!(record.pass_check(now), Some(now + PENALTY));
    }
}
