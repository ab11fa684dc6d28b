//! Each test sets up one situation and checks one guarantee.

mod catching_up;
mod durability;
mod elections;
mod invalid_messages;
mod membership;
mod reads;
mod repeated_terms;
mod replication;
mod restore;

use bytes::Bytes;
use consensus::{ConfChange, ProposeError, RestoreError, Restored, Role, StepError};
use consensus::{Config, Consensus, change_of};
use proto::raftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType,
    HardState, Message, MessageType, SnapshotMetadata,
};
use types::MemberId;

use crate::harness::{Cluster, bootstrap_entry, conf_change};

fn sent(cluster: &Cluster, kind: MessageType) -> usize {
    cluster.network.iter().filter(|message| message.r#type() == kind).count()
}

/// Delivers all messages of one type that are on the network now.
fn deliver_all(cluster: &mut Cluster, kind: MessageType) {
    for at in (0..cluster.network.len()).rev() {
        if cluster.network[at].r#type() == kind {
            cluster.deliver(at);
        }
    }
}

fn committed(cluster: &mut Cluster, id: u64) -> u64 {
    cluster.raft(id).status().committed
}
