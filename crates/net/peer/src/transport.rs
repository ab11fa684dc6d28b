//! The connections to all other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response};
use parking_lot::RwLock;
use proto::raftpb::Message;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use types::MemberId;

use crate::client::{CallError, Client, Connector, post_request};
use crate::codec::Codec;
use crate::peer::{Peer, Shared};
use crate::{Config, Incoming, Metrics, PeerMetrics, handshake, probe, reader, snapshot};

/// The largest total size of entries for which the caller of `send` writes a batch of messages to the sockets
/// itself, which is quicker than waking the runtime.
const EAGER_BYTES_MAX: usize = 64 << 10;

/// The maximum number of unknown members whose URLs are remembered. It exceeds the number of members that
/// join at the same time. At the limit, one member is forgotten until its next request.
const MAX_REMOTES: usize = 64;

/// The longest text that is read from the refusal of an introduction.
const REFUSAL_BYTES_MAX: usize = 1024;

/// Sends messages to other members and receives theirs. See the documentation of the crate.
pub struct Transport {
    pub(crate) shared: Arc<Shared>,
    metrics: Arc<dyn Metrics>,
    unknown_metrics: Arc<dyn PeerMetrics>,
    members: RwLock<Members>,
}

#[derive(Default)]
struct Members {
    /// The members that are known to be in the cluster.
    peers: BTreeMap<MemberId, Arc<Peer>>,
    /// Senders of requests that are not known as members yet, such as one that has just joined. Messages to
    /// them are sent by POST, and no streams from them are opened.
    remotes: BTreeMap<MemberId, Arc<Peer>>,
    stopped: bool,
}

impl Members {
    fn find(&self, id: MemberId) -> Option<&Arc<Peer>> {
        self.peers.get(&id).or_else(|| self.remotes.get(&id))
    }
}

impl Transport {
    /// A transport without peers. Its tasks run on `handle`.
    pub fn new(
        config: Config,
        handle: Handle,
        incoming: Arc<dyn Incoming>,
        metrics: Arc<dyn Metrics>,
    ) -> Arc<Self> {
        let connector = Connector::for_members(config.tls.clone(), config.election_timeout);
        let client = Client::with_connector(connector.with_source_ip(config.source_ip));
        let shared = Shared {
            request_headers: handshake::request_headers(&config),
            config,
            client,
            handle,
            incoming,
            logged_refusals: handshake::LoggedRefusals::default(),
        };
        Arc::new(Transport {
            shared: Arc::new(shared),
            unknown_metrics: metrics.peer(None),
            metrics,
            members: RwLock::default(),
        })
    }

    /// Sends messages to the members that they are addressed to. Never waits: if there is no room for a
    /// message, it is dropped and reported by [`Incoming::unreachable`]. A MsgSnap can't be sent this way and
    /// is reported as not arrived.
    pub fn send(&self, messages: Vec<Message>) {
        let mut wakers = Vec::new();
        let mut unreachable = BTreeSet::new();
        let bytes: usize = messages
            .iter()
            .flat_map(|message| &message.entries)
            .flat_map(|entry| &entry.data)
            .map(Bytes::len)
            .sum();
        let members = self.members.read();
        for message in messages {
            let to = MemberId(message.to);
            let Some(peer) = members.find(to) else { continue };
            if !peer.send(message, &mut wakers) {
                peer.metrics.send_failed();
                unreachable.insert(to);
            }
        }
        drop(members);
        for waker in wakers {
            if bytes <= EAGER_BYTES_MAX { tasks::wake_eagerly(waker) } else { waker.wake() }
        }
        for id in unreachable {
            self.shared.report_unreachable(id);
        }
    }

    /// Sends a MsgSnap with its database of exactly `len` bytes, and reports by [`Incoming::snapshot_sent`]
    /// whether it arrived. If `body` ends early, the request is aborted.
    pub fn send_snapshot(&self, message: Message, len: u64, body: mpsc::Receiver<Bytes>) {
        let to = MemberId(message.to);
        match self.find(to) {
            Some(peer) => peer.spawn(snapshot::send(peer.clone(), message, len, body)),
            None => self.shared.report_snapshot_failed(to),
        }
    }

