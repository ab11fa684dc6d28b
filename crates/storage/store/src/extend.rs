//! Adds the newer part of another member's history to the store.
//!
//! The history up to a revision is equal on all members, except for changes that compactions have dropped. So
//! the store keeps its segments and adds new ones with the later changes. The store cannot work out which of
//! its own changes the other member has compacted meanwhile, because the tombstones may be gone too. The
//! store therefore needs the list of all live changes, and records the rest in a dead checkpoint (a file that
//! marks compacted changes). A state checkpoint at the end of the new segments replaces the small tables
//! (etcd's buckets other than `key`).
//!
//! The later changes are in staged segments ([`Staging`]), which are renamed. A staged segment is copied
//! instead if the store can use only a part of it, or if its dictionary has values from another segment.
//!
//! The kept segments are not read or opened again: the new key index is a copy of the current one without the
//! dropped changes. Older readers share their file handles with the new content, so rewriting sees that a
//! file is still in use and does not truncate it.
//!
//! As in a [`Load`], nothing changes until the new manifest replaces the current one. Until then no segment
//! is rewritten, because the new manifest lists the current segments. The index checkpoint is discarded,
//! because it may contain keys that have been deleted.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use mvcc::{Batch, Cursor, IndexBuilder, KeyIndex, Mvcc};
use proto::storepb::Commit;
use types::Revision;

use crate::error::LoadError;
use crate::files::{DeadFile, Manifest, ManifestSegment, staged_name, write_message};
use crate::load::{Load, Loaded, NewFiles};
use crate::recovery::{KeptContent, StoreFiles};
use crate::renamed_segments::{self, RENAMED};
use crate::segment::Segment;
use crate::staged_segment::StagedSegment;
use crate::writer::state_file;
use crate::{Staging, Store, Tables};

/// Number of keys copied per acquisition of the index lock, which takes about 50 µs.
const KEYS_PER_LOCK: usize = 250;

/// The segments that follow the store's own.
#[derive(Default)]
struct Added {
    /// All of them, in revision order.
    entries: Vec<ManifestSegment>,
    /// Those that still have to be renamed.
    staged: Vec<StagedSegment>,
    /// The names of the staged segments that are obsolete after the extension.
    used_up: Vec<String>,
}

impl Store {
    /// Prepares the content that ends with `commit` and `tables`: the store's own changes, followed by the
    /// staged ones. `live` lists the revisions of all its live changes, old and new, in ascending order.
    /// `mvcc` must belong to this store.
    ///
    /// Only one load or extension may be in progress, and nothing may be appended meanwhile. Unless the
    /// result is adopted, the staged changes stay for another attempt. So do changes after `commit`.
    pub fn extend(
        &self,
        mut staging: Staging,
        mvcc: &Mvcc,
        live: impl IntoIterator<Item = Revision>,
        tables: &Tables,
        commit: Commit,
    ) -> Result<Loaded<'_>, LoadError> {
        staging.sync()?;
        let files = NewFiles::new(self);
        let (kept, revision, rewritten_at) = self.keep_segments()?;
        if commit.revision < revision {
            return Err(LoadError::Older { revision: commit.revision, current: revision });
        }

        let mut live = live.into_iter().peekable();
        let own_live = std::iter::from_fn(|| live.next_if(|rev| rev.main <= revision));
        let dropped = mark_dropped(kept.iter(), own_live)?;
        mark_dropped(staging.segments.iter().map(|staged| &staged.segment), live)?;

        // The open segment comes last, and has only the commit.
        let (files, added) = add_segments(files, staging.segments, revision + 1..=commit.revision)?;
        let mut load = Load::after(files, commit.revision)?;
        load.push(&Batch::default().seal(commit.clone()))?;
        let (mut files, open, end) = load.into_segments()?;

        let (disk, dir) = (&*self.disk, &self.dir);
        let mut after_kept = Manifest {
            segments: [added.entries, open].concat(),
            rewritten_at,
            state_checkpoint: files.checkpoint("state", commit.revision)?,
            ..Manifest::default()
        };
        let state = state_file(tables, commit.clone(), end);
        write_message(disk, &dir.join(&after_kept.state_checkpoint), &state)?;

