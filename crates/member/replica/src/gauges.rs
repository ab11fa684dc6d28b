//! Gauges that read the member's existing state on demand.

use std::sync::Arc;

use crate::replica::Replica;

/// Registers gauges whose values are read when the metrics are requested.
pub(crate) fn register_gauges(replica: &Arc<Replica>) {
    let gauge = |read: fn(&Replica) -> f64| {
        // A weak reference avoids a cycle: the replica owns the metrics.
        let replica = Arc::downgrade(replica);
        move || replica.upgrade().map_or(0.0, |replica| read(&replica))
    };
    let metrics = &replica.metrics;
    metrics.mvcc_db_total_size_in_bytes.read_with(gauge(|it| it.store.size() as f64));
    metrics.mvcc_db_total_size_in_use_in_bytes.read_with(gauge(|it| it.store.size_in_use() as f64));
    metrics.mvcc_db_open_read_transactions.read_with(gauge(|it| it.store.open_snapshots() as f64));
    metrics.debugging_mvcc_keys_total.read_with(gauge(|it| it.status.live_keys() as f64));
    metrics.debugging_mvcc_current_revision.read_with(gauge(|it| it.mvcc.current() as f64));
    metrics.debugging_mvcc_compact_revision.read_with(gauge(|it| it.mvcc.compacted() as f64));
    metrics.server_proposals_pending.read_with(gauge(|it| it.pending.count() as f64));
    metrics.debugging_mvcc_watch_stream_total.read_with(gauge(|it| it.watches.counts().streams as f64));
    metrics.debugging_mvcc_watcher_total.read_with(gauge(|it| it.watches.counts().watchers as f64));
    metrics.debugging_mvcc_slow_watcher_total.read_with(gauge(|it| it.watches.counts().slow_watchers as f64));
    metrics
        .debugging_mvcc_pending_events_total
        .read_with(gauge(|it| it.watches.counts().pending_events as f64));
    metrics.debugging_mvcc_events_total.read_with(gauge(|it| it.watches.counts().sent_events as f64));
}
