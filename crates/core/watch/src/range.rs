//! Key ranges as the hub stores them.

use std::sync::Arc;

use types::KeyRange;

/// A key range in 24 bytes. Both keys are in one allocation, which clones share. Size matters, because a
/// member may have hundreds of thousands of watchers, each with its range in several indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WatchRange {
    /// The start key, followed by the end key if the range has one.
    keys: Arc<[u8]>,
    start_len: u32,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    One,
    Span,
    From,
}

/// The upper end of a range. `Open` (no end) is greater than any other bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UpperBound<'a> {
    Before(&'a [u8]),
    Open,
}

impl UpperBound<'_> {
    pub(crate) fn is_after(self, key: &[u8]) -> bool {
        match self {
            UpperBound::Before(end) => key < end,
            UpperBound::Open => true,
        }
    }
}

impl From<&KeyRange> for WatchRange {
    fn from(range: &KeyRange) -> Self {
        let (kind, start, end): (_, &[u8], &[u8]) = match range {
            KeyRange::One(key) => (Kind::One, key, &[]),
            KeyRange::Span(start, end) => (Kind::Span, start, end),
            KeyRange::From(start) => (Kind::From, start, &[]),
            KeyRange::All => (Kind::From, &[], &[]),
        };
        WatchRange {
            keys: [start, end].concat().into(),
            // The cast can't truncate, because requests are far smaller than 4 GiB.
            start_len: start.len() as u32,
            kind,
        }
    }
}

impl WatchRange {
    /// The key, if the range has exactly one.
    pub(crate) fn single_key(&self) -> Option<&Arc<[u8]>> {
        (self.kind == Kind::One).then_some(&self.keys)
    }

    /// `key` and `range_end` of a request for this range.
    pub(crate) fn to_wire(&self) -> (&[u8], &[u8]) {
        let end = match self.kind {
            Kind::From => &[0],
            Kind::One | Kind::Span => &self.keys[self.start_len as usize..],
        };
        (self.start(), end)
    }

    pub(crate) fn start(&self) -> &[u8] {
        &self.keys[..self.start_len as usize]
    }

    /// The upper end of a range that is not a single key.
    pub(crate) fn end(&self) -> UpperBound<'_> {
        match self.kind {
            Kind::From => UpperBound::Open,
            Kind::One | Kind::Span => UpperBound::Before(&self.keys[self.start_len as usize..]),
        }
    }
}
