//! Checks that the files of a running member are still where its next start will look for them.
//!
//! A member writes through open handles, which keep working after their files are removed. So no write
//! reveals the loss. Only a definite result of the file system counts as a loss here, never a failed call.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use disk::{Disk, RealDisk};
use rustix::fs::{FlockOperation, flock};
use store::NeededFile;
use types::Index;

use crate::DataDir;

/// The size of the chunks in which two files are compared.
const COMPARED_BYTES: usize = 256 << 10;

/// The directories of a running member. While this value exists, systemd's cleaner of `/tmp` skips them.
pub struct Presence {
    directories: Vec<Held>,
    /// This directory is locked, but not checked. A start needs none of its files, and it is created again
    /// before a snapshot is written.
    snapshot_dir: Held,
    has_stable_inodes: bool,
    log_dir: PathBuf,
    /// The newest log segment seen so far. A copy in its place would lack the member's later writes. Its
    /// space is reserved in advance, so only the inode tells the two apart.
    log_segment: Option<Held>,
    /// See [`Presence::first_log_index`].
    first_log_index: Index,
    /// The result of the previous check.
    suspect: Option<PathBuf>,
    /// Whether a file was lost from a directory that was in place.
    has_lost_file: bool,
}

impl Presence {
    /// Opens and locks the directories of a member whose data is open.
    pub fn hold(dir: &DataDir) -> Self {
        let paths = [dir.member(), dir.wal(), dir.store()];
        let snapshot_dir = Held::open(dir.snapshots());
        snapshot_dir.lock();
        Presence {
            directories: paths.into_iter().map(Held::open).inspect(Held::lock).collect(),
            snapshot_dir,
            has_stable_inodes: dir.has_stable_inodes,
            log_dir: dir.wal(),
            log_segment: None,
            first_log_index: 0,
            suspect: None,
            has_lost_file: false,
        }
    }

    /// Returns a path that both this check and the previous one have found missing. A single check proves
    /// nothing, because the store may have replaced one of `store_files` since it has listed them.
    pub fn missing(&mut self, store_files: &[NeededFile]) -> Option<PathBuf> {
        // An earlier attempt fails if the cleaner has the lock at that moment.
        self.directories.iter().chain([&self.snapshot_dir]).for_each(Held::lock);

        let previous = self.suspect.take();
        self.suspect = self.first_missing(store_files);
        let lost = previous.filter(|path| Some(path) == self.suspect.as_ref())?;

        self.has_lost_file |= self.directories.iter().all(|directory| directory.path != lost);
        Some(lost)
    }

    /// Whether the very directories that were missing are in place again, with their files. A single file
    /// that returns does not count, because it may be a copy of the one that the member writes to.
    pub fn is_back(&mut self, store_files: &[NeededFile]) -> bool {
        let is_complete = self.missing(store_files).is_none() && self.suspect.is_none();
        let are_in_place = self.directories.iter().all(Held::is_in_place);

        // No check has seen what happened to the files while their directory was away.
        let is_same_log = self.log_segment.as_ref().is_some_and(Held::is_in_place);
        is_complete && !self.has_lost_file && are_in_place && is_same_log
    }

    /// Whether the paths lead to other files than the open ones, but those have the store and the log up to
    /// its last write, as after a volume was mounted again. A restart then loses nothing.
    pub fn has_complete_copy(&self, store_files: &[NeededFile]) -> bool {
        let Some(segment) = &self.log_segment else { return false };
        let is_exchanged = !self.directories.iter().chain([segment]).all(Held::is_in_place);
        let is_whole = |file: &NeededFile| file.path.metadata().is_ok_and(|found| found.len() >= file.len);
        if !is_exchanged || !segment.path.exists() || !store_files.iter().all(is_whole) {
            return false;
        }

        // If the open segment can't be read, it has nothing that the other one lacks.
        if segment.is_unreadable() {
            return true;
        }

        // A process that is confined to its files can't read a new mount, and gets only its metadata.
        let Ok(names) = RealDisk.list(&self.log_dir) else {
            return segment.seems_remounted().unwrap_or(false);
        };
        let has_all_segments = self.newest_log_segment(&names).as_ref() == Some(&segment.path)
            && wal::first_index(&names).is_some_and(|first| first <= self.first_log_index);
        has_all_segments && segment.has_equal_at_path().unwrap_or(false)
    }

