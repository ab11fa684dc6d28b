//! The progress of a long job, for clients that follow it.
//!
//! The job never waits for clients. Only the newest state is kept, so a slow client skips states instead of
//! building up a queue.

use std::time::Duration;

use futures_util::stream::{self, Stream};
use proto::keelson::v1::ProgressResponse;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// The minimum time between two messages to a client. A person would not notice more frequent updates.
const MESSAGE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The progress of one kind of job, of which only one runs at a time.
#[derive(Default)]
pub struct JobProgress(watch::Sender<State>);

#[derive(Clone, Copy, Default)]
struct State {
    progress: ProgressResponse,
    is_running: bool,
}

impl JobProgress {
    pub fn report(&self, done: u64, total: u64) {
        self.0.send_replace(State { progress: ProgressResponse { done, total }, is_running: true });
    }

    /// Reports that the job has ended, successfully or not.
    pub fn finish(&self) {
        self.0.send_modify(|state| state.is_running = false);
    }

    /// Returns the current progress and every later change, until the job ends. Empty if the job is not
    /// running.
    pub fn follow(&self) -> impl Stream<Item = ProgressResponse> + Send + 'static {
        let mut states = self.0.subscribe();
        states.mark_changed();
        let mut ticks = interval(MESSAGE_INTERVAL_MIN);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let is_running = states.borrow().is_running;
        stream::unfold(is_running.then_some((states, ticks)), next)
    }
}

type Subscription = Option<(watch::Receiver<State>, Interval)>;

async fn next(subscription: Subscription) -> Option<(ProgressResponse, Subscription)> {
    let (mut states, mut ticks) = subscription?;
    ticks.tick().await;
    states.changed().await.ok()?;
    let State { progress, is_running } = *states.borrow_and_update();
    Some((progress, is_running.then_some((states, ticks))))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::{FutureExt, StreamExt};

    use super::*;

    fn progress(done: u64) -> Option<ProgressResponse> {
        Some(ProgressResponse { done, total: 9 })
    }

    #[tokio::test(start_paused = true)]
    async fn job_progress_is_followed_to_the_end() {
        let job = JobProgress::default();
        job.report(1, 9);
        let mut follower = pin!(job.follow());
        assert_eq!(follower.next().await, progress(1), "at once");
        assert_eq!(follower.next().now_or_never(), None, "nothing has changed");
        job.report(2, 9);
        assert_eq!(follower.next().await, progress(2));
        job.report(9, 9);
        job.finish();
        assert_eq!(follower.next().await, progress(9));
        assert_eq!(follower.next().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn job_progress_skips_states_for_slow_clients() {
        let job = JobProgress::default();
        job.report(0, 9);
        let mut follower = pin!(job.follow());
        (1..8).for_each(|done| job.report(done, 9));
        assert_eq!(follower.next().await, progress(7));
    }

    #[tokio::test(start_paused = true)]
    async fn job_progress_limits_the_message_rate() {
        let job = JobProgress::default();
        job.report(0, 9);
        let mut follower = pin!(job.follow());
        assert_eq!(follower.next().await, progress(0));
        job.report(1, 9);
        assert_eq!(follower.next().now_or_never(), None);
        tokio::time::advance(MESSAGE_INTERVAL_MIN).await;
        assert_eq!(follower.next().now_or_never(), Some(progress(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn job_progress_is_empty_unless_the_job_runs() {
        let job = JobProgress::default();
        assert_eq!(job.follow().boxed().next().await, None, "it never ran");
        job.report(9, 9);
        job.finish();
        assert_eq!(job.follow().boxed().next().await, None, "it has ended");
        job.report(3, 9);
        let mut follower = pin!(job.follow());
        drop(job);
        assert_eq!(follower.next().await, progress(3));
        assert_eq!(follower.next().await, None, "the member has stopped");
    }
}
