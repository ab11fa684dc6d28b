//! The members of the cluster.
//!
//! A running member keeps the membership twice: here, with addresses and names, and in the raft group, as
//! bare ids. An entry changes both or neither. All members validate a change by the same rules. They pass an
//! accepted change to raft, and replace a refused one by a change of node 0, which raft ignores.
//!
//! # Invariants
//!
//! * Voters and learners here are those of the raft group ([`Membership::check`]).
//! * A removed id is never added again.
//! * No two members share a peer URL.
//!
//! # Identity
//!
//! A member's id is a hash of its initial peer URLs and its cluster's token, so that all members of a new
//! cluster compute the same ids without communicating: [`member_id`], [`cluster_id`]. The first entries of a
//! new cluster's log add these members: [`bootstrap_entries`].

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mvcc::{Head, Table};
use prost::Message;
use proto::{etcdserverpb, raftpb};
use serde::{Deserialize, Deserializer, Serialize};
use sha1::{Digest, Sha1};
use types::{ClusterId, ErrorKind, MemberId};

use crate::request::publication;
use crate::{RestoreError, json::to_go_json};

/// The value of each row in the table `members_removed`.
pub const REMOVED: &[u8] = b"removed";

/// A cluster member. Its JSON form is used in the store's tables, in the log, and by `/members` on the peer
/// port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// In JSON, the ID is a number.
    #[serde(with = "id_as_number")]
    pub id: MemberId,
    #[serde(rename = "peerURLs", default, deserialize_with = "null_as_empty")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    /// Whether this learner becomes a voter as soon as it has caught up. etcd members do not store this flag.
    #[serde(rename = "promoteWhenReady", default, skip_serializing_if = "std::ops::Not::not")]
    pub promote_when_ready: bool,
    /// Empty until the member has started and published its name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Empty until the member has started and published its URLs.
    #[serde(rename = "clientURLs", default, deserialize_with = "null_as_empty")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
}

impl Member {
    /// Whether the member has published its name.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// The member's row in the table `members`.
    pub fn to_row(&self) -> String {
        to_go_json(self)
    }
}

impl From<&Member> for etcdserverpb::Member {
    fn from(member: &Member) -> Self {
        etcdserverpb::Member {
            id: member.id.0,
            name: member.name.clone(),
            peer_ur_ls: member.peer_urls.clone(),
            client_ur_ls: member.client_urls.clone(),
            is_learner: member.is_learner,
            promote_when_ready: member.promote_when_ready,
        }
    }
}

/// The attributes that a member publishes when it starts. Clusters up to 3.5 log them as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Attributes {
    #[serde(default)]
    pub name: String,
    #[serde(rename = "clientURLs", default, deserialize_with = "null_as_empty")]
    pub client_urls: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a voter or a learner.
    Add(Member),
    /// Makes a learner a voter.
    Promote(MemberId),
    /// Removes a member. Its id cannot be added again.
    Remove(MemberId),
    /// Replaces a member's peer URLs.
    Update { id: MemberId, peer_urls: Vec<String> },
}

/// The JSON that accompanies a change in the log: the member, and whether it is promoted. Raft does not
/// distinguish a promotion from an addition.
#[derive(Serialize, Deserialize)]
struct Context {
    #[serde(flatten)]
    member: Member,
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
}

impl MemberChange {
    pub fn id(&self) -> MemberId {
        match self {
            MemberChange::Add(member) => member.id,
            MemberChange::Promote(id) | MemberChange::Remove(id) | MemberChange::Update { id, .. } => *id,
        }
    }

    /// Encodes the change for a proposal. `request_id` lets the proposing member find the waiting caller when
    /// the change is applied.
    pub fn to_conf_change(&self, request_id: u64) -> raftpb::ConfChange {
        use raftpb::ConfChangeType::*;
        let (kind, context) = match self {
            MemberChange::Add(member) if member.is_learner => {
                (ConfChangeAddLearnerNode, Some(to_go_json(member)))
            }
            MemberChange::Add(member) => (ConfChangeAddNode, Some(to_go_json(member))),
            MemberChange::Promote(id) => {
                let member = Member { id: *id, ..Member::default() };
                (ConfChangeAddNode, Some(to_go_json(&Context { member, is_promote: true })))
            }
            MemberChange::Remove(_) => (ConfChangeRemoveNode, None),
            MemberChange::Update { id, peer_urls } => {
                let member = Member { id: *id, peer_urls: peer_urls.clone(), ..Member::default() };
                (ConfChangeUpdateNode, Some(to_go_json(&member)))
            }
        };
        raftpb::ConfChange {
            id: request_id,
            r#type: kind as i32,
            node_id: self.id().0,
            context: context.map(Bytes::from),
        }
    }

