//! The raft group: the progress of its members, connections to them, and transfers of the leadership.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use consensus::FollowerProgress;
use state_transfer::TransferProgress;
use tokio::sync::oneshot;
use types::{ErrorKind, MemberId};

use super::Replica;
use crate::loops::raft::Command;

#[derive(Clone, Copy)]
pub struct RaftGroup<'a>(pub(super) &'a Replica);

impl RaftGroup<'_> {
    /// The replication progress of every member. Empty unless this member leads.
    pub async fn progress(self) -> Result<BTreeMap<MemberId, FollowerProgress>, ErrorKind> {
        Ok(self.status().await?.1)
    }

    /// Returns the state of raft and, on the leader, the replication progress of every member.
    pub async fn status(
        self,
    ) -> Result<(consensus::Status, BTreeMap<MemberId, FollowerProgress>), ErrorKind> {
        let (reply, status) = oneshot::channel();
        self.0.submit(Command::Status { reply })?;
        status.await.map_err(|_| ErrorKind::Stopped)
    }

    /// Transfers the leadership to voter `to`, and waits until that voter leads.
    pub async fn transfer_leader(self, to: MemberId) -> Result<(), ErrorKind> {
        let (reply, outcome) = oneshot::channel();
        self.0.submit(Command::Transfer { to, reply })?;
        outcome.await.map_err(|_| ErrorKind::Stopped)?
    }

    /// If this member leads, transfers the leadership to the voter that has been connected for longest.
    /// Called before a shutdown, so that clients do not have to wait for an election.
    pub async fn transfer_leader_on_shutdown(self) {
        let replicated = self.0.status.replicated();
        let others = replicated.membership.voters().filter(|voter| voter.id != self.0.id);
        let oldest = others.filter_map(|voter| Some((self.0.peers.active_since(voter.id)?, voter.id))).min();
        let Some((_, successor)) = oldest.filter(|_| self.0.status.raft().leads) else {
            return;
        };
        match self.transfer_leader(successor).await {
            Ok(()) => tracing::info!(
                "old-leader-member-id" = %self.0.id,
                "new-leader-member-id" = %successor,
                "leadership transfer finished"
            ),
            Err(error) => tracing::warn!(
                "transferee-member-id" = %successor,
                %error,
                "failed to transfer leadership"
            ),
        }
    }

    /// Whether this member has been connected to the leader since `since_ms`. If it leads or knows no leader,
    /// checks the connection to a quorum instead.
    pub(super) fn was_connected_since(self, since_ms: u64) -> bool {
        let since = self.0.started + Duration::from_millis(since_ms);
        match self.0.leader() {
            Some(leader) if leader != self.0.id => self.is_connected_since(leader, since),
            _ => {
                let voters = self.0.status.replicated().membership.voters().count();
                self.connected_since(since) > voters / 2
            }
        }
    }

    /// Counts the voters that have been connected continuously since `since`, including this member.
    pub fn connected_since(self, since: Instant) -> usize {
        let replicated = self.0.status.replicated();
        replicated.membership.voters().filter(|voter| self.is_connected_since(voter.id, since)).count()
    }

    /// Whether member `id` has been connected continuously since `since`. Always true for this member's own
    /// ID.
    pub fn is_connected_since(self, id: MemberId, since: Instant) -> bool {
        id == self.0.id || self.0.peers.active_since(id).is_some_and(|active| active <= since)
    }

    /// The progress of a transfer of the state to this member, if one is under way.
    pub fn incoming_transfer(self) -> Option<TransferProgress> {
        self.0.received.progress(self.0.mvcc.current())
    }

    /// Describes each running transfer of this member's state to a peer, one sentence per transfer.
    pub fn outgoing_transfers(self) -> Vec<String> {
        self.0.transfers.describe()
    }
}
