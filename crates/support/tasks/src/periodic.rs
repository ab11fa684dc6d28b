//! Timers of periodic checks that expire together, so that their thread wakes once for all of them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Sleeps until the system's clock shows the next multiple of `period`, which must not be zero.
#[allow(
    clippy::disallowed_methods,
    reason = "the clock only sets the phase of a timer"
)]
pub async fn next_period(period: Duration) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    tokio::time::sleep(rest_of_period(now, period)).await;
}

fn rest_of_period(now: Duration, period: Duration) -> Duration {
    period - Duration::from_nanos((now.as_nanos() % period.as_nanos()) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_end_at_the_same_moments() {
        let rest = |now, period| rest_of_period(Duration::from_millis(now), Duration::from_millis(period));
        assert_eq!(rest(7_600, 500), Duration::from_millis(400));
        assert_eq!(rest(7_600, 1_000), Duration::from_millis(400));
        assert_eq!(rest(8_000, 1_000), Duration::from_secs(1));
    }
}
