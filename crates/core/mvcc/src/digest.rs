//! The hash with which members compare entries and contents. They exchange its results, so it is a format.

/// A running hash of 64-bit words. Changing any single word changes the hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest(pub u64);

impl Digest {
    pub fn of(words: impl IntoIterator<Item = u64>) -> Self {
        let mut digest = Digest::default();
        words.into_iter().for_each(|word| digest.add(word));
        digest
    }

    #[inline]
    pub fn add(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// Returns the hash, with the high bits mixed into the low ones. The mixing is needed because digests are
    /// summed, and addition never carries high bits into lower ones.
    #[inline]
    pub fn finish(self) -> u64 {
        let mixed = (self.0 ^ self.0 >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
        mixed ^ mixed >> 32
    }
}
