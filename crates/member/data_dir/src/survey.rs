//! Reads everything in a data directory without changing it, and collects the facts for [`judge`].

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use cluster_policy::lineage;
use disk::Disk;
use prost::Message;
use proto::{etcdserverpb, raftpb, walpb};
use snapshot_db::{Database, auth_revision};
use state_machine::MemberChange;
use state_transfer::Received;
use store::{Store, UnopenedStore};
use types::{ClusterId, MemberId, Revision};
use wal::{DataLimit, SnapDir, UnopenedWal, Wal};

use crate::error::{FoundState, StorageError};
use crate::judge::{DirectoryFacts, Log, Misfit, StartPlan, StartRefusal, StoredState, judge};
use crate::overlap::{self, Overlap};
use crate::{
    BOOTSTRAP_TERM, DataDir, LineageFiles, Options, RESTORED_VOTE, exists, metadata_of, raft_group, record_of,
};

/// When the log is read, at most this many bytes of applied entries are kept in memory for lagging followers.
/// The log can be much larger, because etcd saves a snapshot after a number of entries, whatever their size.
const APPLIED_BYTES_MAX: usize = 16 << 20;

/// A data directory that has been read but not changed. Its log and its store are locked.
pub(crate) struct Survey {
    pub facts: DirectoryFacts,
    pub log: Option<ReadLog>,
    pub store: Option<UnopenedStore>,
}

pub(crate) struct ReadLog {
    pub wal: UnopenedWal,
    pub id: MemberId,
    pub cluster_id: ClusterId,
    /// The snapshots that the log has a record of.
    pub recorded: Vec<walpb::Snapshot>,
    /// The snapshot that the entries follow.
    pub snapshot: raftpb::Snapshot,
}

impl Survey {
    pub(crate) fn of(disk: &Arc<dyn Disk>, dir: &DataDir, options: &Options) -> Result<Survey, StorageError> {
        if crate::restore::is_unfinished(&**disk, dir) {
            return Err(StorageError::UnfinishedRestore(dir.path.clone()));
        }

        let has_log = Wal::exists(&**disk, &dir.wal())?;
        let log = has_log.then(|| ReadLog::of(disk, dir)).transpose().map_err(|error| match error {
            StorageError::Log(
                wal::OpenError::Damaged { .. }
                | wal::OpenError::Missing { .. }
                | wal::OpenError::NoSnapshot { .. },
            ) if is_restored_over_log(&**disk, dir) => StorageError::RestoredOverLog(dir.path.clone()),
            error => error,
        })?;
        let store = Store::read(disk.clone(), &dir.store(), options.store.clone())?;
        let mut facts = DirectoryFacts {
            log: log.as_ref().map(|log| log.facts(disk, dir)).transpose()?,
            store: store.as_ref().map(|store| store_state(store, &LineageFiles::new(disk.clone(), dir))),
            database: database_state(&**disk, &dir.database())?,
            overlap: Overlap::Nothing,
        };

        if let (Some(log), Some(database)) = (&facts.log, &mut facts.database) {
            ignore_term_of_backup(log, database);
        }

        // Only a sole voter may continue after a store that is ahead of its log, and a tool never may.
        if !options.is_for_member
            && let Some(store) = &mut facts.store
        {
            store.sole_voter = None;
        }

        // Indexes and terms can't show that two states are of one lineage, so their keys are compared.
        if let (Some(store), Some(StoredState { is_blank: false, .. })) = (&store, &facts.database) {
            facts.overlap = compare(store, &Database::open(&**disk, &dir.database())?)?;
        }

        // A restored state must not be continued with the former cluster's log in `--wal-dir`.
        if let (Some(read), Some(log), Some(state)) =
            (&log, &facts.log, facts.store.as_ref().or(facts.database.as_ref()))
            && log.last() > state.index
            && has_other_log(disk, dir, read, state)
        {
            return Err(StorageError::TwoLogs { member: dir.member(), wal: dir.wal() });
        }
        Ok(Survey { facts, log, store })
    }

