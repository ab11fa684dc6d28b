//! One segment: a file of records, and its in-memory metadata.

use std::fmt::Display;
use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use disk::{Disk, File};
use mvcc::record::{DecodeError, Frame, HEADER_LEN, RecordKind, encode_dictionary};
use mvcc::{Change, ChangeRef, ReadError, Wait};
use parking_lot::Mutex;
use types::Revision;

use crate::compression::{DICTIONARY_MAX, StoredRecord, decompress, plain_body};
use crate::error::{Damage, DiskError, OpenError};
use crate::files::{
    COMPRESSED_VERSION, DeadChanges, ManifestSegment, PLAIN_VERSION, VERSION, exists, segment_name,
};
use crate::index_checkpoint::SegmentChanges;
use crate::known_damage::KnownDamage;
use crate::revision_index::{BitSet, NewChange, RevisionIndex};

/// Size of the header before the first record.
pub(crate) const SEGMENT_HEADER: u32 = 32;

const MAGIC: &[u8; 8] = b"KEELSEG\n";

/// Maximum gap between two records that are read with one call. The kernel reads this much anyway.
const READ_GAP: u64 = 4 << 10;

/// Maximum size of one read. Records from the same read share a buffer, so a single record can keep a buffer
/// of this size in memory.
const READ_MAX: u64 = 1 << 20;

/// An open segment file. Remains readable after its removal from the directory.
pub(crate) struct SegmentFile {
    pub path: PathBuf,
    pub file: Arc<dyn File>,
    /// The dictionary of the compressed records. Empty if the segment is not compressed.
    pub dictionary: Vec<u8>,
    pub damage: KnownDamage,
}

impl SegmentFile {
    /// Marks the file as damaged, and returns the reader's error for the damage at `offset`.
    fn damaged(&self, offset: u64, what: impl Display) -> ReadError {
        self.damage.note();
        ReadError::Damaged(Damage::new(&self.path, offset, what).to_string())
    }

    /// Offset of the first record after the dictionary.
    fn records_start(&self) -> u64 {
        match self.dictionary.len() {
            0 => SEGMENT_HEADER.into(),
            len => (SEGMENT_HEADER as usize + HEADER_LEN + len) as u64,
        }
    }
}

/// A segment file and the positions of its changes. In a sealed segment, only `liveness` still changes.
pub(crate) struct Segment {
    pub id: u64,
    /// Lower bound of the main revisions in the segment.
    pub first: i64,
    pub file: Arc<SegmentFile>,
    /// Bytes written and synced.
    pub len: u64,
    /// Bytes that all changes would have without compression.
    pub plain_bytes: u64,
    pub revisions: RevisionIndex,
    pub liveness: Mutex<Liveness>,
}

/// Tracks which changes of a segment are dead, that is, dropped from the key index by a compaction.
#[derive(Clone, Default)]
pub(crate) struct Liveness {
    pub dead: BitSet,
    /// Bytes of the records that are not dead.
    pub live_bytes: u64,
}

/// The size of a segment, and how much of it is live (not compacted).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    pub id: u64,
    /// Bytes of all records.
    pub payload: u64,
    /// Bytes of the changes that rewriting keeps.
    pub live: u64,
    /// Bytes that all changes would have without compression.
    pub plain: u64,
    /// Whether the file has a compacted change of a key. Its other dead bytes are commits and table records.
    pub has_dead_changes: bool,
    pub is_compressed: bool,
    /// Whether the segment cannot be rewritten, because an archive still needs its changes or a live record
    /// cannot be read.
    pub is_skipped: bool,
}

impl Segment {
    /// Creates an uncompressed segment, writes its header, and syncs the file. The caller has to sync the
    /// directory.
    pub(crate) fn create(disk: &dyn Disk, dir: &Path, first: i64, id: u64) -> Result<Segment, DiskError> {
        Segment::create_with(disk, dir, first, id, vec![])
    }

    /// Like [`create`](Self::create), for records that are compressed with `dictionary`.
    pub(crate) fn create_with(
        disk: &dyn Disk,
        dir: &Path,
        first: i64,
        id: u64,
        dictionary: Vec<u8>,
    ) -> Result<Segment, DiskError> {
        Segment::create_at(disk, dir.join(segment_name(first, id)), first, id, dictionary)
    }

