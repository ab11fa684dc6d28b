//! The state that a running member reports, as a part of its response to [`CONTACTS_PATH`].

use bytes::Bytes;
use replica::Replica;
use serde::{Deserialize, Serialize};
use state_machine::Member;

use crate::member_client::{MemberClient, RESPONSE_TIMEOUT, Unanswered};
use crate::reports::CONTACTS_PATH;

/// etcd reports none of this, and gets the default values.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeerState {
    pub election_timeout_ms: Option<u64>,
    pub has_lost_files: bool,
}

impl PeerState {
    pub(crate) fn own(replica: &Replica) -> Self {
        PeerState {
            election_timeout_ms: Some(replica.election_timeout().as_millis() as u64),
            has_lost_files: replica.status.file_loss.is_reported(),
        }
    }

    /// Requests the state of another member. Returns `None` if it is not connected or does not respond.
    pub(crate) async fn request(replica: &Replica, member: &Member) -> Option<Self> {
        replica.peers.active_since(member.id)?;
        let client = MemberClient::of(replica);
        match client.get_json(member, CONTACTS_PATH, Bytes::new(), RESPONSE_TIMEOUT).await {
            Ok(state) => Some(state),
            Err(Unanswered::NoSuchPath) => Some(PeerState::default()),
            Err(Unanswered::Failed | Unanswered::Unreachable) => None,
        }
    }
}
