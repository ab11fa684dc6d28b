//! A member that applies the same entries as all others, in a simple form.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use disk::Disk;
use mvcc::{Cursor, Head, Mvcc, Table};
use proto::raftpb::{ConfState, Message, MessageType, Snapshot, SnapshotMetadata};
use sim_disk::{Keep, SimDisk};
use state_transfer::{Contents, Handled, LoadError, Received, TransferRefusal, TransferSource};
use store::{OpenError, Options, Rewriting, Store, Tables};
use testkit::pods::pod;
use types::{Index, KeyRange, LeaseId, Revision};

pub(crate) const KV: &str = "/member/kv";
const TERM: u64 = 3;

pub(crate) struct Member {
    pub disk: SimDisk,
    pub store: Arc<Store>,
    pub mvcc: Arc<Mvcc>,
    pub received: Received,
    pub index: Index,
    pub head: Head,
}

/// Everything that members must agree on.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Content {
    changes: Vec<(Revision, bool, Bytes)>,
    tables: Tables,
    /// The digest of the key index.
    index: u64,
    /// Applied index, revision and compact revision.
    position: (Index, i64, i64),
}

/// Sends parts until the follower has all changes, but at most `parts_max`. Returns the parts.
pub(crate) fn send_from(mut source: TransferSource, follower: &Member, parts_max: usize) -> Vec<Bytes> {
    let mut position = follower.handle(Bytes::new()).unwrap().position;
    let mut parts = vec![];
    while parts.len() < parts_max
        && let Some(part) = source.part(position).unwrap()
    {
        position = follower.handle(part.clone()).unwrap().position;
        parts.push(part);
    }
    parts
}

pub(crate) fn send_end(leader: &Member, follower: &Member) -> Result<Handled, TransferRefusal> {
    follower.handle(leader.source().end(leader.snapshot_message()))
}

/// Sends what is missing, and installs the state. Checks the follower before and after a restart.
pub(crate) fn complete(leader: &Member, mut follower: Member) -> Member {
    send_from(leader.source(), &follower, usize::MAX);
    send_end(leader, &follower).unwrap();
    follower.install(leader.index);
    assert!(follower.content() == leader.content());
    assert_eq!(received_files(&follower.disk), [""; 0]);

    let restarted = Member::open(follower.disk.after_crash(Keep::None)).unwrap();
    assert!(restarted.content() == leader.content());
    follower
}

/// The paths of all files that belong to a transfer.
pub(crate) fn received_files(disk: &SimDisk) -> Vec<String> {
    let paths = disk.files().into_keys().map(|path| path.display().to_string());
    paths.filter(|path| path.contains("received") || path.ends_with(".tmp")).collect()
}

impl Member {
    pub(crate) fn open(disk: SimDisk) -> Result<Member, OpenError> {
        Member::open_with_segments(disk, 1000, 5000)
    }

    pub(crate) fn open_with_segments(
        disk: SimDisk,
        bytes_min: u64,
        bytes_max: u64,
    ) -> Result<Member, OpenError> {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let options = Options {
            segment_bytes_min: bytes_min,
            segment_bytes_max: bytes_max,
            index_checkpoint_min: 4000,
            // The keys of some segments fit, and the others are read again.
            staged_keys_bytes: bytes_min,
            ..Options::default()
        };
        let (store, recovered) = Store::open(shared.clone(), KV, options)?;
        Ok(Member {
            disk,
            received: Received::new(shared, Path::new(KV)),
            store,
            head: Head::new(recovered.mvcc.clone()),
            mvcc: recovered.mvcc,
            index: recovered.commit.applied_index,
        })
    }

    pub(crate) fn with_entries(entries: Index) -> Member {
        let mut member = Member::open(SimDisk::new()).unwrap();
        member.apply_until(entries);
        member
    }

