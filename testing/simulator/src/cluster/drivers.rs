//! Connects the server's [`write_order`] to the simulated cluster.
//!
//! No simulated time passes within a turn of a loop, but in the server, another thread or member may act on
//! each step at once. So each step that announces a write first checks that the write is already durable or
//! visible.

use std::io;

use mvcc::{Change, Cursor, Mvcc};
use proto::raftpb::{Message, Snapshot};
use raft_node::Input;
use state_machine::Effect;
use store::{Backlog, Store};
use wal::{Synced, Wal};
use write_order::{ApplyDriver, LogDriver};

use super::{Cluster, Task};
use crate::Mutant;
use crate::check::log::Written;
use crate::check::model::EntryResult;
use crate::clients::Response;
use crate::process::{Chore, News, Process};

/// A turn of the log loop of member `id`.
pub(super) struct LogGroup<'a> {
    pub cluster: &'a mut Cluster,
    pub id: u64,
    pub process: &'a mut Process,
    /// The appends of the group, until their write to the disk begins.
    pub unwritten: Vec<Written>,
}

impl LogGroup<'_> {
    fn check_synced(&self, action: &str) {
        let host = &self.cluster.hosts[&self.id];
        let mut unsynced = host.unsynced.iter().chain(&self.unwritten);
        let is_synced = unsynced.all(|written| host.synced.may_lose(written));
        assert!(is_synced, "{} {action} before its log is synced", self.id);
    }

    /// Whether the mutant `EarlyAcknowledgement` has acknowledged this group before its sync.
    fn is_acknowledged(&self) -> bool {
        self.cluster.mutant == Some(Mutant::EarlyAcknowledgement)
    }
}

impl LogDriver for LogGroup<'_> {
    fn wal(&mut self) -> &mut Wal {
        &mut self.process.wal
    }

    fn save_snapshot_file(&mut self, snapshot: &Snapshot) -> io::Result<()> {
        self.process.snaps.save(snapshot)
    }

    fn sync_begins(&mut self) {
        self.cluster.host(self.id).unsynced.append(&mut self.unwritten);
    }

    fn sync_ended(&mut self, synced: Synced) {
        if synced.durable {
            let host = self.cluster.host(self.id);
            for written in std::mem::take(&mut host.unsynced) {
                host.synced.write(&written);
            }
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        if self.is_acknowledged() {
            return;
        }
        for message in messages {
            self.check_synced("sends a vote or an acknowledgement");
            self.cluster.send(message);
        }
    }

    fn report_persisted(&mut self, number: u64, _has_entries: bool) {
        if self.is_acknowledged() {
            return;
        }
        self.check_synced("reports an append as persisted");

        // Sometimes the server's group commit holds the next proposals back for a moment.
        if self.cluster.rng.one_in(8) {
            self.cluster.step(self.process, Input::Gather(true));
            let wait_us = self.cluster.rng.below(3000);
            self.cluster.task(wait_us, self.id, self.process.number, Task::Input(Input::Gather(false)));
        }
        self.cluster.step(self.process, Input::Persisted(number));
    }
}

/// The result of an applied entry, for the request that has proposed it.
pub(super) struct AppliedRequest {
    pub id: u64,
    pub index: u64,
    pub result: EntryResult,
    pub revision: i64,
}

/// The end of a turn of the apply loop of member `id`.
pub(super) struct Completion<'a> {
    pub cluster: &'a mut Cluster,
    pub id: u64,
    pub process: &'a mut Process,
    /// The revision after the batch.
    pub revision: i64,
    /// The results that are not returned yet.
    pub requests: Vec<AppliedRequest>,
}

impl Completion<'_> {
    fn check_visible(&self, action: &str) {
        let is_visible =
            self.store().appended().revision == self.revision && self.mvcc().current() == self.revision;
        assert!(is_visible, "{} {action} before revision {} is visible", self.id, self.revision);
    }

    fn schedule(&mut self, min_us: u64, max_us: u64, task: Task) {
        let wait_us = self.cluster.rng.within(min_us, max_us);
        self.cluster.task(wait_us, self.id, self.process.number, task);
    }
}

impl ApplyDriver for Completion<'_> {
    fn store(&self) -> &Store {
        &self.process.data.store
    }

    fn mvcc(&self) -> &Mvcc {
        &self.process.data.mvcc
    }

    fn announce_changes(&mut self, revision: i64, changes: Vec<Change>, _backlog: Backlog) {
        self.check_visible("notifies watchers");
        if !changes.is_empty() {
            self.process.feed.push_back(News::Published(revision, changes));
            self.schedule(10, 2000, Task::Hub);
        }
        if !self.process.is_dirty {
            self.process.is_dirty = true;
            self.schedule(5_000, 60_000, Task::Sync);
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        if let Effect::Compaction(revision) = effect {
            self.process.feed.push_back(News::Compacted(revision));
            self.process.chores.push_back(Chore::Compact(Cursor::default()));
        }
    }

    fn release_reads(&mut self, index: u64) {
        self.check_visible("releases reads");
        self.process.data.applied = index;
    }

    fn return_results(&mut self) {
        self.check_visible("responds to writes");
        for AppliedRequest { id, index, result, revision } in std::mem::take(&mut self.requests) {
            if self.process.pending.remove(&id).is_some() {
                self.cluster.reply(id, Response::Wrote { index, result, revision });
            }
        }
    }

    fn report_applied(&mut self, applied: Input, _is_awaited: bool) {
        assert!(
            self.requests.is_empty(),
            "{} reports entries as applied before it responds to them",
            self.id
        );
        self.cluster.step(self.process, applied);
    }
}
