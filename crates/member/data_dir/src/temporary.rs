//! The directory in which the tools keep temporary files, such as the copy of a data directory.

use std::path::PathBuf;
use std::sync::OnceLock;

/// The directories to try, in this order. In a container with a read-only root, usually only the last one is
/// writable.
const USUAL: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();

/// Sets the directory for temporary files. Has no effect after the first call of this function or of
/// `directory`.
pub fn set_directory(path: PathBuf) {
    DIRECTORY.get_or_init(|| path);
}

/// Returns the directory of [`set_directory`] or `TMPDIR`, or else the first writable one in `USUAL`.
pub fn directory() -> &'static PathBuf {
    DIRECTORY.get_or_init(|| match std::env::var_os("TMPDIR").filter(|it| !it.is_empty()) {
        Some(chosen) => chosen.into(),
        None => {
            let writable = USUAL.into_iter().find(|it| tempfile::tempfile_in(it).is_ok());
            writable.unwrap_or(USUAL[0]).into()
        }
    })
}
