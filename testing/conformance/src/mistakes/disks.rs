//! Finds writes on a disk, and copies and removes directories.
//!
//! A write is on a disk if any file has its value. So the search needs no code of the server, and it finds
//! data that was moved aside. Values look random, so compression leaves them as they are.

use std::fs::{self, File};
use std::io::{self, BufRead, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use testkit::command::run_on_thread;

use super::ledger::{Number, Writes};

/// Precedes the scrambled number in a value.
const MARKER: u8 = b'<';
/// Multiplication by the first scrambles a number, and by the second restores it.
const SCRAMBLE: [u64; 2] = [0x9e37_79b9_7f4a_7c15, 0xf1de_83e1_9937_733d];
const NUMBER_MAX: Number = 1 << 20;

/// Log files and databases are allocated in advance. This many zeros are the end of their content.
const ZEROS: &[u8] = &[0; 64 << 10];

/// The value of a write. The padding takes the ends of the repetitions that compression finds around it.
pub(crate) fn value(number: Number) -> Vec<u8> {
    let scrambled = number.wrapping_mul(SCRAMBLE[0]).to_be_bytes();
    let padding = number.wrapping_mul(SCRAMBLE[1]).to_be_bytes();
    [&padding[..4], &[MARKER], &scrambled, &padding[4..]].concat()
}

/// The writes in all files below a path. A running member may rename a file meanwhile, which is then missed.
pub(crate) fn find_writes(path: &Path) -> Result<Writes, String> {
    let mut writes = Writes::new();
    search(path, &mut writes).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(writes)
}

fn search(path: &Path, writes: &mut Writes) -> io::Result<()> {
    ignore_missing(if path.is_dir() {
        fs::read_dir(path).and_then(|mut all| all.try_for_each(|it| search(&it?.path(), writes)))
    } else {
        content(path).map(|bytes| writes.extend(parse_all(&bytes)))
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

fn parse_all(mut bytes: &[u8]) -> impl Iterator<Item = Number> {
    // Unlike a loop over the bytes, `skip_until` is fast without optimizations.
    let scrambled =
        std::iter::from_fn(move || bytes.skip_until(MARKER).ok().and(bytes.first_chunk().copied()));
    let numbers = scrambled.map(|bytes| u64::from_be_bytes(bytes).wrapping_mul(SCRAMBLE[1]));
    numbers.filter(|number| (1..NUMBER_MAX).contains(number))
}

/// Copies the files of a directory into another, where files with other names stay.
pub(crate) async fn copy(from: &Path, to: &Path) -> Result<(), String> {
    let [from, to] = [from, to].map(|path| path.display().to_string());
    run_on_thread(Path::new("cp"), &["-aT", &from, &to]).await.map(drop)
}

pub(crate) fn log_segments(data_dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(data_dir.join("member/wal")).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    paths.filter(|path| path.extension() == Some("wal".as_ref())).collect()
}

/// Flips a bit at the beginning of the raft log in a data directory, if that has one.
pub(crate) fn damage_log(data_dir: &Path) -> Result<(), String> {
    const OFFSET: u64 = 40;
    let damage = || {
        let first = log_segments(data_dir).into_iter().min();
        let file = File::options().write(true).read(true).open(first.ok_or(ErrorKind::NotFound)?)?;
        let mut byte = [0];
        file.read_exact_at(&mut byte, OFFSET)?;
        file.write_all_at(&[byte[0] ^ 1], OFFSET)
    };
    ignore_missing(damage()).map_err(|error| format!("{}: {error}", data_dir.display()))
}

/// Removes a directory, if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), String> {
    ignore_missing(fs::remove_dir_all(path)).map_err(|error| format!("{}: {error}", path.display()))
}

/// Moves the files of a directory into a new or empty one. A member that has the first directory open keeps
/// its right to use it.
pub(crate) fn move_content(from: &Path, to: &Path) -> Result<(), String> {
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
