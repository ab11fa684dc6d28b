//! Detects logs that have different entries with the same index and term.
//!
//! Raft relies on one leader for each term. A quorum of members with old copies of their data can elect a second one, and
//! then two logs seem to match although they do not. Their requests differ, because each has a unique ID. So a leader puts
//! the fingerprint of an earlier request into the `context` of each append, which etcd and raft-rs ignore there.
//!
//! A stream drops the context of an append that continues the one before it. That one was checked.

use bytes::{Buf, BufMut, Bytes};
use proto::raftpb::{self, Message};
use raft::Storage;
use raft::eraftpb::{Entry, EntryType};
use types::{Index, Term};

use crate::log::Log;
use crate::validate::StepError;

/// The index of a request (8 bytes) and the CRC-32C of its data (4 bytes), big-endian.
const FINGERPRINT_BYTES: usize = 12;

/// The fingerprint of the last request up to the entry with this index and term. Empty if none is in memory.
pub(crate) fn of_log(log: &Log, index: Index, term: Term) -> Bytes {
    if log.term(index) != Ok(term) {
        // Since the append was made, another leader has replaced the entry.
        return Bytes::new();
    }
    let mut entries = (log.first()..=index).rev().map_while(|index| log.entry(index));
    let Some(request) = entries.find(|entry| is_request(entry)) else {
        return Bytes::new();
    };
    let mut fingerprint = Vec::with_capacity(FINGERPRINT_BYTES);
    fingerprint.put_u64(request.index);
    fingerprint.put_u32(crc32c::crc32c(&request.data));
    fingerprint.into()
}

/// Checks that the entries which raft takes to be the same in `log` and in the leader's have the same data.
pub(crate) fn check(append: &Message, log: &Log) -> Result<(), StepError> {
    if let Some((index, crc)) = decode(append.context.as_deref().unwrap_or_default())
        && log.term(append.index) == Ok(append.log_term)
        && index <= append.index
        && log
            .entry(index)
            .is_some_and(|own| crc32c::crc32c(&own.data) != crc)
    {
        return Err(StepError::RepeatedTerm { index });
    }
    // A leader in Go sends no fingerprint, but may send entries that this log has.
    for sent in &append.entries {
        let Some(own) = log.entry(sent.index).filter(|own| own.term == sent.term) else {
            break;
        };
        if sent.r#type() == raftpb::EntryType::EntryNormal && sent.data() != own.data {
            return Err(StepError::RepeatedTerm { index: sent.index });
        }
    }
    Ok(())
}

/// Other entries are not unique: a new leader's has no data, and each founder writes the first configuration changes itself.
fn is_request(entry: &Entry) -> bool {
    entry.entry_type == EntryType::EntryNormal && !entry.data.is_empty()
}

fn decode(mut context: &[u8]) -> Option<(Index, u32)> {
    (context.len() == FINGERPRINT_BYTES).then(|| (context.get_u64(), context.get_u32()))
}