    /// Adds a member of the cluster and opens the streams from it. For a member that was added before, this
    /// only updates the URLs.
    pub fn add_peer(&self, id: MemberId, urls: &[String]) {
        let mut members = self.members.write();
        if members.stopped || id == self.shared.config.id {
            return;
        }
        if let Some(remote) = members.remotes.remove(&id) {
            remote.stop();
        }
        if let Some(peer) = members.peers.get(&id) {
            return peer.update(urls);
        }
        let peer = Peer::new(id, urls, self.shared.clone(), self.metrics.peer(Some(id)));
        for codec in [Codec::Message, Codec::MsgApp] {
            peer.spawn(reader::read(peer.clone(), codec));
        }
        peer.spawn(probe::probe(peer.clone()));
        members.peers.insert(id, peer);
    }

    /// Closes the connections to a member and forgets it.
    pub fn remove_peer(&self, id: MemberId) {
        let mut members = self.members.write();
        let gone = [members.peers.remove(&id), members.remotes.remove(&id)];
        gone.into_iter().flatten().for_each(|peer| peer.stop());
    }

    /// The time since which at least one stream from member `id` has been open; `None` if no stream is open.
    pub fn active_since(&self, id: MemberId) -> Option<Instant> {
        self.peer(id)?.active_since()
    }

    /// Sends a small request to the member at `base_url`, which need not be a peer. See [`Client::call`].
    pub async fn call(
        &self,
        base_url: &str,
        request: Request<Bytes>,
        timeout: Duration,
        body_limit: usize,
    ) -> Result<Response<Bytes>, CallError> {
        self.shared.client.call(base_url, request, timeout, body_limit).await
    }

    /// Notifies the member at `url`, which belongs to another cluster, that this member expects a peer at
    /// that URL. The request has no message and is refused, but its headers trigger
    /// [`Incoming::other_cluster`] on the receiver.
    pub async fn introduce(&self, url: &str, timeout: Duration) {
        let request = post_request("/raft", self.shared.headers(), Bytes::new());
        if let Ok(refusal) = self.call(url, request, timeout, REFUSAL_BYTES_MAX).await {
            handshake::log_cluster_mismatch(&self.shared.config, url, &refusal, &self.shared.logged_refusals);
        }
    }

    /// Ends all tasks and streams. No member can be added afterwards.
    pub fn stop(&self) {
        let mut members = self.members.write();
        members.stopped = true;
        let peers = std::mem::take(&mut members.peers);
        let remotes = std::mem::take(&mut members.remotes);
        peers.values().chain(remotes.values()).for_each(|peer| peer.stop());
    }

    /// Remembers the URLs of a sender that is not a known member, so that messages can be sent to it by POST.
    pub(crate) fn remember_urls(&self, id: MemberId, urls: Vec<String>) {
        if urls.is_empty() || self.peer(id).is_some() || self.shared.incoming.is_removed(id) {
            return;
        }
        let mut members = self.members.write();
        let is_known = id == self.shared.config.id || members.peers.contains_key(&id);
        if members.stopped || is_known {
            return;
        }
        if let Some(remote) = members.remotes.get(&id) {
            return remote.update(&urls);
        }
        if members.remotes.len() >= MAX_REMOTES
            && let Some((_, forgotten)) = members.remotes.pop_first()
        {
            forgotten.stop();
        }
        let unknown_metrics = self.unknown_metrics.clone();
        let remote = Peer::new(id, &urls, self.shared.clone(), unknown_metrics);
        members.remotes.insert(id, remote);
    }

    pub(crate) fn peer(&self, id: MemberId) -> Option<Arc<Peer>> {
        self.members.read().peers.get(&id).cloned()
    }

    pub(crate) fn find(&self, id: MemberId) -> Option<Arc<Peer>> {
        self.members.read().find(id).cloned()
    }

    pub(crate) fn metrics_of(&self, id: Option<MemberId>) -> Arc<dyn PeerMetrics> {
        let peer = id.and_then(|id| self.peer(id));
        peer.map_or_else(|| self.unknown_metrics.clone(), |peer| peer.metrics.clone())
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.stop();
    }
}
