//! Rewrites segments to free the space of dead (compacted) records, without blocking other work.
//!
//! A compaction only drops entries of the key index. When more than half of a sealed segment is dead, its
//! live records are copied to a new segment, together with those of adjacent segments in the same state. Then
//! the manifest is replaced and the old files are removed.
//!
//! There is one job at a time, and each step copies a part. The server limits the disk throughput of
//! rewriting through the byte budget of a step. Nothing changes until the manifest is replaced, so a job can
//! be dropped at any moment, and a crash leaves at most a file that the manifest does not list.
//!
//! [`Store::mark_dead`] sets one bit per dead record. A job uses the bits as they were when it began.
//! Records that die later are marked dead in the new segment.
//!
//! A job that drops tombstones also writes a *dead checkpoint*: a file with the dead bits of all segments.
//! Recovery otherwise knows that a put is dead only from a later change of the key. If the tombstone were
//! gone while the put remained in an older segment, recovery would bring the deleted key back. The bits are
//! captured atomically, so a checkpoint that marks a tombstone also marks the puts before it.
//!
//! When no segment has many dead records, uncompressed segments are rewritten just to compress them. The
//! output gets a dictionary if samples of the records show that this saves enough. A job that frees dead
//! records compresses its output only if its input was compressed: where many records have died, the rest may
//! soon die too.
//!
//! These rules could leave half of a store dead. So when dead records take too much of the room below the
//! quota or on the disk, the segment with the largest dead share is rewritten too. That comes last, because
//! it copies more than it frees.
//!
//! A job that cannot read a live record fails. Later jobs skip that segment, so the others are still freed.
//! Once the segment is [repaired](crate::Repair), it is rewritten before all others.
//!
//! A compaction's commit is synced before any segment that the compaction affected is replaced. Otherwise a
//! crash could leave a store that is not compacted yet, but lacks records that it still needs.

use std::collections::BTreeSet;
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use disk::RemovedFiles;
use mvcc::Wait;

use crate::Store;
use crate::compression::{SAMPLE_BYTES, SAMPLES, choose_dictionary};
use crate::error::{DiskError, RewriteError, SyncError};
use crate::files::DeadFile;
use crate::lz4::Compressor;
use crate::revision_index::{BitSet, NewChange};
use crate::rewrite_plan::{
    NEGLIGIBLE_DEAD_PART, RewritePolicy, bytes_to_copy, first_compressible, live_bytes, most_dead, plan,
    plan_for_full_disk, rewritten,
};
use crate::segment::{Extent, RecordLocation, Segment, SegmentFile, read_records};
use crate::state::DroppedDuringRewrite;
use crate::writer::{Edit, Writer, remove_leftover};

/// Bytes of records that are copied with one write, between two pauses: some 100 µs.
const COPY_BYTES: u64 = 64 << 10;

/// Limit on the uncompressed size of the records copied with one write, so that a step does not need much
/// memory.
const PLAIN_COPY_BYTES: u64 = 8 << 20;

/// Changes that are visited between two pauses, including the dead ones that are skipped.
const COPY_CHANGES: usize = 8192;

/// Bytes that a step of [`Store::rewrite_all`] copies before it releases the writer lock, so that a sync can
/// run.
pub(crate) const STEP_BYTES: u64 = 4 << 20;

/// Bytes of replaced files that a step frees for each byte of its budget. Steps free more than they copy, so
/// disk usage falls until all replaced files are gone.
const FREED_PER_COPIED: u64 = 4;
/// Minimum number of bytes that a step frees, however small its budget is.
const FREED_BYTES_MIN: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rewriting {
    /// There is nothing to rewrite or to free.
    Idle,
    /// A part was copied, or space was freed. There may be more.
    Working,
    /// A job is finished. There may be another one.
    Done,
    /// A part was copied only to compress it, which is not urgent. There may be more.
    Compressing,
}

