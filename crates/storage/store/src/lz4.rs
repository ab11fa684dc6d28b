//! An LZ4 block compressor for many inputs that share one dictionary.
//!
//! The dictionary is hashed once. Crate `lz4_flex`, which decompresses these blocks, would hash the
//! dictionary again for each input, and that takes several times longer than compressing a small input.

use std::hint::select_unpredictable;
use std::mem;

/// Maximum distance from a position back to its match.
const DISTANCE_MAX: usize = u16::MAX as usize;
/// Minimum length of an LZ4 match in bytes.
const MATCH_MIN: usize = 4;
/// Minimum length of a match that is used. A shorter match saves hardly any space, and takes longer to
/// decompress than literals.
const MATCH_WORTHWHILE: usize = 8;
/// The LZ4 format requires this many bytes at the end of a block to be literals.
const LAST_LITERALS: usize = 5;
/// The LZ4 format allows no match to begin within this many bytes of the end of a block.
const LAST_WITHOUT_MATCH: usize = 12;
/// Lengths below this value fit into the token, the first byte of a sequence. Longer ones need extra bytes.
const LONG: usize = 15;

const HASH_BITS: u32 = 13;
/// Number of bytes that are hashed. Seven would be a tenth faster, but can make repetitive JSON a sixth
/// larger.
const HASHED_BYTES: u32 = 5;
/// Distance between the hashed positions of the dictionary, as in LZ4's own implementation. Matches are
/// extended in both directions, so skipping positions hardly shortens them.
const DICTIONARY_STEP: usize = 3;
/// The search skips one more byte after each `1 << SKIP_BITS` positions without a match, so that little time
/// is lost with data that does not compress.
const SKIP_BITS: u32 = 5;

pub(crate) struct Compressor {
    dictionary: Vec<u8>,
    /// Maps a hash to the last position in the dictionary that has this hash.
    in_dictionary: Box<[u16; 1 << HASH_BITS]>,
    /// Maps a hash to the last position in the input that has this hash. Positions keep increasing from one
    /// input to the next, so stale entries can be recognized and the table does not have to be cleared.
    in_input: Box<[u32; 1 << HASH_BITS]>,
    input_start: u32,
    input_end: u32,
    block: Vec<u8>,
}

struct Match {
    /// Offset of the match in the input.
    at: usize,
    len: usize,
    distance: u16,
}

impl Compressor {
    pub(crate) fn new(dictionary: &[u8]) -> Self {
        let dictionary = dictionary[dictionary.len().saturating_sub(DISTANCE_MAX)..].to_vec();
        let mut in_dictionary = Box::new([0; 1 << HASH_BITS]);
        for at in (0..dictionary.len()).step_by(DICTIONARY_STEP) {
            if let Some(hash) = hash_at(&dictionary, at) {
                in_dictionary[hash] = at as u16;
            }
        }
        Compressor {
            dictionary,
            in_dictionary,
            in_input: Box::new([0; 1 << HASH_BITS]),
            input_start: 1,
            input_end: 1,
            block: vec![],
        }
    }

    /// Compresses `input`, which must be smaller than 4 GiB, into one LZ4 block.
    pub(crate) fn compress(&mut self, input: &[u8]) -> &[u8] {
        self.count_on(input.len() as u32);
        self.block.clear();
        let mut next = 0;
        while let Some(found) = self.find_match(input, next) {
            self.push_sequence(&input[next..found.at], Some(&found));
            next = found.at + found.len;
        }
        self.push_sequence(&input[next..], None);
        &self.block
    }

    fn count_on(&mut self, input_len: u32) {
        if self.input_end.checked_add(input_len).is_none() {
            self.in_input.fill(0);
            self.input_end = 1;
        }
        self.input_start = self.input_end;
        self.input_end += input_len;
    }

    /// Finds the next match that begins at `start` or later.
    fn find_match(&mut self, input: &[u8], start: usize) -> Option<Match> {
        let last = input.len().checked_sub(LAST_WITHOUT_MATCH)?;
        let (mut at, mut tries) = (start, 1 << SKIP_BITS);
        while at <= last {
            let hash = hash_at(input, at)?;
            let earlier = mem::replace(&mut self.in_input[hash], self.input_start + at as u32);

            // The candidate is in the input or else in the dictionary. A branch would often be mispredicted.
            let is_in_input = earlier >= self.input_start;
            let source = select_unpredictable(is_in_input, input, &self.dictionary);
            let source_at = select_unpredictable(
                is_in_input,
                earlier.wrapping_sub(self.input_start) as usize,
                usize::from(self.in_dictionary[hash]),
            );

            // Most candidates differ in their first bytes, so those are compared before anything else.
            if source[source_at..].first_chunk::<MATCH_MIN>() == input[at..].first_chunk()
                && let distance = if is_in_input { at - source_at } else { source.len() - source_at + at }
                && distance <= DISTANCE_MAX
            {
                let len = common_len(&source[source_at..], &input[at..input.len() - LAST_LITERALS]);
                let before = source[..source_at].iter().rev().zip(input[start..at].iter().rev());
                let before = before.take_while(|(a, b)| a == b).count();
                if len + before >= MATCH_WORTHWHILE {
                    return Some(Match { at: at - before, len: len + before, distance: distance as u16 });
                }
            }

            at += tries >> SKIP_BITS;
            tries += 1;
        }
        None
    }

