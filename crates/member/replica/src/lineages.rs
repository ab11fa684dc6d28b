//! Tracks the lineage (descent from one bootstrap or restore) of this member and of its peers.
//! [`cluster_policy::lineage`] has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_policy::lineage::{Lineage, LineageIdentity, Summary};
use cluster_policy::meeting::Reaction;
use data_dir::LineageFiles;
use http::HeaderValue;
use lease::Lessor;
use mvcc::Mvcc;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::Notify;
use types::{MemberId, Revision};

use crate::shared_status::SharedStatus;
use cluster_policy::id_check::{Confirmers, Witnesses};

/// A member of another lineage counts as in contact for this long after its last request or response. A
/// running member sends several per second.
const MEETING_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of remembered peers. When it is exceeded, the peer that has been silent longest is
/// forgotten.
const CONTACTS_MAX: usize = 64;

pub struct Lineages {
    sources: LineageSources,
    state: Mutex<State>,
    /// Held while the identity or the witnesses are stored, because both are written to the same file.
    storing: Mutex<()>,
    called: Notify,
    entry_applied: Notify,
}

/// The components from which the summary of this member's lineage is built.
pub struct LineageSources {
    pub files: LineageFiles,
    pub status: Arc<SharedStatus>,
    pub mvcc: Arc<Mvcc>,
    pub lessor: Arc<Mutex<Lessor>>,
    /// Whether this process began with a log in which this member is the only bootstrap member.
    pub bootstraps_alone: bool,
    /// Whether this process began with a log that has at most the entries that add the bootstrap members.
    pub began_empty: bool,
}

struct State {
    identity: LineageIdentity,
    /// The number of applied entries that propose a lineage, plus the number of installed snapshots, which
    /// may cover such entries.
    entries: u64,
    /// See [`LineageIdentity::after_entry`].
    has_queried: bool,
    /// Peers with this member's cluster ID. `of_other_clusters` has those with another cluster ID. A member
    /// ID can be in both maps.
    contacts: Contacts,
    of_other_clusters: Contacts,
    /// The last request that each peer has addressed to this member's ID. Not all requests name an addressee.
    addressed: BTreeMap<MemberId, Call>,
    /// Members whose data proved to be of another lineage, although the lineage identities do not show a
    /// difference.
    refused: BTreeSet<MemberId>,
    /// The peers that have confirmed this member's ID.
    confirmers: Confirmers,
    /// The lineages that an operator has declared obsolete, by [`Contact::lineage_key`].
    dismissed: BTreeSet<u64>,
    meetings: Vec<LineageConflict>,
    /// The conflicts with [rivals](cluster_policy::rivals).
    rivals: Vec<LineageConflict>,
    has_asked_rivals: bool,
}

struct Call {
    at: Instant,
    /// `None` for a Unix socket.
    from: Option<IpAddr>,
}

type Contacts = BTreeMap<MemberId, Contact>;

/// A peer, as described by its last request or response.
#[derive(Clone, Debug)]
pub struct Contact {
    pub id: MemberId,
    pub urls: Vec<String>,
    /// `None` for etcd members, which send no summary of their lineage.
    pub summary: Option<Summary>,
    pub is_of_other_cluster: bool,
    at: Instant,
}

impl Contact {
    /// `header` is the value of [`peer::LINEAGE_HEADER`].
    pub fn new(id: MemberId, urls: Vec<String>, header: Option<&HeaderValue>) -> Self {
        Contact { id, urls, summary: parse(header), is_of_other_cluster: false, at: Instant::now() }
    }

    /// Returns the ID of the contact's lineage. Lineages without an identity can't be distinguished, so all
    /// of them have 0.
    fn lineage_key(&self) -> u64 {
        let lineage = self.summary.and_then(|summary| summary.identity.lineage());
        lineage.map_or(0, |lineage| lineage.id)
    }
}

