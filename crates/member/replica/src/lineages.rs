//! The lineage of this member, and those of the members that it is in contact with.
//! [`cluster_policy::lineage`] has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_policy::lineage::{Lineage, LineageIdentity, Summary};
use cluster_policy::meeting::Reaction;
use data_dir::LineageFiles;
use http::HeaderValue;
use lease::Lessor;
use metrics::Metrics;
use mvcc::Mvcc;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::Notify;
use types::{MemberId, Revision};

use crate::shared_status::SharedStatus;
use cluster_policy::id_check::Confirmers;

/// A meeting lasts this long after the last request or response. A running member sends several in a second.
const MEETING_TIMEOUT: Duration = Duration::from_secs(10);

/// At most this many contacts are remembered. Beyond that, the one that has been silent longest is forgotten.
const CONTACTS_MAX: usize = 64;

pub struct Lineages {
    sources: LineageSources,
    state: Mutex<State>,
    called: Notify,
    entry_applied: Notify,
}

/// The parts of a member that describe its lineage.
pub struct LineageSources {
    pub files: LineageFiles,
    pub status: Arc<SharedStatus>,
    pub mvcc: Arc<Mvcc>,
    pub lessor: Arc<Mutex<Lessor>>,
    pub metrics: Arc<Metrics>,
    /// Whether this process began with a log in which this member is the only bootstrap member.
    pub bootstraps_alone: bool,
    /// Whether this process began with a log that has at most the entries that add the bootstrap members.
    pub began_empty: bool,
}

struct State {
    identity: LineageIdentity,
    /// The number of applied entries with a lineage, plus the number of installed snapshots, which may stand
    /// for such entries.
    entries: u64,
    /// See [`LineageIdentity::after_entry`].
    has_queried: bool,
    /// The contacts with this cluster ID, and those with another. The same member ID can be in both.
    contacts: Contacts,
    of_other_clusters: Contacts,
    /// The members whose data has turned out to be of another lineage, although no identity shows that.
    refused: BTreeSet<MemberId>,
    /// The members that have confirmed the ID of this one.
    confirmers: Confirmers,
    /// The lineages that an operator has declared obsolete, by [`Contact::lineage_key`].
    dismissed: BTreeSet<u64>,
    meetings: Vec<Meeting>,
}

type Contacts = BTreeMap<MemberId, Contact>;

/// The last request or response of another member.
#[derive(Clone, Debug)]
pub struct Contact {
    pub id: MemberId,
    pub urls: Vec<String>,
    /// etcd members and older releases send no summary.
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
pub struct Meeting {
    pub other: Contact,
    pub reaction: Reaction,
    /// If this member is a sole voter, the ID under which the other cluster lists its peer URL.
    pub listed_id: Option<MemberId>,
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
            dismissed: sources.files.dismissed(),
            meetings: Vec::new(),
        };
        Lineages { sources, state: Mutex::new(state), called: Notify::new(), entry_applied: Notify::new() }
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

