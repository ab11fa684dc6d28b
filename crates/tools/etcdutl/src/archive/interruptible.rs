//! The long steps of a restore: they show their progress, and end cleanly on a signal.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use archive::Error;
use bytes::Bytes;
use cli::progress::Steps;
use disk::{Disk, IfTaken, RealDisk};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::failure::Failure;

/// The disk is asked to start writing after this many bytes, so that the final sync has little to wait for.
const WRITEBACK_BYTES: u64 = 2 << 20;

/// Shows progress, and turns a signal into an error so that the incomplete files are cleaned up.
pub struct Interruptible {
    progress: Steps,
    is_interrupted: Arc<AtomicBool>,
    _handled: cli::signals::Handled,
}

impl Interruptible {
    pub fn new() -> std::io::Result<Self> {
        let is_interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            // A second signal ends the process at once.
            cli::signals::end_if(signal, is_interrupted.clone())?;
            signal_hook::flag::register(signal, is_interrupted.clone())?;
        }
        Ok(Interruptible { progress: Steps::default(), is_interrupted, _handled: cli::signals::handle() })
    }

    /// Returns a function that is true until a signal arrives.
    pub fn goes_on(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let is_interrupted = self.is_interrupted.clone();
        move || !is_interrupted.load(Relaxed)
    }

    pub fn update(&mut self, step: &'static str, done: u64, total: u64) -> Result<(), Error> {
        self.progress.update(step, done, total);
        if self.is_interrupted.load(Relaxed) {
            return Err(Error::Interrupted);
        }
        Ok(())
    }

    /// Writes a temporary file at `path` and publishes it as `name`, which must not exist.
    ///
    /// `export` supplies the content. It must call its callback with the number of bytes still to come and
    /// the next chunk, and stop when the callback returns false.
    pub fn write_file<E: std::error::Error>(
        &mut self,
        path: &Path,
        name: &Path,
        export: impl FnOnce(&mut dyn FnMut(u64, Bytes) -> bool) -> Result<(), E>,
    ) -> Result<(), Failure> {
        let file = RealDisk.create(path).map_err(disk::error_at(path))?;
        let mut done = 0;
        let mut written_back = 0;
        let mut append = |left: u64, piece: Bytes| -> Result<(), Failure> {
            file.write_at(&[IoSlice::new(&piece)], done).map_err(disk::error_at(path))?;
            done += piece.len() as u64;
            if done - written_back >= WRITEBACK_BYTES {
                file.start_writeback(written_back, done - written_back);
                written_back = done;
            }
            Ok(self.update("writing", done, done + left)?)
        };

        // The callback can only stop the export, so its error is kept here.
        let mut appended = Ok(());
        export(&mut |left, piece| {
            appended = append(left, piece);
            appended.is_ok()
        })?;
        appended?;

        Ok(disk::publish(&RealDisk, &*file, path, name, IfTaken::Fail).map_err(disk::error_at(name))?)
    }
}