/// A contact with a member that has another lineage.
#[derive(Clone, Debug)]
pub struct LineageConflict {
    pub other: Contact,
    pub reaction: Reaction,
    /// Why the other member gave no report when it was called at the URLs that it advertises.
    pub call_back_error: Option<String>,
    /// What the operator can do. It has no addresses.
    pub cure: String,
}

impl Lineages {
    pub fn new(identity: LineageIdentity, sources: LineageSources) -> Self {
        let state = State {
            identity,
            entries: 0,
            has_queried: false,
            contacts: BTreeMap::new(),
            refused: BTreeSet::new(),
            confirmers: Confirmers::default(),
            of_other_clusters: BTreeMap::new(),
            addressed: BTreeMap::new(),
            dismissed: sources.files.dismissed(),
            meetings: Vec::new(),
            rivals: Vec::new(),
            has_asked_rivals: false,
        };
        Lineages {
            sources,
            state: Mutex::new(state),
            storing: Mutex::default(),
            called: Notify::new(),
            entry_applied: Notify::new(),
        }
    }

    pub fn identity(&self) -> LineageIdentity {
        self.state.lock().identity
    }

    /// Whether this member is bootstrapping a cluster of one, and has not served clients yet.
    pub fn is_bootstrapping_alone(&self) -> bool {
        self.sources.bootstraps_alone && self.identity().is_bootstrapping()
    }

    /// Whether this member is the only voter. Only such a member can be sure that it has applied every
    /// membership change.
    pub fn is_alone(&self) -> bool {
        self.is_bootstrapping_alone() || self.sources.status.raft().lone_leader
    }