    /// Like [`create_with`](Self::create_with), for a file with any name.
    pub(crate) fn create_at(
        disk: &dyn Disk,
        path: PathBuf,
        first: i64,
        id: u64,
        dictionary: Vec<u8>,
    ) -> Result<Segment, DiskError> {
        let file = disk.create(&path).map_err(DiskError::at("creating", &path))?;

        let write = || {
            let mut record = BytesMut::new();
            if !dictionary.is_empty() {
                encode_dictionary(&mut record, &dictionary);
            }
            let header = header(id, first, !dictionary.is_empty());
            file.write_at(&[IoSlice::new(&header), IoSlice::new(&record)], 0)?;
            file.sync_data()
        };
        if let Err(error) = write() {
            // If the removal fails too, the next start removes the file.
            let _ = disk.remove(&path);
            return Err(DiskError::at("writing", &path)(error));
        }

        let file = SegmentFile { path, file, dictionary, damage: KnownDamage::default() };
        Ok(Segment::new(id, first, file))
    }

    /// Opens a segment that the manifest names, and checks its header.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, entry: &ManifestSegment) -> Result<Segment, OpenError> {
        let path = dir.join(segment_name(entry.first_revision, entry.id));
        if !exists(disk, &path)? {
            return Err(Damage::new(&path, 0, "the file is missing").into());
        }
        let opened = if entry.is_open() { disk.open_writable(&path) } else { disk.open(&path) };
        let file = opened.map_err(DiskError::at("opening", &path))?;

        let mut found = [0; SEGMENT_HEADER as usize];
        let read = file.read_at(&mut found, 0).map_err(DiskError::at("reading", &path))?;
        let version = u32::from_le_bytes([found[8], found[9], found[10], found[11]]);
        if read == found.len() && found != header(entry.id, entry.first_revision, entry.is_compressed) {
            let crc = header_crc(&found).to_le_bytes();
            if found[..8] == *MAGIC && found[12..16] == crc && version > VERSION {
                return Err(OpenError::Newer { file: path, version, known: VERSION });
            }
            return Err(Damage::new(&path, 0, "its header does not match the manifest").into());
        }
        if read < found.len() {
            return Err(Damage::new(&path, read as u64, "the file ends inside its header").into());
        }