    /// Decodes a change from the log. On failure, returns a description of the problem.
    pub fn parse(change: &raftpb::ConfChangeSingle, context: &[u8]) -> Result<Self, String> {
        use raftpb::ConfChangeType::*;
        let id = MemberId(change.node_id);
        let kind = raftpb::ConfChangeType::try_from(change.r#type).map_err(|error| error.to_string())?;
        if kind == ConfChangeRemoveNode {
            return Ok(MemberChange::Remove(id));
        }

        let Context { member, is_promote } =
            serde_json::from_slice(context).map_err(|error| format!("member of a change: {error}"))?;
        // Allow ID 0 except for a new member, because etcd members accept an update of member 0 into the log.
        // That is harmless: there is no such member, and raft ignores changes of node 0.
        let is_new = kind != ConfChangeUpdateNode && !is_promote;
        if member.id != id || is_new && id == MemberId(0) {
            return Err(format!("the change of node {id} has the data of member {}", member.id));
        }

        Ok(match kind {
            ConfChangeUpdateNode => MemberChange::Update { id, peer_urls: member.peer_urls },
            _ if is_promote => MemberChange::Promote(id),
            // The type of the raft change decides whether the member votes, not the JSON.
            kind => MemberChange::Add(Member {
                is_learner: kind == ConfChangeAddLearnerNode,
                promote_when_ready: kind == ConfChangeAddLearnerNode && member.promote_when_ready,
                ..member
            }),
        })
    }
}

/// The members, and the ids of removed ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    learners_max: usize,
}

impl Membership {
    pub(crate) fn new(learners_max: usize) -> Self {
        Membership { learners_max, ..Membership::default() }
    }

    /// Loads a row of the table `members`.
    pub(crate) fn load(&mut self, key: &Bytes, json: &Bytes) -> Result<(), RestoreError> {
        let id = parse_row_key(Table::Members, key)?;
        let member: Member =
            serde_json::from_slice(json).map_err(|error| RestoreError::new(Table::Members, key, error))?;
        if member.id != id {
            return Err(RestoreError::new(Table::Members, key, "the row describes another member"));
        }
        self.members.insert(id, member);
        Ok(())
    }

    /// Loads a row of the table `members_removed`.
    pub(crate) fn load_removed(&mut self, key: &Bytes) -> Result<(), RestoreError> {
        self.removed.insert(parse_row_key(Table::MembersRemoved, key)?);
        Ok(())
    }

    /// The members, ordered by id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Whether member `id` was removed. A removed member that still connects must be notified of its removal.
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// The ids of all removed members.
    pub fn removed(&self) -> impl Iterator<Item = MemberId> {
        self.removed.iter().copied()
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members().filter(|member| !member.is_learner)
    }

    /// The members as responses list them, ordered by id.
    pub fn to_messages(&self) -> Vec<etcdserverpb::Member> {
        self.members().map(etcdserverpb::Member::from).collect()
    }

    /// Carries out a change, or refuses it and changes nothing.
    pub(crate) fn apply(&mut self, head: &mut Head, change: &MemberChange) -> Result<(), ErrorKind> {
        self.change(change)?;
        self.store(head, change.id());
        Ok(())
    }

    /// Stores what a member has published about itself. Nothing happens if the member was removed in the
    /// meantime.
    pub(crate) fn publish(&mut self, head: &mut Head, id: MemberId, attributes: Attributes) {
        if self.members.contains_key(&id) {
            self.set_attributes(id, attributes);
            self.store(head, id);
        }
    }

    /// Like [`apply`](Self::apply), in memory only.
    fn change(&mut self, change: &MemberChange) -> Result<(), ErrorKind> {
        self.validate(change)?;
        match change {
            MemberChange::Add(member) => drop(self.members.insert(member.id, member.clone())),
            MemberChange::Promote(id) => self.edit(*id, |member| {
                member.is_learner = false;
                member.promote_when_ready = false;
            }),
            MemberChange::Update { id, peer_urls } => {
                self.edit(*id, |member| member.peer_urls.clone_from(peer_urls));
            }
            MemberChange::Remove(id) => {
                self.members.remove(id);
                self.removed.insert(*id);
            }
        }
        Ok(())
    }

