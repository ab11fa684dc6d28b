//! Changes the files of the store: syncs batches, seals segments and writes checkpoints.

use std::collections::{HashMap, HashSet};
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use disk::File;
use mvcc::TableChange;
use prost::Message;
use proto::storepb::Commit;

use crate::error::{DiskError, SyncError};
use crate::files::{
    DeadFile, MANIFEST_NEXT, Manifest, StateFile, TableEntry, checkpoint_name, segment_name, write_message,
};
use crate::index_schedule::KeptTombstones;
use crate::index_writer::{IndexCoverage, IndexJob};
use crate::rewrite::Job;
use crate::segment::{Segment, SegmentFile};
use crate::state::{PendingWrite, StorePosition};
use crate::{Store, Tables};

/// A sync of at least `BUSY_SYNC_BYTES` seals no segment below `BUSY_SEGMENT_BYTES`. Sealing takes a dozen
/// disk operations, and a small store that grows quickly would otherwise seal in nearly every sync.
const BUSY_SYNC_BYTES: u64 = 256 << 10;
const BUSY_SEGMENT_BYTES: u64 = 8 << 20;

/// The state of the store's files. It is protected by the writer lock.
pub(crate) struct Writer {
    pub manifest: Manifest,
    /// The small tables (etcd's buckets other than `key`) as of the last synced commit. Copied on write while
    /// a snapshot shares them.
    pub tables: Arc<Tables>,
    /// The end of the records that the state checkpoint includes, if there is a checkpoint.
    pub checkpoint: Option<StorePosition>,
    /// Size of the state checkpoint. `bytes_since_checkpoint` counts the bytes written to segments since
    /// then.
    pub checkpoint_bytes: u64,
    pub bytes_since_checkpoint: u64,
    pub index_coverage: IndexCoverage,
    pub kept_tombstones: Option<KeptTombstones>,
    /// IDs of segments that stay uncompressed because compression would save too little.
    pub incompressible: HashSet<u64>,
    /// IDs of segments in which a rewrite could not read a live record, and their live bytes at that time.
    /// Such a segment is retried once more of its records are compacted, because the damaged record may be
    /// one of them.
    pub damaged: HashMap<u64, u64>,
    /// The rewrite that is in progress.
    pub job: Option<Job>,
    /// The index checkpoint that is being written.
    pub index_job: Option<IndexJob>,
    /// Size of the last index checkpoint that was abandoned for lack of space. Reset to 0 when a checkpoint
    /// is completed.
    pub abandoned_index_bytes: u64,
    /// Set while the store is being extended. No segment may be rewritten then, because the new manifest
    /// will list the current segments.
    pub keeps_segments: bool,
    /// Whether a disk error occurred, after which the content of the files is unknown.
    pub poisoned: bool,
}

/// A new manifest, and the checkpoints to write with it.
pub(crate) struct Edit {
    pub manifest: Manifest,
    /// If set, write a state checkpoint as of the last synced commit, which ends at this position.
    pub state: Option<StorePosition>,
    /// If set, write a dead checkpoint, which marks the compacted changes.
    pub dead: Option<DeadFile>,
}

/// An edit that is written but not in effect yet.
pub(crate) struct Staged {
    manifest: Manifest,
    file: Arc<dyn File>,
    /// Position and size of the new state checkpoint.
    state: Option<(StorePosition, u64)>,
    /// Names of the checkpoints that are replaced.
    old: Vec<String>,
}

impl Writer {
    /// Writes and syncs everything that was appended. Seals the open segment whenever it is full.
    pub(crate) fn sync(&mut self, store: &Store) -> Result<(), SyncError> {
        let target_min = match store.state.read().tail.unsynced_bytes() {
            ..BUSY_SYNC_BYTES => 0,
            _ => BUSY_SEGMENT_BYTES.min(store.options.segment_bytes_max),
        };

        loop {
            let target = store.segment_target().max(target_min);
            let Some(work) = store.state.read().next_write(target) else {
                return Ok(());
            };
            if !work.batches.is_empty() {
                self.write_batches(store, &work)?;
            }
            if work.batches.is_empty() || store.state.read().open.len >= target {
                self.seal(store)?;
            }
        }
    }

    fn write_batches(&mut self, store: &Store, work: &PendingWrite) -> Result<(), SyncError> {
        let parts: Vec<IoSlice<'_>> = work.batches.iter().map(|batch| IoSlice::new(&batch.bytes)).collect();
        let SegmentFile { path, file, .. } = &*work.file;
        let written = file.write_at(&parts, work.at).map_err(DiskError::at("writing", path));
        written.map_err(SyncError::retryable)?;
        file.sync_data().map_err(DiskError::at("syncing", path)).map_err(SyncError::Disk)?;

        for batch in &work.batches {
            self.bytes_since_checkpoint += batch.bytes.len() as u64;
            if !batch.tables.is_empty() {
                let tables = Arc::make_mut(&mut self.tables);
                batch.tables.iter().for_each(|change| apply_table_change(tables, change));
            }
            // The lock is released after each batch, so that readers and the apply loop do not wait long.
            store.state.write().mark_synced(batch, store.options.tail_bytes);
        }
        Ok(())
    }

