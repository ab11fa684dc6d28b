//! Reads input that a user has named, which may be a pipe or a device without an end.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Reads `input` to its end. Fails with [`io::ErrorKind::FileTooLarge`] as soon as it has more than
/// `bytes_max` bytes.
pub fn read_at_most(input: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_into(Vec::new(), input, bytes_max)
}

/// Like [`read_at_most`], for the file at `path`.
pub fn read_file_at_most(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    #[allow(clippy::disallowed_methods, reason = "`Disk` cannot read a pipe")]
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    if length > bytes_max {
        return Err(too_large(bytes_max));
    }
    read_into(Vec::with_capacity(length as usize), file, bytes_max)
}

fn read_into(mut bytes: Vec<u8>, input: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    input.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max { Err(too_large(bytes_max)) } else { Ok(bytes) }
}

fn too_large(bytes_max: u64) -> io::Error {
    let text = format!("it is larger than the limit of {bytes_max} bytes for such a file");
    io::Error::new(io::ErrorKind::FileTooLarge, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounded_read_accepts_its_limit_and_refuses_endless_input() {
        assert_eq!(read_at_most(&b"abc"[..], 3).unwrap(), b"abc");
        assert_eq!(read_at_most(&b"abcd"[..], 3).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        let endless = read_file_at_most(Path::new("/dev/zero"), 1000).unwrap_err();
        assert!(endless.to_string().contains("limit of 1000 bytes"), "{endless}");
    }
}
