//! The list of the revisions of all *live* changes in a state: those that compaction has not dropped.
//!
//! A lagging member gets this list, and drops every change that is not in it. The list is needed because
//! compactions may have dropped changes that the member still has, along with the tombstones that would
//! reveal their deletion. Most changes take one byte.

use bytes::Bytes;
use mvcc::Digest;
use prost::encoding::{decode_varint, encode_varint};
use store::ChangeSize;
use types::Revision;

use crate::format::FormatError;

/// Encodes the revisions of a state's changes, and computes their checksum.
#[derive(Default)]
pub(crate) struct LiveList {
    pub bytes: Vec<u8>,
    pub checksum: Checksum,
    last: i64,
}

impl LiveList {
    /// Adds a change. Revisions must ascend.
    pub(crate) fn push(&mut self, size: ChangeSize) {
        let ChangeSize { rev, .. } = size;
        let has_sub = rev.sub > 0;
        encode_varint(((rev.main - self.last) as u64) << 1 | u64::from(has_sub), &mut self.bytes);
        if has_sub {
            encode_varint(rev.sub.into(), &mut self.bytes);
        }
        self.last = rev.main;
        self.checksum.add(size);
    }
}

/// A checksum of the changes' revisions, kinds and lengths. Members whose checksums differ descend from
/// different bootstraps or restores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checksum(pub u64);

impl Checksum {
    pub(crate) fn add(&mut self, size: ChangeSize) {
        let ChangeSize { rev, tombstone, kv_len } = size;
        let mut digest = Digest(self.0);
        for word in [rev.main as u64, rev.sub.into(), (kv_len as u64) << 1 | u64::from(tombstone)] {
            digest.add(word);
        }
        self.0 = digest.0;
    }
}

/// The encoded revisions of a state's changes, as the receiver got them.
pub(crate) struct LiveChanges(Bytes);

impl LiveChanges {
    pub(crate) fn parse(bytes: Bytes) -> Result<LiveChanges, FormatError> {
        let (mut rest, mut last) = (&bytes[..], Revision::default());
        while !rest.is_empty() {
            let next = read(&mut rest, last.main).filter(|next| *next > last);
            last = next.ok_or(FormatError::Unknown)?;
        }
        Ok(LiveChanges(bytes))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Revision> {
        let (mut rest, mut main) = (&self.0[..], 0);
        std::iter::from_fn(move || {
            let next = read(&mut rest, main)?;
            main = next.main;
            Some(next)
        })
    }
}

/// Reads the next revision, which is encoded relative to the main revision `last`. Returns `None` at the end,
/// or if the bytes are invalid.
fn read(rest: &mut &[u8], last: i64) -> Option<Revision> {
    if rest.is_empty() {
        return None;
    }
    let word = decode_varint(rest).ok()?;
    let main = last.checked_add(i64::try_from(word >> 1).ok()?)?;
    let sub = match word & 1 {
        0 => 0,
        _ => u32::try_from(decode_varint(rest).ok()?).ok()?,
    };
    Some(Revision::new(main, sub))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_list_returns_the_revisions_it_was_made_of() {
        let revisions = [(2, 0), (2, 1), (2, 300), (3, 0), (70_000, 5), (i64::MAX >> 1, 0)];
        let revisions = revisions.map(|(main, sub)| Revision::new(main, sub));
        let mut list = LiveList::default();
        for rev in revisions {
            list.push(ChangeSize { rev, tombstone: false, kv_len: 1 });
        }
        let parsed = LiveChanges::parse(list.bytes.clone().into()).unwrap();
        assert!(parsed.iter().eq(revisions));
        // The first revision again, one that is cut off, and one that is too large.
        let mut overflow = list.bytes.clone();
        encode_varint(u64::MAX, &mut overflow);
        for invalid in [vec![4, 0], list.bytes[..4].to_vec(), overflow] {
            assert!(LiveChanges::parse(invalid.into()).is_err());
        }
    }
}