    /// Whether this process may be able to read a log that its next start would not find.
    pub fn may_hold_only_log(&self) -> bool {
        self.log_segment.as_ref().is_none_or(|segment| !segment.is_in_place() && !segment.is_unreadable())
    }

    /// The index at which the log on disk began at the last check. Operators remove old segments to free
    /// space. That loses no data, but the next start needs a raft snapshot at this index or later.
    pub fn first_log_index(&self) -> Index {
        self.first_log_index
    }

    /// Returns a path that is missing in this one check. Unlike [`missing`](Self::missing), it is no proof.
    pub fn first_missing(&mut self, store_files: &[NeededFile]) -> Option<PathBuf> {
        if let Some(directory) = self.directories.iter().find(|directory| self.is_gone(directory)) {
            return Some(directory.path.clone());
        }

        if let Ok(names) = RealDisk.list(&self.log_dir) {
            self.first_log_index = wal::first_index(&names).unwrap_or(0);

            let newest = self.newest_log_segment(&names);
            if newest.as_ref() > self.log_segment.as_ref().map(|held| &held.path) {
                self.log_segment = newest.map(Held::open);
            }
            match &self.log_segment {
                None => return Some(self.log_dir.join("*.wal")),
                Some(segment) if self.is_gone(segment) => return Some(segment.path.clone()),
                Some(_) => {}
            }
        }

        let is_lost = |file: &&NeededFile| match file.path.metadata() {
            Ok(found) => found.len() < file.len,
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        store_files.iter().find(is_lost).map(|file| file.path.clone())
    }

    /// Whether the path leads nowhere, or to another inode than the one that was opened.
    fn is_gone(&self, held: &Held) -> bool {
        match held.path.metadata() {
            Ok(found) => self.has_stable_inodes && held.is_same_as(&found) == Some(false),
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        }
    }

    fn newest_log_segment(&self, names: &[String]) -> Option<PathBuf> {
        names.iter().filter(|name| is_log_segment(name)).max().map(|name| self.log_dir.join(name))
    }
}

/// Whether `name` has the form `SEQUENCE-INDEX.wal`. An operator's copy under another name does not count.
fn is_log_segment(name: &str) -> bool {
    let is_number = |text: &str| text.len() == 16 && u64::from_str_radix(text, 16).is_ok();
    let numbers = name.strip_suffix(".wal").and_then(|stem| stem.split_once('-'));
    numbers.is_some_and(|(sequence, index)| is_number(sequence) && is_number(index))
}

/// An open file or directory, and the path at which it was found.
struct Held {
    path: PathBuf,
    /// Holds a directory's lock, and keeps the inode from being reused. `None` if opening has failed.
    handle: Option<File>,
}

impl Held {
    fn open(path: PathBuf) -> Self {
        Held { handle: File::open(&path).ok(), path }
    }

    /// The cleaner removes files that have not changed for days, such as the manifest, unless their directory
    /// is locked. Errors are ignored, because the member also works on a file system without such locks.
    fn lock(&self) {
        if let Some(handle) = &self.handle {
            let _ = flock(handle, FlockOperation::NonBlockingLockShared);
        }
    }

    fn is_unreadable(&self) -> bool {
        let fails = |handle: &File| handle.metadata().is_err() || handle.read_at(&mut [0], 0).is_err();
        self.handle.as_ref().is_some_and(fails)
    }

    /// Whether the path leads to a file with the length and the modification time of the open one. That is
    /// no proof of equal bytes, so the open file must still have a name, with which it outlasts this process.
    fn seems_remounted(&self) -> io::Result<bool> {
        let Some(handle) = &self.handle else { return Ok(false) };
        let held = handle.metadata()?;
        let found = self.path.metadata()?;
        Ok(held.nlink() > 0 && held.len() == found.len() && held.modified()? == found.modified()?)
    }