/// Adjacent segments that are being rewritten into one.
pub(crate) struct Job {
    inputs: Vec<Input>,
    /// The next change to copy: index of the input, and of the change in it.
    input: usize,
    change: usize,
    output: Segment,
    /// `None` if the output is not compressed.
    compressor: Option<Compressor>,
    /// Live bytes of the inputs that are not copied yet. Too high if records were compacted just before the
    /// job began.
    rest: u64,
    drops_tombstones: bool,
    /// The main revision of the last change that the job left out of its output.
    last_dropped: Option<i64>,
    /// Whether compression is the only reason for this job.
    only_compresses: bool,
    /// Tombstones after this main revision are copied even if compacted, because an index checkpoint needs
    /// them.
    tombstones_kept_after: i64,
}

struct Input {
    segment: Arc<Segment>,
    /// The changes that were already compacted when the job began.
    dead: BitSet,
}

impl Store {
    /// Continues rewriting, and copies about `budget` bytes. Calls `pause` often, but never while holding a
    /// lock that requests need.
    pub fn rewrite_step(&self, budget: u64, pause: &dyn Fn()) -> Result<Rewriting, RewriteError> {
        self.rewrite(budget, RewritePolicy::HalfDead, pause)
    }

    /// The replaced files whose space is not freed yet. Each rewrite step frees some of that space, and the
    /// caller may free more.
    pub fn removed_files(&self) -> &RemovedFiles {
        &self.removed
    }

    /// Erases every dead (compacted) value from the files, in steps between which other work can run. Records
    /// that are compacted or appended meanwhile are left for later, as are those [held](Self::hold) for the
    /// archive.
    ///
    /// After each step, `report` gets the number of bytes copied so far, and the total that was to be copied
    /// at the beginning. The first number never decreases and reaches the total at the end, even if another
    /// caller has copied some of the bytes.
    ///
    /// If a segment is damaged, all other segments are rewritten before the error is returned.
    pub fn rewrite_all(&self, mut report: impl FnMut(u64, u64)) -> Result<(), RewriteError> {
        let (policy, total) = self.write(|writer| {
            writer.sync(self)?;
            writer.damaged.clear();

            writer.release_kept_tombstones(self)?;
            if writer.open_extent(self).needs_thorough_rewrite() {
                writer.seal(self)?;
            }

            let policy = RewritePolicy::Thorough { created_before: writer.manifest.next_id };
            Ok((policy, writer.remaining_bytes(self, policy)))
        })?;

        let mut done = 0;
        report(done, total);
        let mut outcome = Ok(());
        loop {
            match self.rewrite(STEP_BYTES, policy, &|| {}) {
                Ok(Rewriting::Idle) => break,
                Ok(_) => {}
                Err(damage @ RewriteError::Damaged(_)) => outcome = outcome.and(Err(damage)),
                Err(error) => return Err(error),
            }
            let remaining_bytes = self.writer()?.remaining_bytes(self, policy);
            done = done.max(total.saturating_sub(remaining_bytes));
            report(done, total);
        }

        report(total, total);
        outcome
    }

    fn rewrite(
        &self,
        budget: u64,
        policy: RewritePolicy,
        pause: &dyn Fn(),
    ) -> Result<Rewriting, RewriteError> {
        let slice = budget.saturating_mul(FREED_PER_COPIED).max(FREED_BYTES_MIN);
        let has_freed = self.removed.free_slice(slice);
        self.measure_disk();

        // After a disk error the content of the files is unknown, so the writer refuses all further work.
        let mut writer = self.writer()?;
        // A step counts as progress while it runs, however slow the disk is.
        self.room.is_rewriting.store(true, Ordering::Relaxed);
        let result = writer.rewrite(self, budget, policy, pause);
        let has_stopped = matches!(result, Ok(Rewriting::Idle) | Err(_));
        self.room.is_rewriting.store(!has_stopped, Ordering::Relaxed);
        writer.poisoned = matches!(result, Err(RewriteError::Sync(SyncError::Disk(_))));

        match result {
            Ok(Rewriting::Idle | Rewriting::Compressing) if has_freed => Ok(Rewriting::Working),
            result => result,
        }
    }
}

