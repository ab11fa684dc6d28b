//! Decides what a start does with a data directory, based on what the directory contains.
//!
//! A directory has a log, and up to two *states* (results of applying entries) that the log may continue:
//! Keelson's store and etcd's database. Both exist after a crash during a conversion, after etcd was started
//! on Keelson's directory, and after one directory was copied over another. A state is used only if there is
//! no evidence that it belongs to another log. `docs/formats/data-directory.md` has the table of all cases.
//!
//! Index and term do not identify a lineage (a cluster's descent from one bootstrap or restore): two clusters
//! with the same flags will soon both have an entry 9 of term 2. So if there are two states, their keys are
//! compared too. A single state of another lineage can go unnoticed only if that state or the log has no
//! lineage ID.

use std::collections::BTreeSet;

use types::{Index, Term};

use crate::overlap::Overlap;

/// The contents of a data directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct DirectoryFacts {
    pub log: Option<Log>,
    pub store: Option<StoredState>,
    pub database: Option<StoredState>,
    /// Whether the keys of the store and the database can belong to one lineage.
    pub overlap: Overlap,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    /// The ID of this member.
    pub id: u64,
    /// The index of the snapshot that the log continues, or 0 if the log has all entries.
    pub start: Index,
    /// The terms of the entry at `start` and of all later ones.
    pub terms: Vec<Term>,
    /// The IDs of this member and of all members that the snapshot or the entries name.
    pub members: BTreeSet<u64>,
    /// The ID of the log's lineage, if it has one.
    pub lineage: Option<u64>,
    /// Whether the state at `start` has arrived from the leader, and can be installed.
    pub has_received_start: bool,
    /// Whether the cluster was restored from a backup. The backup's keys are in no log entry, so the log
    /// alone can't rebuild the state.
    pub is_restored: bool,
}

/// The facts about Keelson's store or etcd's database.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredState {
    /// The last applied entry.
    pub index: Index,
    /// The term of the entry at `index`, if known.
    pub term: Option<Term>,
    /// The IDs of the members. The set is empty if they are not known for certain.
    pub members: BTreeSet<u64>,
    /// The ID of the voter, if the store has only one.
    pub sole_voter: Option<u64>,
    /// The ID of the state's lineage. etcd's database has none.
    pub lineage: Option<u64>,
    /// Whether the state has neither keys nor an applied entry.
    pub is_blank: bool,
}

/// The source of the member's state at this start. If there are both a store and a database, the unused one
/// is moved aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartPlan {
    /// The member is new, and needs a log.
    Create,
    /// The store is used, or an empty one is created. If a state has arrived from the leader, it is installed
    /// in the store.
    UseStore,
    /// The store is ahead of the log, so the log restarts at the store's applied index. That happens in a
    /// copy of a running member whose log was copied first. Only a sole voter may do this, because no other
    /// member relies on its votes and acknowledgements.
    UseStoreAfterLog,
    ImportDatabase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartRefusal {
    StoreWithoutLog,
    DatabaseWithoutLog,
    /// The log needs an earlier state, but there is neither a store nor a database with data.
    LogWithoutState,
    Store(Misfit),
    Database(Misfit),
    /// The store and the database can't both belong to the log, and nothing proves which of them does.
    TwoStates,
}

/// The reason why a log does not continue a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Misfit {
    /// The state ends before the log begins.
    Behind,
    /// The state has applied entries after the end of the log.
    Ahead,
    /// The state belongs to another lineage: the log has another lineage ID, has another term at the state's
    /// index, or names none of the state's members.
    Foreign,
}

