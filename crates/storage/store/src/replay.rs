//! Rebuilds the store's in-memory state from its segments.
//!
//! Two threads share the work, one segment at a time: the first reads, checks and sorts the changes, the
//! second adds them to the key index.

use std::collections::{HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use bytes::{Bytes, BytesMut};
use mvcc::record::{Content, DecodeError, Frame, RecordKind};
use mvcc::{Cursor, KeyIndex, Table, TableChange};
use prost::Message;
use proto::storepb::Commit;
use types::Revision;

use crate::Tables;
use crate::compression::plain_body;
use crate::error::{Damage, DiskError, OpenError};
use crate::files::{StateFile, TableEntry};
use crate::index_checkpoint::SegmentChanges;
use crate::revision_index::BitSet;
use crate::segment::{SEGMENT_HEADER, Scanned, Scanner, Segment, SegmentFile};
use crate::segment_keys::{SegmentKeys, describe};
use crate::staged_segment::StagedSegment;
use crate::state::SYNC_BYTES;
use crate::writer::apply_table_change;

/// Number of segments that are read ahead of the index. One is enough to keep both threads busy. Each segment
/// takes about as much memory as its keys.
const READ_AHEAD: usize = 1;

const UNKNOWN_COMMIT: &str = "the commit record has an unknown format";

/// The end of the last complete batch in the open segment.
pub(crate) struct LastBatchEnd {
    pub offset: u64,
    /// Offset of the first batch that may have been written in the same sync as the last batch. Everything
    /// before this offset is durable.
    pub synced: u64,
    /// The commit of the last complete batch, if there is one.
    pub commit: Option<Commit>,
    /// Why the bytes after `offset` are not a complete batch.
    pub why: String,
}

/// Finds the last complete batch in `range` of the open segment. The range must begin at a batch boundary.
pub(crate) fn find_last_batch(open: &Arc<SegmentFile>, range: Range<u64>) -> Result<LastBatchEnd, OpenError> {
    let mut scanner = Scanner::new(Arc::clone(open), range.start, range.end);
    let mut offset = range.start;
    let mut commit = None;
    // The offsets of the batches that are close enough to the last one to have shared its sync.
    let mut starts = VecDeque::new();

    let why = loop {
        match scanner.next()? {
            Scanned::Record { at, frame, .. } if frame.kind == RecordKind::Commit => {
                let unknown = |_| Damage::new(&open.path, at, UNKNOWN_COMMIT);
                commit = Some(Commit::decode(frame.body).map_err(unknown)?);

                starts.push_back(offset);
                while starts[0] + SYNC_BYTES <= offset {
                    starts.pop_front();
                }
                offset = at + frame.len() as u64;
            }
            Scanned::Record { .. } => {}
            Scanned::End => break "the file ends".into(),
            // The record's checksum is correct, so this is not a torn write: a newer version wrote it.
            Scanned::Broken(at, why @ DecodeError::Unknown) => {
                return Err(Damage::new(&open.path, at, why).into());
            }
            Scanned::Broken(at, why) => break format!("at byte {at}: {why}"),
        }
    };

    let synced = starts.front().copied().unwrap_or(offset);
    Ok(LastBatchEnd { offset, synced, commit, why })
}

/// Which part of a segment to read, and which revisions it may have.
pub(crate) struct Limits {
    /// Number of valid bytes.
    pub end: u64,
    /// All main revisions are below this.
    pub next_first: i64,
    /// Table records and commits before this offset are in the state checkpoint.
    pub checkpoint_end: u64,
    /// The changes that the dead checkpoint marks as compacted.
    pub dead: BitSet,
    /// The segment's changes from the index checkpoint. If present, the segment is not read.
    pub changes: Option<SegmentChanges>,
    /// The staged segment, if this one was received from another member. If its keys are still in memory, the
    /// file is not read.
    pub staged: Option<StagedSegment>,
}

impl Limits {
    /// Number of bytes after the state checkpoint.
    pub(crate) fn bytes_after_checkpoint(&self) -> u64 {
        self.end - self.checkpoint_end.clamp(u64::from(SEGMENT_HEADER), self.end)
    }
}

/// The store's in-memory state, as of the segments read so far.
pub(crate) struct Replay {
    pub segments: Vec<Segment>,
    pub index: KeyIndex,
    pub tables: Tables,
    pub commit: Commit,
    /// The index checkpoint supplied all changes up to this main revision.
    indexed: i64,
    /// IDs of the segments that were not read, because the index checkpoint describes them.
    pub unread: HashSet<u64>,
    /// The compact revision that is applied while the index is filled.
    compacted: i64,
    /// Changes that are left out of the index because they are compacted.
    dropped: Vec<Revision>,
}

impl Replay {
    /// Starts from the state checkpoint, if there is one, and from an `index` that has all changes up to main
    /// revision `indexed`. `compacted` is a compact revision of the store. The segments must have all changes
    /// after `compacted`, because the index counts key versions from there.
    pub(crate) fn new(
        state: Option<StateFile>,
        compacted: i64,
        mut index: KeyIndex,
        indexed: i64,
    ) -> Result<Replay, &'static str> {
        let state = state.unwrap_or_default();
        let tables = to_tables(state.entries)?;
        let commit = state.commit.unwrap_or_else(empty_commit);

        let compacted = compacted.max(commit.compact_revision);
        let mut dropped = vec![];
        index.compact(compacted, &mut Cursor::default(), usize::MAX, &mut dropped);
        Ok(Replay {
            segments: vec![],
            index,
            tables,
            commit,
            indexed,
            unread: HashSet::new(),
            compacted,
            dropped,
        })
    }

    /// Reads the segments, given in revision order.
    pub(crate) fn run(&mut self, segments: Vec<(Segment, Limits)>) -> Result<(), OpenError> {
        std::thread::scope(|scope| {
            let (give, take) = sync_channel(READ_AHEAD);
            scope.spawn(move || {
                for (segment, limits) in segments {
                    let contents = SegmentContents::get(segment, limits);
                    let failed = contents.is_err();
                    if give.send(contents).is_err() || failed {
                        return;
                    }
                }
            });
            take.iter().try_for_each(|contents| self.add(contents?))
        })
    }

    fn add(&mut self, contents: SegmentContents) -> Result<(), OpenError> {
        let SegmentContents { segment, keys, tables, commit, is_unread } = contents;
        if is_unread {
            self.unread.insert(segment.id);
        }

        // A change that the index checkpoint covers is not added again. If the index lacks it, it is
        // compacted.
        for (key, change) in keys.iter() {
            if change.rev.main > self.indexed {
                self.index.restore(key, change, self.compacted, &mut self.dropped);
            } else if !self.index.retains(key, change.rev, self.compacted) {
                self.dropped.push(change.rev);
            }
        }

        tables.iter().for_each(|change| apply_table_change(&mut self.tables, change));
        if let Some(commit) = commit {
            if !follows(&commit, &self.commit) {
                return Err(Damage::new(&segment.file.path, segment.len, OUT_OF_ORDER_COMMIT).into());
            }
            self.commit = commit;
        }

        self.segments.push(segment);
        Ok(())
    }

    /// Compacts the index and counts live bytes as of the last commit. `rewritten_at` is the compact revision
    /// at the last rewrite. An error describes the data that is missing from the open segment.
    pub(crate) fn finish(&mut self, rewritten_at: i64) -> Result<(), &'static str> {
        let Commit { revision, compact_revision, .. } = self.commit;
        let last = self.segments.iter().filter_map(|segment| segment.revisions.last()).next_back();
        if last.is_some_and(|last| revision < last.main) {
            return Err("the commit of a change in the store is missing");
        }
        if compact_revision.max(0) < rewritten_at {
            return Err("a compaction is missing for which segments were rewritten");
        }

        // The last commit may have a later compact revision than the one with which the index was filled.
        let mut cursor = Cursor::default();
        while compact_revision > self.compacted && !cursor.is_done() {
            self.index.compact(compact_revision, &mut cursor, usize::MAX, &mut self.dropped);
        }

        for rev in self.dropped.drain(..) {
            // The segment of a change that was in the index checkpoint may no longer exist.
            let after = self.segments.partition_point(|segment| segment.first <= rev.main);
            if let Some(segment) = after.checked_sub(1).map(|holder| &self.segments[holder]) {
                segment.mark_dead(rev);
            }
        }
        Ok(())
    }
}

