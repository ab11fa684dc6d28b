//! Waiting for a condition.

use std::time::{Duration, Instant};

use tokio::time::sleep;

/// The time that a condition may take. Most need seconds, but more on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Repeats an attempt until it succeeds. After `TIMEOUT`, returns the last error with `condition`, which
/// describes what was waited for.
pub async fn eventually<T>(
    condition: &str,
    attempt: impl AsyncFn() -> Result<T, String>,
) -> Result<T, String> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) if Instant::now() > deadline => {
                return Err(format!("not in {} s: {condition}: {error}", TIMEOUT.as_secs()));
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// A condition within an attempt of [`eventually`], where an assertion would end the test.
pub fn ensure(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

/// Converts an error for an attempt of [`eventually`].
pub fn text(error: impl ToString) -> String {
    error.to_string()
}