    fn set_attributes(&mut self, id: MemberId, attributes: Attributes) {
        self.edit(id, |member| {
            member.name = attributes.name;
            member.client_urls = attributes.client_urls;
        });
    }

    /// Checks a committed change by the rules that all members apply.
    fn validate(&self, change: &MemberChange) -> Result<(), ErrorKind> {
        let id = change.id();
        if self.is_removed(id) {
            return Err(ErrorKind::MemberNotFound);
        }

        let known = self.members.get(&id);
        match change {
            MemberChange::Add(_) if known.is_some() => Err(ErrorKind::MemberExist),
            MemberChange::Add(member) => {
                self.urls_are_free(id, &member.peer_urls)?;
                let learners = self.members().filter(|member| member.is_learner).count();
                if member.is_learner && learners >= self.learners_max {
                    Err(ErrorKind::TooManyLearners)
                } else {
                    Ok(())
                }
            }
            _ if known.is_none() => Err(ErrorKind::MemberNotFound),
            MemberChange::Promote(_) if known.is_some_and(|member| !member.is_learner) => {
                Err(ErrorKind::MemberNotLearner)
            }
            MemberChange::Update { peer_urls, .. } => self.urls_are_free(id, peer_urls),
            // A group without voters could never commit another change, and raft refuses such a
            // configuration.
            MemberChange::Remove(_) if self.voters().all(|member| member.id == id) => {
                Err(ErrorKind::NotEnoughStarted)
            }
            MemberChange::Promote(_) | MemberChange::Remove(_) => Ok(()),
        }
    }

    fn urls_are_free(&self, id: MemberId, urls: &[String]) -> Result<(), ErrorKind> {
        let taken = |url| self.members().any(|member| member.id != id && member.peer_urls.contains(url));
        if urls.iter().any(taken) { Err(ErrorKind::PeerURLExist) } else { Ok(()) }
    }

    /// Writes the rows of a member that has just changed, or was removed.
    fn store(&self, head: &mut Head, id: MemberId) {
        let key = id.to_string();
        match self.members.get(&id) {
            Some(member) => head.table_put(Table::Members, key.as_bytes(), member.to_row().as_bytes()),
            None => {
                head.table_delete(Table::Members, key.as_bytes());
                head.table_put(Table::MembersRemoved, key.as_bytes(), REMOVED);
            }
        }
    }

    fn edit(&mut self, id: MemberId, edit: impl FnOnce(&mut Member)) {
        if let Some(member) = self.members.get_mut(&id) {
            edit(member);
        }
    }

    /// Checks that the members and learners here are those of the raft group.
    pub fn check(&self, conf_state: &raftpb::ConfState) -> Result<(), String> {
        let ids = |learners: bool| -> BTreeSet<u64> {
            self.members().filter(|member| member.is_learner == learners).map(|member| member.id.0).collect()
        };
        let raft_learners = conf_state.learners.iter().chain(&conf_state.learners_next);
        let raft = (conf_state.voters.iter().copied().collect(), raft_learners.copied().collect());
        if (ids(false), ids(true)) == raft {
            Ok(())
        } else {
            Err(format!("members {:x?} differ from the raft configuration {raft:x?}", self.members))
        }
    }
}

/// Computes the members from a raft snapshot and the log alone, as etcd up to 3.5 does at each start.
impl Membership {
    /// The members as a raft snapshot lists them.
    pub fn of_snapshot(members: Vec<Member>, removed: Vec<MemberId>) -> Self {
        Membership {
            members: members.into_iter().map(|member| (member.id, member)).collect(),
            removed: removed.into_iter().collect(),
            learners_max: usize::MAX,
        }
    }

    /// Repeats a change of the log, unless the cluster has refused it. The caller has to leave out additions
    /// that were refused for the number of learners, whose limit is not in the log.
    pub fn replay_change(&mut self, change: &MemberChange) {
        let _refused = self.change(change);
    }

    /// Repeats an entry, if it publishes a member's name and client URLs.
    pub fn replay_publication(&mut self, entry: &raftpb::Entry) {
        if let Some((id, attributes)) = publication(entry) {
            self.set_attributes(id, attributes);
        }
    }
}

