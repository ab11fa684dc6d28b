//! Reports the errors that a file system returns only when a file is closed.
//!
//! Some file systems for object storage, such as `rclone mount`, ignore a sync, and finish the upload when
//! the first descriptor of the file is closed. Dropping a file discards the result of that call.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{FileType, fstat};

use crate::descriptors::with_descriptor;

/// Returns the error that closing `file` would report. It closes a duplicate of the descriptor, so the file
/// stays open and locked.
///
/// Call this after the last write, because some file systems accept no more writes afterwards. They report a
/// failure only once, so no other duplicate may be closed between the first write and this call.
pub fn check_close(file: impl AsFd) -> io::Result<()> {
    let duplicate = with_descriptor(|| file.as_fd().try_clone_to_owned())?;
    Ok(nix::unistd::close(duplicate)?)
}

/// Flushes standard output, and calls [`check_close`] if it is redirected to a file. A command calls this
/// last, because the shell never checks the file that it has opened.
pub fn finish_stdout() -> io::Result<()> {
    let mut stdout = io::stdout();
    let is_file =
        fstat(&stdout).is_ok_and(|found| FileType::from_raw_mode(found.st_mode) == FileType::RegularFile);
    if is_file {
        stdout.flush()?;
        check_close(&stdout)?;
    }
    Ok(())
}

/// Like [`std::fs::write`], but reports an error of `close` too. The write is neither atomic nor durable.
pub fn write_in_place(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(path)?;
    file.write_all(content)?;
    check_close(&file)
}