    /// Returns the members that have confirmed the ID of this one. The guard holds the lock, so calling
    /// another method while it exists would deadlock.
    pub fn confirmers(&self) -> MappedMutexGuard<'_, Confirmers> {
        MutexGuard::map(self.state.lock(), |state| &mut state.confirmers)
    }

    /// Records a raft message, and returns whether it is accepted. Until identities can be compared, a
    /// bootstrapping member accepts messages only from members that have confirmed its ID. It may have lost
    /// its data, and have been confirmed only by others that have lost theirs too.
    pub fn accepts_message(&self, from: MemberId) -> bool {
        let mut state = self.state.lock();
        // Messages from a refused leader are dropped too, or its heartbeats would keep the followers from
        // electing another.
        !state.refused.contains(&from)
            && (!state.identity.is_bootstrapping() || state.confirmers.receive_message(from))
    }

    pub fn summary(&self) -> Summary {
        let (identity, sources) = (self.identity(), &self.sources);
        // This is read before the state, so that a write that is applied in between shows in at least one of
        // the two.
        let has_unapplied_write = sources.status.has_unapplied_write();
        let revision = sources.mvcc.current();
        Summary {
            identity,
            revision,
            keys: sources.metrics.debugging_mvcc_keys_total.get(),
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

    /// Handles a log entry that proposes a lineage. If the entry counts, this acts and returns like
    /// [`adopt`](Self::adopt).
    pub(crate) fn apply_entry(&self, lineage: Lineage) -> Vec<MemberId> {
        let others = self.update(|state| {
            state.entries += 1;
            self.complete_from_leader(state.identity.after_entry(lineage, state.has_queried), state)
        });
        self.entry_applied.notify_one();
        others
    }

    /// Handles a snapshot from the leader, before it is installed. It returns the same as
    /// [`adopt`](Self::adopt).
    pub(crate) fn skip_entries(&self) -> Vec<MemberId> {
        self.update(|state| {
            (state.entries, state.has_queried) = (state.entries + 1, false);
            self.complete_from_leader(state.identity.after_snapshot(), state)
        })
    }

    /// Replaces an unknown identity by the leader's, if this member began without data. Otherwise it would
    /// hold the leader's data without an identity until it can query the others, and could pass that data to
    /// another lineage.
    fn complete_from_leader(&self, identity: LineageIdentity, state: &State) -> LineageIdentity {
        let leader = self.sources.status.raft().leader;
        match leader.and_then(|id| state.contacts.get(&id)?.summary?.identity.lineage()) {
            Some(lineage) if identity == LineageIdentity::Unknown && self.sources.began_empty => {
                LineageIdentity::Known(lineage)
            }
            _ => identity,
        }
    }

    /// Takes the identity that the other members have, and waits until it is stored. Returns the members that
    /// now turn out to be of another lineage. The caller has to close their connections.
    pub fn adopt(&self, lineage: Lineage) -> Vec<MemberId> {
        self.update(|state| LineageIdentity::Known(state.identity.lineage().unwrap_or(lineage)))
    }

    /// Marks the start of a query for the other members' identities. Pass the result to
    /// [`found_none`](Self::found_none).
    pub fn begin_query(&self) -> u64 {
        self.state.lock().entries
    }

    /// Records that the query has found no member with an identity. Returns whether this member may propose
    /// one. It may not if an entry with an identity was applied during the query, because another member may
    /// have taken that one.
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
        if std::mem::replace(&mut state.identity, identity) == identity {
            return Vec::new();
        }
        let others = state
            .contacts
            .values()
            .filter(|contact| contact.summary.is_some_and(|other| other.identity.differs_from(identity)))
            .map(|contact| contact.id)
            .collect();
        drop(state);
        if let Some(lineage) = identity.lineage() {
            let id = format!("{:016x}", lineage.id);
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

    /// Records a request or a response of another member. Returns whether it may have the same lineage.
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

    /// Records a request of a member with another cluster ID. That ID is computed from the bootstrap members,
    /// so it also differs between a cluster that has grown and its restored backup.
    pub(crate) fn record_other_cluster(&self, mut contact: Contact) {
        contact.is_of_other_cluster = true;
        remember(&mut self.state.lock().of_other_clusters, contact);
        self.called.notify_one();
    }

    /// Treats a member as one with another lineage until this process ends.
    pub fn refuse(&self, id: MemberId) {
        let mut state = self.state.lock();
        if state.contacts.contains_key(&id) && state.refused.len() < CONTACTS_MAX {
            state.refused.insert(id);
        }
    }

    /// Whether the data of member `id` must be compared with this one's, because their identities do not
    /// prove a common lineage. It is false for members that can't compare, such as etcd's.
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
        let is_refused = self.state.lock().refused.contains(&contact.id);
        self.is_stranger(contact.id)
            || is_refused
            || contact.is_of_other_cluster
            || contact.summary.is_some_and(|other| other.identity.differs_from(self.identity()))
    }

    /// The members of other lineages that this one is in contact with, except those that are dismissed.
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

    /// The [`callers`](Self::callers) that concern this member, as of the last check.
    pub fn meetings(&self) -> Vec<Meeting> {
        self.state.lock().meetings.clone()
    }

    pub fn set_meetings(&self, meetings: Vec<Meeting>) {
        self.state.lock().meetings = meetings;
    }

    /// Records durably that the lineages of the current meetings are obsolete. Returns their members.
    pub fn dismiss(&self) -> std::io::Result<Vec<MemberId>> {
        let (meetings, mut dismissed) = (self.meetings(), self.state.lock().dismissed.clone());
        dismissed.extend(meetings.iter().map(|meeting| meeting.other.lineage_key()));
        self.sources.files.save_dismissed(&dismissed)?;
        self.state.lock().dismissed.extend(dismissed);
        Ok(meetings.iter().map(|meeting| meeting.other.id).collect())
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
