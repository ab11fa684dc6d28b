//! Repeats a step that has had no response, without giving up the earlier attempts.
//!
//! A hung member can't be told from a slow one. A timeout would therefore make a handshake or a login
//! impossible wherever it always takes longer.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

/// How long an attempt may be silent before the next one begins. A shorter silence is common on a busy
/// member.
pub(crate) const SILENCE: Duration = Duration::from_secs(1);

/// Returns the result of `first`, or of a spare attempt that succeeds sooner. The spare attempts start one by
/// one, at intervals of [`SILENCE`].
pub(crate) async fn hedged<T, E>(
    first: BoxFuture<'_, Result<T, E>>,
    spares: Vec<BoxFuture<'_, Result<T, E>>>,
) -> Result<T, E> {
    let mut delayed = FuturesUnordered::new();
    for (silences, spare) in (1..).zip(spares) {
        delayed.push(after(SILENCE * silences, spare));
    }
    let success = async {
        while let Some(result) = delayed.next().await {
            if result.is_ok() {
                return Some(result);
            }
        }
        None
    };
    tokio::select! {
        biased;
        result = first => result,
        Some(result) = success => result,
    }
}

async fn after<T>(wait: Duration, work: BoxFuture<'_, T>) -> T {
    sleep(wait).await;
    work.await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(silences: u32, result: Result<u8, u8>) -> BoxFuture<'static, Result<u8, u8>> {
        Box::pin(after(SILENCE * silences, Box::pin(async move { result })))
    }

    #[tokio::test(start_paused = true)]
    async fn spare_attempt_counts_only_if_it_succeeds_sooner() {
        assert_eq!(hedged(attempt(0, Err(0)), vec![attempt(0, Ok(1))]).await, Err(0));
        assert_eq!(hedged(attempt(9, Ok(0)), vec![attempt(9, Ok(1)), attempt(0, Err(2))]).await, Ok(0));
        assert_eq!(hedged(attempt(9, Ok(0)), vec![attempt(0, Err(1)), attempt(0, Ok(2))]).await, Ok(2));
    }
}