    /// Decides how to start from the directory.
    pub(crate) fn plan(&self, dir: &DataDir) -> Result<StartPlan, StorageError> {
        judge(&self.facts).map_err(|refusal| self.explain(refusal, dir))
    }

    fn explain(&self, refusal: StartRefusal, dir: &DataDir) -> StorageError {
        let log = self.facts.log.clone().unwrap_or_default();
        let found = |path, state: &Option<StoredState>| {
            let StoredState { index, term, .. } = state.clone().unwrap_or_default();
            FoundState { path, index, term }
        };
        let store = found(dir.store(), &self.facts.store);
        let database = found(dir.database(), &self.facts.database);

        let wal = dir.wal();
        let start = log.start;
        let last = log.last();
        let misfit = |state, misfit| StorageError::Misfit {
            state,
            how: match misfit {
                Misfit::Behind => format!("begins after entry {start}"),
                Misfit::Ahead => format!("ends at entry {last}"),
                Misfit::Foreign => "is of another history".to_owned(),
            },
            wal: dir.wal(),
        };
        let is_continued =
            |state: &Option<StoredState>| state.iter().any(|state| log.continues(state).is_ok());
        let file = snapshot_db::received(&dir.snapshots(), start);

        match (refusal, &self.store) {
            (StartRefusal::StoreWithoutLog, _) => {
                StorageError::LogMissing { data_dir: dir.path.clone(), wal }
            }
            (StartRefusal::DatabaseWithoutLog, _) => StorageError::GoLogMissing(dir.path.clone()),
            // A store that ends before the log begins may be damaged. This error also names the entry at
            // which the store ends.
            (StartRefusal::Store(Misfit::Behind) | StartRefusal::LogWithoutState, Some(read))
                if start > 0 =>
            {
                let error = read.gap(start.saturating_add(1));
                StorageError::SnapshotMissing { error, file }
            }
            (StartRefusal::LogWithoutState, _) => StorageError::StateMissing { member: dir.member(), wal },
            (StartRefusal::Store(how), _) => misfit(store, how),
            (StartRefusal::Database(how), _) => misfit(database, how),
            (StartRefusal::TwoStates, _) => StorageError::TwoStates {
                states: Box::new([store, database]),
                wal,
                last,
                hint: match (is_continued(&self.facts.store), is_continued(&self.facts.database)) {
                    (true, true) => "",
                    (true, false) => "The log does not continue the database. ",
                    (false, true) => "The log does not continue the store. ",
                    (false, false) => "The log continues neither. ",
                },
            },
        }
    }
}

impl ReadLog {
    /// Reads the log. To limit memory, the data of all but the last client requests is dropped, until
    /// [`load_data`](Self::load_data) is called.
    pub(crate) fn of(disk: &Arc<dyn Disk>, dir: &DataDir) -> Result<ReadLog, StorageError> {
        let recorded = Wal::snapshots(&**disk, &dir.wal())?;
        let newest = SnapDir::find_newest(&**disk, &dir.snapshots(), &recorded);
        let snapshot = newest_snapshot(newest.map_err(StorageError::Snapshots)?.snapshot, &recorded);

        let start = record_of(&snapshot);
        let limit = DataLimit { bytes: APPLIED_BYTES_MAX, can_drop: &is_request };
        let wal = Wal::read_within(disk.clone(), &dir.wal(), &start, limit)?;

        let owner = etcdserverpb::Metadata::decode(wal.replay.metadata.clone())
            .ok()
            .filter(|owner| owner.node_id != 0)
            .ok_or_else(|| StorageError::NoMetadata(dir.wal()))?;
        Ok(ReadLog {
            wal,
            id: MemberId(owner.node_id),
            cluster_id: ClusterId(owner.cluster_id),
            recorded,
            snapshot,
        })
    }

    /// Reads the log again, and keeps the data of the entries for which `needed` returns true. `needed` sees
    /// each request before its data is dropped.
    pub(crate) fn load_data(&mut self, needed: impl Fn(&raftpb::Entry) -> bool) -> Result<(), StorageError> {
        Ok(self.wal.reread(DataLimit {
            bytes: APPLIED_BYTES_MAX,
            can_drop: &|entry| is_request(entry) && !needed(entry),
        })?)
    }

