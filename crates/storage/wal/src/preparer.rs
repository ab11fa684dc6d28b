//! Creates segments, and fills them with zeros.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use disk::{Disk, File, IfTaken};
use parking_lot::Mutex;

/// Maximum number of zero bytes written per sync. Kept small, so that appends do not wait long.
const ZEROS_BYTES: u64 = 256 << 10;

/// The zeros of one write. Linux caches a write in one folio, and visits all blocks of that folio whenever
/// one of them is written again. So the smaller this is, the cheaper are the later appends.
static ZEROS: [u8; 32 << 10] = [0; 32 << 10];

/// Segments are not zero-filled while the average synced write is at least this size. Filling would double
/// the disk load, and hardly speeds up large writes.
const LARGE_WRITE_BYTES: u64 = 16 << 10;
/// Approximate number of writes that the moving average of write sizes covers.
const AVERAGED_WRITES: u64 = 16;

/// Writes the zeros for one sync at `offset`, at most `room` bytes. Returns their number.
pub(crate) fn write_zeros(file: &dyn File, offset: u64, room: u64) -> io::Result<u64> {
    let bytes = room.min(ZEROS_BYTES);
    for start in (0..bytes).step_by(ZEROS.len()) {
        let piece = &ZEROS[..ZEROS.len().min((bytes - start) as usize)];
        file.write_at(&[IoSlice::new(piece)], offset + start)?;
    }
    Ok(bytes)
}

/// Creates the file of the next segment ahead of time, so that no append has to wait for the creation. All
/// clones share the prepared file. Only one thread at a time may reserve or prepare it.
#[derive(Clone)]
pub struct Preparer(Arc<PreparerState>);

struct PreparerState {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    ready: Mutex<Option<Prepared>>,
    /// Held while the prepared file is created, zero-filled by one step, or taken by the log. Must be locked
    /// before `ready`.
    turn: Mutex<()>,
    /// Number of files created so far. Used to name the next file.
    files_created: AtomicU64,
    /// Moving average of the size of synced writes.
    write_bytes: AtomicU64,
    skips_zeros: AtomicBool,
    /// Space that is reserved and has no records yet, in the last segment and in the prepared file.
    reserved_bytes: AtomicU64,
}

#[derive(Clone)]
struct Prepared {
    path: PathBuf,
    file: Arc<dyn File>,
    /// Number of bytes at the start of the file that are zero-filled so far.
    filled: u64,
}

