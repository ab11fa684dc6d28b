//! Warnings before the store is full.

use std::sync::Arc;
use std::time::Duration;

use cluster_policy::quota::QuotaWarnings;

use crate::replica::Replica;

const INTERVAL: Duration = Duration::from_secs(1);

/// Warns when this member's store approaches its quota, and names the key prefix that has grown
/// most in the last hour.
pub async fn warn_before_full(replica: Arc<Replica>) {
    let mut warnings = QuotaWarnings::default();
    loop {
        let store = replica.store_size();
        if let Some(percent) = warnings.observe(store) {
            let grown = replica.prefix_counts.grew_most(replica.now_ms());
            let prefix = grown
                .as_ref()
                .map(|usage| usage.prefix.escape_ascii().to_string());
            let grown_bytes = grown.and_then(|usage| usage.growth).map(|growth| growth.bytes);
            tracing::warn!(
                "database-size-bytes" = store.bytes,
                "database-size-in-use-bytes" = replica.store.size_in_use(),
                "quota-size-bytes" = store.quota_bytes,
                "fastest-growing-prefix" = prefix,
                "prefix-growth-bytes" = grown_bytes,
                "the store has reached {percent}% of its quota; at 100%, writes are refused"
            );
        }
        tasks::next_period(INTERVAL).await;
    }
}