    /// Whether the path leads to a file with the same bytes as the open one.
    fn has_equal_at_path(&self) -> io::Result<bool> {
        let Some(held) = &self.handle else { return Ok(false) };
        let found = File::open(&self.path)?;
        let len = held.metadata()?.len();
        if found.metadata()?.len() != len {
            return Ok(false);
        }

        for offset in (0..len).step_by(COMPARED_BYTES) {
            let read = |file: &File| {
                let mut chunk = vec![0; (len - offset).min(COMPARED_BYTES as u64) as usize];
                file.read_exact_at(&mut chunk, offset).map(|()| chunk)
            };
            if read(held)? != read(&found)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the path leads to the inode that was opened. A failed call shows neither this nor a loss.
    fn is_in_place(&self) -> bool {
        self.path.metadata().is_ok_and(|found| self.is_same_as(&found) == Some(true))
    }

    fn is_same_as(&self, found: &Metadata) -> Option<bool> {
        let held = self.handle.as_ref()?.metadata().ok()?;
        Some(held.dev() == found.dev() && held.ino() == found.ino())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::path::Path;

    use super::*;

    const OLD_SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";
    const NEW_SEGMENT: &str = "member/wal/0000000000000001-0000000000000009.wal";
    const COPY: &str = "member/wal/saved.wal";
    const MANIFEST: &str = "member/kv/MANIFEST";
    const STORE_SEGMENT: &str = "member/kv/1-1.seg";
    const CONTENT: &str = "records";

    fn new_data_dir() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for file in [OLD_SEGMENT, NEW_SEGMENT, COPY, MANIFEST, STORE_SEGMENT, "member/snap/db.imported"] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, CONTENT).unwrap();
        }
        root
    }

    /// Applies `change` to a path in a new data directory. Returns whether that path is reported as missing.
    fn is_noticed(path: &str, change: impl FnOnce(&Path)) -> bool {
        let root = new_data_dir();
        let store_files = [MANIFEST, STORE_SEGMENT]
            .map(|file| NeededFile { path: root.path().join(file), len: CONTENT.len() as u64 });
        let mut presence = Presence::hold(&DataDir::new(root.path(), None));
        assert_eq!(presence.missing(&store_files), None);

        let path = root.path().join(path);
        change(&path);
        assert_eq!(presence.missing(&store_files), None, "one check is no proof");
        presence.missing(&store_files).inspect(|missing| assert_eq!(*missing, path)).is_some()
    }

    #[test]
    fn removed_files_are_lost_only_if_a_start_needs_them() {
        for (file, is_needed) in [(MANIFEST, true), (NEW_SEGMENT, true), (OLD_SEGMENT, false), (COPY, false)]
        {
            assert_eq!(is_noticed(file, |path| fs::remove_file(path).unwrap()), is_needed, "{file}");
        }
    }

    #[test]
    fn exchanged_files_are_lost_only_if_they_may_lack_writes() {
        for (file, content, is_lost) in [
            (NEW_SEGMENT, CONTENT, true),
            (OLD_SEGMENT, CONTENT, false),
            (STORE_SEGMENT, &CONTENT[..1], true),
            (STORE_SEGMENT, CONTENT, false),
        ] {
            let exchange = |path: &Path| {
                let copy = path.with_extension("copy");
                fs::write(&copy, content).unwrap();
                fs::rename(copy, path).unwrap();
            };
            assert_eq!(is_noticed(file, exchange), is_lost, "{file} with {content}");
        }
    }

    #[test]
    fn removed_or_exchanged_directories_are_lost() {
        for directory in ["member", "member/wal", "member/kv"] {
            assert!(is_noticed(directory, |path| fs::remove_dir_all(path).unwrap()));
            assert!(is_noticed(directory, |path| {
                fs::remove_dir_all(path).unwrap();
                fs::create_dir(path).unwrap();
            }));
        }
    }

    #[test]
    fn removed_directory_of_snapshots_is_no_loss() {
        assert!(!is_noticed("member/snap", |path| fs::remove_dir_all(path).unwrap()));
    }

    /// Puts an equal directory in the place of `member`.
    fn exchange_member(root: &Path) {
        fs::remove_dir_all(root.join("member")).unwrap();
        fs::rename(new_data_dir().path().join("member"), root.join("member")).unwrap();
    }