impl Writer {
    fn rewrite(
        &mut self,
        store: &Store,
        budget: u64,
        policy: RewritePolicy,
        pause: &dyn Fn(),
    ) -> Result<Rewriting, RewriteError> {
        if self.keeps_segments {
            return match policy {
                RewritePolicy::Thorough { .. } => Err(RewriteError::Extending),
                RewritePolicy::HalfDead => Ok(Rewriting::Idle),
            };
        }

        // Abandon the job if the disk has filled up since it began. A job with fewer segments may still fit.
        if let Some(job) = self.job.take_if(|job| job.inputs.len() > 1 && job.rest > store.free_bytes()) {
            store.state.write().rewriting = None;
            remove_leftover(store, &job.output_name());
        }

        let mut job = match self.job.take() {
            Some(job) => job,
            None => match self.begin(store, policy)? {
                Begun::Job(job) => *job,
                Begun::Incompressible | Begun::Released => return Ok(Rewriting::Done),
                Begun::Nothing => return Ok(Rewriting::Idle),
            },
        };

        let name = job.output.file_name();
        let only_compresses = job.only_compresses;
        let report = |state| {
            if only_compresses { Rewriting::Compressing } else { state }
        };
        let result = match job.copy(budget, pause) {
            Ok(true) => self.finish(store, job).map(|()| report(Rewriting::Done)),
            Ok(false) => {
                self.job = Some(job);
                Ok(report(Rewriting::Working))
            }
            Err(RewriteError::Damaged(damage)) => {
                let segment = &job.inputs[job.input].segment;
                self.damaged.insert(segment.id, segment.liveness.lock().live_bytes);
                Err(damage.into())
            }
            Err(error) => Err(error),
        };

        if result.is_err() {
            store.state.write().rewriting = None;
        }
        match &result {
            // Keep the file after a disk error: the new manifest, which lists it, may have taken effect
            // anyway.
            Err(RewriteError::Sync(SyncError::Disk(_))) | Ok(_) => {}
            Err(_) => remove_leftover(store, &name),
        }
        result
    }

    /// Chooses the segments to rewrite next, and creates the output file for them.
    fn begin(&mut self, store: &Store, policy: RewritePolicy) -> Result<Begun, RewriteError> {
        let (sealed, open_first, open_len, open_live) = {
            let state = store.state.read();
            let open = &state.open;
            (Arc::clone(&state.sealed), open.first, open.len, open.live_bytes())
        };
        let extents = self.extents(&sealed, store);
        let target = store.segment_target();
        let free_bytes = store.free_bytes();

        // A repaired segment comes first, then those that free space or can be merged. Compression is left
        // for when there are none.
        let repaired = sealed.iter().position(|it| it.file.damage.take_rewrite_request());
        let planned = match repaired {
            Some(number) => Some(number..number + 1),
            None if store.is_below_reserve(free_bytes) => {
                plan_for_full_disk(&extents, target, policy, free_bytes)
            }
            None => plan(&extents, target, policy),
        };
        let compressible = || match policy {
            RewritePolicy::HalfDead if store.options.compression => {
                let next = first_compressible(&extents, target, &self.incompressible, free_bytes);
                let first = next.as_ref().map_or(open_first, |run| sealed[run.start].first);
                store.examined_before.store(first, Ordering::Relaxed);
                next
            }
            _ => None,
        };

        // Seal an open segment that is mostly compacted and is full only because the store, and with it the
        // target size, has shrunk. A sync would seal the segment only after a further write.
        if planned.is_none() && open_len >= target && open_live < open_len / 2 {
            self.seal(store)?;
            return Ok(Begun::Released);
        }

        let (range, purpose) = if let Some(range) = planned {
            (range, Purpose::Free)
        } else if let Some(range) = compressible() {
            (range, Purpose::Compress)
        } else if matches!(policy, RewritePolicy::Thorough { .. }) || !store.is_crowded() {
            return Ok(Begun::Nothing);
        } else if let Some(range) = most_dead(&extents, target, free_bytes) {
            (range, Purpose::Free)
        } else {
            return Ok(if self.release_dead_records(store)? { Begun::Released } else { Begun::Nothing });
        };

        // Start recording newly compacted changes before copying the dead bits, so that no change is missed.
        let first = sealed[range.start].first;
        let next_first = sealed.get(range.end).map_or(open_first, |segment| segment.first);
        store.state.write().rewriting = Some(DroppedDuringRewrite { mains: first..next_first, dead: vec![] });
        let input = |segment: &Arc<Segment>| Input {
            segment: Arc::clone(segment),
            dead: segment.liveness.lock().dead.clone(),
        };
        let inputs = sealed[range.clone()].iter().map(input).collect();

        let begun = self.create_job(store, inputs, &extents[range], purpose, policy);
        if !matches!(begun, Ok(Begun::Job(_))) {
            store.state.write().rewriting = None;
        }
        begun
    }

