//! Finds writes on a disk, and copies and removes directories.
//!
//! A write is on a disk if any file has its value. So the search needs no code of the server, and it finds data
//! that was moved aside. The stores are too small to be compressed.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use super::ledger::{Number, Writes};
use crate::command::run_on_thread;

const VALUE_PREFIX: &str = "<write ";
const VALUE_DIGITS: usize = 6;

/// Log files and databases are allocated in advance. This many zeros are the end of their content.
const ZEROS: &[u8] = &[0; 64 << 10];

/// The value of a write. All have the same length.
pub fn value(number: Number) -> String {
    format!("{VALUE_PREFIX}{number:0VALUE_DIGITS$}>")
}

/// The writes in all files below a path. A running member may rename a file meanwhile, which is then missed.
pub fn find_writes(path: &Path) -> Result<Writes, String> {
    let mut writes = Writes::new();
    search(path, &mut writes).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(writes)
}

fn search(path: &Path, writes: &mut Writes) -> io::Result<()> {
    ignore_missing(match path.is_dir() {
        true => fs::read_dir(path).and_then(|mut all| all.try_for_each(|it| search(&it?.path(), writes))),
        false => content(path).map(|bytes| writes.extend(bytes.split(|it| *it == b'<').filter_map(parse))),
    })
}

fn content(path: &Path) -> io::Result<Vec<u8>> {
    let (file, mut content) = (File::open(path)?, Vec::new());
    while (&file).take(ZEROS.len() as u64).read_to_end(&mut content)? > 0 {
        if content.ends_with(ZEROS) {
            content.truncate(content.len() - ZEROS.len());
            break;
        }
    }
    Ok(content)
}

/// Parses a value without its first byte.
fn parse(bytes: &[u8]) -> Option<Number> {
    let digits = bytes
        .strip_prefix(&VALUE_PREFIX.as_bytes()[1..])?
        .get(..VALUE_DIGITS)?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Copies the files of a directory into another, where files with other names stay.
pub async fn copy(from: &Path, to: &Path) -> Result<(), String> {
    let [from, to] = [from, to].map(|path| path.display().to_string());
    run_on_thread(Path::new("cp"), &["-aT", &from, &to])
        .await
        .map(drop)
}

/// Removes a directory, if it exists.
pub fn remove(path: &Path) -> Result<(), String> {
    ignore_missing(fs::remove_dir_all(path)).map_err(|error| format!("{}: {error}", path.display()))
}

/// Moves the files of a directory into a new or empty one. A member that has the first directory open keeps its
/// right to use it.
pub fn move_content(from: &Path, to: &Path) -> Result<(), String> {
    let move_entry = |entry: io::Result<fs::DirEntry>| {
        let entry = entry?;
        fs::rename(entry.path(), to.join(entry.file_name()))
    };
    let moved = fs::create_dir_all(to).and_then(|()| fs::read_dir(from)?.try_for_each(move_entry));
    ignore_missing(moved).map_err(|error| format!("{}: {error}", from.display()))
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
