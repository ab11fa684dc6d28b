//! Compresses a part (one request) of a transfer whose records are not compressed one by one, so that they
//! take about as much space on the network as in a store.

use bytes::Bytes;
use lz4_flex::block;

/// Parts above this size are sent uncompressed, which limits the memory that decompressing a request can
/// take.
const PLAIN_BYTES_MAX: usize = 64 << 20;

/// This many bytes are compressed first, to find out whether compressing the rest is worthwhile.
const TRIAL_BYTES: usize = 256 << 10;

/// Compresses `records` into an LZ4 block. Returns `None` if they are too large, or if that would save less
/// than a quarter.
pub(crate) fn compress(records: &[u8]) -> Option<Bytes> {
    let smaller =
        |plain: &[u8]| Some(block::compress(plain)).filter(|block| 4 * block.len() <= 3 * plain.len());
    if records.len() > PLAIN_BYTES_MAX {
        return None;
    }
    if records.len() > TRIAL_BYTES {
        smaller(&records[..TRIAL_BYTES])?;
    }
    smaller(records).map(Bytes::from)
}

/// Returns `None` unless `block` is valid LZ4 and decompresses to `plain_len` bytes.
pub(crate) fn decompress(block: &[u8], plain_len: u64) -> Option<Bytes> {
    let len = usize::try_from(plain_len).ok().filter(|len| *len <= PLAIN_BYTES_MAX)?;
    let records = block::decompress(block, len).ok()?;
    (records.len() == len).then(|| records.into())
}

#[cfg(test)]
mod tests {
    use testkit::pods::{mix, pod};

    use super::*;

    #[test]
    fn parts_are_compressed_only_if_that_saves_space() {
        let pods: Vec<u8> = (0..200).flat_map(pod).collect();
        let block = compress(&pods).unwrap();
        assert!(block.len() < pods.len() / 4);
        assert!(decompress(&block, pods.len() as u64).unwrap() == pods);

        let random: Vec<u8> = (0..100_000).flat_map(|n| mix(n).to_le_bytes()).collect();
        assert_eq!(compress(&random), None);
        assert_eq!(compress(&vec![0; PLAIN_BYTES_MAX + 1]), None);
    }

    #[test]
    fn compressed_part_with_a_wrong_length_is_refused() {
        let block = compress(&[7; 1000]).unwrap();
        for plain_len in [999, 1001, u64::MAX] {
            assert_eq!(decompress(&block, plain_len), None, "{plain_len}");
        }
        assert_eq!(decompress(&block[..block.len() - 1], 1000), None);
    }
}