    /// Returns the members in the newest snapshot and in snapshots that a restore has written, except those
    /// that a log entry removes.
    pub(crate) fn named_members(&self) -> BTreeSet<MemberId> {
        let start = self.snapshot.metadata.iter().map(|start| &start.conf_state);
        let restores = self.recorded.iter().filter(|record| is_of_restore(record));
        let groups = start.chain(restores.map(|record| &record.conf_state)).flatten();
        let mut named: BTreeSet<MemberId> = groups.flat_map(raft_group::roles).map(|(id, _)| id).collect();

        for change in raft_group::changes(&self.wal.replay.entries) {
            if let MemberChange::Remove(id) = change {
                named.remove(&id);
            }
        }
        named
    }

    /// Whether a restore has written this log, and no election has changed it since.
    pub(crate) fn is_unused_restore(&self) -> bool {
        // etcd restores a backup in the first term. Keelson uses a later term, and a placeholder vote.
        let replay = &self.wal.replay;
        let has_not_voted =
            replay.hard_state.term == BOOTSTRAP_TERM || replay.hard_state.vote == RESTORED_VOTE;
        is_of_restore(&record_of(&self.snapshot)) && replay.entries.is_empty() && has_not_voted
    }

    fn facts(&self, disk: &Arc<dyn Disk>, dir: &DataDir) -> Result<Log, StorageError> {
        let start = metadata_of(&self.snapshot);
        let entries = &self.wal.replay.entries;
        let changes = entries.iter().filter_map(|entry| consensus::change_of(entry)?.ok());
        let changed = changes.flat_map(|change| change.changes).map(|single| single.node_id);

        let has_changes = Received::new(disk.clone(), &dir.store()).has(start.index);
        let has_database = exists(&**disk, &snapshot_db::received(&dir.snapshots(), start.index))?;

        // An identity beside the log of a restore is left over from the files that were overwritten.
        let lineage =
            if self.is_unused_restore() { None } else { LineageFiles::new(disk.clone(), dir).of_log() };
        Ok(Log {
            id: self.id.0,
            start: start.index,
            terms: [start.term].into_iter().chain(entries.iter().map(|entry| entry.term)).collect(),
            members: ids(start.conf_state.as_ref()).chain(changed).chain([self.id.0]).collect(),
            lineage: lineage.map(|lineage| lineage.id),
            has_received_start: has_changes.map_err(StorageError::Snapshots)? || has_database,
            is_restored: self.recorded.iter().any(is_of_restore),
        })
    }
}

/// Whether an entry changes neither the members nor the lineage. Only such entries may have their data
/// dropped, because a start examines membership and lineage entries even if they are applied.
fn is_request(entry: &raftpb::Entry) -> bool {
    entry.r#type() == raftpb::EntryType::EntryNormal
        && entry.data.clone().and_then(lineage::of_entry).is_none()
}

/// Returns the newest snapshot that the log has a record of. The record suffices without the `.snap` `file`,
/// which adds only the members' URLs and which etcd 3.8 does not write. But the records of etcd 3.4 lack the
/// voters and learners, so `file` is used instead of those.
fn newest_snapshot(file: Option<raftpb::Snapshot>, recorded: &[walpb::Snapshot]) -> raftpb::Snapshot {
    let file = file.unwrap_or_default();
    let index = metadata_of(&file).index;
    match recorded.iter().max_by_key(|record| record.index) {
        Some(record) if record.index > index && record.conf_state.is_some() => raftpb::Snapshot {
            data: None,
            metadata: Some(raftpb::SnapshotMetadata {
                conf_state: record.conf_state.clone(),
                index: record.index,
                term: record.term,
            }),
        },
        _ => file,
    }
}

