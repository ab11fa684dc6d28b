//! Future events of the simulation, and their order.

use std::cmp::Ordering;
use std::sync::Arc;

use proto::raftpb::Message;
use raft_node::Input;

use crate::clients::Response;
use crate::faults::End;
use crate::transfer::Image;

/// A task for the process of a host.
pub(crate) enum Task {
    /// A heartbeat interval has passed.
    Tick,
    /// The log loop finishes its current write.
    Written,
    /// The apply loop takes the next entries or a snapshot.
    Apply,
    /// The store is synced.
    Sync,
    /// The housekeeping loop does its next step.
    Chore,
    /// The watch hub delivers events.
    Hub,
    /// A message from another member.
    Message(Message),
    /// A message with a snapshot, and the data of the snapshot.
    Image(Message, Arc<Image>),
    /// An input for the raft node.
    Input(Input),
    /// A client's request.
    Request(u64),
    /// The member sends the renewals that wait there to its leader.
    SendRenewals,
    /// A batch of renewals from a member that takes this one for the leader.
    Renewals(Vec<u64>),
}

/// A future event.
#[allow(clippy::large_enum_variant, reason = "few exist at a time")]
pub(crate) enum Event {
    /// A task for a host.
    Task {
        host: u64,
        /// The process of the host that the task is for; 0 for any.
        process_number: u64,
        /// The channel on which it arrives.
        source: u64,
        task: Task,
    },
    /// A client sends its next request.
    Client(u64),
    /// A client stops waiting for a response.
    Timeout(u64),
    /// A response arrives at its client.
    Response(u64, Response),
    /// A watcher reads its events.
    Watcher(usize),
    /// A fault happens.
    Fault,
    /// A fault ends.
    End(End),
}

pub(super) struct Due {
    pub at: u64,
    pub order: u64,
    pub event: Event,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        self.order == other.order
    }
}

impl Eq for Due {}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}
