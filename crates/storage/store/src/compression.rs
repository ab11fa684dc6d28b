//! Compression of single records with a dictionary per segment.
//!
//! Values in a store repeat content across records more than within one, so a dictionary of sample records
//! shrinks even small values a lot. Each record is compressed separately: reading one key decompresses
//! nothing else.
//!
//! LZ4 is used because it decompresses fastest. It makes generated pods of 3.2 kB 6 times smaller, and
//! decompresses one in 0.9 µs; zstd makes them 10 times smaller, but needs 2 to 3 µs. Small values shrink
//! less, because a record's header is not compressed.

use bytes::{Bytes, BytesMut};
use lz4_flex::block::decompress_into_with_dict;
use mvcc::record::{Frame, encode_compressed, encode_encoded};
use types::Revision;

use crate::lz4::Compressor;

/// Maximum size of a dictionary. An LZ4 match reaches at most 64 KiB back, so the start of a larger
/// dictionary would be out of reach at the end of a record. Each compressed segment keeps its dictionary in
/// memory.
pub(crate) const DICTIONARY_MAX: usize = 48 << 10;

/// Approximate number of records in a dictionary. Small records therefore get a small dictionary.
const DICTIONARY_RECORDS: usize = 32;

/// A dictionary's size is at most the size of the data to compress divided by this number.
const DICTIONARY_PART: u64 = 16;

/// Number of records that are compressed to find out whether compression is worthwhile.
const TRIALS: usize = 32;

/// Number of records to read for [`choose_dictionary`].
pub(crate) const SAMPLES: usize = DICTIONARY_RECORDS + TRIALS;

/// Limit on the total size of the samples. The last sample may exceed it.
pub(crate) const SAMPLE_BYTES: usize = 4 << 20;

/// An LZ4 block expands by at most this factor when it is decompressed.
const EXPANSION_MAX: usize = 255;

const NOT_LZ4: &str = "the record cannot be decompressed";

/// A record read from a segment, with its decompressed `KeyValue`.
pub(crate) struct StoredRecord<'a> {
    pub kv: Bytes,
    /// The stored header and body, so that the record can be copied unchanged. `None` for a compressed
    /// record.
    pub plain: Option<&'a [u8]>,
}

impl StoredRecord<'_> {
    /// Appends the record to `out`. Compresses the record if there is a `compressor` and the result is
    /// smaller.
    pub(crate) fn encode(
        &self,
        out: &mut BytesMut,
        rev: Revision,
        tombstone: bool,
        compressor: Option<&mut Compressor>,
    ) {
        let block = compressor.map(|compressor| compressor.compress(&self.kv));
        match (block.filter(|block| block.len() + 4 < self.kv.len()), self.plain) {
            (Some(block), _) => encode_compressed(out, rev, tombstone, self.kv.len() as u32, block),
            (None, Some(plain)) => out.extend_from_slice(plain),
            (None, None) => encode_encoded(out, rev, tombstone, &self.kv),
        }
    }
}

/// Decompresses the body of a record. The output is split off `room` if `room` is large enough, so that many
/// records share one allocation.
pub(crate) fn decompress(body: &[u8], dictionary: &[u8], room: &mut BytesMut) -> Result<Bytes, &'static str> {
    let (length, block) = split_body(body)?;
    let mut out = if length <= room.len() { room.split_to(length) } else { BytesMut::zeroed(length) };
    decompress_block(block, dictionary, &mut out)?;
    Ok(out.freeze())
}

/// Returns the uncompressed body of a record. A compressed one is written to `buffer`, which the caller can
/// reuse for the next record.
pub(crate) fn plain_body<'a>(
    frame: Frame<'a>,
    dictionary: &[u8],
    buffer: &'a mut BytesMut,
) -> Result<&'a [u8], &'static str> {
    if !frame.is_compressed {
        return Ok(frame.body);
    }
    let (length, block) = split_body(frame.body)?;
    if buffer.len() < length {
        buffer.resize(length, 0);
    }
    decompress_block(block, dictionary, &mut buffer[..length])?;
    Ok(&buffer[..length])
}

