//! Gauges for values that the member has anyway.

use std::sync::Arc;

use metrics::Metrics;
use mvcc::Mvcc;
use store::Store;

use crate::loops::watch::WatchHandle;
use crate::pending::PendingRequests;

/// Registers gauges whose values are read when the metrics are requested.
pub fn register_gauges(
    metrics: &Metrics,
    mvcc: &Arc<Mvcc>,
    store: &Arc<Store>,
    pending: &Arc<PendingRequests>,
    watches: &WatchHandle,
) {
    let gauge = |store: &Arc<Store>, read: fn(&Store) -> u64| {
        let store = store.clone();
        move || read(&store) as f64
    };
    metrics
        .mvcc_db_total_size_in_bytes
        .read_with(gauge(store, Store::size));
    metrics
        .mvcc_db_total_size_in_use_in_bytes
        .read_with(gauge(store, Store::size_in_use));
    metrics
        .mvcc_db_open_read_transactions
        .read_with(gauge(store, |store| store.open_snapshots() as u64));
    let gauge = |mvcc: &Arc<Mvcc>, read: fn(&Mvcc) -> i64| {
        let mvcc = mvcc.clone();
        move || read(&mvcc) as f64
    };
    metrics
        .debugging_mvcc_current_revision
        .read_with(gauge(mvcc, Mvcc::current));
    metrics
        .debugging_mvcc_compact_revision
        .read_with(gauge(mvcc, Mvcc::compacted));
    let pending = pending.clone();
    metrics
        .server_proposals_pending
        .read_with(move || pending.count() as f64);
    let gauge = |watches: &WatchHandle, read: fn(watch::Metrics) -> u64| {
        let watches = watches.clone();
        move || read(watches.counts()) as f64
    };
    metrics
        .debugging_mvcc_watch_stream_total
        .read_with(gauge(watches, |counts| counts.streams as u64));
    metrics
        .debugging_mvcc_watcher_total
        .read_with(gauge(watches, |counts| counts.watchers as u64));
    metrics
        .debugging_mvcc_slow_watcher_total
        .read_with(gauge(watches, |counts| counts.slow_watchers as u64));
    metrics
        .debugging_mvcc_pending_events_total
        .read_with(gauge(watches, |counts| counts.pending_events));
    metrics
        .debugging_mvcc_events_total
        .read_with(gauge(watches, |counts| counts.sent_events));
}
