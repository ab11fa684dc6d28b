//! [`RealDisk`]: the machine's file system.

use std::{
    fs,
    io::{self, IoSlice},
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt},
    path::Path,
    sync::Arc,
    sync::atomic::{AtomicBool, Ordering},
};

use rustix::buffer::spare_capacity;
use rustix::{
    fs::{CWD, FlockOperation, RenameFlags, flock},
    io::{Errno, retry_on_intr},
};

use crate::capabilities::{is_unsupported, makes_writes_durable};
use crate::descriptors::with_descriptor;
use crate::{Disk, File, IfTaken, Inode, platform, sync_delay};

// Only the owner may read the data.
pub(crate) const DIR_MODE: u32 = 0o700;
pub(crate) const FILE_MODE: u32 = 0o600;

/// Largest number of parts for one `pwritev`: the kernel's limit (IOV_MAX).
const PARTS_MAX: usize = 1024;

/// A buffer of zeros that is written repeatedly to reserve space on file systems without `fallocate`.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// The machine's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

fn for_writing() -> fs::OpenOptions {
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).mode(FILE_MODE);
    options
}

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = with_descriptor(|| for_writing().create(true).truncate(true).open(path))?;
        Ok(Arc::new(RealFile::writable(file)))
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = with_descriptor(|| for_writing().create_new(true).open(path))?;
        Ok(Arc::new(RealFile::writable(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = with_descriptor(|| fs::OpenOptions::new().read(true).open(path))?;
        Ok(Arc::new(RealFile { file, syncs_writes: false, is_locked: false.into() }))
    }

    fn open_writable(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(RealFile::writable(with_descriptor(|| for_writing().open(path))?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = with_descriptor(|| fs::read_dir(dir))?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect::<io::Result<Vec<_>>>()?;
        names.sort_unstable();
        Ok(names)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn inode(&self, path: &Path) -> io::Result<Inode> {
        let metadata = fs::metadata(path)?;
        Ok(Inode { device: metadata.dev(), number: metadata.ino() })
    }

    fn rename(&self, from: &Path, to: &Path, taken: IfTaken) -> io::Result<()> {
        if taken == IfTaken::Replace {
            return fs::rename(from, to);
        }
        match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
            // Some file systems, such as NFS, lack `RENAME_NOREPLACE`. Check first instead, which is not
            // atomic.
            Err(error) if is_unsupported(error) => {
                if self.exists(to)? {
                    Err(io::ErrorKind::AlreadyExists.into())
                } else {
                    fs::rename(from, to)
                }
            }
            renamed => Ok(renamed?),
        }
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        with_descriptor(|| fs::remove_dir_all(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let synced = with_descriptor(|| fs::OpenOptions::new().read(true).open(dir))?.sync_all();
        sync_delay::wait();
        match synced {
            // Some network and read-only file systems cannot sync a directory.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }

    fn free_bytes(&self, dir: &Path) -> u64 {
        match retry_on_intr(|| rustix::fs::statvfs(dir)) {
            // File systems without a limit, and some FUSE drivers, report a size of 0.
            Ok(system) if system.f_blocks > 0 => system.f_bavail.saturating_mul(system.f_frsize),
            _ => u64::MAX,
        }
    }
}

struct RealFile {
    file: fs::File,
    /// Whether a write with `RWF_DSYNC` is durable on this file system.
    syncs_writes: bool,
    is_locked: AtomicBool,
}

impl RealFile {
    fn writable(file: fs::File) -> Self {
        let system = retry_on_intr(|| rustix::fs::fstatfs(&file));
        let syncs_writes = system.is_ok_and(|system| makes_writes_durable(system.f_type as u64));
        RealFile { file, syncs_writes, is_locked: false.into() }
    }

    /// Takes or releases the file's lock. Like etcd, uses `flock` only where open file description locks are
    /// not supported. The two are never combined, because on NFS a file cannot have both kinds.
    fn set_lock(&self, is_locked: bool) -> Result<(), Errno> {
        retry_on_intr(|| match platform::set_lock(&self.file, is_locked) {
            Err(error) if !is_unsupported(error) => Err(error),
            Err(_) if is_locked => flock(&self.file, FlockOperation::NonBlockingLockExclusive),
            Err(_) => flock(&self.file, FlockOperation::Unlock),
            Ok(()) => Ok(()),
        })
    }

    /// Fallback for systems without `pwritev`: writes each part with its own `pwrite`.
    fn write_each_part(&self, parts: &[IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        for part in parts {
            self.file.write_all_at(part, offset)?;
            offset += part.len() as u64;
        }
        Ok(())
    }
}

impl Drop for RealFile {
    /// Unlocks explicitly. Closing alone does not release the lock while a child process that is being
    /// started has a copy of the descriptor.
    fn drop(&mut self) {
        if *self.is_locked.get_mut() {
            let _ = self.set_lock(false);
        }
    }
}

impl File for RealFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buf.len() {
            match self.file.read_at(&mut buf[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(n) => filled += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(filled)
    }

    fn read_to_vec_at(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = offset + bytes.len() as u64;
            if retry_on_intr(|| rustix::io::pread(&self.file, spare_capacity(&mut bytes), at))? == 0 {
                break;
            }
        }
        // The vector's capacity may exceed `len`, so the read may have returned too much.
        bytes.truncate(len);
        Ok(bytes)
    }

    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        match retry_on_intr(|| platform::read_cached(&self.file, buf, offset)) {
            Ok(n) => Ok(Some(n)),
            Err(Errno::AGAIN) => Ok(None),
            Err(e) if is_unsupported(e) => Ok(None),
            Err(e) => Err(e.into()),
        }
    }

    fn write_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let write = |some: &[IoSlice<'_>], at| rustix::io::pwritev(&self.file, some, at);
        match write_all(parts, offset, write) {
            Err(e) if is_unsupported(e) => self.write_each_part(parts, offset),
            done => Ok(done?),
        }
    }

    fn write_synced_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let write = |some: &[IoSlice<'_>], at| platform::write_synced(&self.file, some, at);
        let written = if self.syncs_writes { write_all(parts, offset, write) } else { Err(Errno::OPNOTSUPP) };
        match written {
            Err(e) if is_unsupported(e) => {
                self.write_at(parts, offset)?;
                self.sync_data()
            }
            done => {
                sync_delay::wait();
                Ok(done?)
            }
        }
    }

    fn start_writeback(&self, offset: u64, len: u64) {
        platform::start_writeback(&self.file, offset, len);
    }

    fn sync_data(&self) -> io::Result<()> {
        platform::sync_data(&self.file)?;
        sync_delay::wait();
        Ok(())
    }

    fn check_close(&self) -> io::Result<()> {
        crate::check_close(&self.file)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn written_len(&self) -> io::Result<u64> {
        platform::written_len(&self.file).map_or_else(|| self.len(), Ok)
    }

    fn has_name(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() > 0)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if len == 0 {
            return Ok(());
        }
        match retry_on_intr(|| platform::allocate(&self.file, len)) {
            Ok(()) => Ok(()),
            Err(e) if is_unsupported(e) => zero_fill(self, len),
            Err(e) => Err(e.into()),
        }
    }

    fn try_lock(&self) -> io::Result<bool> {
        match self.set_lock(true) {
            Ok(()) => {
                self.is_locked.store(true, Ordering::Relaxed);
                Ok(true)
            }
            Err(Errno::WOULDBLOCK | Errno::ACCESS) => Ok(false),
            Err(e) => Err(e.into()),
        }
    }
}

/// Like [`File::start_writeback`], for a file that was not opened through a [`Disk`].
pub fn start_writeback(file: &fs::File, offset: u64, len: u64) {
    platform::start_writeback(file, offset, len);
}

/// Asks the system to drop the pages of a synced file from its cache. This is only a hint.
pub fn evict_from_cache(file: &fs::File) {
    platform::evict_from_cache(file);
}

/// Reserves space by writing zeros after the end, for file systems without `fallocate`.
fn zero_fill(file: &dyn File, len: u64) -> io::Result<()> {
    let mut end = file.len()?;
    while end < len {
        let some = &ZEROS[..ZEROS.len().min((len - end) as usize)];
        file.write_at(&[IoSlice::new(some)], end)?;
        end += some.len() as u64;
    }
    Ok(())
}

/// Calls `write` until all parts are written.
fn write_all(
    parts: &[IoSlice<'_>],
    mut offset: u64,
    write: impl Fn(&[IoSlice<'_>], u64) -> Result<usize, Errno>,
) -> Result<(), Errno> {
    let mut parts: Vec<IoSlice<'_>> = parts.iter().filter(|part| !part.is_empty()).copied().collect();
    let mut parts = parts.as_mut_slice();
    while !parts.is_empty() {
        let some = &parts[..parts.len().min(PARTS_MAX)];
        let written = retry_on_intr(|| write(some, offset))?;
        if written == 0 {
            return Err(Errno::NOSPC);
        }
        IoSlice::advance_slices(&mut parts, written);
        offset += written as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{read_file, replace_file};

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the platform call takes a plain file")]
    fn written_len_covers_data_after_a_hole_even_before_a_sync() {
        const LEN: u64 = 16 << 20;
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join("f")).unwrap();
        file.allocate(LEN).unwrap();
        let knows_holes = platform::written_len(&fs::File::open(dir.path().join("f")).unwrap()).is_some();

        for offset in [0, LEN / 2, LEN - 1] {
            file.write_at(&[IoSlice::new(b"x")], offset).unwrap();
            let written = file.written_len().unwrap();
            assert!(offset < written && written <= LEN, "{written} after a write at {offset}");
            assert_eq!(written < LEN, knows_holes && offset < LEN - 1);
        }
    }

    #[test]
    fn file_returns_what_was_written_at_each_offset() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join("f")).unwrap();
        // More parts than one call can write, and one that is empty.
        let parts = vec![IoSlice::new(b"ab"); PARTS_MAX + 1];
        file.write_at(&parts, 3).unwrap();
        file.write_at(&[IoSlice::new(b""), IoSlice::new(b"xyz")], 0).unwrap();
        let mut expect = b"xyz".to_vec();
        expect.extend(b"ab".repeat(PARTS_MAX + 1));
        assert_eq!(read_file(&*file).unwrap(), expect);
        file.write_synced_at(&[IoSlice::new(b"--"), IoSlice::new(b"-")], 1).unwrap();
        expect[1..4].copy_from_slice(b"---");
        assert_eq!(read_file(&*file).unwrap(), expect);
        let mut past_the_end = [0; 4];
        assert_eq!(file.read_at(&mut past_the_end, expect.len() as u64 - 1).unwrap(), 1);
        assert!(file.read_exact_at(&mut past_the_end, expect.len() as u64 - 1).is_err());
    }

    #[test]
    fn create_new_and_rename_can_refuse_a_taken_name() {
        let dir = tempfile::tempdir().unwrap();
        let [a, b, c] = ["a", "b", "c"].map(|name| dir.path().join(name));
        replace_file(&RealDisk, &a, &[IoSlice::new(b"data")]).unwrap();
        RealDisk.create_new(&b).unwrap();
        for refused in [RealDisk.create_new(&a).map(drop), RealDisk.rename(&b, &a, IfTaken::Fail)] {
            assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        }
        RealDisk.rename(&a, &c, IfTaken::Fail).unwrap();
        assert_eq!(read_file(&*RealDisk.open(&c).unwrap()).unwrap(), b"data");
        assert_eq!(RealDisk.list(dir.path()).unwrap(), ["b", "c"]);
    }

    #[test]
    fn free_bytes_are_unlimited_if_the_file_system_does_not_report_them() {
        let dir = tempfile::tempdir().unwrap();
        assert!((1..u64::MAX).contains(&RealDisk.free_bytes(dir.path())));
        assert_eq!(RealDisk.free_bytes(&dir.path().join("missing")), u64::MAX);
        assert_eq!(RealDisk.free_bytes(Path::new("/proc")), u64::MAX);
    }

    #[test]
    fn read_to_vec_ends_at_its_length_or_with_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join("f")).unwrap();
        file.write_at(&[IoSlice::new(b"abcdef")], 0).unwrap();
        assert_eq!(file.read_to_vec_at(3, 1).unwrap(), b"bcd");
        assert_eq!(file.read_to_vec_at(9, 4).unwrap(), b"ef");
    }

    #[test]
    fn cached_read_returns_recent_writes() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join("f")).unwrap();
        file.write_at(&[IoSlice::new(b"warm")], 0).unwrap();
        let mut buf = [0; 4];
        // File systems that do not support this return `None`.
        if let Some(n) = file.read_cached_at(&mut buf, 0).unwrap() {
            assert_eq!(&buf[..n], b"warm");
        }
    }

    #[test]
    fn allocated_space_is_zero_and_never_truncates() {
        let dir = tempfile::tempdir().unwrap();
        for fill in [RealFile::allocate as fn(&RealFile, u64) -> io::Result<()>, |f, len| zero_fill(f, len)] {
            let path = dir.path().join("f");
            drop(RealDisk.create(&path).unwrap());
            let file = fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
            let file = RealFile::writable(file);
            file.write_at(&[IoSlice::new(b"x")], 0).unwrap();
            fill(&file, 100_000).unwrap();
            fill(&file, 10).unwrap();
            let bytes = read_file(&file).unwrap();
            assert_eq!(bytes.len(), 100_000);
            assert!(bytes[0] == b'x' && bytes[1..].iter().all(|b| *b == 0));
        }
    }

    #[test]
    fn lock_is_released_with_its_handle() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let first = RealDisk.create(&path).unwrap();
        let second = RealDisk.open_writable(&path).unwrap();
        assert!(first.try_lock().unwrap());
        assert!(!second.try_lock().unwrap());
        drop(first);
        assert!(second.try_lock().unwrap());
    }

    #[test]
    fn lock_is_released_although_its_descriptor_was_inherited() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        RealDisk.create(&path).unwrap();
        let first = RealFile::writable(fs::OpenOptions::new().write(true).open(&path).unwrap());
        assert!(first.try_lock().unwrap());
        let _inherited = first.file.try_clone().unwrap();
        drop(first);
        assert!(RealDisk.open_writable(&path).unwrap().try_lock().unwrap());
    }

    /// A POSIX record lock stands for another program, because it conflicts even within one process.
    #[test]
    #[cfg(target_os = "linux")]
    fn lock_and_a_record_lock_exclude_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let file = RealDisk.create(&path).unwrap();
        let other = for_writing().open(&path).unwrap();
        let lock_records = || rustix::fs::fcntl_lock(&other, FlockOperation::NonBlockingLockExclusive);
        lock_records().unwrap();
        assert!(!file.try_lock().unwrap());
        rustix::fs::fcntl_lock(&other, FlockOperation::Unlock).unwrap();
        assert!(file.try_lock().unwrap());
        // These would release a record lock.
        file.check_close().unwrap();
        drop(RealDisk.open(&path).unwrap());
        assert_eq!(lock_records(), Err(Errno::WOULDBLOCK));
    }

    /// NFS turns a `flock` into a record lock, which would conflict with the other one.
    #[test]
    #[cfg(target_os = "linux")]
    fn lock_takes_no_flock_beside_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let file = RealDisk.create(&path).unwrap();
        assert!(file.try_lock().unwrap());
        flock(for_writing().open(&path).unwrap(), FlockOperation::NonBlockingLockExclusive).unwrap();
    }

    #[test]
    fn files_and_directories_are_private_to_the_owner() {
        use std::os::unix::fs::PermissionsExt;
        let tmp = tempfile::tempdir().unwrap();
        let dir = tmp.path().join("a/b");
        RealDisk.create_dir_all(&dir).unwrap();
        replace_file(&RealDisk, &dir.join("f"), &[IoSlice::new(b"1")]).unwrap();
        assert_eq!(RealDisk.list(&dir).unwrap(), ["f"]);
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir), mode(&dir.join("f"))), (DIR_MODE, FILE_MODE));
    }
}
