//! A very simple store: a list of all changes ever made, with a second implementation of what requests do. It
//! gets each committed entry once, and returns the result that every member must have.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestOp, compare, request_op};
use proto::raftpb::Entry;

/// The changes of a transaction: each key with its value and lease, or `None` if it is deleted.
type Changes = Vec<(Vec<u8>, Option<(Vec<u8>, i64)>)>;

/// A value of a key, or its deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    pub revision: i64,
    /// The revision that created the key; 0 for a deletion.
    pub created: i64,
    /// Number of values since the key was created.
    pub version: i64,
    pub value: Vec<u8>,
    pub lease: i64,
}

impl Version {
    /// Whether this is the deletion of the key.
    pub fn is_end(&self) -> bool {
        self.created == 0
    }
}

/// The result of an entry, as far as it is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryResult {
    /// Applied, without further details.
    Done,
    /// Number of deleted keys.
    Deleted(i64),
    /// Whether the condition of a transaction held.
    Succeeded(bool),
    /// Refused for any reason.
    Refused,
}

/// The result of an entry, and the revision after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expected {
    pub result: EntryResult,
    pub revision: i64,
}

pub struct Model {
    /// All versions of each key, oldest first.
    keys: BTreeMap<Vec<u8>, Vec<Version>>,
    /// The revision and key of every change, in order.
    changes: Vec<(i64, Vec<u8>)>,
    leases: BTreeMap<i64, i64>,
    /// The leases that have ended, with the index of the entry that ended them.
    ended: BTreeMap<i64, u64>,
    /// The members with an active alarm NOSPACE.
    full: BTreeSet<u64>,
    pub revision: i64,
    pub compacted: i64,
    /// All compact revisions so far.
    pub compactions: BTreeSet<i64>,
    /// The result of the entry at index i + 1 is `expected[i]`.
    expected: Vec<Expected>,
    /// The index of the entry that contains each request, by request ID.
    pub requests: BTreeMap<u64, u64>,
}

impl Default for Model {
    fn default() -> Self {
        Model {
            keys: BTreeMap::new(),
            changes: Vec::new(),
            leases: BTreeMap::new(),
            ended: BTreeMap::new(),
            full: BTreeSet::new(),
            revision: 1,
            compacted: -1,
            compactions: BTreeSet::new(),
            expected: Vec::new(),
            requests: BTreeMap::new(),
        }
    }
}

