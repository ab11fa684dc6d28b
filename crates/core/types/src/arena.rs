//! Memory for many short byte strings that are created and dropped in about the same order.
//!
//! Allocating a string on its own costs two allocator calls, one for the bytes and one for their reference
//! count, and each is likely to miss the CPU caches. Strings in an arena lie next to each other, and share
//! one allocation and one reference count.

use bytes::{Bytes, BytesMut};

/// Size of the chunks that the arena allocates. A single live string keeps its whole chunk in memory.
const CHUNK_BYTES: usize = 8 << 10;

/// A string longer than this gets its own allocation.
const SHARED_BYTES_MAX: usize = CHUNK_BYTES / 4;

#[derive(Default)]
pub struct Arena(BytesMut);

impl Arena {
    /// Calls `write` with an empty buffer that has room for `length` bytes, and returns the bytes written.
    #[inline]
    pub fn write(&mut self, length: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
        let mut own = BytesMut::new();
        let buffer = match length {
            ..=SHARED_BYTES_MAX => self.chunk_with_room(length),
            _ => &mut own,
        };
        buffer.reserve(length);
        write(buffer);
        buffer.split().freeze()
    }

    /// Returns a chunk with room for `length` bytes. If all strings of the current chunk were dropped, that
    /// chunk is reused from its start, because it is still in the CPU cache.
    fn chunk_with_room(&mut self, length: usize) -> &mut BytesMut {
        if !self.0.try_reclaim(CHUNK_BYTES) && self.0.capacity() < length {
            // Zeroing loads the whole chunk into the CPU cache at once.
            self.0 = BytesMut::zeroed(CHUNK_BYTES);
            self.0.clear();
        }
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(arena: &mut Arena, byte: u8, length: usize) -> Bytes {
        arena.write(length, |out| out.resize(length, byte))
    }

    #[test]
    fn strings_of_an_arena_keep_their_content() {
        let mut arena = Arena::default();
        let lengths = [0, 1, 300, SHARED_BYTES_MAX, SHARED_BYTES_MAX + 1, 3 * CHUNK_BYTES].repeat(20);
        let numbered = || (0..).zip(lengths.iter().copied());
        let strings: Vec<_> = numbered().map(|(byte, length)| add(&mut arena, byte, length)).collect();
        for ((byte, length), string) in numbered().zip(strings) {
            assert_eq!(string, vec![byte; length]);
        }
    }

    #[test]
    fn short_strings_share_a_chunk_that_is_reused() {
        let mut arena = Arena::default();
        let first = add(&mut arena, 1, 100);
        let _long = add(&mut arena, 2, SHARED_BYTES_MAX + 1);
        let second = add(&mut arena, 3, 100);
        assert_eq!(first.as_ptr_range().end, second.as_ptr());
        let beginning = first.as_ptr();
        drop((first, second));
        assert_eq!(add(&mut arena, 4, 100).as_ptr(), beginning);
    }
}