        let staged_segments = || added.staged.iter().map(|staged| &staged.segment);
        let dead = kept.iter().chain(staged_segments()).filter_map(Segment::dead_changes);
        let dead = DeadFile { segments: dead.collect() };
        if !dead.segments.is_empty() {
            after_kept.dead_checkpoint = files.checkpoint("dead", commit.revision)?;
            write_message(disk, &dir.join(&after_kept.dead_checkpoint), &dead)?;
        }

        let mut used_up = added.used_up;
        if !added.staged.is_empty() {
            renamed_segments::give_names(disk, dir, staged_segments().map(Segment::entry).collect())?;
            used_up.push(RENAMED.to_owned());
        }

        let mut manifest = after_kept.clone();
        manifest.segments.splice(..0, kept.iter().map(Segment::entry));
        manifest.set_version();
        let kept = KeptContent {
            segments: kept,
            index: index_without(mvcc, revision, &dropped),
            staged: HashMap::from_iter(added.staged.into_iter().map(|staged| (staged.segment.id, staged))),
        };
        let found = StoreFiles::read_after(kept, disk, dir, &after_kept)?;
        Ok(Loaded { files, manifest, found, kept_revision: Some(revision), used_up })
    }

    /// Syncs the store, and stops rewriting. Returns copies of the segments that have changes, the store's
    /// revision, and its compact revision at the last rewrite.
    fn keep_segments(&self) -> Result<(Vec<Segment>, i64, i64), LoadError> {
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
        Ok((segments.filter(|segment| segment.revisions.len() > 0).collect(), revision, rewritten_at))
    }
}

/// Marks every change in `segments` as dead (compacted) unless it is in `live`. Returns the newly marked
/// revisions in ascending order.
fn mark_dropped<'a>(
    segments: impl Iterator<Item = &'a Segment>,
    live: impl Iterator<Item = Revision>,
) -> Result<Vec<Revision>, LoadError> {
    let mut live = live.peekable();
    let mut dropped = vec![];
    for segment in segments {
        for i in 0..segment.revisions.len() {
            let rev = segment.revisions.revision(i);
            if let Some(missing) = live.next_if(|next| *next < rev) {
                return Err(LoadError::Missing(missing));
            }
            let is_live = live.next_if_eq(&rev).is_some();
            if is_live {
                continue;
            }

            let freed_bytes = segment.mark_dead_at(i);
            if freed_bytes > 0 {
                dropped.push(rev);
            }
        }
    }

    match live.next() {
        Some(missing) => Err(LoadError::Missing(missing)),
        None => Ok(dropped),
    }
}

/// Turns the live changes of the staged segments into durable segments with IDs. `mains` are the main
/// revisions that the store lacks.
fn add_segments(
    mut files: NewFiles<'_>,
    segments: Vec<StagedSegment>,
    mains: RangeInclusive<i64>,
) -> Result<(NewFiles<'_>, Added), LoadError> {
    let mut added = Added::default();
    for mut staged in segments {
        let first = staged.segment.first;
        let last = staged.last().map_or(first, |last| last.main);
        let is_needed = staged.segment.live_bytes() > 0;
        if is_needed && mains.contains(&first) && mains.contains(&last) && staged.owns_dictionary() {
            let id = files.store.writer()?.manifest.new_id();
            staged.segment.set_id(id)?;
            staged.shrink();
            added.entries.push(staged.segment.entry());
            added.staged.push(staged);
            continue;
        }

        if is_needed {
            let mut load = Load::after(files, first.max(*mains.start()) - 1)?;
            let dead = staged.segment.liveness.lock().dead.clone();
            let live = (0..staged.segment.revisions.len()).filter(|i| !dead.contains(*i));
            for change in staged.segment.read(live) {
                let change = change?;
                load.push_change(change.rev, change.tombstone, &change.kv)?;
            }
            let copies;
            (files, copies) = load.into_sealed()?;
            added.entries.extend(copies);
        }
        if last <= *mains.end() {
            added.used_up.push(staged_name(first));
        }
    }
    Ok((files, added))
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
