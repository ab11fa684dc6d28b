//! A value that is made from files, and made again when they change.
//!
//! The files are read before each use and compared with the contents that were read before, so a change can't
//! be hidden by a clock or a file's time. If a file has changed, the value is made again from all of them. A
//! file that can't be used, because it is half written or a key was replaced before its certificate, counts
//! with its last good content until it changes again. So it doesn't prevent the use of other new files.
//!
//! One kind of incomplete file can't be detected: a list of authorities that was cut between two of them.
//! Replace such a list by renaming a new file.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::TlsError;
use crate::files::Contents;

type Make<T> = Box<dyn Fn(&Contents) -> Result<T, TlsError> + Send + Sync>;

/// A value made from files.
pub struct Reloading<T> {
    files: BTreeSet<PathBuf>,
    make: Make<T>,
    contents: Mutex<LastContents>,
    /// The newest good value. It is changed only while `contents` is locked.
    newest: watch::Sender<Arc<T>>,
}

struct LastContents {
    /// Those that were read last, whether they could be used or not.
    read: Contents,
    /// Those that the newest value was made from.
    used: Contents,
}

impl<T: Send + Sync + 'static> Reloading<T> {
    /// Makes the first value, for which the files have to be usable.
    pub fn new(files: BTreeSet<PathBuf>, make: Make<T>) -> Result<Self, TlsError> {
        let contents = Contents::read(&files);
        let newest = Arc::new(make(&contents)?);
        Ok(Reloading {
            files,
            make,
            contents: Mutex::new(LastContents { read: contents.clone(), used: contents }),
            newest: watch::channel(newest).0,
        })
    }

    /// Reads the files and returns the newest good value. This blocks, so async code uses [`Self::current`].
    pub fn reload(&self) -> Arc<T> {
        let mut last = self.contents.lock();
        let read = Contents::read(&self.files);
        if read != last.read {
            if let Some((newest, used)) = self.make_from_usable(read.clone(), &last.used) {
                tracing::info!(files = ?self.files, "TLS files have changed and are used from now on");
                self.newest.send_replace(Arc::new(newest));
                last.used = used;
            }
            last.read = read;
        }
        self.last()
    }

    /// Makes a value from new contents, with those in use for files that can't be used. Returns it with the
    /// contents it was made from, or nothing if that leaves no change.
    fn make_from_usable(&self, mut contents: Contents, used: &Contents) -> Option<(T, Contents)> {
        while contents != *used {
            let made = contents.check_complete(used).and_then(|()| (self.make)(&contents));
            let error = match made {
                Ok(value) => return Some((value, contents)),
                Err(error) => error,
            };
            tracing::warn!(
                %error,
                "TLS files have changed and cannot be used; the previous ones stay in use"
            );
            if !contents.restore(&error.files(), used) {
                return None;
            }
        }
        None
    }

    /// The newest good value, without reading the files.
    fn last(&self) -> Arc<T> {
        self.newest.borrow().clone()
    }

    /// Receives every new value, regardless of which use has read the files.
    pub fn subscribe(&self) -> watch::Receiver<Arc<T>> {
        self.newest.subscribe()
    }

    /// Like [`Self::reload`], for async code.
    pub async fn current(self: &Arc<Self>) -> Arc<T> {
        let this = self.clone();
        match tasks::run_blocking(move || this.reload()).await {
            Ok(current) => current,
            // The runtime is shutting down, so the handshake ends as well.
            Err(_) => self.last(),
        }
    }
}