        let dictionary = if entry.is_compressed { read_dictionary(&path, &*file)? } else { vec![] };
        let file = SegmentFile { path, file, dictionary, damage: KnownDamage::default() };
        Ok(Segment::new(entry.id, entry.first_revision, file))
    }

    /// Opens a staged segment for writing, and checks its header. The header may have any ID, because an
    /// interrupted installation may have set one.
    pub(crate) fn open_staged(disk: &dyn Disk, path: PathBuf, first: i64) -> Result<Segment, OpenError> {
        let file = disk.open_writable(&path).map_err(DiskError::at("opening", &path))?;
        let mut found = [0; SEGMENT_HEADER as usize];
        let read = file.read_at(&mut found, 0).map_err(DiskError::at("reading", &path))?;

        let id = u64::from_le_bytes(found[16..24].try_into().expect("the range has eight bytes"));
        let is_compressed = found == header(id, first, true);
        if read < found.len() || !(is_compressed || found == header(id, first, false)) {
            return Err(Damage::new(&path, 0, "its header is invalid").into());
        }

        let dictionary = if is_compressed { read_dictionary(&path, &*file)? } else { vec![] };
        let file = SegmentFile { path, file, dictionary, damage: KnownDamage::default() };
        Ok(Segment::new(id, first, file))
    }

    /// Durably gives a staged segment its ID. The header lies within one sector, so a crash leaves the old
    /// header or the new one.
    pub(crate) fn set_id(&mut self, id: u64) -> Result<(), DiskError> {
        let SegmentFile { path, file, dictionary, .. } = &*self.file;
        let header = header(id, self.first, !dictionary.is_empty());
        file.write_synced_at(&[IoSlice::new(&header)], 0).map_err(DiskError::at("writing", path))?;
        self.id = id;
        Ok(())
    }

    fn new(id: u64, first: i64, file: SegmentFile) -> Segment {
        Segment {
            id,
            first,
            len: file.records_start(),
            file: Arc::new(file),
            plain_bytes: 0,
            revisions: RevisionIndex::new(SEGMENT_HEADER),
            liveness: Mutex::default(),
        }
    }

    /// Whether the header, read again from the file, is still correct.
    pub(crate) fn has_intact_header(&self) -> bool {
        let mut found = [0; SEGMENT_HEADER as usize];
        self.file.file.read_exact_at(&mut found, 0).is_ok()
            && found == header(self.id, self.first, !self.file.dictionary.is_empty())
    }

    /// Adds a change after all others.
    pub(crate) fn push(&mut self, change: NewChange) {
        self.plain_bytes += HEADER_LEN as u64 + u64::from(change.kv_len);
        self.liveness.get_mut().live_bytes += u64::from(change.len);
        self.revisions.push(change);
    }

    /// Marks the change at `rev` as dead (compacted). Returns the number of newly dead bytes.
    pub(crate) fn mark_dead(&self, rev: Revision) -> u64 {
        self.revisions.find(rev).map_or(0, |i| self.mark_dead_at(i))
    }

    /// Like [`mark_dead`](Self::mark_dead), for the `i`th change.
    pub(crate) fn mark_dead_at(&self, i: usize) -> u64 {
        let mut liveness = self.liveness.lock();
        if !liveness.dead.insert(i) {
            return 0;
        }
        let len = self.revisions.record_len(i);
        liveness.live_bytes -= len;
        len
    }

    pub(crate) fn location(&self, i: usize) -> RecordLocation {
        let (bytes, kv_len) = self.revisions.bytes_and_kv_len(i);
        RecordLocation {
            file: self.file.clone(),
            bytes,
            kv_len,
            rev: self.revisions.revision(i),
            tombstone: self.revisions.tombstone(i),
            has_lease: self.revisions.has_lease(i),
        }
    }

    /// Reads the changes with the given numbers, which must ascend, a few at a time.
    pub(crate) fn read(
        &self,
        mut numbers: impl Iterator<Item = usize>,
    ) -> impl Iterator<Item = Result<Change, ReadError>> {
        let chunks = std::iter::from_fn(move || {
            let mut locations = vec![];
            let mut bytes = 0;
            while bytes < SCAN_WINDOW
                && let Some(number) = numbers.next()
            {
                bytes += u64::from(self.revisions.kv_len(number));
                locations.push(self.location(number));
            }

            let mut changes = vec![];
            let take = |i: usize, record: StoredRecord<'_>| changes.push(Ok(locations[i].change(record)));
            let read = read_records(&locations, Wait::Yes, take);
            changes.extend(read.err().map(Err));
            (!changes.is_empty()).then_some(changes)
        });
        chunks.flatten()
    }

    /// The manifest entry that lists this segment as open.
    pub(crate) fn open_entry(&self) -> ManifestSegment {
        ManifestSegment { length: 0, ..self.entry() }
    }

    /// The manifest entry that lists this segment as sealed.
    pub(crate) fn entry(&self) -> ManifestSegment {
        ManifestSegment {
            id: self.id,
            first_revision: self.first,
            length: self.len,
            is_compressed: !self.file.dictionary.is_empty(),
        }
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.liveness.lock().live_bytes
    }

    /// Bytes that the live changes would have without compression.
    pub(crate) fn live_plain_bytes(&self) -> u64 {
        if self.file.dictionary.is_empty() {
            return self.live_bytes();
        }
        let dead = self.liveness.lock().dead.clone();
        let live = (0..self.revisions.len()).filter(|i| !dead.contains(*i));
        live.map(|i| HEADER_LEN as u64 + u64::from(self.revisions.kv_len(i))).sum()
    }

    /// The dead (compacted) changes, or `None` if there are none.
    pub(crate) fn dead_changes(&self) -> Option<DeadChanges> {
        let liveness = self.liveness.lock();
        let bits = liveness.dead.words();
        (!bits.is_empty()).then(|| DeadChanges { segment_id: self.id, bits: bits.to_vec() })
    }

    /// Exports the positions and dead bits of the changes for an index checkpoint, in short pieces. The
    /// reader has to merge the pieces.
    pub(crate) fn changes(&self) -> impl Iterator<Item = SegmentChanges> {
        let liveness = self.liveness.lock();
        let first = SegmentChanges {
            segment_id: self.id,
            dead: liveness.dead.words().to_vec(),
            live_bytes: liveness.live_bytes,
            ..SegmentChanges::default()
        };
        std::iter::once(first).chain(self.revisions.changes(PIECE_CHANGES))
    }

    /// Rebuilds a sealed segment of `len` bytes from the output of [`changes`](Self::changes). Returns false,
    /// and changes nothing, if the data is inconsistent.
    pub(crate) fn restore(&mut self, mut changes: SegmentChanges, len: u64) -> bool {
        let dead = BitSet::from_words(std::mem::take(&mut changes.dead));
        let live_bytes = changes.live_bytes;
        let revisions = RevisionIndex::restore(changes, self.file.records_start(), len);
        let Some(revisions) = revisions.filter(|it| it.bytes_without(&dead) == live_bytes) else {
            return false;
        };
        self.revisions = revisions;
        self.len = len;
        self.plain_bytes = self.revisions.plain_bytes();
        *self.liveness.get_mut() = Liveness { dead, live_bytes };
        true
    }

    pub(crate) fn file_name(&self) -> String {
        segment_name(self.first, self.id)
    }

    /// Whether the `i`th change is a tombstone after main revision `tombstones_after`. The index checkpoint
    /// needs such a tombstone even after its compaction.
    pub(crate) fn is_kept(&self, i: usize, tombstones_after: i64) -> bool {
        self.revisions.tombstone(i) && self.revisions.revision(i).main > tombstones_after
    }

    /// Bytes of the compacted tombstones after main revision `tombstones_after`.
    pub(crate) fn kept_tombstone_bytes(&self, tombstones_after: i64) -> u64 {
        if self.revisions.last().is_none_or(|last| last.main <= tombstones_after) {
            return 0;
        }
        let liveness = self.liveness.lock();
        let dead = self.revisions.tombstones().filter(|i| liveness.dead.contains(*i));
        let kept = dead.filter(|i| self.is_kept(*i, tombstones_after));
        kept.map(|i| self.revisions.record_len(i)).sum()
    }

    /// Returns the sizes of the segment. Compacted tombstones after main revision `tombstones_after` count as
    /// live, because rewriting keeps them.
    pub(crate) fn extent(&self, tombstones_after: i64) -> Extent {
        // Count the kept tombstones before the live bytes, so that a tombstone that is compacted in between
        // is not counted twice.
        let live = self.kept_tombstone_bytes(tombstones_after) + self.live_bytes();
        Extent {
            id: self.id,
            payload: self.len - self.file.records_start(),
            live,
            plain: self.plain_bytes,
            has_dead_changes: self.liveness.lock().dead.words().iter().any(|word| *word != 0),
            is_compressed: !self.file.dictionary.is_empty(),
            is_skipped: false,
        }
    }

    /// Panics if an invariant is violated.
    pub(crate) fn check(&self) {
        let liveness = self.liveness.lock();
        let live_bytes = self.revisions.bytes_without(&liveness.dead);
        assert_eq!(liveness.live_bytes, live_bytes, "{}", self.file.path.display());
        assert!(u64::from(SEGMENT_HEADER) + live_bytes <= self.len);
        assert!(self.revisions.len() == 0 || self.revisions.revision(0).main >= self.first);
    }

    /// Returns a copy that later changes do not affect.
    pub(crate) fn freeze(&self) -> Segment {
        Segment {
            file: self.file.clone(),
            revisions: self.revisions.clone(),
            liveness: Mutex::new(self.liveness.lock().clone()),
            ..*self
        }
    }
}

