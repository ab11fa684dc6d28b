//! Applies committed entries and snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use auth::{TokenEffect, Tokens};
use bytes::Bytes;
use cluster_policy::state_hash::StateHashes;
use cluster_policy::{comparison, lineage};
use data_dir::{Installer, LoadedState, count_keys};
use lease::Lessor;
use metrics::{Histogram, Metrics};
use mvcc::Head;
use parking_lot::Mutex;
use proto::raftpb::{ConfState, Entry, EntryType, Snapshot, SnapshotMetadata};
use state_machine::{Applied, Effect, Machine, Outcome};
use store::Store;
use types::{ClusterId, Index, MemberId, go};

use crate::compactions::Compactions;
use crate::comparisons::{Comparisons, Requested};
use crate::lineages::Lineages;
use crate::loops::Failure;
use crate::loops::raft::{Command, RaftLoop};
use crate::loops::sync::SyncSignals;
use crate::loops::watch::WatchHandle;
use crate::loops::work::{Committed, MaintenanceTask};
use crate::peers::Peers;
use crate::pending::{Done, PendingRequests};
use crate::prefix_counts::PrefixCounts;
use crate::queue::Queue;
use crate::shared_status::SharedStatus;

/// Maximum number of entries in a batch. Their results are returned together, so a batch should be short.
const BATCH_ENTRIES_MAX: usize = 1024;
/// No more entries are added to a batch of this size.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// Bytes of applied entries after which a raft snapshot is due even if they are few. A start reads them into memory.
const SNAPSHOT_BYTES: u64 = 256 << 20;

pub(super) enum ApplyError {
    Entry(String),
    Snapshot(String),
}

/// The state machine, and everything that applying an entry needs.
pub struct Applier {
    pub id: MemberId,
    pub cluster_id: ClusterId,
    pub machine: Machine,
    /// Creates new revisions.
    pub head: Head,
    /// Shared with the handlers of lease requests.
    pub lessor: Arc<Mutex<Lessor>>,
    /// The tokens of signed-in users. `None` with JWT, which members do not have to store.
    pub tokens: Option<Arc<Mutex<Tokens>>>,
    /// The members of the raft group as of the last applied entry.
    pub conf_state: ConfState,
    pub store: Arc<Store>,
    pub sync: Arc<SyncSignals>,
    pub status: Arc<SharedStatus>,
    pub pending: Arc<PendingRequests>,
    pub watches: WatchHandle,
    pub raft: Arc<RaftLoop>,
    pub peers: Arc<Peers>,
    pub lineages: Arc<Lineages>,
    pub maintenance: Arc<Queue<MaintenanceTask>>,
    pub compactions: Arc<Compactions>,
    pub installer: Installer,
    /// Running hashes of the applied entries.
    pub state_hashes: Arc<Mutex<StateHashes>>,
    pub comparisons: Arc<Comparisons>,
    /// Number of applied entries between two raft snapshots. As in etcd, the entry after them triggers the
    /// snapshot.
    pub snapshot_count: u64,
    /// Lowers the bytes of applied entries between two raft snapshots.
    pub replay_bytes_max: u64,
    /// With a limit, values are read only for the responses that a caller of this member awaits.
    pub has_memory_limit: bool,
    /// The index at which the last raft snapshot was requested.
    pub snapshot_index: Index,
    /// Bytes of the entries applied since then.
    pub bytes_since_snapshot: usize,
    /// When the process started. Lease times count from here.
    pub started: Instant,
    /// A slower apply is logged.
    pub slow_apply: Duration,
    /// Histograms of apply times by request and success. Each is created when it is first used.
    pub durations: BTreeMap<(&'static str, bool), Arc<Histogram>>,
    pub metrics: Arc<Metrics>,
    pub prefix_counts: Arc<PrefixCounts>,
    pub failure: Failure,
}

impl Applier {
    pub(super) fn apply_committed(
        &mut self,
        committed: impl ExactSizeIterator<Item = Committed>,
    ) -> Result<(), ApplyError> {
        let mut entries = Vec::with_capacity(committed.len());
        for next in committed {
            match next {
                Committed::Entry(entry) => entries.push(entry),
                Committed::Snapshot(snapshot) => {
                    self.apply_all(&mut entries)?;
                    self.install(&snapshot).map_err(ApplyError::Snapshot)?;
                }
            }
        }
        self.apply_all(&mut entries)
    }