    #[test]
    fn copy_is_complete_only_with_the_last_write_and_all_files() {
        for (file, content, is_complete) in [
            (COPY, None, true),
            (NEW_SEGMENT, Some("record\0"), false),
            (NEW_SEGMENT, Some("record"), false),
            (NEW_SEGMENT, None, false),
            (OLD_SEGMENT, None, false),
            (STORE_SEGMENT, Some("record"), false),
            (MANIFEST, None, false),
        ] {
            let root = new_data_dir();
            let store_files = [MANIFEST, STORE_SEGMENT]
                .map(|file| NeededFile { path: root.path().join(file), len: CONTENT.len() as u64 });
            let mut presence = Presence::hold(&DataDir::new(root.path(), None));
            presence.missing(&store_files);
            assert!(!presence.has_complete_copy(&store_files) && !presence.may_hold_only_log());

            exchange_member(root.path());
            match content {
                Some(content) => fs::write(root.path().join(file), content).unwrap(),
                None => fs::remove_file(root.path().join(file)).unwrap(),
            }
            presence.missing(&store_files);
            assert_eq!(presence.has_complete_copy(&store_files), is_complete, "{file} with {content:?}");
            assert!(presence.may_hold_only_log());
        }
    }

    #[test]
    fn file_seems_remounted_only_with_the_same_time_and_a_surviving_original() {
        let root = new_data_dir();
        let original = root.path().join(NEW_SEGMENT);
        let held = Held { path: root.path().join(COPY), ..Held::open(original.clone()) };
        let copy = File::open(&held.path).unwrap();

        copy.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert!(!held.seems_remounted().unwrap());
        copy.set_modified(original.metadata().unwrap().modified().unwrap()).unwrap();
        assert!(held.seems_remounted().unwrap());
        fs::remove_file(original).unwrap();
        assert!(!held.seems_remounted().unwrap());
    }

    #[test]
    fn without_stable_inodes_only_missing_paths_are_lost() {
        let root = new_data_dir();
        let dir = DataDir { has_stable_inodes: false, ..DataDir::new(root.path(), None) };
        let mut presence = Presence::hold(&dir);
        presence.missing(&[]);

        exchange_member(root.path());
        assert_eq!(presence.first_missing(&[]), None);
        fs::remove_dir_all(dir.wal()).unwrap();
        assert_eq!(presence.first_missing(&[]), Some(dir.wal()));
    }

    /// Moves a path away until that is noticed. Then calls `put_back` with its new and its original name.
    fn is_back_after(path: &str, put_back: impl FnOnce(&Path, &Path)) -> bool {
        let root = new_data_dir();
        let mut presence = Presence::hold(&DataDir::new(root.path(), None));
        presence.missing(&[]);

        let path = root.path().join(path);
        let moved = root.path().join("moved");
        fs::rename(&path, &moved).unwrap();
        presence.missing(&[]);
        assert!(presence.missing(&[]).is_some());
        assert!(!presence.is_back(&[]));

        put_back(&moved, &path);
        presence.is_back(&[])
    }

    #[test]
    fn only_the_same_directory_counts_as_back() {
        assert!(is_back_after("member", |moved, path| fs::rename(moved, path).unwrap()));
        assert!(is_back_after("member/wal", |moved, path| symlink(moved, path).unwrap()));

        assert!(!is_back_after("member/kv", |_, path| fs::create_dir(path).unwrap()));
        assert!(!is_back_after("member", |_, path| symlink(path, path).unwrap()));
        assert!(!is_back_after(NEW_SEGMENT, |_, path| fs::write(path, "").unwrap()));
    }

    #[test]
    fn directory_with_a_copy_of_the_log_is_not_back() {
        assert!(!is_back_after("member", |moved, path| {
            fs::rename(moved, path).unwrap();
            let root = path.parent().unwrap();
            fs::rename(root.join(COPY), root.join(NEW_SEGMENT)).unwrap();
        }));
    }

    #[test]
    fn failed_check_finds_nothing_lost() {
        // A link to itself makes every call fail, even for root.
        assert!(!is_noticed("member", |path| {
            fs::rename(path, path.with_extension("old")).unwrap();
            symlink(path, path).unwrap();
        }));
    }
}
