//! Repairs a damaged segment of an open store with copies of its changes from other members.
//!
//! The position, revision and length of every change are in memory, so damage affects only the records that
//! it hit. A [`Repair`] finds the live (not compacted) ones among them, and verifies the copies that other
//! members offer. An accepted copy is served to readers at once, from memory. When no change is missing any
//! more, the segment is rewritten like any other. The rewrite also removes damaged parts that no other member
//! could provide: compacted changes, table records, commits, the dictionary and the header.
//!
//! No file is changed in place, and a repair holds no lock between its calls. So compactions, rewrites and
//! snapshot installations may go on, and the repair can be dropped at any time. After a crash the segment is
//! either replaced or as damaged as before.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use mvcc::record::HEADER_LEN;
use mvcc::{Cursor, KvFields, Mvcc, Wait};
use types::Revision;

use crate::compression::StoredRecord;
use crate::error::RewriteError;
use crate::lz4::Compressor;
use crate::rewrite::STEP_BYTES;
use crate::segment::{RecordLocation, Segment, read_records};
use crate::{ChangeSize, Rewriting, Store};

/// File name suffix of a damaged segment that is kept after it was replaced.
const SET_ASIDE: &str = ".set-aside.damaged";

/// Maximum number of damaged segments that are kept after their replacement. Further ones are removed, so
/// that a failing disk does not fill up as well. The store has all their live changes.
const SET_ASIDE_MAX: usize = 8;

/// Number of records that are checked in one read. They are read one by one only if that check fails.
const CHECKED_TOGETHER: usize = 256;

/// Number of keys visited per acquisition of the index lock, which takes about 50 µs.
const KEYS_PER_LOCK: usize = 250;

/// The repair of one segment.
pub struct Repair {
    segment: Arc<Segment>,
    /// The live changes that cannot be read, each with its index in the segment.
    missing: BTreeMap<Revision, usize>,
    /// The main revision of the last compacted tombstone that cannot be read.
    last_dead_tombstone: Option<i64>,
}

/// One member's copies of missing changes.
#[derive(Clone, Debug, Default)]
pub struct Copies {
    pub kvs: BTreeMap<Revision, Bytes>,
    /// Whether the offering member is known to descend from the same bootstrap or restore as this store.
    pub is_same_lineage: bool,
}

/// A change that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostChange {
    pub key: Bytes,
    pub rev: Revision,
    /// Whether this is the latest change of the key.
    pub is_current: bool,
}

impl Store {
    /// Whether a read, a snapshot, a rewrite or the verification has found damage in a segment that is still
    /// in use.
    pub fn has_known_damage(&self) -> bool {
        !self.damaged_files().is_empty()
    }

    pub fn damaged_files(&self) -> Vec<PathBuf> {
        let state = self.state.read();
        let files = state.segments().map(|segment| &segment.file);
        let damaged = files.filter(|file| file.damage.is_found());
        damaged.map(|file| file.path.clone()).collect()
    }

    /// Finds the unreadable changes in one of the [`damaged_files`](Self::damaged_files), and restores those
    /// that are still in memory. Returns `None` if the file was replaced meanwhile.
    pub fn begin_repair(&self, path: &Path) -> Option<Repair> {
        let segment = {
            let state = self.state.read();
            let sealed = state.sealed.iter().find(|segment| segment.file.path == path);
            let open = || (state.open.file.path == path).then(|| Arc::new(state.open.freeze()));
            sealed.cloned().or_else(open)?
        };

        let (dead, revisions) = (segment.liveness.lock().dead.clone(), &segment.revisions);
        let needed = (0..revisions.len()).filter(|i| !dead.contains(*i) || revisions.tombstone(*i));
        let (mut missing, mut last_dead_tombstone) = (BTreeMap::new(), None);
        for i in unreadable(&segment, &needed.collect::<Vec<_>>()) {
            let (rev, mut in_memory) = (revisions.revision(i), vec![]);
            if self.find_in_memory(&[rev], &mut in_memory).is_empty() {
                segment.file.damage.restore(rev, in_memory.swap_remove(0));
            } else if dead.contains(i) {
                last_dead_tombstone = Some(rev.main);
            } else {
                missing.insert(rev, i);
            }
        }
        Some(Repair { segment, missing, last_dead_tombstone })
    }

    /// Removes a replaced segment, or renames it to keep it if it is damaged.
    pub(crate) fn retire(&self, segment: &Segment) {
        let (path, names) = (&segment.file.path, || self.disk.list(&self.dir).unwrap_or_default());
        let is_kept = segment.file.damage.is_found()
            && names().iter().filter(|name| name.ends_with(SET_ASIDE)).count() < SET_ASIDE_MAX;
        if is_kept {
            // If the rename fails, the next start finds a segment that the manifest does not list.
            let aside = disk::with_suffix(path, SET_ASIDE);
            drop(disk::rename(&*self.disk, path, &aside, disk::IfTaken::Replace))
        } else {
            self.remove_gradually(&segment.file_name(), Some(&segment.file.file))
        }
    }
}

impl Repair {
    /// The changes that another member has to provide, in revision order.
    pub fn missing(&self) -> Vec<ChangeSize> {
        let size = |(rev, i): (&Revision, &usize)| ChangeSize {
            rev: *rev,
            tombstone: self.segment.revisions.tombstone(*i),
            kv_len: self.segment.revisions.kv_len(*i) as usize,
        };
        self.missing.iter().map(size).collect()
    }

