//! Writes to a pipe that the parent process has made non-blocking.
//!
//! Go's runtime waits until such a pipe has room. Its mode must not be changed, because the parent shares it.

use std::io::{self, ErrorKind, Write};
use std::time::Duration;

/// The pause before a full pipe is tried again. A pipe holds 64 KiB, so this allows about 60 MB a second.
const FULL_PAUSE: Duration = Duration::from_millis(1);

/// A writer that waits where the inner one would block.
pub struct Blocking<W>(pub W);

impl<W: Write> Write for Blocking<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        retry_while_full(|| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        retry_while_full(|| self.0.flush())
    }
}

fn retry_while_full<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match attempt() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(FULL_PAUSE),
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes one byte at every second attempt.
    #[derive(Default)]
    struct SlowPipe {
        is_full: bool,
        received: Vec<u8>,
    }

    impl Write for SlowPipe {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.flush()?;
            self.received.write(&bytes[..1])
        }

        fn flush(&mut self) -> io::Result<()> {
            self.is_full = !self.is_full;
            if self.is_full { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
        }
    }

    #[test]
    fn non_blocking_pipe_gets_each_byte_once() {
        let mut pipe = Blocking(SlowPipe::default());
        pipe.write_all(b"backup").unwrap();
        pipe.flush().unwrap();
        assert_eq!(pipe.0.received, b"backup");
    }
}