    fn apply_all(&mut self, entries: &mut Vec<Entry>) -> Result<(), ApplyError> {
        let mut rest = entries.as_slice();
        while !rest.is_empty() {
            self.sync.wait_for_room(&self.store);
            let began = Instant::now();
            let applied = self.apply_batch(rest);
            self.status.loop_times.add_apply(began.elapsed());
            rest = &rest[applied.map_err(ApplyError::Entry)?..];
        }
        entries.clear();
        Ok(())
    }

    /// Replaces the whole state by a snapshot from the leader.
    fn install(&mut self, snapshot: &Snapshot) -> Result<(), String> {
        let began = Instant::now();
        let index = snapshot.metadata.as_ref().map_or(0, |metadata| metadata.index);
        // Not reset if the installation fails, because then the member stops.
        self.metrics.server_snapshot_apply_in_progress_total.set(1);
        failpoint::hit("raftBeforeApplySnap");
        failpoint::hit("applyBeforeOpenSnapshot");
        self.peers.reconnect(&self.lineages.skip_entries());
        let LoadedState {
            machine,
            lessor,
            commit,
        } = self
            .installer
            .install(snapshot, &self.store, self.head.mvcc(), &self.lessor)
            .map_err(|error| error.to_string())?;
        tracing::info!("snapshot-index" = index, "applySnapshot: opened snapshot backend");
        failpoint::hit("applyAfterOpenSnapshot");
        failpoint::hit("raftAfterApplySnap");
        self.machine = machine;
        self.head = Head::new(self.head.mvcc().clone());
        // The new lessor is not primary. It becomes so only after this member has applied an entry of its own
        // term.
        *self.lessor.lock() = lessor;
        self.conf_state = commit.conf_state.unwrap_or_default();
        self.snapshot_index = index;
        self.metrics
            .debugging_mvcc_keys_total
            .set(count_keys(self.head.mvcc()).map_err(|error| error.to_string())?);
        self.publish_replicated();
        // It is not known which tokens became invalid in the meantime.
        self.publish_auth_change(TokenEffect::RevokeAll);
        self.watches
            .store_replaced(commit.revision, commit.compact_revision);
        self.compactions.finish(commit.compact_revision);
        self.status.set_applied(index);
        self.comparisons.make_due();
        self.metrics.server_snapshot_apply_in_progress_total.set(0);
        let removed = self.machine.membership().removed().collect();
        self.raft.send_via_clock(Command::Installed { index, removed });
        tracing::info!(
            "snapshot-index" = index,
            "current-revision" = commit.revision,
            took = %go::duration(began.elapsed()),
            "applied snapshot"
        );
        Ok(())
    }