/// Reads the first record of a compressed segment.
fn read_dictionary(path: &Path, file: &dyn File) -> Result<Vec<u8>, OpenError> {
    let mut record = vec![0; HEADER_LEN + DICTIONARY_MAX];
    let read = file.read_at(&mut record, SEGMENT_HEADER.into());
    record.truncate(read.map_err(DiskError::at("reading", path))?);
    let damaged = |what: &dyn Display| Damage::new(path, SEGMENT_HEADER.into(), what);
    match Frame::decode(&record) {
        Ok(frame) if frame.kind == RecordKind::Dictionary && !frame.body.is_empty() => {
            Ok(frame.body.to_vec())
        }
        Ok(_) => Err(damaged(&"it does not begin with a dictionary").into()),
        Err(error) => Err(damaged(&error).into()),
    }
}

fn header(id: u64, first: i64, is_compressed: bool) -> [u8; SEGMENT_HEADER as usize] {
    let version = if is_compressed { COMPRESSED_VERSION } else { PLAIN_VERSION };
    let mut header = [0; SEGMENT_HEADER as usize];
    header[..8].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&version.to_le_bytes());
    header[16..24].copy_from_slice(&id.to_le_bytes());
    header[24..].copy_from_slice(&first.to_le_bytes());
    let crc = header_crc(&header);
    header[12..16].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Computes the checksum over all bytes of `header` except the checksum field.