    /// Creates the output file for `inputs`, whose sizes are `extents`.
    fn create_job(
        &mut self,
        store: &Store,
        inputs: Vec<Input>,
        extents: &[Extent],
        purpose: Purpose,
        policy: RewritePolicy,
    ) -> Result<Begun, RewriteError> {
        // Samples show whether compression pays. If it does not, the dictionary is empty.
        let only_compresses = purpose == Purpose::Compress;
        let is_thorough = matches!(policy, RewritePolicy::Thorough { .. });
        let was_compressed = extents.iter().any(|extent| extent.is_compressed);
        let compresses = store.options.compression && (only_compresses || is_thorough || was_compressed);
        let live = live_bytes(extents);
        let dictionary = if compresses { choose_dictionary(&samples(&inputs), live) } else { vec![] };
        if dictionary.is_empty() && only_compresses {
            self.incompressible.extend(extents.iter().map(|extent| extent.id));
            return Ok(Begun::Incompressible);
        }

        let id = self.manifest.new_id();
        if compresses && dictionary.is_empty() {
            self.incompressible.insert(id);
        }
        let compressor = (!dictionary.is_empty()).then(|| Compressor::new(&dictionary));
        let output = Segment::create_with(&*store.disk, &store.dir, inputs[0].segment.first, id, dictionary)?;

        Ok(Begun::Job(Box::new(Job {
            inputs,
            input: 0,
            change: 0,
            output,
            compressor,
            rest: live,
            drops_tombstones: false,
            last_dropped: None,
            only_compresses,
            tombstones_kept_after: self.tombstones_kept_after(),
        })))
    }

    /// Seals the open segment or discards the index checkpoint, if that lets a job free many dead bytes.
    /// Returns whether it did either.
    fn release_dead_records(&mut self, store: &Store) -> Result<bool, SyncError> {
        if self.open_extent(store).dead() * NEGLIGIBLE_DEAD_PART > store.segment_target() {
            self.seal(store)?;
            return Ok(true);
        }
        self.release_kept_tombstones(store)
    }

    /// Discards the index checkpoint if the tombstones kept for it take much space. Returns whether it did.
    fn release_kept_tombstones(&mut self, store: &Store) -> Result<bool, SyncError> {
        let take_much_space = self.kept_tombstone_bytes(store)? * NEGLIGIBLE_DEAD_PART > store.size();
        if take_much_space {
            self.discard_index_checkpoint(store)?;
        }
        Ok(take_much_space)
    }

    fn open_extent(&self, store: &Store) -> Extent {
        store.state.read().open.extent(self.tombstones_kept_after())
    }

    fn extents(&self, sealed: &[Arc<Segment>], store: &Store) -> Vec<Extent> {
        // Don't keep segments up to `complete_after` for the archive. Some of those changes are already gone,
        // so an archive that still needs them has a gap anyway.
        let held_after = store.held_after().max(self.manifest.complete_after.unwrap_or(0));
        let tombstones_kept_after = self.tombstones_kept_after();
        let extent = |segment: &Arc<Segment>| {
            let extent = segment.extent(tombstones_kept_after);
            let failed_with = self.damaged.get(&segment.id);
            Extent {
                is_skipped: segment.ends_after(held_after)
                    || failed_with.is_some_and(|live| *live == segment.liveness.lock().live_bytes),
                ..extent
            }
        };
        sealed.iter().map(extent).collect()
    }

