//! Random numbers from a seed: SplitMix64 (Steele, Lea, Flood: "Fast splittable pseudorandom number
//! generators", 2014).
//!
//! The numbers are the same on every machine and in every release, so that recorded seeds stay reproducible.
//! They must not be used as secrets.

/// The increment of the generator's state: 2^64 divided by the golden ratio.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// Returns the number at `position`, counted from 0, in the sequence that `seed` generates.
#[inline]
pub fn nth(seed: u64, position: u64) -> u64 {
    let z = seed.wrapping_add(position.wrapping_add(1).wrapping_mul(STEP));
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Returns the next random number and advances `state`. Initialize `state` with the seed, which may be any
/// number.
#[inline]
pub fn next(state: &mut u64) -> u64 {
    let number = nth(*state, 0);
    *state = state.wrapping_add(STEP);
    number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_numbers_are_those_of_splitmix64() {
        let expected = [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f];
        let mut state = 0;
        assert_eq!([(); 3].map(|()| next(&mut state)), expected);
        assert_eq!([0, 1, 2].map(|position| nth(0, position)), expected);
    }
}