/// Whether `used`, the log in `--wal-dir`, hides a log in `member/wal` that a restore has written for
/// `state`. A log that was left behind after being copied to `--wal-dir` does not count.
fn has_other_log(disk: &Arc<dyn Disk>, dir: &DataDir, used: &ReadLog, state: &StoredState) -> bool {
    let is_restored = |hidden: ReadLog| {
        // A restored store has no lineage until its first start. But if the restore was copied over old
        // files, the old lineage remains. The terms then show the restore: it sets the term of its log to the
        // current time, which is above the term of the old log.
        let term = |log: &ReadLog| log.wal.replay.hard_state.term;
        let is_unstarted = state.lineage.is_none() || term(&hidden) > term(used);
        is_unstarted
            && hidden.wal.replay.entries.is_empty()
            && hidden.recorded.iter().any(|it| is_of_restore(it) && it.index == state.index)
    };
    dir.wal_dir.is_some() && ReadLog::of(disk, &DataDir::new(&dir.path, None)).is_ok_and(is_restored)
}

/// Whether the state is still as a restore has written it, although the log has several files. A restore
/// writes only one.
fn is_restored_over_log(disk: &dyn Disk, dir: &DataDir) -> bool {
    let names = disk.list(&dir.wal()).unwrap_or_default();
    let in_store = Store::last_commit(disk, &dir.store()).ok().flatten().map(|commit| commit.term);
    let in_database = database_state(disk, &dir.database()).ok().flatten().and_then(|state| state.term);
    names.iter().filter(|name| name.ends_with(".wal")).count() > 1
        && [in_store, in_database].contains(&Some(BOOTSTRAP_TERM))
}

/// `etcdctl snapshot restore` of 3.4 resets the database's index to that of the new log. But it does not know
/// the term row of later releases, and leaves it unchanged. So that term says nothing about the log.
fn ignore_term_of_backup(log: &Log, database: &mut StoredState) {
    if log.is_restored && log.terms.first() == Some(&BOOTSTRAP_TERM) && database.index == log.start {
        database.term = None;
    }
}

/// Whether a restore has written this record. Nothing else saves a snapshot before the first election.
pub(crate) fn is_of_restore(record: &walpb::Snapshot) -> bool {
    record.index > 0 && record.term == BOOTSTRAP_TERM
}

fn ids(conf_state: Option<&raftpb::ConfState>) -> impl Iterator<Item = u64> {
    conf_state.into_iter().flat_map(raft_group::roles).map(|(id, _)| id.0)
}

fn store_state(store: &UnopenedStore, files: &LineageFiles) -> StoredState {
    let commit = store.commit();
    StoredState {
        index: commit.applied_index,
        term: Some(commit.term).filter(|term| *term != 0),
        members: ids(commit.conf_state.as_ref()).collect(),
        sole_voter: commit.conf_state.as_ref().and_then(|group| match group.voters[..] {
            [only] => Some(only),
            _ => None,
        }),
        lineage: files.of_store().map(|lineage| lineage.id),
        is_blank: commit.applied_index == 0 && commit.revision <= Revision::FIRST,
    }
}

/// Reads the state of etcd's database. Its members are left out, because a database that etcdutl 3.5 has
/// restored still has those of the former cluster.
fn database_state(disk: &dyn Disk, path: &Path) -> Result<Option<StoredState>, StorageError> {
    if !exists(disk, path)? {
        return Ok(None);
    }
    if snapshot_db::is_blank(disk, path)? {
        return Ok(Some(StoredState { is_blank: true, ..StoredState::default() }));
    }
    let position = snapshot_db::log_position(disk, path)?;
    Ok(Some(StoredState {
        index: position.index.unwrap_or_default(),
        term: position.term.filter(|term| *term != 0),
        ..StoredState::default()
    }))
}

fn compare(store: &UnopenedStore, database: &Database) -> Result<Overlap, StorageError> {
    let store = store.snapshot()?;
    // Within one lineage, the auth revision never decreases, just like the revision of the keys.
    let own = (store.commit().applied_index, auth_revision(store.tables()));
    let theirs = (database.commit.applied_index, auth_revision(&database.tables));
    let goes_back = |a: (u64, u64), b: (u64, u64)| a.0 <= b.0 && a.1 > b.1;
    if goes_back(own, theirs) || goes_back(theirs, own) {
        return Ok(Overlap::Contradiction);
    }

    let compared =
        overlap::compare((store.commit(), store.changes()), (&database.commit, database.changes()?));
    Ok(compared?)
}
