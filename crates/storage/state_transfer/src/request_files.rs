//! The directory in which a follower saves the last request of each transfer, which is called its *end*.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk::{Disk, error_at};
use types::Index;

use crate::LoadError;
use crate::format::{FormatError, LastRequest, Request, RequestKind, decode};

/// The subdirectory of the store's directory that holds the files.
const DIR: &str = "received";

/// The file extension of a saved end. Releases up to 0.9.0 have used [`OLDER_END`].
const END: &str = ".state";
const OLDER_END: &str = ".end";

pub(crate) struct RequestFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

/// Returns the applied index of the saved end with this file name.
pub(crate) fn index_of(name: &str) -> Option<Index> {
    let digits = name.strip_suffix(END).or_else(|| name.strip_suffix(OLDER_END))?;
    Index::from_str_radix(digits, 16).ok()
}

impl RequestFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>, store_dir: &Path) -> RequestFiles {
        RequestFiles { disk, dir: store_dir.join(DIR) }
    }

    /// Returns the names of all files, sorted.
    pub(crate) fn names(&self) -> io::Result<Vec<String>> {
        let names = match self.disk.exists(&self.dir) {
            Ok(true) => self.disk.list(&self.dir),
            exists => exists.map(|_| Vec::new()),
        };
        names.map_err(error_at(&self.dir))
    }

    /// Returns the name of the file with the end of the state as of log entry `index`, if there is one.
    pub(crate) fn find_end(&self, index: Index) -> io::Result<Option<String>> {
        Ok(self.names()?.into_iter().rfind(|name| index_of(name) == Some(index)))
    }

    /// Returns the end of the state as of log entry `index`, and the name of its file.
    pub(crate) fn read_end(&self, index: Index) -> Result<(Box<LastRequest>, String), LoadError> {
        let found = self.find_end(index).map_err(|error| self.unreadable("", error))?;
        let name = found.unwrap_or_else(|| end_name(index));
        match self.read(&name)?.kind {
            Some(RequestKind::End(end)) => Ok((end, name)),
            _ => Err(self.damaged(&name, FormatError::Unknown)),
        }
    }

    pub(crate) fn read(&self, name: &str) -> Result<Request, LoadError> {
        let file = self.disk.open(&self.dir.join(name));
        let bytes = file.and_then(|file| disk::read_file(&*file));
        let bytes = bytes.map_err(|error| self.unreadable(name, error))?;
        decode(bytes.into()).map_err(|error| self.damaged(name, error))
    }

    /// Durably saves the end of the state as of log entry `index`.
    pub(crate) fn save_end(&self, index: Index, request: &Bytes) -> io::Result<()> {
        disk::create_dir(&*self.disk, &self.dir)?;
        let path = self.dir.join(end_name(index));
        disk::replace_file(&*self.disk, &path, &[IoSlice::new(request)]).map_err(error_at(&path))
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.dir.join(name);
        self.disk.remove(&path).map_err(error_at(&path))
    }

    pub(crate) fn remove_all(&self) -> io::Result<()> {
        disk::remove_dir_if_exists(&*self.disk, &self.dir).map_err(error_at(&self.dir))
    }

    pub(crate) fn unreadable(&self, name: &str, error: io::Error) -> LoadError {
        LoadError::File { path: self.dir.join(name), error }
    }

    pub(crate) fn damaged(&self, name: &str, error: FormatError) -> LoadError {
        LoadError::Damaged { path: self.dir.join(name), error }
    }
}

fn end_name(index: Index) -> String {
    format!("{index:016x}{END}")
}
