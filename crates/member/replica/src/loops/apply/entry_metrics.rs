//! Counts applied entries and their changes: for the metrics, the usage by prefix and the number of live
//! keys.

use std::time::Duration;

use mvcc::KvRef;
use proto::raftpb::Entry;
use state_machine::{Applied, Operations, Outcome};
use types::go;

use super::Applier;

impl Applier {
    pub(super) fn record_duration(&mut self, entry: &Entry, applied: &Applied, took: Duration) {
        let Some(kind) = applied.kind else { return };
        let metrics = &self.replica.metrics;
        let durations = self.durations.entry((kind, applied.outcome.is_ok())).or_insert_with(|| {
            let success = applied.outcome.is_ok().to_string();
            metrics.server_apply_duration_seconds.with(&["v3", kind, &success])
        });
        durations.observe_duration(took);

        match &applied.outcome {
            Ok(Outcome::LeaseGrant(lease)) => {
                metrics.debugging_lease_granted_total.inc();
                metrics.debugging_lease_ttl_total.observe(lease.ttl_secs as f64);
            }
            Ok(_) if kind == "LeaseRevoke" => metrics.debugging_lease_revoked_total.inc(),
            _ => {}
        }

        if took >= self.replica.config.warning_apply_duration {
            metrics.server_slow_apply_total.inc();
            tracing::warn!(
                took = %go::duration(took),
                "expected-duration" = %go::duration(self.replica.config.warning_apply_duration),
                request = kind,
                index = entry.index,
                "request-size" = entry.data().len(),
                "apply request took too long"
            );
        }
    }

    /// Counts the operations of an entry that has made `changes` changes. Puts are counted later, when they
    /// are published.
    pub(super) fn count_operations(&self, applied: &Applied, changes: usize) {
        let metrics = &self.replica.metrics;
        match &applied.outcome {
            Ok(Outcome::DeleteRange(_)) => metrics.mvcc_delete_total.inc(),
            Ok(Outcome::Txn(response)) => {
                let operations = Operations::of(response);
                metrics.mvcc_delete_total.add(operations.deletes);
                metrics.count_reads(operations);
            }
            // Each key of the lease counts as a deletion.
            Ok(_) if applied.kind == Some("LeaseRevoke") => metrics.mvcc_delete_total.add(changes as u64),
            _ => {}
        }
    }

    pub(super) fn count_changes(&self, changes: &[mvcc::Change]) {
        if changes.is_empty() {
            return;
        }

        let metrics = &self.replica.metrics;
        let mut prefix_counts = self.replica.prefix_counts.local();
        let mut added_keys = 0;
        for change in changes {
            let Ok(kv) = KvRef::parse(&change.kv) else {
                continue;
            };
            prefix_counts.add_write(kv.key(), change.len());
            if change.tombstone {
                added_keys -= 1;
            } else {
                metrics.mvcc_put_total.inc();
                added_keys += i64::from(kv.fields.version == 1);
                let size = kv.key().len() + kv.value().len();
                metrics.debugging_mvcc_total_put_size_in_bytes.add(size as i64);
            }
        }
        self.replica.status.add_live_keys(added_keys);
    }
}