    /// Returns the peers that have confirmed this member's ID. Drop the guard before calling another method
    /// of `self`, which would deadlock.
    pub fn confirmers(&self) -> MappedMutexGuard<'_, Confirmers> {
        MutexGuard::map(self.state.lock(), |state| &mut state.confirmers)
    }

    /// Changes the stored witnesses, if this member is still bootstrapping with others. After a failure the
    /// member goes on, because only a restart during the bootstrap needs them.
    pub async fn store_witnesses(self: &Arc<Self>, change: impl FnOnce(&mut Witnesses) + Send + 'static) {
        if self.sources.bootstraps_alone || !self.identity().is_bootstrapping() {
            return;
        }

        let lineages = self.clone();
        let stored = tasks::run_blocking(move || {
            let _storing = lineages.storing.lock();
            let files = &lineages.sources.files;

            // The identity may have replaced the record meanwhile.
            let Some(mut record) = files.bootstrap_record() else { return Ok(()) };
            change(&mut record.witnesses);
            files.save_bootstrap_record(Some(record))
        });
        if let Ok(Err(error)) = stored.await {
            tracing::warn!(%error, "cannot store who has confirmed this member's ID");
        }
    }

    /// Records that `from` sent a raft message, and returns whether to accept it.
    ///
    /// Until lineage identities can be compared, a bootstrapping member accepts messages only from peers that
    /// have confirmed its ID. The member may have lost its data, and been confirmed only by peers that lost
    /// theirs too.
    pub fn accepts_message(&self, from: MemberId) -> bool {
        let mut state = self.state.lock();

        // Drop messages from a refused leader too. Its heartbeats would keep the followers from electing a
        // new leader. Its streams stay open, so only these messages show that it is still in contact.
        if state.refused.contains(&from) {
            if let Some(contact) = state.contacts.get_mut(&from) {
                contact.at = Instant::now();
            }
            self.called.notify_one();
            return false;
        }

        !state.identity.is_bootstrapping() || state.confirmers.receive_message(from)
    }

    /// Like [`accepts_message`](Self::accepts_message), for a proposal that `from` forwards to its leader.
    ///
    /// A provisional confirmation is enough, because a proposal gains its sender neither a vote nor an
    /// acknowledgement. Raft does not repeat it, so an etcd member whose publication was dropped would serve
    /// only after its request timeout.
    pub fn accepts_proposal(&self, from: MemberId) -> bool {
        self.accepts_message(from) || !self.has_refused(from) && self.confirmers().contains(from)
    }

    pub fn summary(&self) -> Summary {
        let identity = self.identity();
        let sources = &self.sources;

        // Read this flag before the revision, users and leases. A write that is applied in between then shows
        // in at least one of them.
        let has_unapplied_write = sources.status.has_unapplied_write();
        let revision = sources.mvcc.current();
        Summary {
            identity,
            revision,
            keys: sources.status.live_keys(),
            is_written: has_unapplied_write
                || revision > Revision::FIRST
                || sources.status.auth().revision() > auth::Auth::default().revision()
                || !sources.lessor.lock().is_empty(),
        }
    }

    /// The value of [`peer::LINEAGE_HEADER`].
    pub fn header(&self) -> Option<HeaderValue> {
        HeaderValue::try_from(serde_json::to_string(&self.summary()).ok()?).ok()
    }

    /// Whether this value of [`peer::LINEAGE_HEADER`] comes from another lineage.
    pub fn is_other(&self, header: Option<&HeaderValue>) -> bool {
        parse(header).is_some_and(|other| other.identity.differs_from(self.identity()))
    }

    /// Whether this value of [`peer::LINEAGE_HEADER`] shows the same identity as this member has.
    pub fn is_same(&self, header: Option<&HeaderValue>) -> bool {
        let own = self.identity().lineage();
        let other = parse(header).and_then(|other| other.identity.lineage());
        own.zip(other).is_some_and(|(own, other)| own.id == other.id)
    }

    /// Handles a log entry that proposes `lineage`. If the entry sets this member's lineage identity, the
    /// effect and the result are those of [`adopt`](Self::adopt).
    pub(crate) fn apply_entry(&self, lineage: Lineage) -> Vec<MemberId> {
        let others = self.update(|state| {
            state.entries += 1;
            self.complete_from_leader(state.identity.after_entry(lineage, state.has_queried), state)
        });
        self.entry_applied.notify_one();
        others
    }

    /// Call this before installing a snapshot from the leader. Returns the members that now prove to be of
    /// another lineage, like [`adopt`](Self::adopt).
    pub(crate) fn skip_entries(&self) -> Vec<MemberId> {
        self.update(|state| {
            state.entries += 1;
            state.has_queried = false;
            self.complete_from_leader(state.identity.after_snapshot(), state)
        })
    }

    /// Returns the leader's lineage identity if `identity` is unknown and this member started without data.
    /// Otherwise returns `identity`.
    ///
    /// Without this, the member would hold the leader's data with no identity until it can query its peers,
    /// and could pass that data to another lineage.
    fn complete_from_leader(&self, identity: LineageIdentity, state: &State) -> LineageIdentity {
        let leader = self.sources.status.raft().leader;
        match leader.and_then(|id| state.contacts.get(&id)?.summary?.identity.lineage()) {
            Some(lineage) if identity == LineageIdentity::Unknown && self.sources.began_empty => {
                LineageIdentity::Known(lineage)
            }
            _ => identity,
        }
    }

    /// Adopts the peers' `lineage` if this member has none, and waits until it is stored. Returns the members
    /// that now prove to be of another lineage. The caller must close their connections.
    pub fn adopt(&self, lineage: Lineage) -> Vec<MemberId> {
        self.update(|state| LineageIdentity::Known(state.identity.lineage().unwrap_or(lineage)))
    }

    /// Marks the start of a query for the other members' identities. Pass the result to
    /// [`found_none`](Self::found_none).
    pub fn begin_query(&self) -> u64 {
        self.state.lock().entries
    }

    /// Records that no peer in the query had a lineage identity. Returns whether this member may propose one.
    /// It may not if an entry proposing an identity was applied during the query, because a peer may have
    /// adopted that identity.
    pub fn found_none(&self, began: u64) -> bool {
        let mut state = self.state.lock();
        let is_current = state.entries == began;
        state.has_queried |= is_current;
        is_current
    }

    /// Waits until an entry with a lineage is applied.
    pub async fn wait_for_entry(&self) {
        self.entry_applied.notified().await;
    }

    fn update(&self, change: impl FnOnce(&mut State) -> LineageIdentity) -> Vec<MemberId> {
        let mut state = self.state.lock();
        let identity = change(&mut state);
        if state.identity == identity {
            return Vec::new();
        }
        state.identity = identity;

        let others = state
            .contacts
            .values()
            .filter(|contact| contact.summary.is_some_and(|other| other.identity.differs_from(identity)))
            .map(|contact| contact.id)
            .collect();

        // Every raft message needs the lock, so it is not held while the files are synced.
        drop(state);
        if let Some(lineage) = identity.lineage() {
            let id = format!("{:016x}", lineage.id);
            let _storing = self.storing.lock();
            match self.sources.files.save(&lineage) {
                Ok(()) => tracing::info!("history-id" = id, "stored the identity of the cluster's history"),
                Err(error) => tracing::warn!(
                    "history-id" = id,
                    %error,
                    "cannot store the identity of the cluster's history; the next start asks the other \
                     members for it"
                ),
            }
        }
        others
    }

    /// Records a peer's request or response. Returns `false` if the peer is known to be of another lineage.
    pub fn admit(&self, id: MemberId, urls: Vec<String>, header: Option<&HeaderValue>) -> bool {
        // A server without data that proposes its own replacement sends neither URLs nor a lineage.
        if urls.is_empty() && header.is_none() {
            return true;
        }
        let contact = Contact::new(id, urls, header);
        let has_other_lineage = self.has_other_lineage(&contact);
        remember(&mut self.state.lock().contacts, contact);
        if has_other_lineage {
            self.called.notify_one();
        }
        !has_other_lineage
    }

    /// Records a request from a member with another cluster ID. The cluster ID is computed from the bootstrap
    /// members, so a cluster that has grown also differs in it from its own restored backup.
    pub(crate) fn record_other_cluster(&self, mut contact: Contact) {
        contact.is_of_other_cluster = true;
        remember(&mut self.state.lock().of_other_clusters, contact);
        self.called.notify_one();
    }

    pub(crate) fn record_addressed_by(&self, id: MemberId, from: Option<IpAddr>) {
        let addressed = &mut self.state.lock().addressed;
        addressed.retain(|other, call| *other != id && call.at.elapsed() < MEETING_TIMEOUT);
        if addressed.len() < CONTACTS_MAX {
            addressed.insert(id, Call { at: Instant::now(), from });
        }
    }

    /// Whether peer `id` has recently addressed a request to this member's ID.
    pub fn is_addressed_by(&self, id: MemberId) -> bool {
        self.state.lock().addressed.get(&id).is_some_and(|call| call.at.elapsed() < MEETING_TIMEOUT)
    }

    /// The address from which peer `id` has last called this member's ID. Unlike the URLs that a peer
    /// advertises, it does not depend on the peer's flags.
    pub fn address_of(&self, id: MemberId) -> Option<IpAddr> {
        self.state.lock().addressed.get(&id)?.from
    }

    /// Treats member `id` as being of another lineage until this process ends.
    pub fn refuse(&self, id: MemberId) {
        let mut state = self.state.lock();
        if state.contacts.contains_key(&id) && state.refused.len() < CONTACTS_MAX {
            state.refused.insert(id);
        }
    }

    /// Whether [`refuse`](Self::refuse) was called for member `id`.
    pub fn has_refused(&self, id: MemberId) -> bool {
        self.state.lock().refused.contains(&id)
    }

    /// Whether the data of member `id` must be compared with this member's, because their identities do not
    /// prove a common lineage. Returns `false` for members that can't compare data, such as etcd members.
    pub(crate) fn needs_comparison(&self, id: MemberId) -> bool {
        let state = self.state.lock();
        state
            .contacts
            .get(&id)
            .and_then(|contact| contact.summary)
            .is_some_and(|other| state.identity.lineage().is_none() || other.identity != state.identity)
    }

    /// Whether this member is the only voter, and `id` has never been a member of its cluster.
    pub fn is_stranger(&self, id: MemberId) -> bool {
        self.is_alone() && {
            let membership = &self.sources.status.replicated().membership;
            membership.get(id).is_none() && !membership.is_removed(id)
        }
    }

    fn has_other_lineage(&self, contact: &Contact) -> bool {
        self.is_stranger(contact.id)
            || self.has_refused(contact.id)
            || contact.is_of_other_cluster
            || contact.summary.is_some_and(|other| other.identity.differs_from(self.identity()))
    }

    /// Returns the members of other lineages that were recently in contact, except those whose lineage an
    /// operator has dismissed.
    pub fn callers(&self) -> Vec<Contact> {
        let state = self.state.lock();
        let all = state.contacts.values().chain(state.of_other_clusters.values());
        let mut callers: Vec<Contact> = all
            .filter(|it| it.at.elapsed() < MEETING_TIMEOUT && !state.dismissed.contains(&it.lineage_key()))
            .cloned()
            .collect();
        drop(state);
        callers.retain(|contact| self.has_other_lineage(contact));
        callers
    }

    /// Waits until a member with another lineage has been refused.
    pub async fn wait_for_caller(&self) {
        self.called.notified().await;
    }

    /// Returns the rivals and the [`callers`](Self::callers) that this member has to react to, as of the last
    /// check.
    pub fn meetings(&self) -> Vec<LineageConflict> {
        let state = self.state.lock();
        state.rivals.iter().chain(&state.meetings).cloned().collect()
    }

    pub fn set_meetings(&self, meetings: Vec<LineageConflict>) {
        self.state.lock().meetings = meetings;
    }

    pub fn rivals(&self) -> Vec<LineageConflict> {
        self.state.lock().rivals.clone()
    }

    pub fn set_rivals(&self, rivals: Vec<LineageConflict>) {
        if !rivals.is_empty() {
            self.called.notify_one();
        }
        self.state.lock().rivals = rivals;
    }

    /// Whether this member has finished looking for rivals before it serves.
    pub fn has_asked_rivals(&self) -> bool {
        self.state.lock().has_asked_rivals
    }

    pub fn set_rivals_asked(&self) {
        self.state.lock().has_asked_rivals = true;
    }

    /// The IDs of the lineages that an operator has declared obsolete.
    pub fn dismissed(&self) -> BTreeSet<u64> {
        self.state.lock().dismissed.clone()
    }

    /// Records durably that the other lineages in `meetings()` are obsolete. Returns the IDs of the members
    /// in those meetings.
    pub fn dismiss(&self) -> std::io::Result<Vec<MemberId>> {
        let meetings = self.meetings();
        let mut dismissed = self.dismissed();
        dismissed.extend(meetings.iter().map(|meeting| meeting.other.lineage_key()));
        self.sources.files.save_dismissed(&dismissed)?;
        self.state.lock().dismissed.extend(dismissed);
        Ok(Vec::from_iter(BTreeSet::from_iter(meetings.iter().map(|meeting| meeting.other.id))))
    }
}

fn remember(contacts: &mut Contacts, contact: Contact) {
    contacts.insert(contact.id, contact);
    if contacts.len() > CONTACTS_MAX
        && let Some(silent) = contacts.values().min_by_key(|it| it.at).map(|it| it.id)
    {
        contacts.remove(&silent);
    }
}

fn parse(header: Option<&HeaderValue>) -> Option<Summary> {
    serde_json::from_slice(header?.as_bytes()).ok()
}
