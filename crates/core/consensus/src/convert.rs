//! Conversion between raftpb and raft-rs's `eraftpb`.
//!
//! Both come from the same protobuf file, so the fields of messages, entries and states correspond one to
//! one, and the types have the same numbers. raft-rs has some additional fields (priorities, `commit_term`,
//! requested snapshots). They are never set and never sent, because Go members use these field numbers for
//! something else or not at all. The exception is an entry's `context`, which does not leave this crate: it
//! holds the bytes of a configuration change while `data` holds a [placeholder](conf::placeholder).

use std::mem;

use bytes::Bytes;
use proto::raftpb;
use raft::eraftpb::{self, EntryType, MessageType};

use crate::conf;

/// raft-rs's message types. The index is the number that both sides use.
const MESSAGE_TYPES: [MessageType; 19] = [
    MessageType::MsgHup,
    MessageType::MsgBeat,
    MessageType::MsgPropose,
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgUnreachable,
    MessageType::MsgSnapStatus,
    MessageType::MsgCheckQuorum,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// raft-rs's entry types. The index is the number that both sides use.
const ENTRY_TYPES: [EntryType; 3] =
    [EntryType::EntryNormal, EntryType::EntryConfChange, EntryType::EntryConfChangeV2];

fn message_type(number: i32) -> Option<MessageType> {
    MESSAGE_TYPES.get(usize::try_from(number).ok()?).copied()
}

pub(crate) fn entry_type(number: i32) -> Option<EntryType> {
    ENTRY_TYPES.get(usize::try_from(number).ok()?).copied()
}

/// Whether an entry holds a configuration change, in either encoding.
pub(crate) fn is_conf_change(entry: &eraftpb::Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}

/// Returns `None` if raft-rs does not know the type of the message or of one of its entries.
pub(crate) fn message_to_eraftpb(message: raftpb::Message) -> Option<eraftpb::Message> {
    let mut out = eraftpb::Message {
        msg_type: message_type(message.r#type)?,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        commit: message.commit,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context.unwrap_or_default(),
        ..Default::default()
    };
    if let Some(snapshot) = message.snapshot {
        out.set_snapshot(snapshot_to_eraftpb(snapshot));
    }
    let entries: Option<Vec<_>> = message.entries.into_iter().map(entry_to_eraftpb).collect();
    out.set_entries(entries?.into());
    Some(out)
}

pub(crate) fn message_from_eraftpb(mut message: eraftpb::Message) -> raftpb::Message {
    let entries = message.take_entries().into_vec();
    raftpb::Message {
        r#type: message.get_msg_type() as i32,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: entries.into_iter().map(entry_from_eraftpb).collect(),
        commit: message.commit,
        vote: 0,
        snapshot: message.has_snapshot().then(|| snapshot_from_eraftpb(message.take_snapshot())),
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: non_empty(message.context),
        responses: Vec::new(),
    }
}

/// Returns `None` if the entry's type is unknown.
pub(crate) fn entry_to_eraftpb(entry: raftpb::Entry) -> Option<eraftpb::Entry> {
    let kind = entry_type(entry.r#type)?;
    let mut out = eraftpb::Entry {
        entry_type: kind,
        term: entry.term,
        index: entry.index,
        data: entry.data.unwrap_or_default(),
        ..Default::default()
    };
    if is_conf_change(&out) {
        out.context = mem::take(&mut out.data);
        out.data = conf::placeholder(kind, &out.context);
    }
    Some(out)
}

pub(crate) fn entry_from_eraftpb(entry: eraftpb::Entry) -> raftpb::Entry {
    let is_conf_change = is_conf_change(&entry);
    raftpb::Entry {
        term: entry.term,
        index: entry.index,
        r#type: entry.get_entry_type() as i32,
        data: non_empty(if is_conf_change { entry.context } else { entry.data }),
    }
}

fn snapshot_to_eraftpb(snapshot: raftpb::Snapshot) -> eraftpb::Snapshot {
    let mut out = eraftpb::Snapshot { data: snapshot.data.unwrap_or_default(), ..Default::default() };
    out.set_metadata(metadata_to_eraftpb(snapshot.metadata.unwrap_or_default()));
    out
}

pub(crate) fn snapshot_from_eraftpb(mut snapshot: eraftpb::Snapshot) -> raftpb::Snapshot {
    let mut metadata = snapshot.take_metadata();
    raftpb::Snapshot {
        data: non_empty(snapshot.data),
        metadata: Some(raftpb::SnapshotMetadata {
            conf_state: Some(conf_state_from_eraftpb(metadata.take_conf_state())),
            index: metadata.index,
            term: metadata.term,
        }),
    }
}

pub(crate) fn metadata_to_eraftpb(metadata: raftpb::SnapshotMetadata) -> eraftpb::SnapshotMetadata {
    let mut out =
        eraftpb::SnapshotMetadata { index: metadata.index, term: metadata.term, ..Default::default() };
    out.set_conf_state(conf_state_to_eraftpb(metadata.conf_state.unwrap_or_default()));
    out
}

pub(crate) fn hard_state_to_eraftpb(state: raftpb::HardState) -> eraftpb::HardState {
    eraftpb::HardState { term: state.term, vote: state.vote, commit: state.commit, ..Default::default() }
}

pub(crate) fn hard_state_from_eraftpb(state: &eraftpb::HardState) -> raftpb::HardState {
    raftpb::HardState { term: state.term, vote: state.vote, commit: state.commit }
}

pub(crate) fn conf_state_to_eraftpb(state: raftpb::ConfState) -> eraftpb::ConfState {
    eraftpb::ConfState {
        voters: state.voters,
        learners: state.learners,
        voters_outgoing: state.voters_outgoing,
        learners_next: state.learners_next,
        auto_leave: state.auto_leave,
        ..Default::default()
    }
}

/// Sorts the IDs, as Go members do. raft-rs keeps them in hash order.
pub(crate) fn conf_state_from_eraftpb(mut state: eraftpb::ConfState) -> raftpb::ConfState {
    let sorted = |mut ids: Vec<u64>| {
        ids.sort_unstable();
        ids
    };
    raftpb::ConfState {
        voters: sorted(state.take_voters()),
        learners: sorted(state.take_learners()),
        voters_outgoing: sorted(state.take_voters_outgoing()),
        learners_next: sorted(state.take_learners_next()),
        auto_leave: state.auto_leave,
    }
}

/// Turns empty bytes into `None`. Both mean the same, and Go members omit the field.
fn non_empty(bytes: Bytes) -> Option<Bytes> {
    (!bytes.is_empty()).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_tables_match_the_protocol_numbers() {
        for (number, kind) in MESSAGE_TYPES.into_iter().enumerate() {
            assert_eq!(kind as usize, number);
        }
        for (number, kind) in ENTRY_TYPES.into_iter().enumerate() {
            assert_eq!(kind as usize, number);
        }
        assert_eq!(message_type(19), None);
        assert_eq!(message_type(-1), None);
        assert_eq!(raftpb::MessageType::MsgPreVoteResp as usize, MESSAGE_TYPES.len() - 1);
    }

    #[test]
    fn message_conversion_round_trips_without_copying_data() {
        let data = Bytes::from_static(b"payload");
        let message = raftpb::Message {
            r#type: raftpb::MessageType::MsgSnap as i32,
            to: 1,
            from: 2,
            term: 3,
            log_term: 4,
            index: 5,
            entries: vec![raftpb::Entry { term: 6, index: 7, r#type: 2, data: Some(data.clone()) }],
            commit: 8,
            vote: 0,
            snapshot: Some(raftpb::Snapshot {
                data: Some(Bytes::from_static(b"members")),
                metadata: Some(raftpb::SnapshotMetadata {
                    conf_state: Some(raftpb::ConfState {
                        voters: vec![1, 2],
                        learners: vec![3],
                        ..Default::default()
                    }),
                    index: 9,
                    term: 10,
                }),
            }),
            reject: true,
            reject_hint: 11,
            context: Some(Bytes::from_static(b"context")),
            responses: Vec::new(),
        };
        let inside = message_to_eraftpb(message.clone()).expect("all types are known");
        assert_eq!(inside.entries[0].data.as_ref(), b"\x12\x00", "a stand-in");
        let out = message_from_eraftpb(inside);
        assert_eq!(out, message);
        let there = out.entries[0].data.as_ref().expect("the entry has data");
        assert_eq!(there.as_ptr(), data.as_ptr());
    }
}
