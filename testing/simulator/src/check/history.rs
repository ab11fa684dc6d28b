//! Checks strict serializability: writes take effect in the order of the log, and this order respects real
//! time.
//!
//! Each request records at its start what had been acknowledged by then. Its response must come from a state
//! that is at least as new, and must be the one that the model gives for that state.

use std::collections::BTreeSet;

use mvcc::KvFields;
use proto::raw;

use super::model::{EntryResult, Model};

/// The acknowledged changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Floor {
    /// The highest log index of an acknowledged write.
    pub index: u64,
    /// The highest revision in the response to a write or to a linearizable read.
    pub revision: i64,
}

/// All responses that clients have received.
#[derive(Default)]
pub struct History {
    /// The changes that have been acknowledged up to now.
    pub floor: Floor,
    /// Refused requests, which must never take effect.
    refused: BTreeSet<u64>,
    /// Acknowledged requests, each with the index of its entry.
    acknowledged: Vec<(u64, u64)>,
}

impl History {
    /// Checks the response to a write that was applied as the entry at `index`.
    pub fn wrote(
        &mut self,
        model: &Model,
        began: Floor,
        request: u64,
        index: u64,
        result: EntryResult,
        revision: i64,
    ) {
        assert_eq!(
            model.requests.get(&request),
            Some(&index),
            "request {request} was acknowledged with entry {index}, which belongs to another request"
        );
        let expected = model.expected(index);
        assert_eq!(
            (result, revision),
            (expected.result, expected.revision),
            "the response to request {request}"
        );
        assert!(
            index > began.index,
            "request {request} began after entry {} was acknowledged, but got the earlier entry {index}",
            began.index
        );
        self.acknowledged.push((request, index));
        self.floor.index = self.floor.index.max(index);
        self.floor.revision = self.floor.revision.max(revision);
    }

    /// Records a request that was refused before it got into the log.
    pub fn refused(&mut self, request: u64) {
        self.refused.insert(request);
    }

    /// Checks the response to a linearizable read.
    pub fn read(&mut self, began: Floor, revision: i64) {
        assert!(
            revision >= began.revision,
            "a stale read: revision {revision}, but {} had been acknowledged before it began",
            began.revision
        );
        self.floor.revision = self.floor.revision.max(revision);
    }

    /// Checks that all acknowledged requests have taken effect, and no refused one.
    pub fn check(&self, model: &Model) {
        for (request, index) in &self.acknowledged {
            assert_eq!(
                model.requests.get(request),
                Some(index),
                "request {request} was acknowledged, but is not in the history"
            );
        }
        for request in &self.refused {
            assert!(!model.requests.contains_key(request), "request {request} was refused, but took effect");
        }
    }
}

/// Compares the response to a range request, as of a revision, with the model.
pub fn check_range(
    model: &Model,
    key: &[u8],
    range_end: &[u8],
    revision: i64,
    response: &raw::RangeResponse,
) {
    assert!(
        revision <= model.revision,
        "a response from revision {revision}, but the newest one is {}",
        model.revision
    );
    let expected = model.range(key, range_end, revision);
    assert_eq!(response.kvs.len(), expected.len(), "number of keys at revision {revision}");
    for (kv, (key, version)) in response.kvs.iter().zip(expected) {
        let kv = KvFields::parse(kv).expect("a response holds key-value pairs");
        check_kv(key, version, &kv);
    }
}

/// Compares a key-value pair with the model's.
pub fn check_kv(key: &[u8], version: &super::model::Version, kv: &KvFields<'_>) {
    let expected = KvFields {
        key,
        create_rev: version.created,
        mod_rev: version.revision,
        version: version.version,
        value: &version.value,
        lease: version.lease,
    };
    assert_eq!(*kv, expected, "a key-value pair");
}