    /// Returns how many bytes have to be copied until nothing is left to rewrite.
    fn remaining_bytes(&self, store: &Store, policy: RewritePolicy) -> u64 {
        let sealed = Arc::clone(&store.state.read().sealed);
        let mut extents = self.extents(&sealed, store);
        let mut rest = 0;
        if let Some(job) = &self.job {
            rest = job.rest;
            let first = job.inputs[0].segment.id;
            let start = sealed.iter().take_while(|segment| segment.id != first).count();
            let copied = job.output.extent(i64::MAX).payload;
            extents.splice(start..start + job.inputs.len(), rewritten(copied + rest));
        }
        rest + bytes_to_copy(&extents, store.segment_target(), policy)
    }

    /// Replaces the inputs of a job by its output.
    fn finish(&mut self, store: &Store, job: Job) -> Result<(), RewriteError> {
        let Job { inputs, mut output, .. } = job;
        let name = output.file_name();
        let number = |id: u64| self.manifest.segments.iter().position(|entry| entry.id == id);
        let start =
            number(inputs[0].segment.id).expect("only a job removes segments, and there is one at a time");
        let range = start..start + inputs.len();

        // Without its tombstone, only the dead checkpoint keeps a deleted key from returning at a restart.
        let dead = job.drops_tombstones.then(|| {
            // Hold the state lock so that no change is marked dead meanwhile. The checkpoint must not mark a
            // tombstone without the earlier puts of its key, which may be in any segment.
            let state = store.state.read();
            for rev in state.rewriting.iter().flat_map(|dropped| &dropped.dead) {
                output.mark_dead(*rev);
            }
            let before = state.sealed[..range.start].iter().map(|segment| &**segment);
            let after = state.sealed[range.end..].iter().map(|segment| &**segment);
            let all = before.chain([&output]).chain(after);
            all.filter_map(Segment::dead_changes).collect()
        });
        let dead =
            dead.filter(|segments: &Vec<_>| !segments.is_empty()).map(|segments| DeadFile { segments });

        // Sync the compactions that dropped these records before the records disappear. Otherwise a crash
        // could leave an uncompacted store that lacks records.
        self.sync(store)?;
        let (end, compacted) = {
            let state = store.state.read();
            (state.end(), state.synced.compact_revision)
        };

        // Table records are not copied, so the state checkpoint must include their effect.
        let number = |id: u64| self.manifest.segments.iter().position(|entry| entry.id == id);
        let checkpoint = self.checkpoint.and_then(|position| number(position.segment_id));
        let needs_checkpoint = checkpoint.is_none_or(|number| number < range.end);
        let state = needs_checkpoint.then_some(end);

        output.revisions.shrink();
        // If nothing was live, no segment replaces the inputs.
        let output = (output.revisions.len() > 0).then_some(output);

        // The new manifest puts the output and the checkpoints into effect in one step.
        let mut manifest = self.manifest.clone();
        manifest.rewritten_at = compacted.max(0);
        manifest.complete_after = manifest.complete_after.max(job.last_dropped);
        manifest.segments.splice(range.clone(), output.as_ref().map(Segment::entry));
        let staged = self.stage(store, Edit { manifest, state, dead })?;
        self.publish(store, staged)?;

        let given_back = inputs.iter().map(|input| input.segment.len).sum();
        store.size.fetch_add(output.as_ref().map_or(0, |output| output.len), Ordering::Relaxed);
        store.size.fetch_sub(given_back, Ordering::Relaxed);
        if output.is_none() {
            remove_leftover(store, &name);
        }

        let mut state = store.state.write();
        // Update the live bytes, which differ if the job compressed the records.
        let [before, after] = state.replace(range, output);
        store.live.fetch_add(after, Ordering::Relaxed);
        store.live.fetch_sub(before, Ordering::Relaxed);
        drop(state);

        // Readers that still use an old segment can finish with it.
        inputs.iter().for_each(|input| store.retire(&input.segment));
        Ok(())
    }
}

impl Job {
    pub(crate) fn output_name(&self) -> String {
        self.output.file_name()
    }