/// The commit of an empty store.
fn empty_commit() -> Commit {
    Commit { revision: Revision::FIRST, compact_revision: -1, ..Commit::default() }
}

const OUT_OF_ORDER_COMMIT: &str = "the commit is older than the one before it";

fn follows(commit: &Commit, before: &Commit) -> bool {
    commit.applied_index >= before.applied_index && commit.revision >= before.revision
}

struct SegmentContents {
    segment: Segment,
    /// The changes that may be live. Sorted once the segment is read.
    keys: SegmentKeys,
    /// Table changes after the state checkpoint.
    tables: Vec<TableChange>,
    /// The last commit after the state checkpoint.
    commit: Option<Commit>,
    /// Whether the index checkpoint described the segment, so that it was not read.
    is_unread: bool,
}

impl SegmentContents {
    fn new(segment: Segment) -> SegmentContents {
        SegmentContents {
            segment,
            keys: SegmentKeys::default(),
            tables: vec![],
            commit: None,
            is_unread: false,
        }
    }

    /// Takes the segment's changes from memory or from the index checkpoint if possible, and otherwise reads
    /// its file.
    fn get(mut segment: Segment, mut limits: Limits) -> Result<SegmentContents, OpenError> {
        if let Some(StagedSegment { segment: staged, keys: Some(mut keys), .. }) = limits.staged.take() {
            keys.remove_dead_puts(&limits.dead);
            keys.sort();
            let segment = Segment { file: segment.file, ..staged };
            return Ok(SegmentContents { keys, ..SegmentContents::new(segment) });
        }

        let changes = limits.changes.take();
        let is_restored = changes.is_some_and(|changes| segment.restore(changes, limits.end));
        if !is_restored {
            return SegmentContents::read(segment, &limits);
        }

        // The records are verified later, in the background. A truncated file can be detected now.
        let SegmentFile { path, file, .. } = &*segment.file;
        let len = file.len().map_err(DiskError::at("measuring", path))?;
        if len < limits.end {
            return Err(Damage::new(path, len, "the file ends before the segment does").into());
        }
        Ok(SegmentContents { is_unread: true, ..SegmentContents::new(segment) })
    }