fn header_crc(header: &[u8; SEGMENT_HEADER as usize]) -> u32 {
    checksum::crc32c_append(checksum::crc32c(&header[..12]), &header[16..])
}

/// The location of a change's record, with its expected revision.
#[derive(Clone)]
pub(crate) struct RecordLocation {
    pub file: Arc<SegmentFile>,
    pub bytes: Range<u64>,
    /// Size of the change's `KeyValue` before compression.
    pub kv_len: u32,
    pub rev: Revision,
    pub tombstone: bool,
    pub has_lease: bool,
}

/// Reads records, given in revision order, with as few system calls as possible. Verifies each record, and
/// calls `take` with its index and content. A damaged record marks its file as damaged, and causes an error
/// unless a repair has restored the change.
pub(crate) fn read_records(
    locations: &[RecordLocation],
    wait: Wait,
    mut take: impl FnMut(usize, StoredRecord<'_>),
) -> Result<(), ReadError> {
    // If a read of several records fails, they are retried one by one, up to `single_until`.
    let (mut next, mut single_until) = (0, 0);
    while next < locations.len() {
        let run = if next < single_until { next..next + 1 } else { next..next + run_len(&locations[next..]) };
        let (base, end) = (locations[run.start].bytes.start, locations[run.end - 1].bytes.end);
        let buf = match read_range(&locations[next].file, base..end, wait) {
            Ok(buf) => buf,
            Err(ReadError::Damaged(_)) if run.len() > 1 => {
                single_until = run.end;
                continue;
            }
            Err(error) => {
                take(next, locations[next].restored(error)?);
                next += 1;
                continue;
            }
        };

        let is_compressed = !locations[run.start].file.dictionary.is_empty();
        let decompressed_len =
            if is_compressed { locations[run.clone()].iter().map(|it| it.kv_len as usize).sum() } else { 0 };
        let mut room = BytesMut::zeroed(decompressed_len);
        // Copy the records if they fill only a small part of the buffer. Otherwise a response would keep the
        // whole buffer in memory until the client has read the response.
        let used: u64 = locations[run.clone()].iter().map(|it| it.bytes.end - it.bytes.start).sum();
        let is_sparse = !is_compressed && end - base > used + used / 2;

        for i in run.clone() {
            let location = &locations[i];
            let record = &buf[(location.bytes.start - base) as usize..(location.bytes.end - base) as usize];
            let stored = location.verify(record).and_then(|frame| {
                let kv = match frame.is_compressed {
                    true => decompress(frame.body, &location.file.dictionary, &mut room)
                        .map_err(|what| location.damaged(what))?,
                    false if is_sparse => Bytes::copy_from_slice(frame.body),
                    false => buf.slice_ref(frame.body),
                };
                let plain = (!frame.is_compressed).then_some(record);
                Ok(StoredRecord { kv, plain })
            });
            take(i, stored.or_else(|error| location.restored(error))?);
        }
        next = run.end;
    }
    Ok(())
}

/// Like [`read_records`], but appends the records to `out` as they are stored, with their checksums.
pub(crate) fn copy_records(locations: &[RecordLocation], out: &mut BytesMut) -> Result<(), ReadError> {
    for_each_stored(locations, |location, record| {
        if let Some(record) = record.filter(|record| location.verify(record).is_ok()) {
            out.extend_from_slice(record);
            return Ok(());
        }
        let kv = location.read_again()?;
        StoredRecord { kv, plain: None }.encode(out, location.rev, location.tombstone, None);
        Ok(())
    })
}

/// Like [`read_records`], for a caller that keeps no change. All records are decompressed into one buffer,
/// which stays in the processor's cache.
pub(crate) fn visit_records(
    locations: &[RecordLocation],
    visit: &mut dyn FnMut(ChangeRef<'_>) -> Result<(), ReadError>,
) -> Result<(), ReadError> {
    let mut buffer = BytesMut::new();
    for_each_stored(locations, |location, record| {
        let RecordLocation { rev, tombstone, .. } = *location;
        if let Some(frame) = record.and_then(|record| location.verify(record).ok())
            && let Ok(kv) = plain_body(frame, &location.file.dictionary, &mut buffer)
        {
            return visit(ChangeRef { rev, tombstone, kv });
        }
        visit(ChangeRef { rev, tombstone, kv: &location.read_again()? })
    })
}

/// Calls `take` with the unverified bytes of each record, or with `None` if their read has failed.
fn for_each_stored(
    mut locations: &[RecordLocation],
    mut take: impl FnMut(&RecordLocation, Option<&[u8]>) -> Result<(), ReadError>,
) -> Result<(), ReadError> {
    while !locations.is_empty() {
        let (run, rest) = locations.split_at(run_len(locations));
        let base = run[0].bytes.start;
        let buf = read_range(&run[0].file, base..run[run.len() - 1].bytes.end, Wait::Yes).ok();
        for location in run {
            let range = (location.bytes.start - base) as usize..(location.bytes.end - base) as usize;
            take(location, buf.as_ref().map(|buf| &buf[range]))?;
        }
        locations = rest;
    }
    Ok(())
}

/// Returns how many records at the start of `locations` can be read with one call.
fn run_len(locations: &[RecordLocation]) -> usize {
    let first = &locations[0];
    let together = |(a, b): (&RecordLocation, &RecordLocation)| {
        Arc::ptr_eq(&a.file, &b.file)
            && b.bytes.start.saturating_sub(a.bytes.end) <= READ_GAP
            && b.bytes.end - first.bytes.start <= READ_MAX
    };
    1 + locations.iter().zip(&locations[1..]).take_while(|pair| together(*pair)).count()
}

fn read_range(from: &SegmentFile, range: Range<u64>, wait: Wait) -> Result<Bytes, ReadError> {
    let len = (range.end - range.start) as usize;
    let read = match wait {
        Wait::Yes => from.file.read_to_vec_at(len, range.start),
        Wait::No => {
            let mut buf = vec![0; len];
            from.file.read_cached_at(&mut buf, range.start).map(|read| {
                buf.truncate(read.unwrap_or(0));
                buf
            })
        }
    };
    let damaged = |what: String| from.damaged(range.start, what);
    match (read, wait) {
        (Ok(buf), _) if buf.len() == len => Ok(buf.into()),
        (Ok(_), Wait::No) => Err(ReadError::WouldBlock),
        (Ok(_), Wait::Yes) => Err(damaged("the file ends inside a record".into())),
        (Err(e), _) => Err(damaged(format!("it cannot be read: {e}"))),
    }
}

impl RecordLocation {
    /// Verifies that `record` is intact and is the record that was written at this location.
    fn verify<'a>(&self, record: &'a [u8]) -> Result<Frame<'a>, ReadError> {
        let frame = Frame::decode(record).map_err(|error| self.damaged(error))?;
        let kind = if self.tombstone { RecordKind::Tombstone } else { RecordKind::Put };
        if (frame.rev, frame.kind, frame.len()) != (self.rev, kind, record.len()) {
            return Err(self.damaged("a different record was found here"));
        }
        Ok(frame)
    }

    fn damaged(&self, what: impl Display) -> ReadError {
        self.file.damaged(self.bytes.start, what)
    }

    /// Reads a record by itself after a failure. Returns its `KeyValue`, which a repair may have restored, or
    /// the error that names the damage.
    #[cold]
    fn read_again(&self) -> Result<Bytes, ReadError> {
        let mut kv = Bytes::new();
        read_records(std::slice::from_ref(self), Wait::Yes, |_, record| kv = record.kv)?;
        Ok(kv)
    }

    /// After a failed read, returns the copy of this record that a repair has restored, or `error` if there
    /// is none.
    #[cold]
    fn restored(&self, error: ReadError) -> Result<StoredRecord<'static>, ReadError> {
        let kv = self.file.damage.restored(self.rev).ok_or(error)?;
        Ok(StoredRecord { kv, plain: None })
    }

    pub(crate) fn change(&self, record: StoredRecord<'_>) -> Change {
        Change { rev: self.rev, tombstone: self.tombstone, kv: record.kv, offset: self.bytes.start }
    }
}

