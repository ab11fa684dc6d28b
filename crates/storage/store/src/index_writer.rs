//! Writes index checkpoints, in steps between which the store is used as always.
//!
//! First the keys are written, as of the revision at which the job began. The index is locked only for a few
//! hundred keys at a time, so compactions may drop changes between two steps. That does no harm: a start
//! compacts the index as far as the last durable commit says. Then come the positions of the changes in each
//! sealed segment that has no later ones, and which of them are dead. In the end, the manifest names the new
//! file instead of the old one.
//!
//! A start adds the later changes to the checkpoint, so rewriting must not drop those that matter: see
//! [`Writer::tombstones_kept_after`].

use std::collections::HashSet;
use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

use disk::File;
use mvcc::{Cursor, Mvcc};
use prost::Message;

use crate::Store;
use crate::error::{DiskError, RewriteError, SyncError};
use crate::files::{FRAME_LEN, checkpoint_name, frame_head};
use crate::index_checkpoint::{IndexEnd, IndexPart, KeysPart};
use crate::index_schedule::IndexAction;
use crate::writer::{Edit, Writer, remove_leftover};

/// Number of keys that are written while the index is locked once, between two pauses: some 50 µs.
const KEYS_PER_LOCK: usize = 250;

/// Size at which a part with keys is written.
const PART_BYTES: usize = 64 << 10;

/// A longer part is synced while it is written. Otherwise, the raft log would wait for all of it.
const UNSYNCED_BYTES_MAX: usize = 128 << 10;

/// The part of the store that the current checkpoint describes, so that a start does not read it.
pub(crate) struct IndexCoverage {
    /// The main revision up to which it has all changes.
    pub revision: i64,
    /// Size of the checkpoint.
    pub bytes: u64,
    /// IDs of the segments that it describes. Some may no longer exist.
    pub segments: HashSet<u64>,
}

impl IndexCoverage {
    /// There is no checkpoint.
    pub fn none() -> IndexCoverage {
        IndexCoverage { revision: i64::MAX, bytes: 0, segments: HashSet::new() }
    }

    /// There is a checkpoint that is wrong or could not be read. A later start might use it.
    pub fn unusable() -> IndexCoverage {
        IndexCoverage { revision: 0, ..IndexCoverage::none() }
    }

    /// Whether there is a checkpoint with the changes of this main revision.
    pub fn has(&self, main: i64) -> bool {
        self.bytes > 0 && main <= self.revision
    }

    pub fn is_unusable(&self) -> bool {
        self.revision == 0
    }
}

/// A checkpoint that is being written.
pub(crate) struct IndexJob {
    name: String,
    path: PathBuf,
    file: Arc<dyn File>,
    len: u64,
    /// Changes up to this main revision are included.
    revision: i64,
    cursor: Cursor,
    keys: u64,
    segments: HashSet<u64>,
}

impl Store {
    /// Continues to write an index checkpoint, if one is due, and writes about `budget` bytes. Returns
    /// whether there is more to write. Calls `pause` often, while the index is not locked. Abandons the checkpoint if
    /// the disk is nearly full. A step that ends may leave tombstones for [`rewrite_step`](Self::rewrite_step) to drop.
    ///
    /// `mvcc` must belong to this store. All changes that compaction steps have dropped from its index must
    /// have been passed to [`mark_dead`](Self::mark_dead) before.
    pub fn checkpoint_step(&self, mvcc: &Mvcc, budget: u64, pause: &dyn Fn()) -> Result<bool, RewriteError> {
        let mut writer = self.writer()?;
        let result = writer.checkpoint(self, mvcc, budget, pause);
        writer.poisoned = matches!(result, Err(RewriteError::Sync(SyncError::Disk(_))));
        result
    }
}

impl Writer {
    fn checkpoint(
        &mut self,
        store: &Store,
        mvcc: &Mvcc,
        budget: u64,
        pause: &dyn Fn(),
    ) -> Result<bool, RewriteError> {
        let job = match self.index_job.take() {
            Some(job) if store.is_disk_nearly_full() => {
                self.abandoned_index_bytes = job.len;
                remove_leftover(store, &job.name);
                return Ok(false);
            }
            Some(job) => job,
            None => match self.next_index_action(store)? {
                IndexAction::Write => self.begin_checkpoint(store, mvcc)?,
                IndexAction::Discard => {
                    self.discard_index_checkpoint(store)?;
                    return Ok(false);
                }
                IndexAction::Keep => return Ok(false),
            },
        };
        let name = job.name.clone();
        let result = self.continue_checkpoint(store, mvcc, budget, pause, job);
        match &result {
            // The new manifest may be in effect despite the error, and name the file.
            Err(RewriteError::Sync(SyncError::Disk(_))) | Ok(_) => {}
            Err(_) => remove_leftover(store, &name),
        }
        result
    }

    /// Continues without an index checkpoint, so that rewriting may drop all dead tombstones. Until there is a new one, a
    /// start reads every segment.
    pub fn discard_index_checkpoint(&mut self, store: &Store) -> Result<(), SyncError> {
        self.abandon_index_job(store);
        let mut manifest = self.manifest.clone();
        manifest.index_checkpoint.clear();
        let edit = Edit { manifest, state: None, dead: None };
        self.edit(store, edit)?;
        self.index_coverage = IndexCoverage::none();
        Ok(())
    }