/// The rules of `--strict-reconfig-check`, which apply before a change is proposed: after the change, the
/// started members have to form a quorum.
impl Membership {
    /// Checks whether a voter may be added. A cluster with a single, started voter may always add a second,
    /// because that is how a restored cluster grows again.
    pub fn may_add_voter(&self) -> Result<(), ErrorKind> {
        let (voters, started) = self.count_voters(None);
        if started == 1 && voters == 1 {
            return Ok(());
        }
        enough_started(started, voters + 1)
    }

    /// Checks whether member `id` may be removed. A learner can always be removed.
    pub fn may_remove(&self, id: MemberId) -> Result<(), ErrorKind> {
        if self.get(id).is_some_and(|member| member.is_learner) {
            return Ok(());
        }
        let (voters, started) = self.count_voters(Some(id));
        enough_started(started, voters)
    }

    /// Checks whether a learner may be promoted. The learner is assumed to be started.
    pub fn may_promote(&self) -> Result<(), ErrorKind> {
        let (voters, started) = self.count_voters(None);
        enough_started(started + 1, voters + 1)
    }

    /// Returns the number of voters, and of those that have started, not counting the member `without`.
    fn count_voters(&self, without: Option<MemberId>) -> (usize, usize) {
        let voters = || self.voters().filter(|member| Some(member.id) != without);
        (voters().count(), voters().filter(|member| member.is_started()).count())
    }
}

fn enough_started(started: usize, voters: usize) -> Result<(), ErrorKind> {
    if started >= types::quorum(voters) { Ok(()) } else { Err(ErrorKind::NotEnoughStarted) }
}

/// Computes a member's id from its initial `peer_urls`. For the members of a new cluster, `token` is the
/// cluster's token. For a member that is added later, `token` is empty, and the `time`, in any unit, makes
/// the id unique even if an earlier member had the same URLs.
pub fn member_id(peer_urls: &[String], token: &str, time: Option<u64>) -> MemberId {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    let time = time.map(|time| time.to_string()).unwrap_or_default();
    MemberId(sha1_head(&[&urls.concat(), token, &time].concat().into_bytes()))
}

/// The id of a cluster that begins with these members.
pub fn cluster_id(members: impl IntoIterator<Item = MemberId>) -> ClusterId {
    let ids: BTreeSet<MemberId> = members.into_iter().collect();
    let bytes: Vec<u8> = ids.iter().flat_map(|id| id.0.to_be_bytes()).collect();
    ClusterId(sha1_head(&bytes))
}

/// The first entries of a new cluster's log, which are identical on all its members: one addition per member,
/// ordered by id, as if committed in term 1.
pub fn bootstrap_entries(members: &[Member]) -> Vec<raftpb::Entry> {
    let by_id: BTreeMap<MemberId, &Member> = members.iter().map(|member| (member.id, member)).collect();
    let entry = |(index, member): (u64, &Member)| {
        let change = raftpb::ConfChange {
            id: 0,
            r#type: raftpb::ConfChangeType::ConfChangeAddNode as i32,
            node_id: member.id.0,
            context: Some(Bytes::from(to_go_json(member))),
        };
        raftpb::Entry {
            term: 1,
            index,
            r#type: raftpb::EntryType::EntryConfChange as i32,
            data: Some(Bytes::from(change.encode_to_vec())),
        }
    };
    (1..).zip(by_id.into_values()).map(entry).collect()
}

/// The first eight bytes of the SHA-1 hash, as a big-endian number.
fn sha1_head(bytes: &[u8]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = <[u8; 20]>::from(Sha1::digest(bytes));
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

fn parse_row_key(table: Table, key: &Bytes) -> Result<MemberId, RestoreError> {
    let hex = std::str::from_utf8(key).map_err(|error| RestoreError::new(table, key, error))?;
    let id = u64::from_str_radix(hex, 16).map_err(|error| RestoreError::new(table, key, error))?;
    Ok(MemberId(id))
}

/// Serializes a member ID as a number, as Go does.
pub mod id_as_number {
    use super::*;

    pub fn serialize<S: serde::Serializer>(id: &MemberId, to: S) -> Result<S::Ok, S::Error> {
        id.0.serialize(to)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<MemberId, D::Error> {
        u64::deserialize(from).map(MemberId)
    }
}

/// Go writes an absent list as `null`.
fn null_as_empty<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}