    /// Copies about `budget` bytes of live records. Returns whether all of them are copied now.
    fn copy(&mut self, budget: u64, pause: &dyn Fn()) -> Result<bool, RewriteError> {
        let mut copied = 0;
        while copied < budget && self.input < self.inputs.len() {
            copied += self.copy_some(COPY_BYTES.min(budget - copied))?;
            pause();
        }
        let SegmentFile { path, file, .. } = &*self.output.file;
        file.sync_data().map_err(DiskError::at("syncing", path))?;
        Ok(self.input == self.inputs.len())
    }

    /// Copies the next live records of one input. Returns their size in the input.
    fn copy_some(&mut self, bytes_max: u64) -> Result<u64, RewriteError> {
        let Input { segment, dead } = &self.inputs[self.input];

        // Select the records. A dead one is copied only if it is a tombstone that the index checkpoint needs.
        let mut locations: Vec<RecordLocation> = Vec::new();
        let mut are_dead = Vec::new();
        let mut bytes = 0;
        let mut plain_bytes = 0;
        let end = segment.revisions.len().min(self.change + COPY_CHANGES);
        while self.change < end && bytes < bytes_max && plain_bytes < PLAIN_COPY_BYTES {
            let is_dead = dead.contains(self.change);
            if is_dead && !segment.is_kept(self.change, self.tombstones_kept_after) {
                self.drops_tombstones |= segment.revisions.tombstone(self.change);
                self.last_dropped = Some(segment.revisions.revision(self.change).main);
            } else {
                bytes += segment.revisions.record_len(self.change);
                plain_bytes += u64::from(segment.revisions.kv_len(self.change));
                locations.push(segment.location(self.change));
                are_dead.push(is_dead);
            }
            self.change += 1;
        }
        self.rest = self.rest.saturating_sub(bytes);

        // They are encoded anew, because the output has its own dictionary, or none.
        let mut records = BytesMut::with_capacity(bytes as usize);
        let mut lengths = Vec::with_capacity(locations.len());
        read_records(&locations, Wait::Yes, |i, record| {
            let RecordLocation { rev, tombstone, .. } = locations[i];
            let start = records.len();
            record.encode(&mut records, rev, tombstone, self.compressor.as_mut());
            lengths.push((records.len() - start) as u32);
        })?;

        let SegmentFile { path, file, .. } = &*self.output.file;
        file.write_at(&[IoSlice::new(&records)], self.output.len).map_err(DiskError::at("writing", path))?;
        for ((location, len), is_dead) in locations.iter().zip(lengths).zip(are_dead) {
            self.output.push(NewChange {
                rev: location.rev,
                tombstone: location.tombstone,
                has_lease: location.has_lease,
                start: self.output.len,
                len,
                kv_len: location.kv_len,
            });
            if is_dead {
                self.output.mark_dead_at(self.output.revisions.len() - 1);
            }
            self.output.len += u64::from(len);
        }

        if self.change == segment.revisions.len() {
            self.input += 1;
            self.change = 0;
        }
        Ok(bytes)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// The job frees dead records, merges segments, or replaces a repaired one.
    Free,
    Compress,
}

enum Begun {
    Job(Box<Job>),
    /// Segments were sampled for compression, but compressing them would save too little.
    Incompressible,
    /// The open segment was sealed or the index checkpoint was discarded, so that the next job can free more
    /// dead records.
    Released,
    Nothing,
}

/// Reads some live records of `inputs`, spread evenly. Skips damaged records, which the copy reports later.
///
/// The job copies each of these records. So a value in the dictionary is also in a record of its segment, and
/// [`Store::rewrite_all`] erases both.
fn samples(inputs: &[Input]) -> Vec<Bytes> {
    let mut samples: Vec<Bytes> = vec![];
    for Input { segment, dead } in inputs {
        let count = segment.revisions.len();
        let step = count.div_ceil(SAMPLES.div_ceil(inputs.len())).max(1);
        let next_live = |from: usize| (from..count).find(|i| !dead.contains(*i));
        let chosen: BTreeSet<usize> = (0..count).step_by(step).filter_map(next_live).collect();
        for i in chosen {
            if samples.iter().map(Bytes::len).sum::<usize>() > SAMPLE_BYTES {
                return samples;
            }
            let _ = read_records(&[segment.location(i)], Wait::Yes, |_, record| samples.push(record.kv));
        }
    }
    samples
}
