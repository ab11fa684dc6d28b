//! Decides when a member requests the next [comparison of contents](crate::comparison). All times count from
//! the start of the member.

use std::time::Duration;

/// The time from the start to the first comparison, and between two comparisons. Each member adds a random
/// delay of up to [`SPREAD`], so that usually only one member sends the request.
const FIRST_AFTER: Duration = Duration::from_hours(1);
const INTERVAL: Duration = Duration::from_hours(23);
const SPREAD: Duration = Duration::from_secs(600);

/// The delay before a comparison without a result is repeated. The delay doubles each time, up to
/// [`INTERVAL`].
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The time from installing a snapshot to requesting a comparison, and between two attempts to propose that
/// request.
const REQUEST_PAUSE: Duration = Duration::from_secs(2);

pub struct Schedule {
    due: Duration,
    retry_after: Duration,
}

impl Schedule {
    pub fn new(now: Duration, random: u64) -> Self {
        Self::at(now + FIRST_AFTER + spread(random))
    }

    fn at(due: Duration) -> Self {
        Schedule { due, retry_after: RETRY_AFTER }
    }

    pub fn due(&self) -> Duration {
        self.due
    }

    pub fn on_install(&mut self, now: Duration) {
        *self = Self::at(now + REQUEST_PAUSE);
    }

    /// A request can be lost, so it is repeated until a comparison begins.
    pub fn on_request(&mut self, now: Duration) {
        self.due = now + REQUEST_PAUSE;
    }

    pub fn on_result(&mut self, now: Duration, random: u64) {
        *self = Self::at(now + INTERVAL + spread(random));
    }

    pub fn on_no_result(&mut self, now: Duration, random: u64) {
        self.due = now + self.retry_after + spread(random).min(self.retry_after);
        self.retry_after = (2 * self.retry_after).min(INTERVAL);
    }
}

fn spread(random: u64) -> Duration {
    Duration::from_millis(random % SPREAD.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    /// Lets the comparison that is due end without a result. Returns the seconds until the next one.
    fn fail(schedule: &mut Schedule, random: u64) -> u64 {
        let now = schedule.due();
        schedule.on_request(now);
        schedule.on_no_result(now, random);
        (schedule.due() - now).as_secs()
    }

    #[test]
    fn comparison_is_due_at_least_once_a_day() {
        for random in [0, SPREAD.as_millis() as u64 - 1, u64::MAX] {
            let start = Duration::ZERO;
            let mut schedule = Schedule::new(start, random);
            let first = schedule.due();
            assert!(first < start + DAY / 12);
            schedule.on_result(first, random);
            assert!((first + DAY / 2..first + DAY).contains(&schedule.due()));
            assert!((0..100).all(|_| fail(&mut schedule, random) < DAY.as_secs()));
        }
    }

    #[test]
    fn comparison_without_a_result_is_repeated_at_doubling_intervals() {
        let mut schedule = Schedule::new(Duration::ZERO, 0);
        assert_eq!([(); 3].map(|()| fail(&mut schedule, 0)), [60, 120, 240]);
        schedule.on_result(schedule.due(), 0);
        assert_eq!(fail(&mut schedule, 500_000), 120);
    }

    #[test]
    fn comparison_follows_an_installation_despite_earlier_failures() {
        let now = Duration::ZERO;
        let mut schedule = Schedule::new(now, 0);
        for _ in 0..20 {
            fail(&mut schedule, 0);
        }
        schedule.on_install(now);
        assert_eq!(schedule.due(), now + REQUEST_PAUSE);
        assert_eq!(fail(&mut schedule, 0), 60);
    }
}
