//! Checks the guarantees of raft after every step of a member:
//!
//! * election safety: a term has at most one leader;
//! * leader completeness: a new leader has every entry that was committed in an earlier term;
//! * log matching: entries with the same index and term are equal on all members, and so are the entries
//!   before them;
//! * state machine safety: the committed entry at an index is the same on all members, and never changes;
//! * durability: a committed entry is on the disks of a majority of the voters;
//! * persistence: term, commit index and applied index never decrease, and a vote does not change within its
//!   term. After a crash they are not older than what was synced, and the log contains everything that was
//!   synced.

use std::collections::{BTreeMap, BTreeSet};

use consensus::Append;
use proto::raftpb::{ConfState, Entry, HardState, SnapshotMetadata};
use raft_node::Status;

/// A hash of an entry's content.
pub fn fingerprint(entry: &Entry) -> u64 {
    let mut hash = entry.r#type as u64 ^ 0xcbf2_9ce4_8422_2325;
    for byte in entry.data.iter().flatten() {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash
}

/// The effect of an append on a log.
#[derive(Clone, Debug)]
pub struct Written {
    snapshot: Option<(u64, u64)>,
    entries: Vec<(u64, (u64, u64))>,
    hard_state: Option<HardState>,
}

impl Written {
    /// The record of a snapshot, after which the log begins anew.
    pub fn of_snapshot(metadata: &SnapshotMetadata) -> Self {
        Written { snapshot: Some((metadata.index, metadata.term)), entries: Vec::new(), hard_state: None }
    }
}

impl From<&Append> for Written {
    fn from(append: &Append) -> Self {
        let metadata = append.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
        let entry = |entry: &Entry| (entry.index, (entry.term, fingerprint(entry)));
        Written {
            snapshot: metadata.map(|metadata| (metadata.index, metadata.term)),
            entries: append.entries.iter().map(entry).collect(),
            hard_state: append.hard_state,
        }
    }
}

/// A copy of a member's log with only what the checks need.
#[derive(Clone, Debug, Default)]
pub struct Mirror {
    /// Index and term of the snapshot that it starts from.
    pub snapshot: (u64, u64),
    /// Term and fingerprint of each entry, by index.
    pub entries: BTreeMap<u64, (u64, u64)>,
    pub hard_state: HardState,
}

impl Mirror {
    /// The log that was read from a disk.
    pub fn found(snapshot: (u64, u64), entries: &[Entry], hard_state: HardState) -> Self {
        let of = |entry: &Entry| (entry.index, (entry.term, fingerprint(entry)));
        Mirror { snapshot, entries: entries.iter().map(of).collect(), hard_state }
    }

    /// Applies an append.
    pub fn write(&mut self, written: &Written) {
        if let Some(snapshot) = written.snapshot {
            self.snapshot = snapshot;
            self.entries.clear();
        }
        if let Some((first, ..)) = written.entries.first() {
            self.entries.split_off(first);
            self.entries.extend(written.entries.iter().copied());
        }
        if let Some(state) = written.hard_state {
            self.hard_state = state;
        }
    }

    /// Whether the log contains this entry, or its snapshot covers it.
    pub fn holds(&self, index: u64, term: u64) -> bool {
        index <= self.snapshot.0 || self.entries.get(&index).is_some_and(|entry| entry.0 == term)
    }

    /// The term of the entry at this index, if the log contains it.
    fn term(&self, index: u64) -> Option<u64> {
        if index == self.snapshot.0 {
            Some(self.snapshot.1)
        } else {
            self.entries.get(&index).map(|entry| entry.0)
        }
    }

    /// Whether a member with this durable log may acknowledge an append that is not synced. That is so if the
    /// append changes only the commit index, which the member can learn again.
    pub fn may_lose(&self, unsynced: &Written) -> bool {
        let durable = self.hard_state;
        let keeps_vote = |state: HardState| state.term == durable.term && state.vote == durable.vote;
        unsynced.snapshot.is_none()
            && unsynced.entries.is_empty()
            && unsynced.hard_state.is_none_or(keeps_vote)
    }

    /// Checks a log that was read after a crash: it has everything that was synced, and nothing that was
    /// never written. `unsynced` are the appends that were in progress, `bootstrapped` is the number of
    /// bootstrap entries.
    pub fn check_recovered(&self, synced: &Mirror, unsynced: &[Written], bootstrapped: u64) {
        let replaced = |written: &Written| match (written.snapshot, written.entries.first()) {
            (Some(_), _) => Some(0),
            (None, first) => first.map(|(index, _)| *index),
        };
        let from = unsynced.iter().filter_map(replaced).min().unwrap_or(u64::MAX);
        if from > self.snapshot.0 {
            for (index, entry) in synced.entries.range(self.snapshot.0 + 1..from) {
                assert_eq!(
                    self.entries.get(index),
                    Some(entry),
                    "synced entry {index} is missing or has changed"
                );
            }
        }
        for (index, entry) in &self.entries {
            let mut unsynced = unsynced.iter().flat_map(|written| &written.entries);
            let is_known =
                synced.entries.get(index) == Some(entry) || unsynced.any(|it| *it == (*index, *entry));
            let is_old = *index <= synced.snapshot.0.max(bootstrapped);
            assert!(is_known || is_old, "entry {index} was never written");
        }
        let (now, before) = (self.hard_state, synced.hard_state);
        assert!(now.term >= before.term, "term {} became {}", before.term, now.term);
        assert!(
            now.term > before.term || before.vote == 0 || now.vote == before.vote,
            "the vote of term {} was lost",
            now.term
        );
        assert!(now.commit >= before.commit, "the commit index decreased");
    }
}

/// Everything that is known about the logs of the whole cluster.
#[derive(Default)]
pub struct LogCheck {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// Terms of entries that followers have received.
    followed: BTreeSet<u64>,
    /// Fingerprint of each entry and term of the entry before it, by index and term.
    entries: BTreeMap<(u64, u64), (u64, u64)>,
    /// `committed[i]` is the entry at index i + 1.
    committed: Vec<Entry>,
    /// The term of the member that was the first to report each entry as committed.
    committed_in: Vec<u64>,
    /// Each configuration, by the index of the entry that made it.
    confs: BTreeMap<u64, ConfState>,
    /// Number of bootstrap entries.
    bootstrapped: u64,
}

impl LogCheck {
    /// `members` is the number of members at the start.
    pub fn new(members: u64) -> Self {
        LogCheck { bootstrapped: members, ..LogCheck::default() }
    }

    /// Number of leaders so far.
    pub fn elections(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Number of configurations so far.
    pub fn configurations(&self) -> u64 {
        self.confs.len() as u64
    }

    pub fn committed(&self) -> &[Entry] {
        &self.committed
    }

    /// The configuration after the entry at this index.
    pub fn conf_at(&self, index: u64) -> ConfState {
        let conf = self.confs.range(..=index).next_back();
        conf.map(|(_, conf)| conf.clone()).unwrap_or_default()
    }

    /// The newest configuration.
    pub fn conf(&self) -> ConfState {
        self.conf_at(u64::MAX)
    }

    /// Checks an append of a member, which leads its term or does not. `log` is the member's log after it.
    pub fn append(&mut self, id: u64, leads: bool, log: &Mirror, written: &Written) {
        for &(index, (term, fingerprint)) in &written.entries {
            let before = log.term(index - 1);
            let before = before.unwrap_or_else(|| panic!("the log of {id} has a gap before entry {index}"));
            if !leads {
                self.followed.insert(term);
            }
            let known = self.entries.entry((index, term)).or_insert((fingerprint, before));
            assert_eq!(*known, (fingerprint, before), "different entries with index {index} and term {term}");
        }
    }

    /// Forgets the terms in which a member has led, but which are not on its disk when it starts: `term` is
    /// the last one there. It was elected by its own vote alone, and must not have sent anything in these
    /// terms. So there may be other leaders and entries in the same terms.
    pub fn started(&mut self, id: u64, term: u64) {
        let later = self.leaders.range(term + 1..);
        let lost: Vec<u64> = later.filter(|(_, leader)| **leader == id).map(|(term, _)| *term).collect();
        for term in lost {
            assert!(
                !self.followed.contains(&term),
                "{id} has sent entries of term {term}, which was not on its disk"
            );
            self.leaders.remove(&term);
            self.entries.retain(|(_, of), _| *of != term);
        }
    }

    /// Checks the status of a member against the previous one of the same process.
    pub fn status(&mut self, id: u64, before: &Status, now: &Status, log: &Mirror) {
        assert!(now.term >= before.term, "the term of {id} decreased");
        assert!(now.committed >= before.committed, "the commit index of {id} decreased");
        assert!(now.applied >= before.applied, "the applied index of {id} decreased");
        if now.role == consensus::Role::Leader {
            let leader = *self.leaders.entry(now.term).or_insert(id);
            assert_eq!(leader, id, "term {} has two leaders", now.term);
            if (before.role, before.term) != (now.role, now.term) {
                self.new_leader(id, now.term, log);
            }
        }
    }

    fn new_leader(&self, id: u64, term: u64, log: &Mirror) {
        let committed = self.committed.iter().zip(&self.committed_in);
        for (entry, committed_in) in committed.skip(log.snapshot.0 as usize) {
            // A member may notice its own election late, when there is a newer leader already.
            assert!(
                *committed_in >= term || log.holds(entry.index, entry.term),
                "{id} leads term {term} without committed entry {} of term {}",
                entry.index,
                entry.term
            );
        }
    }

    /// Checks a committed entry that a member in term `term` has to apply. `holds` returns whether a member
    /// has the entry on disk. Returns whether the entry is new.
    pub fn commit(&mut self, id: u64, term: u64, entry: &Entry, holds: impl Fn(u64) -> bool) -> bool {
        let known = self.committed.len() as u64;
        if entry.index <= known {
            let other = &self.committed[entry.index as usize - 1];
            assert!(
                other == entry,
                "the committed entry {} of {id} differs from that of another member",
                entry.index
            );
            return false;
        }
        assert_eq!(entry.index, known + 1, "{id} skips committed entries");
        // The leader may not have applied the last configuration change yet.
        let majority = |conf: &ConfState| {
            conf.voters.iter().filter(|voter| holds(**voter)).count() * 2 > conf.voters.len()
        };
        assert!(
            entry.index <= self.bootstrapped || self.confs.values().rev().take(2).any(majority),
            "entry {} of term {} is committed, but not on the disks of a majority",
            entry.index,
            entry.term
        );
        self.committed.push(entry.clone());
        self.committed_in.push(term);
        true
    }

    /// Checks the configuration of a member that has applied the entry at `index`.
    pub fn applied(&mut self, id: u64, index: u64, conf: &ConfState) {
        let known = self.conf_at(index);
        if known != *conf {
            let is_new = self.confs.last_key_value().is_none_or(|(last, _)| *last < index);
            assert!(is_new, "{id} has another configuration after entry {index}");
            self.confs.insert(index, conf.clone());
        }
    }
}