    /// Appends a sequence: literals and the match after them. Only the last sequence of a block has no match.
    fn push_sequence(&mut self, literals: &[u8], found: Option<&Match>) {
        let match_len = found.map_or(0, |found| found.len - MATCH_MIN);
        let first = literals.len().min(LONG) << 4 | match_len.min(LONG);
        self.block.push(first as u8);
        self.push_rest_of_len(literals.len());
        self.block.extend_from_slice(literals);
        if let Some(found) = found {
            self.block.extend_from_slice(&found.distance.to_le_bytes());
            self.push_rest_of_len(match_len);
        }
    }

    fn push_rest_of_len(&mut self, len: usize) {
        let Some(mut rest) = len.checked_sub(LONG) else {
            return;
        };
        while rest >= 255 {
            self.block.push(255);
            rest -= 255;
        }
        self.block.push(rest as u8);
    }
}

/// Returns a hash of the next [`HASHED_BYTES`] bytes, or `None` close to the end.
fn hash_at(bytes: &[u8], at: usize) -> Option<usize> {
    const MULTIPLIER: u64 = 0xCF1B_BCDC_B7A5_6463;
    let word = u64::from_le_bytes(*bytes[at..].first_chunk()?);
    let hashed = word << (64 - 8 * HASHED_BYTES);
    Some((hashed.wrapping_mul(MULTIPLIER) >> (64 - HASH_BITS)) as usize)
}

/// Returns the length of the common prefix of `a` and `b`.
fn common_len(a: &[u8], b: &[u8]) -> usize {
    let mut len = 0;
    for (a, b) in a.as_chunks().0.iter().zip(b.as_chunks().0) {
        if a != b {
            let difference = u128::from_le_bytes(*a) ^ u128::from_le_bytes(*b);
            return len + difference.trailing_zeros() as usize / 8;
        }
        len += size_of::<u128>();
    }
    let rest = a[len..].iter().zip(&b[len..]);
    len + rest.take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use lz4_flex::block::{compress_with_dict, decompress_into_with_dict};
    use proptest::prelude::*;
    use testkit::pods::{mix, pod};

    use super::*;

    fn decompress(block: &[u8], len: usize, dictionary: &[u8]) -> Vec<u8> {
        let mut out = vec![0; len];
        let written = decompress_into_with_dict(block, &mut out, dictionary).unwrap();
        assert_eq!(written, len);
        out
    }

    proptest! {
        #[test]
        fn lz4_blocks_decompress_to_their_inputs(
            dictionary in prop::collection::vec(0u8..3, 0..200),
            inputs in prop::collection::vec((prop::collection::vec(0u8..3, 0..100), 1usize..40), 1..8),
            count: u32,
        ) {
            let mut compressor = Compressor::new(&dictionary);
            compressor.input_end = count.max(1);
            for (input, times) in inputs {
                let input = input.repeat(times);
                let block = compressor.compress(&input);
                prop_assert_eq!(decompress(block, input.len(), &dictionary), input);
            }
        }
    }

    #[test]
    fn lz4_input_is_compressed_after_positions_start_again() {
        let input = b"one two three, one two three, one two three";
        let mut compressor = Compressor::new(b"");
        let block = compressor.compress(input).to_vec();
        assert!(block.len() < input.len());
        compressor.input_end = u32::MAX - 10;
        assert_eq!(compressor.compress(input), block);
        assert_eq!(compressor.input_start, 1);
    }

    #[test]
    fn lz4_matches_in_a_large_input_and_dictionary_are_within_reach() {
        let dictionary: Vec<u8> = (100..120).flat_map(pod).collect();
        let input: Vec<u8> = (0..100).flat_map(pod).collect();
        assert!(dictionary.len() > 60_000 && input.len() > 200_000);
        let block = Compressor::new(&dictionary).compress(&input).to_vec();
        assert!(block.len() < input.len() / 4);
        assert_eq!(decompress(&block, input.len(), &dictionary), input);
    }

    /// Some 4 kB of JSON objects that differ only in a few bytes.
    fn repetitive_json(n: u64) -> Vec<u8> {
        let objects = (100 * n..100 * (n + 1)).map(mix).map(|random| {
            let status = if random & 1 == 0 { "Running" } else { "xxxxxxxxxxxxxxxxxxx" };
            format!(r#"{{"name":"pod-{}","status":"{status}"}}"#, random % 999)
        });
        objects.collect::<String>().into_bytes()
    }

    /// Returns the size of our blocks as a percentage of `lz4_flex`'s. The size depends on the dictionary, so
    /// it is summed over many.
    fn percent_of_lz4_flex(generate: fn(u64) -> Vec<u8>) -> usize {
        let (mut ours, mut theirs) = (0, 0);
        for first in (100..2500).step_by(100) {
            let dictionary: Vec<u8> = (first..first + 10).flat_map(generate).collect();
            let mut compressor = Compressor::new(&dictionary);
            for value in (0..10).map(generate) {
                ours += compressor.compress(&value).len();
                theirs += compress_with_dict(&value, &dictionary).len();
            }
        }
        (100 * ours).div_ceil(theirs)
    }

    #[test]
    fn lz4_blocks_are_about_as_small_as_those_of_lz4_flex() {
        let [pods, json] = [pod, repetitive_json].map(percent_of_lz4_flex);
        assert!(pods <= 102 && json <= 92, "pods take {pods} %, and JSON takes {json} %");
    }
}