    fn read(segment: Segment, limits: &Limits) -> Result<SegmentContents, OpenError> {
        let mut scanner = Scanner::new(Arc::clone(&segment.file), u64::from(SEGMENT_HEADER), limits.end);
        let mut contents = SegmentContents::new(segment);
        let mut buffer = BytesMut::new();
        let damaged = |segment: &Segment, at, what| Damage::new(&segment.file.path, at, what);

        loop {
            match scanner.next()? {
                Scanned::End => break,
                Scanned::Broken(at, why) => {
                    return Err(damaged(&contents.segment, at, why.to_string()).into());
                }
                Scanned::Record { at, frame, bytes } => {
                    let added = contents.add(limits, at, frame, bytes, &mut buffer);
                    added.map_err(|what| damaged(&contents.segment, at, what.to_owned()))?;
                }
            }
        }

        contents.segment.len = limits.end;
        contents.segment.revisions.shrink();
        contents.keys.sort();
        Ok(contents)
    }

    fn add(
        &mut self,
        limits: &Limits,
        at: u64,
        frame: Frame<'_>,
        bytes: &[u8],
        buffer: &mut BytesMut,
    ) -> Result<(), &'static str> {
        match frame.kind {
            RecordKind::Put | RecordKind::Tombstone => self.add_change(limits, at, frame, buffer)?,
            RecordKind::Dictionary => {}
            // The state checkpoint already has the effect of this table record or commit.
            _ if at < limits.checkpoint_end => {}
            RecordKind::TablePut | RecordKind::TableDelete => {
                match Content::read(&Bytes::copy_from_slice(bytes), 0) {
                    Ok((Content::Table(change), _)) => self.tables.push(change),
                    _ => return Err("the table record has an unknown format"),
                }
            }
            RecordKind::Commit => {
                let commit = Commit::decode(frame.body).map_err(|_| UNKNOWN_COMMIT)?;
                if self.commit.as_ref().is_some_and(|before| !follows(&commit, before)) {
                    return Err(OUT_OF_ORDER_COMMIT);
                }
                self.commit = Some(commit);
            }
        }
        Ok(())
    }

    /// Adds a put or tombstone, whose record begins at offset `at`.
    fn add_change(
        &mut self,
        limits: &Limits,
        at: u64,
        frame: Frame<'_>,
        buffer: &mut BytesMut,
    ) -> Result<(), &'static str> {
        let kv = plain_body(frame, &self.segment.file.dictionary, buffer)?;
        let (change, key, restored) = describe(frame, at, kv)?;

        let revisions = &self.segment.revisions;
        let in_order = revisions.last().is_none_or(|last| last < frame.rev);
        if !in_order || !(self.segment.first..limits.next_first).contains(&frame.rev.main) {
            return Err("the record's revision is out of order");
        }

        // The segment lists dead changes too, because the dead bits refer to changes by their number.
        let number = revisions.len();
        self.segment.push(change);
        if limits.dead.contains(number) {
            self.segment.mark_dead_at(number);
            // Skip compacted puts, but replay compacted tombstones: the index checkpoint may still
            // contain the deleted key.
            if !restored.tombstone {
                return Ok(());
            }
        }

        // Keep the key for the thread that fills the key index.
        self.keys.push(key, restored);
        Ok(())
    }
}

/// Groups the rows of a state checkpoint by table.
pub(crate) fn to_tables(entries: Vec<TableEntry>) -> Result<Tables, &'static str> {
    let mut tables = Tables::new();
    for TableEntry { table, key, value } in entries {
        let table = u8::try_from(table).ok().and_then(Table::from_number);
        let table = table.ok_or("its checkpoint has an unknown table")?;
        tables.entry(table).or_default().insert(key, value);
    }
    Ok(tables)
}
