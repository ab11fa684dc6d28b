//! Adds the newer part of another member's history to the store.
//!
//! The history up to a revision is equal on all members, except for changes that compactions have dropped. So
//! the store keeps its segments and adds new ones with the later changes. The store cannot work out which of
//! its own changes the other member has compacted meanwhile, because the tombstones may be gone too. The
//! store therefore needs the list of all live changes, and records the rest in a dead checkpoint (a file that
//! marks compacted changes). A state checkpoint at the end of the new segments replaces the small tables
//! (etcd's buckets other than `key`).
//!
//! The kept segments are not read or opened again: the new key index is a copy of the current one without the
//! dropped changes. So disk I/O depends only on the amount of added data. Older readers share their file
//! handles with the new content, so rewriting sees that a file is still in use and does not truncate it.
//!
//! As in a [`Load`], nothing changes until the new manifest replaces the current one. Until then no segment
//! is rewritten, because the new manifest lists the current segments. The index checkpoint is discarded,
//! because it may contain keys that have been deleted.

use mvcc::{Batch, Cursor, IndexBuilder, KeyIndex, Mvcc};
use proto::storepb::Commit;
use types::Revision;

use crate::error::LoadError;
use crate::files::{DeadFile, Manifest, write_message};
use crate::load::{Load, Loaded};
use crate::recovery::{KeptContent, StoreFiles};
use crate::segment::Segment;
use crate::writer::state_file;
use crate::{Store, Tables};

/// Number of keys copied per acquisition of the index lock, which takes about 50 µs.
const KEYS_PER_LOCK: usize = 250;

/// Newer changes from another member that are being added to the store. Dropping the extension before it is
/// adopted removes its files.
pub struct Extension<'a> {
    load: Load<'a>,
    /// Copies of the store's own segments, in revision order.
    kept: Vec<Segment>,
    /// The last revision in `kept`.
    revision: i64,
    /// The store's compact revision at the last rewrite of the kept segments.
    rewritten_at: i64,
}

impl Store {
    /// Starts to add changes after the last revision of the store. Only one load or extension may be in
    /// progress, and nothing may be appended meanwhile.
    pub fn extend(&self) -> Result<Extension<'_>, LoadError> {
        let (sealed, open, revision, rewritten_at) = self.write(|writer| {
            writer.sync(self)?;
            writer.keeps_segments = true;
            let state = self.state.read();
            Ok((
                state.sealed.clone(),
                state.open.freeze(),
                state.synced.revision,
                writer.manifest.rewritten_at,
            ))
        })?;
        let segments = sealed.iter().map(|segment| segment.freeze()).chain([open]);
        Ok(Extension {
            load: self.load_after(revision)?,
            kept: segments.filter(|segment| segment.revisions.len() > 0).collect(),
            revision,
            rewritten_at,
        })
    }
}

impl<'a> Extension<'a> {
    /// The last revision of the store. Only later changes have to be pushed.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Adds a change. Revisions must ascend.
    pub fn push(&mut self, rev: Revision, tombstone: bool, kv: &[u8]) -> Result<(), LoadError> {
        self.load.push_change(rev, tombstone, kv)
    }

    /// Ends the new history with `commit` and `tables`, makes it durable, and reads the added part back.
    /// `live` lists the revisions of all live changes, old and new, in ascending order. `mvcc` must belong to
    /// this store.
    pub fn finish(
        mut self,
        mvcc: &Mvcc,
        live: impl IntoIterator<Item = Revision>,
        tables: &Tables,
        commit: Commit,
    ) -> Result<Loaded<'a>, LoadError> {
        let dropped = self.mark_dropped(live)?;
        self.load.push(&Batch::default().seal(commit.clone()))?;
        let (mut files, segments, end) = self.load.into_segments()?;
        let (disk, dir) = (&*files.store.disk, &files.store.dir);
        let added = Manifest {
            segments,
            rewritten_at: self.rewritten_at,
            state_checkpoint: files.checkpoint("state", commit.revision)?,
            ..Manifest::default()
        };
        let state = state_file(tables, commit.clone(), end);
        write_message(disk, &dir.join(&added.state_checkpoint), &state)?;

        let mut manifest = added.clone();
        manifest.segments.splice(..0, self.kept.iter().map(Segment::entry));
        manifest.set_version();
        let dead = DeadFile { segments: self.kept.iter().filter_map(Segment::dead_changes).collect() };
        if !dead.segments.is_empty() {
            manifest.dead_checkpoint = files.checkpoint("dead", commit.revision)?;
            write_message(disk, &dir.join(&manifest.dead_checkpoint), &dead)?;
        }
        let kept = KeptContent { segments: self.kept, index: index_without(mvcc, self.revision, &dropped) };
        Ok(Loaded {
            found: StoreFiles::read_after(kept, disk, dir, &added)?,
            files,
            manifest,
            kept_revision: Some(self.revision),
        })
    }

    /// Marks every change in the kept segments as dead (compacted) unless it is in `live`. Returns the newly
    /// marked revisions in ascending order.
    fn mark_dropped(&self, live: impl IntoIterator<Item = Revision>) -> Result<Vec<Revision>, LoadError> {
        let kept = live.into_iter().take_while(|rev| rev.main <= self.revision);
        let mut kept = kept.peekable();
        let mut dropped = vec![];
        for segment in &self.kept {
            for i in 0..segment.revisions.len() {
                let rev = segment.revisions.revision(i);
                if let Some(missing) = kept.next_if(|next| *next < rev) {
                    return Err(LoadError::Missing(missing));
                }
                let is_live = kept.next_if_eq(&rev).is_some();
                if is_live {
                    continue;
                }

                let freed_bytes = segment.mark_dead_at(i);
                if freed_bytes > 0 {
                    dropped.push(rev);
                }
            }
        }

        match kept.next() {
            Some(missing) => Err(LoadError::Missing(missing)),
            None => Ok(dropped),
        }
    }
}

/// Copies the key index up to main revision `upto`, without the changes in `dropped`, which is sorted.
fn index_without(mvcc: &Mvcc, upto: i64, dropped: &[Revision]) -> KeyIndex {
    let (mut index, mut cursor, mut whole_key) = (IndexBuilder::default(), Cursor::default(), vec![]);
    while !cursor.is_done() {
        mvcc.export_keys(upto, &mut cursor, KEYS_PER_LOCK, |key, changes| {
            // A compaction drops the oldest changes of a key, so the dropped ones form a prefix.
            let first = changes.partition_point(|change| dropped.binary_search(&change.rev).is_ok());
            whole_key.clear();
            key.write_to(&mut whole_key);
            index.push(&whole_key, &changes[first..]);
        });
    }
    index.finish()
}
