//! IDs for read-index requests.
//!
//! A leader records its commit index under the ID of a read-index request (`request_ctx` in raft-rs) and
//! sends the ID with heartbeats. When a majority has echoed the ID, the leader knows that it still leads, and
//! responds. If an ID were used twice, the echoes of the first request would confirm the second, and a read
//! could miss writes made in between (etcd issue 20418).
//!
//! So this module gives every request a new ID, even a retry. This covers the member's own requests and those
//! that followers forward to it. The response to a follower carries the follower's original ID.
//!
//! An ID ends with the term in which it was made. A follower's request therefore proves the same as its
//! heartbeat response would: when the read arrived, the follower had not voted in a later term. If the leader
//! and this follower form a majority, the leader responds at once. The message's `term` field can't be used
//! for this proof, because etcd members panic when they forward a request that has a term.

use std::collections::BTreeMap;

use bytes::Bytes;
use types::Term;

/// Maximum number of pending requests. Only unanswered requests accumulate: one per member every 500 ms,
/// until the leader changes. At the limit, the oldest request is dropped, and its sender retries.
const REQUESTS_MAX: usize = 4096;

/// The member that made a read-index request.
pub(crate) enum ReadOrigin {
    /// This member, with the ID that the caller chose.
    Local(u64),
    /// A follower, with the ID that the follower chose.
    Follower(Bytes),
}

pub(crate) struct ReadRequests {
    /// Counts up from a random start, so that two processes of a member hardly ever use the same ID.
    next_id: u64,
    requests: BTreeMap<u64, ReadOrigin>,
}

impl ReadRequests {
    pub(crate) fn new(start: u64) -> Self {
        ReadRequests {
            // Start in the lower half of the range, so that the counter cannot overflow during the life of a
            // process.
            next_id: start >> 1,
            requests: BTreeMap::new(),
        }
    }

    /// Records a request from `origin` and returns a new ID for it, which ends with `term`.
    pub(crate) fn new_id(&mut self, origin: ReadOrigin, term: Term) -> Bytes {
        let id = self.next_id;
        self.next_id += 1;
        if self.requests.len() == REQUESTS_MAX {
            self.requests.pop_first();
        }
        self.requests.insert(id, origin);
        Bytes::copy_from_slice([id.to_be_bytes(), term.to_be_bytes()].as_flattened())
    }

    /// Removes the request with this ID and returns its origin.
    pub(crate) fn take_origin(&mut self, id: &[u8]) -> Option<ReadOrigin> {
        self.requests.remove(&parse(id)?.0)
    }

    /// Drops all requests: another leader will not respond to them.
    pub(crate) fn clear(&mut self) {
        self.requests.clear();
    }
}

/// Returns the term in which an ID was made, or `None` for IDs from etcd members.
pub(crate) fn term_of(id: &[u8]) -> Option<Term> {
    Some(parse(id)?.1)
}

fn parse(id: &[u8]) -> Option<(u64, Term)> {
    let (number, term) = id.split_first_chunk()?;
    Some((u64::from_be_bytes(*number), Term::from_be_bytes(term.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_requests_have_unique_ids_and_one_response() {
        let mut reads = ReadRequests::new(u64::MAX);
        let first = reads.new_id(ReadOrigin::Local(7), 3);
        let second = reads.new_id(ReadOrigin::Local(7), 3);
        assert_eq!(term_of(&first), Some(3));
        assert_eq!(term_of(&first[..8]), None);
        assert_ne!(first, second);
        assert!(matches!(reads.take_origin(&second), Some(ReadOrigin::Local(7))));
        assert!(reads.take_origin(&second).is_none());
        reads.clear();
        assert!(reads.take_origin(&first).is_none());
        assert!(reads.take_origin(b"odd").is_none());
    }

    #[test]
    fn read_requests_drop_the_oldest_at_the_limit() {
        let mut reads = ReadRequests::new(0);
        let first = reads.new_id(ReadOrigin::Follower(Bytes::new()), 3);
        let ids: Vec<_> = (0..REQUESTS_MAX as u64).map(|id| reads.new_id(ReadOrigin::Local(id), 3)).collect();
        assert!(reads.take_origin(&first).is_none());
        assert!(reads.take_origin(&ids[0]).is_some());
    }
}
