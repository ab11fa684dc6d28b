//! The system calls that differ between Linux and macOS.

pub(crate) use calls::*;

#[cfg(target_os = "linux")]
mod calls {
    use std::fs::File;
    use std::io::{self, IoSlice, IoSliceMut};
    use std::num::NonZeroU64;

    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc;
    use rustix::fs::{Advice, FallocateFlags, SeekFrom, seek};
    use rustix::io::{Errno, ReadWriteFlags, retry_on_intr};

    use crate::capabilities::makes_writes_durable;

    pub(crate) fn read_cached(file: &File, buf: &mut [u8], offset: u64) -> Result<usize, Errno> {
        rustix::io::preadv2(file, &mut [IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT)
    }

    pub(crate) fn write_synced(file: &File, parts: &[IoSlice<'_>], offset: u64) -> Result<usize, Errno> {
        rustix::io::pwritev2(file, parts, offset, ReadWriteFlags::DSYNC)
    }

    /// `POSIX_FADV_DONTNEED` starts to write the dirty pages of the range without waiting for them. It evicts
    /// only clean pages, so data that was just written stays in the cache.
    pub(crate) fn start_writeback(file: &File, offset: u64, len: u64) {
        let _ = rustix::fs::fadvise(file, offset, NonZeroU64::new(len), Advice::DontNeed);
    }

    pub(crate) fn evict_from_cache(file: &File) {
        let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
    }

    pub(crate) fn sync_data(file: &File) -> io::Result<()> {
        Ok(retry_on_intr(|| rustix::fs::fdatasync(file))?)
    }

    pub(crate) fn allocate(file: &File, len: u64) -> Result<(), Errno> {
        rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len)
    }

    /// Returns the offset of the hole at the end of the file, or the file's length if it ends with data.
    /// Space that is only reserved counts as a hole. Other file systems than the common local ones are not
    /// asked, because some have reported holes where they had data.
    pub(crate) fn written_len(file: &File) -> Option<u64> {
        if !is_local(file) {
            return None;
        }

        let mut end = 0;
        loop {
            match seek(file, SeekFrom::Data(end)) {
                Ok(data) => end = seek(file, SeekFrom::Hole(data)).ok().filter(|hole| *hole > end)?,
                Err(Errno::NXIO) => return Some(end),
                Err(_) => return None,
            }
        }
    }

    /// Whether the file is known to be on one of this machine's own disks, or in its memory. This reuses the
    /// list of file systems that make synced writes durable, because that list has the common local ones.
    pub(crate) fn is_local(file: &File) -> bool {
        rustix::fs::fstatfs(file).is_ok_and(|system| makes_writes_durable(system.f_type as u64))
    }

    /// Takes or releases an open file description (OFD) lock on the whole file. An OFD lock also conflicts
    /// with the POSIX record locks of other programs.
    pub(crate) fn set_lock(file: &File, is_locked: bool) -> Result<(), Errno> {
        let lock = libc::flock {
            l_type: if is_locked { libc::F_WRLCK } else { libc::F_UNLCK } as _,
            l_whence: libc::SEEK_SET as _,
            l_start: 0,
            l_len: 0,
            l_pid: 0,
        };
        fcntl(file, FcntlArg::F_OFD_SETLK(&lock))
            .map(drop)
            .map_err(|error| Errno::from_raw_os_error(error as i32))
    }
}

/// On macOS, calls without an equivalent return `OPNOTSUPP`, which makes the callers fall back to simpler
/// ones.
#[cfg(target_os = "macos")]
mod calls {
    use std::fs::File;
    use std::io::{self, IoSlice};

    use rustix::io::{Errno, retry_on_intr};

    pub(crate) fn read_cached(_: &File, _: &mut [u8], _: u64) -> Result<usize, Errno> {
        Err(Errno::OPNOTSUPP)
    }

    pub(crate) fn write_synced(_: &File, _: &[IoSlice<'_>], _: u64) -> Result<usize, Errno> {
        Err(Errno::OPNOTSUPP)
    }

    pub(crate) fn start_writeback(_: &File, _: u64, _: u64) {}

    pub(crate) fn evict_from_cache(_: &File) {}

    /// Uses `F_FULLFSYNC`, because `fsync` on macOS leaves the data in the drive's cache.
    pub(crate) fn sync_data(file: &File) -> io::Result<()> {
        Ok(retry_on_intr(|| rustix::fs::fcntl_fullfsync(file))?)
    }

    /// Not supported, because rustix's `fallocate` would truncate a longer file on macOS.
    pub(crate) fn allocate(_: &File, _: u64) -> Result<(), Errno> {
        Err(Errno::OPNOTSUPP)
    }

    pub(crate) fn written_len(_: &File) -> Option<u64> {
        None
    }

    pub(crate) fn is_local(file: &File) -> bool {
        rustix::fs::fstatfs(file).is_ok_and(|system| system.f_flags & nix::libc::MNT_LOCAL as u32 != 0)
    }

    pub(crate) fn set_lock(_: &File, _: bool) -> Result<(), Errno> {
        Err(Errno::OPNOTSUPP)
    }
}