    /// Restores each missing change for which `offered` has a verified copy. Returns the number of restored
    /// changes. `mvcc` must belong to the store.
    ///
    /// A copy from any member is accepted if it matches the checksum or the body of the damaged record.
    /// Otherwise the copy must be consistent with the key index, and equal on all members of this store's
    /// lineage that have the change.
    pub fn restore(&mut self, mvcc: &Mvcc, offered: &[Copies]) -> usize {
        let dictionary = &self.segment.file.dictionary;
        let mut compressor = (!dictionary.is_empty()).then(|| Compressor::new(dictionary));
        let before = self.missing.len();
        let revisions: BTreeSet<&Revision> = offered.iter().flat_map(|copies| copies.kvs.keys()).collect();
        for rev in revisions {
            let Some(location) = self.missing.get(rev).map(|i| self.segment.location(*i)) else {
                continue;
            };
            let mut all = offered.iter().filter_map(|copies| copies.kvs.get(rev));
            let proven = all.find(|kv| is_proven(&location, kv, compressor.as_mut()));
            let agreed = || agreed_copy(offered, *rev).filter(|kv| fits_index(mvcc, &location, kv));
            if let Some(kv) = proven.or_else(agreed) {
                self.segment.file.damage.restore(*rev, Bytes::copy_from_slice(kv));
                self.missing.remove(rev);
            }
        }
        before - self.missing.len()
    }

    /// The keys of the missing changes, in key order. Visits the whole index of `mvcc`, which must belong to
    /// the store.
    pub fn lost(&self, mvcc: &Mvcc) -> Vec<LostChange> {
        let (mut lost, mut cursor) = (vec![], Cursor::default());
        while !cursor.is_done() {
            mvcc.export_keys(mvcc.current(), &mut cursor, KEYS_PER_LOCK, |key, changes| {
                for (number, change) in changes.iter().enumerate() {
                    if self.missing.contains_key(&change.rev) {
                        let mut whole_key = vec![];
                        key.write_to(&mut whole_key);
                        lost.push(LostChange {
                            key: whole_key.into(),
                            rev: change.rev,
                            is_current: number + 1 == changes.len(),
                        });
                    }
                }
            });
        }
        lost
    }

    /// Replaces the segment by an intact one. Returns false if the damaged segment is still in use because
    /// changes are missing, the disk has no room, or a snapshot installation needs it.
    pub fn finish(&self, store: &Store) -> Result<bool, RewriteError> {
        // Don't start a rewrite that may not fit on the disk: it would use up the free space that the raft
        // log needs.
        if !self.missing.is_empty() || store.free_bytes() / 2 < self.segment.live_bytes() {
            return Ok(false);
        }

        let file = &self.segment.file;
        store.write(|writer| {
            if writer.keeps_segments {
                return Ok(());
            }
            // If the index checkpoint needs an unreadable compacted tombstone, discard the checkpoint.
            // Nothing else needs that tombstone, and other members may have dropped their copies.
            if self.last_dead_tombstone > Some(writer.tombstones_kept_after()) {
                writer.discard_index_checkpoint(store)?;
            }
            if store.state.read().open.id == self.segment.id {
                writer.seal(store)?;
            }
            file.damage.request_rewrite();
            Ok(())
        })?;

        // Step until the segment is replaced. Another rewrite job may have to finish first, and another
        // thread may run some of the steps.
        let is_in_use = || store.damaged_files().contains(&file.path);
        while is_in_use() && (file.damage.is_rewrite_due() || store.writer()?.job.is_some()) {
            if store.rewrite_step(STEP_BYTES, &|| {})? == Rewriting::Idle {
                break;
            }
        }
        Ok(!is_in_use())
    }
}

/// Returns those of `numbers` (indexes of changes in `segment`) whose records cannot be read.
fn unreadable(segment: &Segment, numbers: &[usize]) -> Vec<usize> {
    let is_intact = |numbers: &[usize]| {
        let locations: Vec<RecordLocation> = numbers.iter().map(|i| segment.location(*i)).collect();
        read_records(&locations, Wait::Yes, |_, _| {}).is_ok()
    };
    let suspects = numbers.chunks(CHECKED_TOGETHER).filter(|some| !is_intact(some));
    suspects.flatten().copied().filter(|i| !is_intact(&[*i])).collect()
}

/// Whether `kv`, encoded as a record, reproduces the checksum or the body of the damaged record at
/// `location`.
fn is_proven(location: &RecordLocation, kv: &Bytes, compressor: Option<&mut Compressor>) -> bool {
    const CRC_LEN: usize = 4;
    let mut remains = vec![0; (location.bytes.end - location.bytes.start) as usize];
    let read = location.file.file.read_exact_at(&mut remains, location.bytes.start);
    let mut record = BytesMut::new();
    let copy = StoredRecord { kv: kv.clone(), plain: None };
    copy.encode(&mut record, location.rev, location.tombstone, compressor);
    read.is_ok()
        && record.len() == remains.len()
        && (record[..CRC_LEN] == remains[..CRC_LEN] || record[HEADER_LEN..] == remains[HEADER_LEN..])
}

/// Returns the copy of `rev` offered by members with the same history, or `None` if their copies differ.
fn agreed_copy(offered: &[Copies], rev: Revision) -> Option<&Bytes> {
    let trusted = offered.iter().filter(|copies| copies.is_same_lineage);
    let mut kvs = trusted.filter_map(|copies| copies.kvs.get(&rev));
    kvs.next().filter(|first| kvs.all(|kv| kv == *first))
}

/// Whether `kv` matches the in-memory metadata of the change: length, revision, key, and presence of a lease.
fn fits_index(mvcc: &Mvcc, location: &RecordLocation, kv: &[u8]) -> bool {
    let mod_rev = if location.tombstone { 0 } else { location.rev.main };
    kv.len() == location.kv_len as usize
        && KvFields::parse(kv).is_ok_and(|kv| {
            kv.mod_rev == mod_rev
                && (kv.lease != 0) == location.has_lease
                && mvcc.retains(kv.key, location.rev)
        })
}
