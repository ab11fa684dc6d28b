//! Waits for a file descriptor while the process is at its limit.
//!
//! A member lends unused descriptors to connections, and takes a moment to close these when it runs short.
//! An error in that moment would stop it.

use std::io;
use std::time::Duration;

use rustix::io::Errno;

const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRIES_MAX: usize = 100;

/// Runs an operation that needs a descriptor, and repeats it for some seconds while none is free.
#[allow(clippy::disallowed_methods, reason = "only the real disk waits, and no simulation uses it")]
pub(crate) fn with_descriptor<T>(operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    retry(operation, || std::thread::sleep(RETRY_PAUSE))
}

fn retry<T>(mut operation: impl FnMut() -> io::Result<T>, mut pause: impl FnMut()) -> io::Result<T> {
    for _ in 0..RETRIES_MAX {
        match operation() {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => pause(),
            result => return result,
        }
    }
    operation()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the final error of an operation that fails this often, and the number of pauses.
    fn outcome(error: Errno, failures: usize) -> (Option<Errno>, usize) {
        let mut errors = std::iter::repeat_n(error, failures);
        let mut pauses = 0;
        let result = retry(|| errors.next().map_or(Ok(()), |error| Err(error.into())), || pauses += 1);
        (result.err().and_then(|error| Errno::from_io_error(&error)), pauses)
    }

    #[test]
    fn open_is_repeated_only_for_lack_of_descriptors_and_not_forever() {
        assert_eq!(outcome(Errno::MFILE, 3), (None, 3));
        assert_eq!(outcome(Errno::MFILE, usize::MAX), (Some(Errno::MFILE), RETRIES_MAX));
        assert_eq!(outcome(Errno::IO, 1), (Some(Errno::IO), 0));
    }
}
