//! A value that is built from files, and rebuilt when they change.
//!
//! The files are read before each use and compared with their previous contents, so detecting a change
//! doesn't depend on clocks or modification times. If a file has changed, the value is rebuilt from all of
//! them.
//!
//! A file may be unusable, because it is half written or because a key was replaced before its certificate.
//! That file's last good content then stays in use, so that changes to the other files still take effect.
//!
//! One kind of incomplete file can't be detected: a CA bundle that is cut off between two certificates.
//! Replace a bundle atomically, by renaming a new file over it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::TlsError;
use crate::files::Contents;

type Make<T> = Box<dyn Fn(&Contents) -> Result<T, TlsError> + Send + Sync>;

pub(crate) struct Reloading<T> {
    files: BTreeSet<PathBuf>,
    make: Make<T>,
    contents: Mutex<LastContents>,
    /// The newest good value. It is changed only while `contents` is locked.
    newest: watch::Sender<Arc<T>>,
}

struct LastContents {
    /// The contents that were read last, whether or not they were usable.
    read: Contents,
    /// The contents from which the newest value was built.
    used: Contents,
}

impl<T: Send + Sync + 'static> Reloading<T> {
    /// Builds the first value. Fails if the files are not usable.
    pub(crate) fn new(files: BTreeSet<PathBuf>, make: Make<T>) -> Result<Self, TlsError> {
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
    fn reload(&self) -> Arc<T> {
        let mut last = self.contents.lock();
        let read = Contents::read(&self.files);
        if read != last.read {
            if let Some((newest, used)) = self.make_from_usable(read.clone(), &last.used) {
                let files: Vec<_> = self.files.iter().map(|file| file.to_string_lossy()).collect();
                tracing::info!(files = files.join(","), "TLS files have changed and are used from now on");
                self.newest.send_replace(Arc::new(newest));
                last.used = used;
            }
            last.read = read;
        }
        self.last()
    }

    /// Builds a value from `contents`, falling back to `used` for each file that is unusable. Returns the
    /// value and the contents it was built from, or `None` if no usable change remains.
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

    /// Returns a receiver for every new value, regardless of which caller triggered the reload.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<T>> {
        self.newest.subscribe()
    }

    /// Like [`Self::reload`], for async code.
    pub(crate) async fn current(self: &Arc<Self>) -> Arc<T> {
        if self.files.is_empty() {
            return self.last();
        }
        let this = self.clone();
        match tasks::run_blocking(move || this.reload()).await {
            Ok(current) => current,
            // The runtime is shutting down, so the handshake ends as well.
            Err(_) => self.last(),
        }
    }
}