/// Splits a compressed body into its original length and its LZ4 block.
fn split_body(body: &[u8]) -> Result<(usize, &[u8]), &'static str> {
    let (length, block) = body.split_first_chunk::<4>().ok_or(NOT_LZ4)?;
    let length = u32::from_le_bytes(*length) as usize;
    if length / EXPANSION_MAX > block.len() { Err(NOT_LZ4) } else { Ok((length, block)) }
}

fn decompress_block(block: &[u8], dictionary: &[u8], out: &mut [u8]) -> Result<(), &'static str> {
    match decompress_into_with_dict(block, out, dictionary) {
        Ok(written) if written == out.len() => Ok(()),
        _ => Err(NOT_LZ4),
    }
}

/// Builds a dictionary from `samples`, for compressing `bytes` bytes of similar records. Returns an empty
/// dictionary if compression would save less than a quarter. The samples keep their order in the dictionary.
pub(crate) fn choose_dictionary(samples: &[Bytes], bytes: u64) -> Vec<u8> {
    let len_max = DICTIONARY_MAX.min(usize::try_from(bytes / DICTIONARY_PART).unwrap_or(DICTIONARY_MAX));

    // Build the dictionary from even-numbered samples, so that the odd-numbered ones can test it on unseen
    // data.
    let all: usize = samples.iter().step_by(2).map(Bytes::len).sum();
    let mut dictionary = vec![];
    for sample in samples.iter().step_by(2 * all.div_ceil(len_max.max(1)).max(1)) {
        let room = len_max - dictionary.len();
        dictionary.extend_from_slice(&sample[..sample.len().min(room)]);
    }
    if dictionary.is_empty() {
        return dictionary;
    }

    let trials = || samples.iter().skip(1).step_by(2);
    let before: usize = trials().map(Bytes::len).sum();
    let mut compressor = Compressor::new(&dictionary);
    let after: usize = trials().map(|sample| sample.len().min(compressor.compress(sample).len() + 4)).sum();
    if 4 * after > 3 * before || before == 0 {
        return vec![];
    }
    dictionary
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn decompression_never_panics(body: Vec<u8>, dictionary: Vec<u8>) {
            let _ = decompress(&body, &dictionary, &mut BytesMut::zeroed(100));
        }

        #[test]
        fn compressed_record_has_the_same_content(
            kv in prop::collection::vec(0u8..4, 0..300),
            dictionary in prop::collection::vec(0u8..4, 0..300),
            other in prop::collection::vec(0u8..4, 1..300),
        ) {
            let rev = Revision::new(7, 1);
            let mut plain = BytesMut::new();
            encode_encoded(&mut plain, rev, false, &kv);
            let mut bytes = plain.clone().freeze();
            // From a plain segment to a compressed one, to another dictionary, and back.
            let mut before: Vec<u8> = vec![];
            for dictionary in [dictionary, other, vec![]] {
                let frame = Frame::decode(&bytes).unwrap();
                let stored = StoredRecord {
                    kv: if frame.is_compressed {
                        decompress(frame.body, &before, &mut BytesMut::zeroed(100)).unwrap()
                    } else {
                        Bytes::copy_from_slice(frame.body)
                    },
                    plain: (!frame.is_compressed).then_some(&bytes),
                };
                prop_assert_eq!(&stored.kv, &kv);
                let mut compressor = (!dictionary.is_empty()).then(|| Compressor::new(&dictionary));
                let mut out = BytesMut::new();
                stored.encode(&mut out, rev, false, compressor.as_mut());
                bytes = out.freeze();
                prop_assert!(bytes.len() <= plain.len());
                before = dictionary;
            }
            prop_assert_eq!(bytes, plain);
        }
    }
}