impl Model {
    /// Applies the next committed entry. Returns the ID of its request, if that was not refused.
    pub fn apply(&mut self, entry: &Entry) -> Option<u64> {
        let data = entry.data.as_deref().unwrap_or_default();
        let mut carried_out = None;
        let result = if entry.r#type == 0 && !data.is_empty() {
            let request = InternalRaftRequest::decode(data).expect("only requests are proposed");
            let id = request.header.as_ref().map_or(0, |header| header.id);
            let twice = self.requests.insert(id, entry.index);
            assert!(
                twice.is_none() || id == 0,
                "request {id} is in the log at {twice:?} and {}",
                entry.index
            );
            let result = self.execute(entry.index, request);
            carried_out = (result != EntryResult::Refused).then_some(id);
            result
        } else {
            EntryResult::Done
        };
        self.expected.push(Expected { result, revision: self.revision });
        carried_out
    }

    /// The result that the entry at this index must have.
    pub fn expected(&self, index: u64) -> Expected {
        self.expected[index as usize - 1]
    }

    fn execute(&mut self, index: u64, request: InternalRaftRequest) -> EntryResult {
        let mut txn = Vec::new();
        let result = match request {
            InternalRaftRequest { alarm: Some(alarm), .. } => {
                if alarm.action == AlarmAction::Activate as i32 {
                    self.full.insert(alarm.member_id)
                } else {
                    self.full.remove(&alarm.member_id)
                };
                EntryResult::Done
            }
            request if self.is_full() && takes_space(&request) => EntryResult::Refused,
            InternalRaftRequest { put: Some(put), .. } => {
                if self.put(&mut txn, &put) {
                    EntryResult::Done
                } else {
                    EntryResult::Refused
                }
            }
            InternalRaftRequest { delete_range: Some(delete), .. } => {
                EntryResult::Deleted(self.delete(&mut txn, &delete.key, &delete.range_end))
            }
            InternalRaftRequest { txn: Some(request), .. } => {
                let holds = request.compare.iter().all(|compare| self.holds(compare));
                let ops = if holds { request.success } else { request.failure };
                for op in ops {
                    match op.request {
                        Some(request_op::Request::RequestPut(put)) => {
                            self.put(&mut txn, &put);
                        }
                        Some(request_op::Request::RequestDeleteRange(delete)) => {
                            self.delete(&mut txn, &delete.key, &delete.range_end);
                        }
                        _ => {}
                    }
                }
                EntryResult::Succeeded(holds)
            }
            InternalRaftRequest { compaction: Some(compaction), .. } => {
                if compaction.revision > self.compacted && compaction.revision <= self.revision {
                    self.compacted = compaction.revision;
                    self.compactions.insert(compaction.revision);
                    EntryResult::Done
                } else {
                    EntryResult::Refused
                }
            }
            InternalRaftRequest { lease_grant: Some(grant), .. } => match self.leases.entry(grant.id) {
                btree_map::Entry::Occupied(_) => EntryResult::Refused,
                btree_map::Entry::Vacant(lease) => {
                    lease.insert(grant.ttl);
                    EntryResult::Done
                }
            },
            InternalRaftRequest { lease_revoke: Some(revoke), .. } => match self.leases.remove(&revoke.id) {
                Some(_) => {
                    let live = |versions: &Vec<Version>| {
                        versions.last().is_some_and(|last| !last.is_end() && last.lease == revoke.id)
                    };
                    self.ended.insert(revoke.id, index);
                    let keys = self.keys.iter().filter(|(_, versions)| live(versions));
                    txn.extend(keys.map(|(key, _)| (key.clone(), None)));
                    EntryResult::Done
                }
                None => EntryResult::Refused,
            },
            _ => EntryResult::Done,
        };
        self.commit(txn);
        result
    }

    /// Whether alarm NOSPACE is active.
    pub fn is_full(&self) -> bool {
        !self.full.is_empty()
    }

    fn put(&self, txn: &mut Changes, put: &PutRequest) -> bool {
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return false;
        }
        txn.push((put.key.to_vec(), Some((put.value.to_vec(), put.lease))));
        true
    }

    fn delete(&self, txn: &mut Changes, key: &[u8], range_end: &[u8]) -> i64 {
        let before = txn.len();
        let is_in = |it: &Vec<u8>| {
            if range_end.is_empty() { it == key } else { it.as_slice() >= key && it.as_slice() < range_end }
        };
        let live = |versions: &Vec<Version>| versions.last().is_some_and(|last| !last.is_end());
        let keys = self.keys.iter().filter(|(key, versions)| is_in(key) && live(versions));
        txn.extend(keys.map(|(key, _)| (key.clone(), None)));
        (txn.len() - before) as i64
    }

    fn holds(&self, compare: &proto::etcdserverpb::Compare) -> bool {
        let last = self.keys.get(&compare.key[..]).and_then(|versions| versions.last());
        let last = last.filter(|last| !last.is_end());
        match &compare.target_union {
            Some(compare::TargetUnion::ModRevision(revision)) => {
                last.map_or(0, |last| last.revision) == *revision
            }
            Some(compare::TargetUnion::Value(value)) => last.is_some_and(|last| last.value == value[..]),
            _ => panic!("clients compare nothing else"),
        }
    }

    fn commit(&mut self, txn: Changes) {
        if txn.is_empty() {
            return;
        }
        self.revision += 1;
        for (key, value) in txn {
            let versions = self.keys.entry(key.clone()).or_default();
            let before = versions.last().filter(|last| !last.is_end());
            let version = match value {
                Some((value, lease)) => Version {
                    revision: self.revision,
                    created: before.map_or(self.revision, |before| before.created),
                    version: before.map_or(1, |before| before.version + 1),
                    value,
                    lease,
                },
                None => {
                    Version { revision: self.revision, created: 0, version: 0, value: Vec::new(), lease: 0 }
                }
            };
            versions.push(version);
            self.changes.push((self.revision, key));
        }
    }

    /// The version of a key as of a revision; `None` if the key did not exist.
    pub fn at(&self, key: &[u8], revision: i64) -> Option<&Version> {
        let versions = self.keys.get(key)?;
        let upto = versions.partition_point(|version| version.revision <= revision);
        versions[..upto].last().filter(|version| !version.is_end())
    }

    /// The keys from `key` to before `range_end` as of a revision, or only `key` if `range_end` is empty.
    pub fn range(&self, key: &[u8], range_end: &[u8], revision: i64) -> Vec<(&[u8], &Version)> {
        let is_in = |it: &[u8]| {
            if range_end.is_empty() { it == key } else { it >= key && (range_end == b"\0" || it < range_end) }
        };
        let keys = self.keys.keys().filter(|key| is_in(key));
        keys.filter_map(|key| Some((key.as_slice(), self.at(key, revision)?))).collect()
    }

    /// The changes from this position of the list on.
    pub fn changes(&self, from: usize) -> &[(i64, Vec<u8>)] {
        &self.changes[from..]
    }

    /// The position of the first change with at least this revision.
    pub fn place_of(&self, revision: i64) -> usize {
        self.changes.partition_point(|(at, _)| *at < revision)
    }

    /// The version that a key got from its change at this revision.
    pub fn version(&self, key: &[u8], revision: i64) -> &Version {
        let versions = &self.keys[key];
        let at = versions.partition_point(|version| version.revision < revision);
        &versions[at]
    }

    /// The index of the entry that ended a lease.
    pub fn end_of(&self, lease: i64) -> Option<u64> {
        self.ended.get(&lease).copied()
    }

    pub fn leases(&self) -> impl Iterator<Item = i64> {
        self.leases.keys().copied()
    }
}

/// Whether alarm NOSPACE forbids this request.
fn takes_space(request: &InternalRaftRequest) -> bool {
    let puts = |ops: &[RequestOp]| {
        ops.iter().any(|op| matches!(op.request, Some(request_op::Request::RequestPut(_))))
    };
    request.put.is_some()
        || request.lease_grant.is_some()
        || request.txn.as_ref().is_some_and(|txn| puts(&txn.success) || puts(&txn.failure))
}
