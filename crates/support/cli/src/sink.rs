//! Writes a long result to standard output while it is produced, in pieces of a fixed size.

use std::fmt;
use std::io::{self, Write};

use crate::activity;
use crate::pipe::Blocking;

/// Output is collected up to this size before it is written.
const BUFFER_BYTES: usize = 64 << 10;

/// Writes to standard output, and flushes it.
pub fn print(bytes: &[u8]) -> io::Result<()> {
    if bytes.is_empty() {
        return io::stdout().flush();
    }
    activity::make_room(bytes.ends_with(b"\n"), || {
        let mut out = Blocking(io::stdout().lock());
        out.write_all(bytes).and_then(|()| out.flush())
    })
}

/// A buffer for standard output. After a failed write, it drops all output, and [`check`](Self::check)
/// returns the error.
#[derive(Default)]
pub struct Sink {
    pub(crate) buffer: Vec<u8>,
    /// Whether the output stays in the buffer, instead of being printed.
    is_in_memory: bool,
    error: Option<io::Error>,
}

impl Sink {
    /// A sink that prints nothing; see [`into_bytes`](Self::into_bytes).
    pub fn in_memory() -> Self {
        Sink { is_in_memory: true, ..Sink::default() }
    }

    /// The output that has not been printed.
    pub fn into_bytes(self) -> Vec<u8> {
        self.buffer
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Appends `bytes`, and ends the line.
    pub fn line(&mut self, bytes: &[u8]) {
        self.push(bytes);
        self.buffer.push(b'\n');
        self.print_if_full();
    }

    /// Lets `write!` append to the sink.
    pub fn write_fmt(&mut self, text: fmt::Arguments<'_>) {
        self.buffer.write_fmt(text).expect("a vector grows");
    }

    /// Call this after each item of a long result, and if possible at the end of a line.
    pub fn print_if_full(&mut self) {
        if self.buffer.len() >= BUFFER_BYTES {
            self.print_buffer();
        }
    }

    pub fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    /// Fails if a write has failed.
    pub fn check(&self) -> io::Result<()> {
        self.error.as_ref().map_or(Ok(()), |error| Err(io::Error::new(error.kind(), error.to_string())))
    }

    /// Prints the rest of the output. Fails if this or an earlier write has failed.
    pub fn flush(&mut self) -> io::Result<()> {
        self.print_buffer();
        self.check()
    }

    fn print_buffer(&mut self) {
        if self.is_in_memory {
            return;
        }
        if self.error.is_none() {
            self.error = print(&self.buffer).err();
        }
        self.buffer.clear();
    }
}