    /// Seals the open segment and starts the next one.
    pub(crate) fn seal(&mut self, store: &Store) -> Result<(), SyncError> {
        let (full, first) = {
            let state = store.state.read();
            (state.open.entry(), state.synced.revision + 1)
        };

        let mut manifest = self.manifest.clone();
        let next = Segment::create(&*store.disk, &store.dir, first, manifest.new_id());
        let next = next.map_err(SyncError::retryable)?;
        manifest.segments.pop();
        manifest.segments.extend([full, next.open_entry()]);

        let start = StorePosition { segment_id: next.id, offset: next.len };
        // Write a new state checkpoint only after segments have grown by at least the size of the last one,
        // so that checkpoints at most double the bytes written.
        let state = (self.bytes_since_checkpoint >= self.checkpoint_bytes).then_some(start);
        self.edit(store, Edit { manifest, state, dead: None })?;

        store.size.fetch_add(next.len, Ordering::Relaxed);
        store.state.write().seal(next);
        Ok(())
    }

    /// Syncs, and writes a state checkpoint of everything.
    pub(crate) fn close(&mut self, store: &Store) -> Result<(), SyncError> {
        self.sync(store)?;
        let end = store.state.read().end();
        if self.checkpoint == Some(end) {
            return Ok(());
        }
        self.edit(store, Edit { manifest: self.manifest.clone(), state: Some(end), dead: None })
    }

    /// Returns the names of all files of the store.
    pub(crate) fn file_names(&self) -> impl Iterator<Item = String> {
        let Manifest { segments, state_checkpoint, dead_checkpoint, index_checkpoint, .. } = &self.manifest;
        let checkpoints =
            [state_checkpoint, dead_checkpoint, index_checkpoint].into_iter().filter(|name| !name.is_empty());
        let segments = segments.iter().map(|entry| segment_name(entry.first_revision, entry.id));
        let job = self.job.iter().map(Job::output_name);
        let index_job = self.index_job.iter().map(IndexJob::file_name);
        segments.chain(checkpoints.cloned()).chain(job).chain(index_job)
    }

    pub(crate) fn edit(&mut self, store: &Store, edit: Edit) -> Result<(), SyncError> {
        let staged = self.stage(store, edit).map_err(SyncError::retryable)?;
        self.publish(store, staged)
    }

    /// Writes the files of `edit` without putting them into effect. After an error the store is unchanged.
    pub(crate) fn stage(&self, store: &Store, edit: Edit) -> Result<Staged, DiskError> {
        let (disk, dir) = (&*store.disk, &store.dir);
        let Edit { mut manifest, state, dead } = edit;
        let commit = store.state.read().synced.clone();

        let mut new_state = None;
        let mut old = Vec::new();
        if manifest.index_checkpoint != self.manifest.index_checkpoint {
            old.push(self.manifest.index_checkpoint.clone());
        }

        // Each name is noted before its file is written, so that a failure removes partial files too.
        let mut made = vec![MANIFEST_NEXT.to_owned()];
        let mut write = || {
            if let Some(position) = state {
                let name = checkpoint_name("state", commit.revision, manifest.new_id());
                let file = state_file(&self.tables, commit.clone(), position);
                made.extend([name.clone(), format!("{name}.tmp")]);
                write_message(disk, &dir.join(&name), &file)?;
                new_state = Some((position, file.encoded_len() as u64));
                old.push(std::mem::replace(&mut manifest.state_checkpoint, name));
            }
            if let Some(file) = &dead {
                let name = checkpoint_name("dead", commit.revision, manifest.new_id());
                made.extend([name.clone(), format!("{name}.tmp")]);
                write_message(disk, &dir.join(&name), file)?;
                old.push(std::mem::replace(&mut manifest.dead_checkpoint, name));
            }
            manifest.set_version();
            manifest.stage(disk, dir)
        };

        let file = write().inspect_err(|_| made.iter().for_each(|name| remove_leftover(store, name)))?;
        Ok(Staged { manifest, file, state: new_state, old })
    }

    /// Puts a staged edit into effect.
    pub(crate) fn publish(&mut self, store: &Store, staged: Staged) -> Result<(), SyncError> {
        Manifest::publish(&*store.disk, &store.dir, &*staged.file).map_err(SyncError::Disk)?;
        self.manifest = staged.manifest;
        if let Some((position, bytes)) = staged.state {
            self.checkpoint = Some(position);
            self.checkpoint_bytes = bytes;
            self.bytes_since_checkpoint = 0;
        }

        // The old checkpoints can go only now that no crash brings back the manifest that names them.
        staged.old.iter().filter(|name| !name.is_empty()).for_each(|name| store.remove_gradually(name, None));
        Ok(())
    }
}

/// Removes a file that the store no longer uses. If the removal fails, the next start removes the file.
pub(crate) fn remove_leftover(store: &Store, name: &str) {
    let _ = store.disk.remove(&store.dir.join(name));
}

/// Applies a change to the tables. Key and value are copied, so that a row does not keep its whole batch in
/// memory.
pub(crate) fn apply_table_change(tables: &mut Tables, change: &TableChange) {
    let rows = tables.entry(change.table).or_default();
    match &change.value {
        Some(value) => drop(rows.insert(Bytes::copy_from_slice(&change.key), Bytes::copy_from_slice(value))),
        None => drop(rows.remove(&change.key)),
    }
}

pub(crate) fn state_file(tables: &Tables, commit: Commit, position: StorePosition) -> StateFile {
    let entries = tables.iter().flat_map(|(table, rows)| {
        let row = |(key, value): (&Bytes, &Bytes)| TableEntry {
            table: *table as u32,
            key: key.clone(),
            value: value.clone(),
        };
        rows.iter().map(row)
    });
    StateFile {
        commit: Some(commit),
        segment_id: position.segment_id,
        segment_offset: position.offset,
        entries: entries.collect(),
    }
}
