//! When this tool runs as root, hands the files that it creates in a data directory over to the directory's
//! owner. Only a file's owner may read it, so a server that runs as another user could not start otherwise.
//!
//! The directory's owner can modify the tree while this tool walks it, and must not gain ownership of files
//! outside the tree. So the walk uses file descriptors instead of paths, follows no symbolic links, and skips
//! files with several hard links.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use data_dir::DataDir;
use disk::RealDisk;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, openat, statat};
use rustix::process::geteuid;

const ROOT: u32 = 0;

#[derive(Clone, Copy)]
struct Owner {
    user: u32,
    group: u32,
}

/// A guard that changes the files' owner on drop, so that the owner is fixed even if a command fails halfway.
#[derive(Default)]
pub struct KeepOwner {
    /// Existing directories, each with the user who receives the root-owned files in it.
    existing: Vec<(PathBuf, File, Owner)>,
    /// Directories that the command will create.
    new: Vec<(PathBuf, Owner)>,
}

impl KeepOwner {
    /// Creates a guard for a command that changes a member's existing data. The guard also hands over
    /// root-owned files that earlier commands have left.
    pub fn of_existing(dir: &DataDir) -> Self {
        let dirs = [dir.member(), dir.wal()].into_iter();
        KeepOwner { existing: dirs.filter_map(of_other_user).collect(), new: Vec::new() }
    }

    /// Creates a guard for a command that creates a member's data. If the data directory does not exist yet,
    /// the new files stay owned by root.
    pub fn of_empty(dir: &DataDir) -> Self {
        let Some((_, _, owner)) = of_other_user(dir.path.clone()) else {
            return KeepOwner::default();
        };
        let outermost_missing = |path: PathBuf| disk::missing_dirs(&RealDisk, &path).ok()?.pop();
        let dirs = [dir.member(), dir.wal()].into_iter().filter_map(outermost_missing);
        KeepOwner { existing: Vec::new(), new: dirs.map(|path| (path, owner)).collect() }
    }
}

impl Drop for KeepOwner {
    fn drop(&mut self) {
        let warn = |path: &Path, owner: Owner, given: io::Result<()>| {
            if let Err(error) = given {
                let (path, Owner { user, group }) = (path.display(), owner);
                eprintln!(
                    "Warning: files in {path} may belong to root: {error}. Run `chown -R {user}:{group}` on \
                     it."
                );
            }
        };
        for (path, dir, owner) in &self.existing {
            warn(path, *owner, give(dir, *owner));
        }
        for (path, owner) in self.new.iter().filter(|(path, _)| path.exists()) {
            warn(path, *owner, open(CWD, path).and_then(|dir| give(&dir, *owner)));
        }
    }
}

/// Opens a directory, if this process runs as root and the directory belongs to another user.
fn of_other_user(path: PathBuf) -> Option<(PathBuf, File, Owner)> {
    let dir = File::from(rustix::fs::open(&path, OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty()).ok()?);
    let metadata = dir.metadata().ok()?;
    let (user, group) = (metadata.uid(), metadata.gid());
    (geteuid().is_root() && user != ROOT).then_some((path, dir, Owner { user, group }))
}

fn open(dir: impl std::os::fd::AsFd, name: impl rustix::path::Arg) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    Ok(openat(dir, name, flags, Mode::empty())?.into())
}

/// Transfers `file` to `owner` if it belongs to root. Descends into directories recursively.
fn give(file: &File, owner: Owner) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        for entry in Dir::read_from(file)? {
            let entry = entry?;
            let name = entry.file_name();
            let kind = FileType::from_raw_mode(statat(file, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode);
            if matches!(kind, FileType::RegularFile | FileType::Directory) && name != c"." && name != c".." {
                give(&open(file, name)?, owner)?;
            }
        }
    }
    if metadata.uid() == ROOT && (metadata.is_dir() || metadata.nlink() == 1) {
        fchown(file, Some(owner.user), Some(owner.group))?;
        file.sync_all()?;
    }
    Ok(())
}
