//! Reads, copies and damages the files of members.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Fails with the names of the files that were added, changed or removed since [`content`] returned `before`.
pub fn check_unchanged(directory: &Path, before: &BTreeMap<PathBuf, Vec<u8>>) -> Result<(), String> {
    let after = content(directory)?;
    let added = after.keys().filter(|path| !before.contains_key(*path));
    let changed = before.keys().filter(|path| before.get(*path) != after.get(*path));
    let paths = Vec::from_iter(added.chain(changed));
    crate::ensure(paths.is_empty(), &format!("these files have changed: {paths:?}"))
}

/// The content of all files in a directory.
pub fn content(directory: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>, String> {
    let read = || {
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if path.is_dir() {
                files.extend(content(&path).map_err(std::io::Error::other)?)
            } else {
                files.insert(path.clone(), fs::read(&path)?);
            }
        }
        Ok(files)
    };
    read().map_err(|error: std::io::Error| format!("{}: {error}", directory.display()))
}

pub fn copy(from: &Path, to: &Path) -> Result<(), String> {
    let copied = || {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            let to = to.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                copy(&entry.path(), &to).map_err(std::io::Error::other)?
            } else {
                fs::copy(entry.path(), to).map(drop)?
            }
        }
        Ok(())
    };
    copied().map_err(|error: std::io::Error| format!("{}: {error}", from.display()))
}

pub fn files_ending(dir: &Path, ending: &str) -> Result<Vec<PathBuf>, String> {
    let entries = fs::read_dir(dir).map_err(|error| error.to_string())?;
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| path.to_string_lossy().ends_with(ending));
    paths.sort();
    Ok(paths)
}

pub fn flip_bit(path: &Path, at: u64) -> Result<(), String> {
    let flip = || {
        let (file, mut byte) = (File::options().read(true).write(true).open(path)?, [0]);
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ 1], at)
    };
    flip().map_err(|error: std::io::Error| format!("{}: {error}", path.display()))
}