impl Preparer {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, segment_bytes: u64) -> Self {
        Preparer(Arc::new(PreparerState {
            disk,
            dir: dir.to_owned(),
            segment_bytes,
            ready: Mutex::new(None),
            turn: Mutex::new(()),
            files_created: AtomicU64::new(0),
            write_bytes: AtomicU64::new(0),
            skips_zeros: AtomicBool::new(false),
            reserved_bytes: AtomicU64::new(0),
        }))
    }

    pub(crate) fn add_reserved(&self, bytes: u64) {
        self.0.reserved_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn use_reserved(&self, bytes: u64) {
        self.0.reserved_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Bytes that the log can still append: the reserved space, and as many whole segments as fit on the
    /// disk.
    pub fn appendable_bytes(&self) -> u64 {
        let free = self.0.disk.free_bytes(&self.0.dir);
        let reserved = self.0.reserved_bytes.load(Ordering::Relaxed);
        reserved.saturating_add(free - free % self.0.segment_bytes)
    }

    /// Adds a synced write to the moving average. `bytes` is capped, so that a single huge write does not
    /// make the average large.
    pub(crate) fn count_write(&self, bytes: u64) {
        let earlier = self.0.write_bytes.load(Ordering::Relaxed) * (AVERAGED_WRITES - 1);
        let average = (earlier + bytes.min(2 * LARGE_WRITE_BYTES)) / AVERAGED_WRITES;
        self.0.write_bytes.store(average, Ordering::Relaxed);
    }

    /// Stops filling segments with zeros. They only make syncs faster, so a log without syncs needs none.
    pub fn skip_zeros(&self) {
        self.0.skips_zeros.store(true, Ordering::Relaxed);
    }

    pub(crate) fn needs_zeros(&self) -> bool {
        !self.0.skips_zeros.load(Ordering::Relaxed)
            && self.0.write_bytes.load(Ordering::Relaxed) < LARGE_WRITE_BYTES
    }

    /// Whether a file is prepared. If not, [`prepare`](Self::prepare) should be called.
    pub fn is_ready(&self) -> bool {
        self.0.ready.lock().is_some()
    }

    /// Whether the disk has space for another segment.
    pub fn has_room(&self) -> bool {
        self.0.disk.free_bytes(&self.0.dir) >= self.0.segment_bytes
    }

    /// Creates the next segment's file and reserves its space, unless a file is already prepared. The log may
    /// take the file at once: on a full disk, it could not create a second one.
    ///
    /// # Errors
    /// Not fatal: the log creates the file itself when it needs a new segment.
    pub fn reserve(&self) -> io::Result<()> {
        self.reserved_file().map(drop)
    }

    fn reserved_file(&self) -> io::Result<Prepared> {
        let _turn = self.0.turn.lock();
        if let Some(prepared) = self.0.ready.lock().clone() {
            return Ok(prepared);
        }

        let prepared = self.make()?;
        *self.0.ready.lock() = Some(prepared.clone());
        Ok(prepared)
    }

    /// Like [`reserve`](Self::reserve). If the log's writes are small, also fills the file with zeros, so
    /// that syncing those writes does not have to update the file's metadata.
    ///
    /// Calls `next_step` before each write of zeros. The callback may sleep, to leave the disk to other work,
    /// and returns the maximum size of the write.
    pub fn prepare(&self, mut next_step: impl FnMut() -> u64) -> io::Result<()> {
        let Prepared { path, file, mut filled } = self.reserved_file()?;
        while filled < self.0.segment_bytes && self.needs_zeros() {
            let room = next_step().clamp(1, self.0.segment_bytes - filled);
            let _turn = self.0.turn.lock();
            if !self.is_ready() {
                // The log has taken the file. More zeros could overwrite its records.
                break;
            }

            let written = write_zeros(&*file, filled, room);
            filled += written.and_then(|bytes| file.sync_data().map(|()| bytes)).inspect_err(|_| {
                *self.0.ready.lock() = None;
                self.discard(&path);
            })?;
            if let Some(ready) = &mut *self.0.ready.lock() {
                ready.filled = filled;
            }
        }
        Ok(())
    }

    /// Removes a prepared file and releases its reservation. If the removal fails, the next start removes the
    /// file.
    fn discard(&self, path: &Path) {
        self.use_reserved(self.0.segment_bytes);
        let _ = self.0.disk.remove(path);
    }

    /// Creates a file and reserves its space. Removes the file if the reservation fails.
    fn make(&self) -> io::Result<Prepared> {
        let number = self.0.files_created.fetch_add(1, Ordering::Relaxed);
        let path = self.0.dir.join(format!("next-{number}.tmp"));
        let file = self.0.disk.create(&path)?;
        // Count the reservation before allocating. Otherwise `appendable_bytes` would briefly see the space
        // as neither free nor reserved.
        self.add_reserved(self.0.segment_bytes);
        file.allocate(self.0.segment_bytes).inspect_err(|_| self.discard(&path))?;
        Ok(Prepared { path, file, filled: 0 })
    }

    /// Writes `content` to the prepared file, or to a new file, and renames the file to `path` once the
    /// content is durable. Returns the file and the number of zero-filled bytes.
    pub(crate) fn finish(&self, path: &Path, content: &[IoSlice<'_>]) -> io::Result<(Arc<dyn File>, u64)> {
        let _turn = self.0.turn.lock();
        let ready = self.0.ready.lock().take();
        let Prepared { path: tmp, file, filled } = ready.map_or_else(|| self.make(), Ok)?;
        if !file.try_lock()? {
            return Err(io::ErrorKind::ResourceBusy.into());
        }

        file.write_at(content, 0)?;
        disk::publish(&*self.0.disk, &*file, &tmp, path, IfTaken::Fail)?;
        Ok((file, filled))
    }
}
