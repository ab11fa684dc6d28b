//! Proposes a membership change without being in the raft group.
//!
//! Any member forwards a proposal to the leader, regardless of who sent the proposal. A server that has lost
//! its data can't take part in raft, but can thus propose its own replacement.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use prost::Message as _;
use proto::raftpb::{ConfChange, Entry, EntryType, Message, MessageType};
use types::{ClusterId, MemberId};

use crate::client::{Client, post_request};
use crate::handshake;

/// The size limit for a response body, which is only one line of text.
const RESPONSE_BYTES_MAX: usize = 4 << 10;

/// Proposes membership changes on behalf of a server that is not a member of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Proposer {
    /// The sender's ID. It must be one that the cluster has never removed, because members ignore messages
    /// from removed IDs.
    pub id: MemberId,
    pub cluster_id: ClusterId,
    pub version: &'static str,
}

impl Proposer {
    /// Sends a proposal to the member `to` at `url`. The response only says that the member has accepted the
    /// message, not whether the change is made.
    ///
    /// # Errors
    /// Fails if the member does not accept the message. etcd members wait for a leader before they accept it.
    pub async fn propose(
        &self,
        client: &Client,
        (to, url): (MemberId, &str),
        change: &ConfChange,
        timeout: Duration,
    ) -> Result<(), String> {
        let entry = Entry {
            r#type: EntryType::EntryConfChange as i32,
            data: Some(change.encode_to_vec().into()),
            ..Entry::default()
        };
        let message = Message {
            r#type: MessageType::MsgProp as i32,
            from: self.id.0,
            to: to.0,
            entries: vec![entry],
            ..Message::default()
        };
        let headers = handshake::identity_headers(self.id, self.cluster_id, self.version);
        let request = post_request("/raft", headers, Bytes::from(message.encode_to_vec()));
        let response = client.call(url, request, timeout, RESPONSE_BYTES_MAX).await?;
        match response.status() {
            StatusCode::OK | StatusCode::NO_CONTENT => Ok(()),
            status => Err(format!("{status}: {}", String::from_utf8_lossy(response.body()).trim_end())),
        }
    }
}
