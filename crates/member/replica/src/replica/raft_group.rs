//! The raft group: the progress of its members, connections to them, and transfers of the leadership.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use consensus::FollowerProgress;
use tokio::sync::oneshot;
use types::{ErrorKind, MemberId};

use super::Replica;
use crate::loops::raft::Command;

impl Replica {
    /// The replication progress of every member. Empty unless this member leads.
    pub async fn progress(&self) -> Result<BTreeMap<MemberId, FollowerProgress>, ErrorKind> {
        Ok(self.raft_status().await?.1)
    }

    /// The state of raft, and the replication progress of every member if this one leads.
    pub async fn raft_status(
        &self,
    ) -> Result<(consensus::Status, BTreeMap<MemberId, FollowerProgress>), ErrorKind> {
        let (reply, status) = oneshot::channel();
        self.submit(Command::Status { reply })?;
        status.await.map_err(|_| ErrorKind::Stopped)
    }

    /// Transfers the leadership to another voter, and waits until it leads.
    pub async fn transfer_leader(&self, to: MemberId) -> Result<(), ErrorKind> {
        let (reply, outcome) = oneshot::channel();
        self.submit(Command::Transfer { to, reply })?;
        outcome.await.map_err(|_| ErrorKind::Stopped)?
    }

    /// If this member leads, transfers the leadership to the voter that has been connected for longest.
    /// Called before a shutdown, so that clients do not have to wait for an election.
    pub async fn transfer_leader_on_shutdown(&self) {
        let replicated = self.status.replicated();
        let others = replicated.membership.voters().filter(|voter| voter.id != self.id);
        let oldest = others.filter_map(|voter| Some((self.peers.active_since(voter.id)?, voter.id))).min();
        let Some((_, successor)) = oldest.filter(|_| self.status.raft().leads) else {
            return;
        };
        match self.transfer_leader(successor).await {
            Ok(()) => tracing::info!(
                "old-leader-member-id" = %self.id,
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

    /// Whether the leader has been connected since then, or a quorum if this member leads.
    pub(super) fn was_connected_since(&self, since_ms: u64) -> bool {
        let since = self.started + Duration::from_millis(since_ms);
        match self.leader() {
            Some(leader) if leader != self.id => self.is_connected_since(leader, since),
            _ => {
                let voters = self.status.replicated().membership.voters().count();
                self.connected_since(since) > voters / 2
            }
        }
    }

    /// The number of voters that have been connected since then, including this member.
    pub fn connected_since(&self, since: Instant) -> usize {
        let replicated = self.status.replicated();
        replicated.membership.voters().filter(|voter| self.is_connected_since(voter.id, since)).count()
    }

    /// Whether a member has been connected since then. Always true for this member.
    pub fn is_connected_since(&self, id: MemberId, since: Instant) -> bool {
        id == self.id || self.peers.active_since(id).is_some_and(|active| active <= since)
    }
}