    /// Applies entries up to this index. Compacts, syncs and rewrites after some of them.
    pub(crate) fn apply_until(&mut self, index: Index) {
        for next in self.index + 1..=index {
            let key = |n: u64| format!("key/{:02}", n % 40).into_bytes();
            match next % 10 {
                3 => drop(self.head.compact(self.head.revision() - 12)),
                5 => self.head.table_put(Table::Lease, &(next % 7).to_be_bytes(), &next.to_be_bytes()),
                6 => self.head.table_delete(Table::Lease, &(next % 5).to_be_bytes()),
                7 => {
                    let mut txn = self.head.begin();
                    txn.delete_range(&KeyRange::Span(key(next * 7).into(), key(next * 7 + 5).into()));
                    let _ = txn.finish();
                }
                _ => {
                    let mut txn = self.head.begin();
                    for n in 0..1 + next % 3 {
                        txn.put(&key(next * 3 + n), &vec![next as u8; next as usize % 90], LeaseId(0));
                    }
                    let _ = txn.finish();
                }
            }
            self.commit();
        }
    }

    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) {
        self.head.begin().put(key, value, LeaseId(0));
        self.commit();
    }

    /// A member whose segments are large enough for pods to be compressed.
    pub(crate) fn for_pods(disk: SimDisk) -> Member {
        Member::open_with_segments(disk, 32 << 10, 64 << 10).unwrap()
    }

    pub(crate) fn with_pods(count: u64) -> Member {
        let mut member = Member::for_pods(SimDisk::new());
        member.put_pods(0..count);
        member
    }

    pub(crate) fn put_pods(&mut self, numbers: std::ops::Range<u64>) {
        numbers.for_each(|n| self.put(format!("pods/{n}").as_bytes(), &pod(n)));
    }

    pub(crate) fn put_pods_together(&mut self, numbers: std::ops::Range<u64>) {
        let mut txn = self.head.begin();
        for n in numbers {
            txn.put(format!("pods/{n}").as_bytes(), &pod(n), LeaseId(0));
        }
        let _ = txn.finish();
        self.commit();
    }

    pub(crate) fn delete(&mut self, key: &[u8]) {
        self.head.begin().delete_range(&KeyRange::Span(key.to_vec().into(), [key, &[0]].concat().into()));
        self.commit();
    }

    /// Drops all obsolete changes, including the last tombstone.
    pub(crate) fn compact(&mut self) {
        self.put(b"compacted", b"");
        self.head.compact(self.head.revision()).unwrap();
        self.commit();
    }

    fn commit(&mut self) {
        self.index += 1;
        let batch = self.head.seal(self.index, TERM, Some(ConfState::default()));
        let commit = batch.commit.clone();
        self.store.append(batch);
        let is_compacted = self.mvcc.compacted() < commit.compact_revision;
        self.mvcc.publish(commit.revision, commit.compact_revision);
        if is_compacted {
            let mut cursor = Cursor::default();
            let step = self.mvcc.compact_step(&mut cursor, usize::MAX);
            assert!(step.done);
            self.store.mark_dead(&step.dropped);
        }
        if self.index.is_multiple_of(4) {
            self.store.sync_step().unwrap();
            while self.store.rewrite_step(u64::MAX, &|| {}).unwrap() != Rewriting::Idle {}
            while self.store.checkpoint_step(&self.mvcc, u64::MAX, &|| {}).unwrap() {}
        }
    }

    /// This member after a power loss.
    pub(crate) fn after_crash(self, keep: Keep) -> Member {
        Member::open(self.disk.after_crash(keep)).unwrap()
    }

    /// Reads the state in small parts.
    pub(crate) fn source(&self) -> TransferSource {
        TransferSource::new(self.store.snapshot().unwrap()).with_part_bytes(500)
    }

    pub(crate) fn snapshot_message(&self) -> Message {
        let metadata =
            SnapshotMetadata { conf_state: Some(ConfState::default()), index: self.index, term: TERM };
        Message {
            r#type: MessageType::MsgSnap as i32,
            snapshot: Some(Snapshot { data: None, metadata: Some(metadata) }),
            ..Message::default()
        }
    }

    pub(crate) fn handle(&self, request: Bytes) -> Result<Handled, TransferRefusal> {
        self.received.handle(&self.store, request)
    }

    pub(crate) fn try_install(&mut self, index: Index) -> Result<(), LoadError> {
        self.index = self.received.install(index, &self.store, &self.mvcc)?.commit.applied_index;
        self.head = Head::new(self.mvcc.clone());
        // If this fails, the next start removes the files.
        let _ = self.received.remove_installed(&self.store);
        Ok(())
    }

    pub(crate) fn install(&mut self, index: Index) {
        self.try_install(index).unwrap();
        self.store.check();
    }

    pub(crate) fn content(&self) -> Content {
        let snapshot = self.store.snapshot().unwrap();
        let changes = snapshot.changes().map(Result::unwrap);
        let commit = snapshot.commit();
        let tables = snapshot.tables().iter().filter(|(_, rows)| !rows.is_empty());
        Content {
            changes: changes.map(|change| (change.rev, change.tombstone, change.kv)).collect(),
            tables: tables.map(|(table, rows)| (*table, rows.clone())).collect(),
            index: Contents::of(&snapshot, &self.mvcc, &|| true).unwrap().index,
            position: (commit.applied_index, commit.revision, commit.compact_revision),
        }
    }
}
