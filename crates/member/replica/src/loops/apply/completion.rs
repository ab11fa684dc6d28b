//! Carries out the steps with which [`write_order::complete_batch`] ends a batch.

use std::sync::atomic::Ordering;
use std::time::Instant;

use mvcc::{Change, Mvcc};
use raft_node::Input;
use state_machine::{Effect, Outcome};
use store::{Backlog, Store};
use types::{ErrorKind, Index};
use write_order::ApplyDriver;

use super::Applier;
use crate::pending::{Done, RequestId};

/// The ID, outcome and revision of a request.
pub(super) type RequestResult = (RequestId, Result<Outcome, ErrorKind>, i64);

/// A batch whose entries are applied, but which is not visible yet.
pub(super) struct Completion<'a> {
    pub applier: &'a mut Applier,
    pub first_index: Index,
    pub digests: Vec<(Index, u64)>,
    pub results: Vec<RequestResult>,
}

impl ApplyDriver for Completion<'_> {
    fn store(&self) -> &Store {
        &self.applier.replica.store
    }

    fn mvcc(&self) -> &Mvcc {
        self.applier.head.mvcc()
    }

    fn announce_changes(&mut self, revision: i64, changes: Vec<Change>, backlog: Backlog) {
        let replica = &self.applier.replica;
        if let Some(quotas) = &replica.prefix_quotas {
            quotas.add_changes(&changes);
        }
        if !changes.is_empty() {
            replica.watches.publish(revision, changes);
        }
        self.applier.sync.appended(backlog);

        if self.first_index <= replica.status.backlog_index.load(Ordering::Relaxed) {
            replica.end_backlog();
        }
        replica.comparisons.add_applied(&self.digests);
    }

    fn carry_out(&mut self, effect: Effect) {
        self.applier.notify_loops(effect);
    }

    fn release_reads(&mut self, index: Index) {
        self.applier.replica.status.set_applied(index);
    }

    fn return_results(&mut self) {
        let returned_at = Instant::now();
        let done = |outcome, revision| Done { outcome, revision, returned_at };
        let results = std::mem::take(&mut self.results)
            .into_iter()
            .map(|(id, outcome, revision)| (id, outcome.map(|outcome| done(outcome, revision))));
        self.applier.replica.pending.complete(results);
    }

    fn report_applied(&mut self, applied: Input, is_awaited: bool) {
        self.applier.report_store_bytes();
        let raft = &self.applier.replica.raft;
        if is_awaited {
            raft.send_via_clock(applied.into());
        } else {
            raft.send_later(applied.into());
        }
    }
}