pub(crate) fn judge(facts: &DirectoryFacts) -> Result<StartPlan, StartRefusal> {
    let database = facts.database.as_ref().filter(|state| !state.is_blank);
    let Some(log) = &facts.log else {
        // Even a blank store shows that there was a log, which may have recorded votes.
        return match (&facts.store, database) {
            (Some(_), _) => Err(StartRefusal::StoreWithoutLog),
            (None, Some(_)) => Err(StartRefusal::DatabaseWithoutLog),
            (None, None) => Ok(StartPlan::Create),
        };
    };

    let store = facts.store.as_ref().filter(|state| !state.is_blank);
    // A database that ends before the log begins is not imported. The state that has arrived from the leader
    // is installed instead.
    let plan_for = |database: &StoredState| {
        if database.index >= log.start { StartPlan::ImportDatabase } else { StartPlan::UseStore }
    };

    match (store, database) {
        (None, None) if log.has_received_start || (log.start == 0 && !log.is_restored) => {
            Ok(StartPlan::UseStore)
        }
        (None, None) => Err(StartRefusal::LogWithoutState),
        (Some(store), None) => match log.continues(store) {
            Ok(()) => Ok(StartPlan::UseStore),
            Err(Misfit::Ahead) if log.may_restart_after(store) => Ok(StartPlan::UseStoreAfterLog),
            Err(misfit) => Err(StartRefusal::Store(misfit)),
        },
        (None, Some(database)) => match log.continues(database) {
            Ok(()) => Ok(plan_for(database)),
            Err(misfit) => Err(StartRefusal::Database(misfit)),
        },
        (Some(store), Some(database)) => match (log.continues(store), log.continues(database)) {
            // Only the database fits the log, so it does not matter what the store contains.
            (Err(_), Ok(())) if database.index >= log.start => Ok(StartPlan::ImportDatabase),
            _ if facts.overlap == Overlap::Contradiction => Err(StartRefusal::TwoStates),
            // The keys do not contradict each other, so the newer state is used.
            (Ok(()), Ok(())) if database.index > store.index => Ok(plan_for(database)),
            (Ok(()), Ok(()) | Err(Misfit::Behind)) => Ok(StartPlan::UseStore),
            _ => Err(StartRefusal::TwoStates),
        },
    }
}

impl Log {
    pub(crate) fn last(&self) -> Index {
        self.start.saturating_add(self.terms.len().saturating_sub(1) as u64)
    }

    /// Whether the log may skip to a store that is ahead of it: see [`StartPlan::UseStoreAfterLog`].
    fn may_restart_after(&self, store: &StoredState) -> bool {
        let is_same_lineage = self.lineage.is_some() && store.lineage == self.lineage;
        is_same_lineage && store.sole_voter == Some(self.id)
    }