    pub fn abandon_index_job(&mut self, store: &Store) {
        if let Some(job) = self.index_job.take() {
            remove_leftover(store, &job.name);
        }
    }

    /// Tombstones after this main revision must stay in the files, even if they are dead. Otherwise a start from
    /// an index checkpoint that has the key, but not its deletion, would bring the key back.
    pub fn tombstones_kept_after(&self) -> i64 {
        let job = self.index_job.as_ref().map_or(i64::MAX, |job| job.revision);
        self.index_coverage.revision.min(job)
    }

    fn begin_checkpoint(&mut self, store: &Store, mvcc: &Mvcc) -> Result<IndexJob, RewriteError> {
        let revision = mvcc.current();
        let name = checkpoint_name("index", revision, self.manifest.new_id());
        let path = store.dir.join(&name);
        let file = store.disk.create(&path).map_err(DiskError::at("creating", &path))?;
        Ok(IndexJob {
            name,
            path,
            file,
            len: 0,
            revision,
            cursor: Cursor::default(),
            keys: 0,
            segments: HashSet::new(),
        })
    }

    fn continue_checkpoint(
        &mut self,
        store: &Store,
        mvcc: &Mvcc,
        budget: u64,
        pause: &dyn Fn(),
        mut job: IndexJob,
    ) -> Result<bool, RewriteError> {
        let end = job.len + budget.max(1);
        while job.len < end {
            if !job.cursor.is_done() {
                job.write_keys(mvcc, pause)?;
            } else if !job.write_segment(store, pause)? {
                self.finish_checkpoint(store, job)?;
                return Ok(false);
            }
        }
        job.sync()?;
        self.index_job = Some(job);
        Ok(true)
    }

    fn finish_checkpoint(&mut self, store: &Store, mut job: IndexJob) -> Result<(), RewriteError> {
        let end = IndexPart {
            end: Some(IndexEnd { revision: job.revision, keys: job.keys }),
            ..IndexPart::default()
        };
        job.write([end], &|| {})?;
        job.sync()?;
        // A compaction whose effects are in the checkpoint must be durable first.
        self.sync(store)?;
        let mut manifest = self.manifest.clone();
        manifest.index_checkpoint = job.name;
        // A start does not read table records in the segments that the index checkpoint describes.
        let state = Some(store.state.read().end());
        let edit = Edit { manifest, state, dead: None };
        let staged = self.stage(store, edit)?;
        self.publish(store, staged)?;
        self.abandoned_index_bytes = 0;
        self.index_coverage =
            IndexCoverage { revision: job.revision, bytes: job.len, segments: job.segments };
        Ok(())
    }
}

impl IndexJob {
    pub fn file_name(&self) -> String {
        self.name.clone()
    }

    fn write_keys(&mut self, mvcc: &Mvcc, pause: &dyn Fn()) -> Result<(), DiskError> {
        let mut part = KeysPart::default();
        while part.len() < PART_BYTES && !self.cursor.is_done() {
            mvcc.export_keys(self.revision, &mut self.cursor, KEYS_PER_LOCK, |key, changes| {
                part.push(key, changes)
            });
            pause();
        }
        self.keys += part.count;
        self.write([part.into_part()], pause)
    }

    /// Writes where the changes of the next segment are. Returns false if there is no other one.
    fn write_segment(&mut self, store: &Store, pause: &dyn Fn()) -> Result<bool, DiskError> {
        let sealed = Arc::clone(&store.state.read().sealed);
        let next = sealed.iter().find(|segment| {
            let last = segment.revisions.last();
            !self.segments.contains(&segment.id) && last.is_none_or(|last| last.main <= self.revision)
        });
        let Some(segment) = next else {
            return Ok(false);
        };
        self.segments.insert(segment.id);
        let piece = |changes| IndexPart { segment: Some(changes), ..IndexPart::default() };
        self.write(segment.changes().map(piece), pause)?;
        Ok(true)
    }

    /// Writes one part, whose fields may be divided among several messages: a decoder merges them.
    fn write(
        &mut self,
        pieces: impl IntoIterator<Item = IndexPart>,
        pause: &dyn Fn(),
    ) -> Result<(), DiskError> {
        let write = || {
            let body = self.len + FRAME_LEN as u64;
            let (mut length, mut crc, mut unsynced) = (0, 0, 0);
            for piece in pieces {
                let piece = piece.encode_to_vec();
                for bytes in piece.chunks(UNSYNCED_BYTES_MAX) {
                    if unsynced + bytes.len() > UNSYNCED_BYTES_MAX {
                        self.file.sync_data()?;
                        unsynced = 0;
                    }
                    self.file.write_at(&[IoSlice::new(bytes)], body + length as u64)?;
                    crc = crc32c::crc32c_append(crc, bytes);
                    length += bytes.len();
                    unsynced += bytes.len();
                    pause();
                }
            }
            self.file.write_at(&[IoSlice::new(&frame_head(length, crc)?)], self.len)?;
            Ok(body + length as u64)
        };
        self.len = write().map_err(DiskError::at("writing", &self.path))?;
        Ok(())
    }

    fn sync(&self) -> Result<(), DiskError> {
        self.file.sync_data().map_err(DiskError::at("syncing", &self.path))
    }
}
