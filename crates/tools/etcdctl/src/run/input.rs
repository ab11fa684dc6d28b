//! Limits on what `put`, `txn` and `watch --interactive` read from standard input, which may have no end.

use std::io::{self, ErrorKind};

use super::context::Context;
use crate::advice::RAISE_REQUEST_LIMIT;
use crate::failure::Failure;

/// The longest way to write one byte in a quoted word, as in `\U00000041`.
const ESCAPE_BYTES_MAX: u64 = 10;
/// Room for the flags of a line, even with a tiny limit for requests.
const FLAGS_BYTES: u64 = 64 << 10;

/// Reads a value. Returns `None` if the input is empty or can't be read.
pub fn value(context: &Context) -> Result<Option<Vec<u8>>, Failure> {
    let bytes_max = context.max_request_bytes();
    match disk::read_at_most(io::stdin(), bytes_max as u64) {
        Err(error) if error.kind() == ErrorKind::FileTooLarge => Err(too_large(bytes_max)),
        read => Ok(read.ok().filter(|value| !value.is_empty())),
    }
}

/// The length at which a line can no longer describe a request of at most `request_bytes_max`.
pub fn line_bytes_max(request_bytes_max: usize) -> u64 {
    (request_bytes_max as u64).saturating_mul(ESCAPE_BYTES_MAX).saturating_add(FLAGS_BYTES)
}

/// Begins like etcd's error for such a request, whose size is not known here.
pub fn too_large(request_bytes_max: usize) -> Failure {
    Failure::error(format!(
        "trying to send message larger than max (standard input exceeds the limit of {request_bytes_max} \
         bytes for a request)"
    ))
    .advice(RAISE_REQUEST_LIMIT)
}