/// The number of changes that are encoded at once for an index checkpoint, which takes about 50 µs.
const PIECE_CHANGES: usize = 4096;

/// Bytes read at a time when all records of a segment are read.
const SCAN_WINDOW: u64 = 256 << 10;

/// Reads the records of a file one after the other. Used by recovery, which does not know yet where they are.
pub(crate) struct Scanner {
    file: Arc<SegmentFile>,
    window: Vec<u8>,
    window_at: u64,
    at: u64,
    end: u64,
}

pub(crate) enum Scanned<'a> {
    /// An intact record.
    Record {
        /// The record's offset in the file.
        at: u64,
        frame: Frame<'a>,
        /// Header and body.
        bytes: &'a [u8],
    },
    /// The end of the range.
    End,
    /// There is no intact record at this offset.
    Broken(u64, DecodeError),
}

impl Scanner {
    /// Reads the records from offset `start` to offset `end`.
    pub(crate) fn new(file: Arc<SegmentFile>, start: u64, end: u64) -> Self {
        Scanner { file, window: Vec::new(), window_at: start, at: start, end }
    }

    pub(crate) fn next(&mut self) -> Result<Scanned<'_>, DiskError> {
        let left = self.end - self.at;
        if left == 0 {
            return Ok(Scanned::End);
        }

