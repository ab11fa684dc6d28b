//! Comparing short byte strings.
//!
//! A search in the index compares a few strings of about twenty bytes. Comparing eight bytes at a time inline
//! is several times faster than calling `memcmp`.

use std::cmp::Ordering;

/// Length of the common prefix.
pub(crate) fn common(a: &[u8], b: &[u8]) -> usize {
    let mut len = 0;
    for (a, b) in a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0) {
        let differ = u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b);
        if differ != 0 {
            return len + differ.trailing_zeros() as usize / 8;
        }
        len += 8;
    }
    len + a[len..].iter().zip(&b[len..]).take_while(|(a, b)| a == b).count()
}

/// Compares two byte strings lexicographically.
pub(crate) fn order(a: &[u8], b: &[u8]) -> Ordering {
    let shared = common(a, b);
    a.get(shared).cmp(&b.get(shared))
}

/// Returns the part of `bytes` after `prefix`. If `bytes` does not begin with `prefix`, the error says
/// whether `bytes` sorts before or after the strings that do.
pub(crate) fn strip<'a>(bytes: &'a [u8], prefix: &[u8]) -> Result<&'a [u8], Ordering> {
    let shared = common(bytes, prefix);
    if shared == prefix.len() {
        return Ok(&bytes[prefix.len()..]);
    }
    Err(bytes.get(shared).cmp(&prefix.get(shared)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn short() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![9 => Just(b'a'), 1 => any::<u8>()], 0..40)
    }

    proptest! {
        #[test]
        fn compare_orders_like_slices(a in short(), b in short()) {
            prop_assert_eq!(order(&a, &b), a.cmp(&b));
            let shared = common(&a, &b);
            prop_assert_eq!(&a[..shared], &b[..shared]);
            prop_assert!(a.get(shared) != b.get(shared) || a == b);
            match strip(&a, &b) {
                Ok(rest) => prop_assert_eq!(a.strip_prefix(b.as_slice()), Some(rest)),
                Err(side) => prop_assert_eq!((side, a.starts_with(&b)), (a.cmp(&b), false)),
            }
        }
    }
}
