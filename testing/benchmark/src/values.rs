//! The values that a load writes.

use bytes::Bytes;
use clap::ValueEnum;
use testkit::pods;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Content {
    /// The same letter again and again.
    Fixed,
    /// Random bytes, which do not compress.
    Random,
    /// Objects like those of Kubernetes.
    Objects,
}

impl Content {
    /// The value of key `number`, with `len` bytes.
    pub(crate) fn value(self, number: u64, len: usize) -> Bytes {
        let mut value = Vec::with_capacity(len);
        match self {
            Content::Fixed => value.resize(len, b'v'),
            Content::Random => {
                let words =
                    (0..len.div_ceil(8) as u64).flat_map(|at| pods::mix(number << 20 | at).to_le_bytes());
                value.extend(words.take(len));
            }
            Content::Objects => {
                let mut object = number << 20;
                while value.len() < len {
                    value.extend(pods::pod(object));
                    object += 1;
                }
                value.truncate(len);
            }
        }
        value.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_the_requested_size_and_differ_by_key() {
        for content in [Content::Random, Content::Objects] {
            let values = [1, 2].map(|number| content.value(number, 10_000));
            assert!(values.iter().all(|value| value.len() == 10_000));
            assert_ne!(values[0], values[1]);
        }
        assert_eq!(Content::Fixed.value(1, 3), "vvv");
    }
}
