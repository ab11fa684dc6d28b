//! Compresses and decompresses single messages.

use std::io::{self, Read, Write};

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use tonic::Status;

/// Compresses a message. The level is the fastest one, because compression costs the server more than the
/// client.
pub(crate) fn compress(message: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message)?;
    encoder.finish()
}

#[derive(Debug)]
pub(crate) enum Problem {
    /// The decompressed message exceeds the limit. Decompression stops at the limit.
    TooLarge,
    /// The message is not in gzip format, or damaged.
    Damaged(io::Error),
}

/// Decompresses a message. Fails if the result would exceed `bytes_max` bytes.
pub(crate) fn decompress(message: &[u8], bytes_max: usize) -> Result<Vec<u8>, Problem> {
    let mut decompressed = Vec::new();
    let limit = (bytes_max as u64).saturating_add(1);
    MultiGzDecoder::new(message).take(limit).read_to_end(&mut decompressed).map_err(Problem::Damaged)?;
    if decompressed.len() > bytes_max { Err(Problem::TooLarge) } else { Ok(decompressed) }
}

impl Problem {
    /// The error as a status, with grpc-go's message.
    pub(crate) fn status(self, bytes_max: usize) -> Status {
        match self {
            Problem::TooLarge => Status::resource_exhausted(format!(
                "grpc: received message after decompression larger than max {bytes_max}"
            )),
            Problem::Damaged(error) => {
                Status::internal(format!("grpc: failed to decompress the message: {error}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_decompresses_up_to_the_size_limit() {
        let message = b"some text, some text, some text".repeat(100);
        let compressed = compress(&message).unwrap();
        assert!(compressed.len() < message.len() / 10);
        assert_eq!(decompress(&compressed, message.len()).unwrap(), message);
        assert!(matches!(decompress(&compressed, message.len() - 1), Err(Problem::TooLarge)));
        assert!(matches!(decompress(&compressed[..compressed.len() / 2], 1 << 20), Err(Problem::Damaged(_))));
        assert!(matches!(decompress(b"no gzip", 1 << 20), Err(Problem::Damaged(_))));
    }

    #[test]
    fn gzip_bomb_is_decompressed_only_up_to_the_limit() {
        let bomb = compress(&vec![0; 64 << 20]).unwrap();
        // Decompression stops at the limit, so it does not notice that the second half is missing.
        let beginning = &bomb[..bomb.len() / 2];
        assert!(matches!(decompress(beginning, 1 << 20), Err(Problem::TooLarge)));
    }
}