        self.fill(left.min(HEADER_LEN as u64))?;
        if let Some(header) = self.rest().first_chunk::<HEADER_LEN>() {
            let length = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
            // Cap the read at the end of the range, so that a damaged length can't enlarge the window.
            self.fill(left.min(HEADER_LEN as u64 + u64::from(length)))?;
        }

        let at = self.at;
        let rest = &self.window[(at - self.window_at) as usize..];
        Ok(match Frame::decode(rest) {
            Ok(frame) => {
                self.at += frame.len() as u64;
                Scanned::Record { at, frame, bytes: &rest[..frame.len()] }
            }
            Err(error) => Scanned::Broken(at, error),
        })
    }

    fn rest(&self) -> &[u8] {
        &self.window[(self.at - self.window_at) as usize..]
    }

    /// Reads until the window holds the next `needed` bytes, or the file ends.
    fn fill(&mut self, needed: u64) -> Result<(), DiskError> {
        if self.rest().len() as u64 >= needed {
            return Ok(());
        }
        let len = needed.max(SCAN_WINDOW).min(self.end - self.at) as usize;
        self.window.resize(len, 0);
        let read = self.file.file.read_at(&mut self.window, self.at);
        let read = read.map_err(DiskError::at("reading", &self.file.path))?;
        self.window.truncate(read);
        self.window_at = self.at;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use sim_disk::SimDisk;

    use super::*;

    #[test]
    fn index_checkpoint_with_wrong_sizes_is_not_restored() {
        let empty = || Segment::create(&SimDisk::new(), Path::new("/"), 2, 1).unwrap();
        let mut segment = empty();
        let first = u64::from(SEGMENT_HEADER);
        for i in 0..3 {
            segment.push(NewChange {
                rev: Revision::new(2 + i as i64, 0),
                tombstone: false,
                has_lease: false,
                start: first + 100 * i,
                len: 100,
                kv_len: 100 - HEADER_LEN as u32,
            });
        }
        segment.mark_dead_at(1);
        let pieces: Vec<u8> = segment.changes().flat_map(|it| it.encode_to_vec()).collect();
        let is_restored = |edit: fn(&mut SegmentChanges)| {
            let mut changes = SegmentChanges::decode(&pieces[..]).unwrap();
            edit(&mut changes);
            empty().restore(changes, first + 300)
        };
        assert!(is_restored(|_| {}));
        assert!(!is_restored(|it| it.live_bytes += 1));
        assert!(!is_restored(|it| it.live_bytes -= 1));
        assert!(!is_restored(|it| it.dead.clear()));
        // The sum is right, but the dead record has no room for a header.
        assert!(!is_restored(|it| {
            it.starts[2] -= 99;
            it.live_bytes += 99;
        }));
    }

    #[test]
    fn records_are_read_together_if_they_are_close_and_in_one_file() {
        let files = [1, 2].map(|id| Segment::create(&SimDisk::new(), Path::new("/"), 2, id).unwrap().file);
        let at = |file: usize, bytes| RecordLocation {
            file: Arc::clone(&files[file]),
            bytes,
            kv_len: 0,
            rev: Revision::default(),
            tombstone: false,
            has_lease: false,
        };
        let run_len_with = |third| run_len(&[at(0, 0..50), at(0, 50..100), third]);

        assert_eq!(run_len_with(at(0, 100 + READ_GAP..READ_MAX)), 3);
        assert_eq!(run_len_with(at(0, 101 + READ_GAP..READ_MAX)), 2);
        assert_eq!(run_len_with(at(0, 100..READ_MAX + 1)), 2);
        assert_eq!(run_len_with(at(1, 100..150)), 2);
    }
}
