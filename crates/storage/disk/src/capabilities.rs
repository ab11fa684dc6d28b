//! Detects system calls that are not supported: on old kernels, on simple file systems and in sandboxes.

use rustix::io::Errno;

/// `f_type` of the file systems on which a write with `RWF_DSYNC` is durable, because the file system or the
/// kernel's generic code syncs the write. On all others, a separate sync follows each write, which costs one
/// more call. FUSE with direct I/O and 9P are not listed: they send such data to their server without
/// requesting a sync.
const SYNCING_WRITES: [u64; 6] = [
    0xef53,      // ext2, ext3, ext4
    0x5846_5342, // XFS
    0x9123_683e, // Btrfs
    0xf2f5_2010, // F2FS
    0x0102_1994, // tmpfs
    0x794c_7630, // overlayfs, which passes the flag on
];

/// Whether `error` means that the system call, or one of its flags, is not supported. Kernels return ENOSYS,
/// EOPNOTSUPP or EINVAL, and sandbox filters EPERM or ENOSYS. If the error has another cause, the fallback
/// call returns the same error.
pub(crate) fn is_unsupported(error: Errno) -> bool {
    matches!(error, Errno::NOSYS | Errno::OPNOTSUPP | Errno::INVAL | Errno::PERM)
}

/// Whether a write with `RWF_DSYNC` is durable on a file system of this `f_type`.
pub(crate) fn makes_writes_durable(fs_type: u64) -> bool {
    // Compare only the low 32 bits: the kernel's `f_type` is signed and 32 bits wide on some machines, so it
    // may be sign-extended.
    SYNCING_WRITES.contains(&(fs_type & 0xffff_ffff))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_errors_are_not_taken_for_unsupported_calls() {
        for error in [Errno::IO, Errno::NOSPC, Errno::DQUOT, Errno::ROFS, Errno::AGAIN, Errno::INTR] {
            assert!(!is_unsupported(error), "{error}");
        }
        for error in [Errno::PERM, Errno::INVAL, Errno::NOSYS, Errno::OPNOTSUPP] {
            assert!(is_unsupported(error), "{error}");
        }
    }

    #[test]
    fn synced_writes_are_not_trusted_on_fuse_and_network_disks() {
        const FUSE: u64 = 0x6573_5546;
        const P9: u64 = 0x0102_1997;
        const NFS: u64 = 0x6969;
        const SMB2: u64 = 0xfe53_4d42;
        assert!([FUSE, P9, NFS, SMB2].iter().all(|fs| !makes_writes_durable(*fs)));
        assert!(makes_writes_durable(0xef53));
        assert!(makes_writes_durable(0xffff_ffff_9123_683e), "Btrfs with its sign extended");
    }
}