    /// Applies the first entries as one batch. Returns how many.
    fn apply_batch(&mut self, entries: &[Entry]) -> Result<usize, String> {
        let entries = &entries[..entries.len().min(BATCH_ENTRIES_MAX)];
        let (mut results, mut digests) = (
            Vec::with_capacity(entries.len()),
            Vec::with_capacity(entries.len()),
        );
        let mut effects = Vec::new();
        let version = self.machine.cluster().version();
        let (mut count, mut is_compared) = (0, false);
        let mut now = Instant::now();
        for entry in entries {
            let began = now;
            let applied = self.apply(entry, began)?;
            now = Instant::now();
            self.record_duration(entry, &applied, now - began);
            digests.push((entry.index, applied.digest));
            is_compared = matches!(applied.outcome, Ok(Outcome::Alarm(_)))
                && entry.data.clone().is_some_and(comparison::is_request);
            if applied.request_id != 0 {
                results.push((applied.request_id, applied.outcome, applied.revision));
            }
            if applied.effect != Effect::None {
                effects.push((entry.index, applied.effect));
            }
            count += 1;
            if self.head.pending_len() >= BATCH_BYTES_MAX || is_compared {
                break;
            }
        }
        let bytes = entries[..count]
            .iter()
            .filter_map(|entry| entry.data.as_ref())
            .map(Bytes::len);
        self.bytes_since_snapshot += bytes.sum::<usize>();
        let last = &entries[count - 1];
        if is_compared {
            self.comparisons.announce(last.index);
        }
        self.publish(last.index, last.term);
        self.record_digests(&digests);
        let conf_changes: Vec<_> = effects
            .iter()
            .filter_map(|(index, effect)| match effect {
                Effect::ConfChange(change) => Some((*index, change.clone())),
                _ => None,
            })
            .collect();
        // Lease requests and membership changes wait until the raft loop knows of these.
        let is_awaited = |effect: &Effect| matches!(effect, Effect::FirstOfTerm | Effect::ConfChange(_));
        let is_urgent = effects.iter().any(|(_, effect)| is_awaited(effect));
        effects
            .into_iter()
            .for_each(|(_, effect)| self.notify_loops(effect));
        // After the effects: a reader that sees this index also sees the members and alarms as of it.
        self.status.set_applied(last.index);
        // Before raft learns of the entries. If one is the first of a new leader, raft reports earlier proposals
        // without a result as lost.
        let returned_at = Instant::now();
        let done = |outcome, revision| Done {
            outcome,
            revision,
            returned_at,
        };
        let results = results
            .into_iter()
            .map(|(id, outcome, revision)| (id, outcome.map(|outcome| done(outcome, revision))));
        self.pending.complete(results);
        // In one command: raft must never count an entry as applied while it still has the configuration
        // before it.
        let applied = Command::Applied {
            index: last.index,
            conf_changes,
        };
        if is_urgent {
            self.raft.send_via_clock(applied)
        } else {
            self.raft.send_later(applied)
        }
        if is_compared {
            self.request_comparison(last.index);
        }
        // After a downgrade of the cluster, members of the older version refuse entries of the newer one.
        let is_downgraded = self.machine.cluster().version() < version;
        if is_downgraded
            || last.index > self.snapshot_index + self.snapshot_count
            || self.bytes_since_snapshot as u64 > SNAPSHOT_BYTES.min(self.replay_bytes_max)
        {
            self.snapshot_index = last.index;
            self.bytes_since_snapshot = 0;
            self.maintenance.push_unbounded(MaintenanceTask::RaftSnapshot {
                metadata: SnapshotMetadata {
                    conf_state: Some(self.conf_state.clone()),
                    index: last.index,
                    term: last.term,
                },
                replicated: self.status.replicated(),
                drops_all_entries: is_downgraded,
            });
        }
        Ok(count)
    }

    fn apply(&mut self, entry: &Entry, now: Instant) -> Result<Applied, String> {
        failpoint::hit(match entry.r#type() {
            EntryType::EntryNormal => "beforeApplyOneEntryNormal",
            _ => "beforeApplyOneConfChange",
        });
        let now_ms = (now - self.started).as_millis() as u64;
        let changes = self.head.pending_changes();
        let (pending, has_memory_limit) = (&self.pending, self.has_memory_limit);
        let is_awaited = |id: u64| !has_memory_limit || pending.is_awaited(id);
        let applied = self
            .machine
            .apply_for(&mut self.head, &self.lessor, entry, now_ms, &is_awaited);
        let mut applied = applied.map_err(|error| error.to_string())?;
        self.count_operations(&applied, self.head.pending_changes() - changes);
        if let Effect::ConfChange(change) = &applied.effect {
            let changed = consensus::apply_conf_change(&self.conf_state, change);
            self.conf_state = changed.map_err(|error| error.to_string())?;
        }
        match &mut applied.effect {
            Effect::Auth(tokens) => self.publish_auth_change(std::mem::take(tokens)),
            // Some permissions depend on the cluster version.
            Effect::ClusterVersion => self.publish_auth(),
            Effect::Published(_) => {
                if let Some(lineage) = entry.data.clone().and_then(lineage::of_entry) {
                    self.peers.reconnect(&self.lineages.apply_entry(lineage));
                }
            }
            _ => {}
        }
        Ok(applied)
    }

    /// Keeps the state after the entry at `index`, which was the last one of its batch.
    fn request_comparison(&self, index: Index) {
        // Until then, the snapshot would have changes that other members have dropped.
        let is_compacted = self.compactions.finished() >= self.head.compacted();
        let snapshot = is_compacted.then(|| self.store.snapshot().ok()).flatten();
        self.comparisons.request(Requested { index, snapshot });
    }

    fn record_digests(&self, digests: &[(Index, u64)]) {
        let mut state_hashes = self.state_hashes.lock();
        for (index, digest) in digests {
            state_hashes.push(*index, *digest);
        }
    }
}