    /// Checks that applying this log can go on where `state` ends.
    pub(crate) fn continues(&self, state: &StoredState) -> Result<(), Misfit> {
        if state.lineage.zip(self.lineage).is_some_and(|(own, logs)| own != logs) {
            return Err(Misfit::Foreign);
        }

        let Some(offset) = state.index.checked_sub(self.start) else {
            // The state from the leader closes the gap, if it has arrived.
            return if self.has_received_start { Ok(()) } else { Err(Misfit::Behind) };
        };
        let term = usize::try_from(offset).ok().and_then(|at| self.terms.get(at));
        let term = *term.ok_or(Misfit::Ahead)?;

        let has_other_term = state.term.is_some_and(|own| own != term);
        let has_other_members = !state.members.is_empty() && state.members.is_disjoint(&self.members);
        if has_other_term || has_other_members { Err(Misfit::Foreign) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::Misfit::{Ahead, Behind, Foreign};
    use super::StartPlan::{Create, ImportDatabase, UseStore};
    use super::*;

    /// Entries 10 to 20 of term 2.
    fn log() -> Log {
        Log {
            id: 1,
            start: 10,
            terms: vec![2; 11],
            members: [1, 2].into(),
            lineage: Some(7),
            ..Log::default()
        }
    }

    fn at(index: Index, term: Term) -> Option<StoredState> {
        Some(StoredState { index, term: Some(term), ..StoredState::default() })
    }

    fn blank() -> Option<StoredState> {
        Some(StoredState { is_blank: true, ..StoredState::default() })
    }

    fn facts(
        log: impl Into<Option<Log>>,
        store: Option<StoredState>,
        database: Option<StoredState>,
    ) -> DirectoryFacts {
        DirectoryFacts { log: log.into(), store, database, overlap: Overlap::Shared }
    }

    #[test]
    fn data_dir_without_log_is_new_only_without_a_state() {
        for (store, database, expected) in [
            (None, None, Ok(Create)),
            (None, blank(), Ok(Create)),
            (blank(), None, Err(StartRefusal::StoreWithoutLog)),
            (at(5, 2), at(5, 2), Err(StartRefusal::StoreWithoutLog)),
            (None, at(5, 2), Err(StartRefusal::DatabaseWithoutLog)),
        ] {
            let facts = facts(None, store, database);
            assert_eq!(judge(&facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn data_dir_uses_a_single_state_only_if_the_log_continues_it() {
        let of_members = |id| at(15, 2).map(|state| StoredState { members: [id].into(), ..state });
        let of_lineage = |id| at(15, 2).map(|state| StoredState { lineage: Some(id), ..state });
        let without_term = at(15, 0).map(|state| StoredState { term: None, ..state });
        for (state, fit) in [
            (at(9, 2), Err(Behind)),
            (at(10, 2), Ok(())),
            (at(20, 2), Ok(())),
            (at(21, 2), Err(Ahead)),
            (at(15, 3), Err(Foreign)),
            (without_term, Ok(())),
            (of_lineage(7), Ok(())),
            (of_lineage(8), Err(Foreign)),
            (of_members(2), Ok(())),
            (of_members(3), Err(Foreign)),
        ] {
            for other in [None, blank()] {
                let as_store = judge(&facts(log(), state.clone(), other.clone()));
                assert_eq!(as_store, fit.map(|()| UseStore).map_err(StartRefusal::Store));
                let as_database = judge(&facts(log(), other, state.clone()));
                assert_eq!(as_database, fit.map(|()| ImportDatabase).map_err(StartRefusal::Database));
            }
        }
    }

    #[test]
    fn data_dir_uses_a_store_ahead_of_its_log_only_for_the_sole_voter_of_its_lineage() {
        for (sole_voter, lineage, expected) in [
            (Some(1), Some(7), Ok(StartPlan::UseStoreAfterLog)),
            (Some(1), None, Err(StartRefusal::Store(Ahead))),
            (Some(1), Some(8), Err(StartRefusal::Store(Foreign))),
            (Some(2), Some(7), Err(StartRefusal::Store(Ahead))),
            (None, Some(7), Err(StartRefusal::Store(Ahead))),
        ] {
            let store = at(25, 2).map(|state| StoredState { sole_voter, lineage, ..state });
            assert_eq!(judge(&facts(log(), store, None)), expected);
        }
    }

    #[test]
    fn data_dir_without_state_needs_all_entries_or_a_state_from_the_leader() {
        let whole = Log { start: 0, ..log() };
        let restored = Log { is_restored: true, ..whole.clone() };
        let received = Log { has_received_start: true, ..log() };
        assert_eq!(judge(&facts(whole, None, None)), Ok(UseStore));
        assert_eq!(judge(&facts(restored, None, None)), Err(StartRefusal::LogWithoutState));
        assert_eq!(judge(&facts(log(), blank(), blank())), Err(StartRefusal::LogWithoutState));
        for (store, database) in [(None, None), (at(5, 2), None), (None, at(5, 2)), (at(4, 2), at(5, 2))] {
            assert_eq!(judge(&facts(received.clone(), store, database)), Ok(UseStore));
        }
    }

    #[test]
    fn data_dir_with_two_states_uses_the_newer_unless_they_contradict() {
        let refused = Err(StartRefusal::TwoStates);
        for (store, database, if_agreeing, if_contradicting) in [
            (at(15, 2), at(15, 2), Ok(UseStore), refused),
            (at(15, 2), at(12, 2), Ok(UseStore), refused),
            (at(15, 2), at(18, 2), Ok(ImportDatabase), refused),
            (at(15, 2), at(5, 2), Ok(UseStore), refused),
            (at(15, 2), at(25, 2), refused, refused),
            (at(15, 2), at(12, 1), refused, refused),
            (at(5, 2), at(15, 2), Ok(ImportDatabase), Ok(ImportDatabase)),
            (at(25, 2), at(15, 2), Ok(ImportDatabase), Ok(ImportDatabase)),
            (at(18, 3), at(15, 2), Ok(ImportDatabase), Ok(ImportDatabase)),
            (at(5, 2), at(25, 2), refused, refused),
        ] {
            let mut facts = facts(log(), store, database);
            assert_eq!(judge(&facts), if_agreeing, "{facts:?}");
            facts.overlap = Overlap::Contradiction;
            assert_eq!(judge(&facts), if_contradicting, "{facts:?}");
        }
    }
}
