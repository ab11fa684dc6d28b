//! Half-open key ranges, which are parsed once from the fields `key` and `range_end`.

use std::ops::Bound;

use bytes::Bytes;

use crate::Key;

/// A set of adjacent keys in byte order.
///
/// On the wire a range consists of two byte strings. An empty `range_end` means a single key, a `range_end`
/// of `\0` means no upper end, and `\0` in both means the whole key space (etcd's API page, "key ranges").
/// Only [`KeyRange::from_wire`] deals with these conventions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KeyRange {
    /// A single key.
    One(Key),
    /// `start <= key < end`. Empty if `end <= start`.
    Span(Key, Key),
    /// `start <= key`.
    From(Key),
    /// Every key.
    All,
}

impl KeyRange {
    /// The byte string that means "from the first key on" as a key, and "no upper end" as a range end.
    const ZERO: &[u8] = &[0];

    pub fn from_wire(key: Bytes, range_end: Bytes) -> Self {
        match (key.as_ref(), range_end.as_ref()) {
            (_, []) => KeyRange::One(key),
            (Self::ZERO | [], Self::ZERO) => KeyRange::All,
            (_, Self::ZERO) => KeyRange::From(key),
            _ => KeyRange::Span(key, range_end),
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::One(one) => one == key,
            KeyRange::Span(start, end) => start.as_ref() <= key && key < end.as_ref(),
            KeyRange::From(start) => start.as_ref() <= key,
            KeyRange::All => true,
        }
    }

    /// Whether the range contains no key.
    pub fn is_empty(&self) -> bool {
        matches!(self, KeyRange::Span(start, end) if end <= start)
    }

    /// The smallest key that the range can contain.
    pub fn start(&self) -> &[u8] {
        match self {
            KeyRange::One(start) | KeyRange::Span(start, _) | KeyRange::From(start) => start,
            KeyRange::All => &[],
        }
    }

    pub fn end(&self) -> Bound<&[u8]> {
        match self {
            KeyRange::One(key) => Bound::Included(key),
            KeyRange::Span(_, end) => Bound::Excluded(end),
            KeyRange::From(_) | KeyRange::All => Bound::Unbounded,
        }
    }

    /// Whether `key` lies after the upper end.
    pub fn is_past_end(&self, key: &[u8]) -> bool {
        match self.end() {
            Bound::Included(end) => key > end,
            Bound::Excluded(end) => key >= end,
            Bound::Unbounded => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(key: &'static [u8], end: &'static [u8]) -> KeyRange {
        KeyRange::from_wire(Bytes::from_static(key), Bytes::from_static(end))
    }

    #[test]
    fn key_range_is_parsed_from_the_wire_form() {
        assert_eq!(parse(b"a", b""), KeyRange::One("a".into()));
        assert_eq!(parse(b"a", b"c"), KeyRange::Span("a".into(), "c".into()));
        assert_eq!(parse(b"a", b"\0"), KeyRange::From("a".into()));
        assert_eq!(parse(b"\0", b"\0"), KeyRange::All);
        assert_eq!(parse(b"\0", b""), KeyRange::One(Bytes::from_static(b"\0")));
    }

    #[test]
    fn key_range_excludes_its_end_and_is_empty_if_inverted() {
        let span = parse(b"a", b"c");
        assert!(span.contains(b"a") && span.contains(b"bzz"));
        assert!(!span.contains(b"c") && span.is_past_end(b"c"));
        assert!(parse(b"c", b"a").is_empty() && parse(b"c", b"c").is_empty());
        assert!(!parse(b"c", b"a").contains(b"b"));
        assert!(parse(b"b", b"\0").contains(b"\xff\xff") && !parse(b"b", b"\0").contains(b"a"));
    }
}
