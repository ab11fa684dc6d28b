//! The identity of a lineage, and what a member does when it meets another one.
//!
//! Cluster and member IDs follow from flags, and raft compares logs only by index and term. So neither can tell a
//! cluster from one that was founded again, or from its restored backup. `docs/formats/lineage.md` has the design.
//!
//! The identity is not part of the replicated state, because Go members would neither keep nor send it.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use serde::{Deserialize, Serialize};
use types::Arena;

use state_machine::Proposable;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// A random number.
    pub id: u64,
    /// Seconds since 1970, by the clock of the member that drew the ID.
    pub founded_secs: u64,
    pub origin: Origin,
}

/// The state with which a lineage began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Nothing,
    Backup {
        revision: i64,
        keys: i64,
    },
    /// The lineage is older than its identity.
    Earlier,
}

/// The record of a member that is [`Identity::Founding`]. After its first election, the log no longer shows that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founding {
    pub origin: Origin,
    /// The number of founders in its first log. It is 0 if the member has joined others that were founding.
    pub founders: u64,
}

/// The identity of a member's lineage, as far as the member knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Identity {
    /// The member may have missed the entry with the identity, or there is none.
    #[default]
    Unknown,
    /// The member has applied its lineage from the beginning, and no entry had an identity yet.
    Founding(Origin),
    Known(Lineage),
}

impl Identity {
    /// The identity after a log entry with this lineage is applied. `has_asked`: this member has found that no other
    /// has an identity, and has applied no such entry since it began to ask.
    ///
    /// A log can have several of these entries. Any other member can't tell which one counts, and has to ask.
    pub fn after_entry(self, lineage: Lineage, has_asked: bool) -> Identity {
        match self {
            Identity::Founding(_) => Identity::Known(lineage),
            Identity::Unknown if has_asked && lineage.origin == Origin::Earlier => Identity::Known(lineage),
            Identity::Unknown | Identity::Known(_) => self,
        }
    }

    /// The identity after a snapshot has replaced entries that this member never saw.
    pub fn after_snapshot(self) -> Identity {
        match self {
            Identity::Founding(_) => Identity::Unknown,
            Identity::Unknown | Identity::Known(_) => self,
        }
    }

    /// Whether members with these identities certainly have different lineages.
    pub fn differs_from(self, other: Identity) -> bool {
        match (self.lineage(), other.lineage()) {
            (Some(own), Some(other)) => own.id != other.id,
            _ => self
                .origin()
                .zip(other.origin())
                .is_some_and(|(own, other)| own != other),
        }
    }

    pub fn is_founding(self) -> bool {
        matches!(self, Identity::Founding(_))
    }

    pub fn lineage(self) -> Option<Lineage> {
        match self {
            Identity::Known(lineage) => Some(lineage),
            Identity::Unknown | Identity::Founding(_) => None,
        }
    }

    pub fn origin(self) -> Option<Origin> {
        match self {
            Identity::Unknown => None,
            Identity::Founding(origin) | Identity::Known(Lineage { origin, .. }) => Some(origin),
        }
    }
}

/// The description of a lineage that a member sends to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub identity: Identity,
    pub revision: i64,
    pub keys: i64,
    /// Whether it began with a backup, or has had a key, a lease or a change of users.
    pub is_written: bool,
    /// When the backup was restored, in seconds since 1970. It counts while the lineage has no identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_secs: Option<u64>,
}

/// The reaction of a member to a peer with a different lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    Continue,
    /// Refuse writes and linearizable reads.
    Halt,
    /// Give up the own lineage, and join the other.
    Yield,
}

impl Summary {
    /// The reaction to another lineage. `other` is `None` for a member in Go or of an older release.
    ///
    /// Only a lineage that began empty can have been founded by mistake: a restore is an operator's order. Of two
    /// lineages, at most one gives way.
    pub fn reaction(&self, other: Option<&Summary>) -> Reaction {
        let (own, theirs) = (
            self.identity,
            other.map_or(Identity::Unknown, |other| other.identity),
        );
        if own.lineage().is_some() && own == theirs {
            // The other member is a stranger because this one has an old copy of the membership.
            return Reaction::Halt;
        }
        let is_other_written = other.is_none_or(|other| other.is_written);
        let is_other_older = other.is_none_or(|other| other.age_key() < self.age_key());
        match own.origin() {
            Some(Origin::Nothing) if !self.is_written && (is_other_written || is_other_older) => {
                Reaction::Yield
            }
            Some(Origin::Nothing) if is_other_written && is_other_older => Reaction::Halt,
            _ => Reaction::Continue,
        }
    }

    /// The reaction of the only voter to a caller that is not among its members. If both lineages are older than their
    /// identities, these prove nothing, and this member probably has an old copy of the membership.
    pub fn reaction_to_stranger(&self, other: Option<&Summary>) -> Reaction {
        let is_earlier = |it: &Summary| matches!(it.identity.origin(), None | Some(Origin::Earlier));
        match is_earlier(self) && other.is_none_or(is_earlier) {
            true => Reaction::Halt,
            false => self.reaction(other),
        }
    }

    /// The reaction to a lineage with another cluster ID, which is deliberate, as with a new token. The exception is a
    /// single voter beside a restored backup: it may be the first member of a cluster that had grown, whose flags list only
    /// itself. If the backup has a higher revision, it is not a backup of this lineage, whichever is older.
    pub fn reaction_to_other_cluster(&self, other: Option<&Summary>, is_alone: bool) -> Reaction {
        match other.and_then(|other| other.identity.origin()) {
            Some(Origin::Backup { revision, .. }) if is_alone => match self.reaction(other) {
                Reaction::Continue
                    if self.identity.origin() == Some(Origin::Nothing) && self.revision < revision =>
                {
                    Reaction::Halt
                }
                reaction => reaction,
            },
            _ => Reaction::Continue,
        }
    }

    /// Sorts the oldest lineage first.
    fn age_key(&self) -> (u64, u64) {
        match self.identity {
            Identity::Known(lineage) if lineage.origin != Origin::Earlier => {
                (lineage.founded_secs, lineage.id)
            }
            Identity::Known(_) | Identity::Unknown => (0, 0),
            Identity::Founding(_) => (self.restored_secs.unwrap_or(u64::MAX), u64::MAX),
        }
    }
}

/// The identity on which these members agree, for one that does not know it. `None` if none knows it, or they differ.
pub fn agreed(identities: impl IntoIterator<Item = Identity>) -> Option<Lineage> {
    let mut known = identities.into_iter().filter_map(Identity::lineage);
    let first = known.next()?;
    known.all(|other| other == first).then_some(first)
}

/// The identity of a member without data that joins members with these identities. If they are all still founding their
/// lineage, it is one of the founders.
pub fn inherited(identities: impl IntoIterator<Item = Identity>) -> Identity {
    let identities: Vec<Identity> = identities.into_iter().collect();
    match (agreed(identities.iter().copied()), identities.first()) {
        (Some(lineage), _) => Identity::Known(lineage),
        (None, Some(first)) if identities.iter().all(|other| other == first) => *first,
        (None, _) => Identity::Unknown,
    }
}

/// A request that publishes a member, and perhaps proposes an identity for its lineage.
pub struct Publication {
    pub request: InternalRaftRequest,
    pub lineage: Option<Lineage>,
}

/// The part of an `InternalRaftRequest` that only Keelson reads. Protobuf reserves the field's number, so etcd will
/// never use it.
#[derive(Clone, PartialEq, Message)]
struct Extension {
    #[prost(bytes = "bytes", optional, tag = "19001")]
    lineage: Option<Bytes>,
}

impl Proposable for Publication {
    fn kind(&self) -> &'static str {
        self.request.kind()
    }

    fn adds_data(&self) -> bool {
        false
    }

    fn into_entry_data(self, header: RequestHeader, arena: &mut Arena) -> Bytes {
        let request = self.request.into_entry_data(header, arena);
        let lineage = self.lineage.and_then(|lineage| serde_json::to_vec(&lineage).ok());
        let extension = Extension {
            lineage: lineage.map(Bytes::from),
        };
        [&request[..], &extension.encode_to_vec()].concat().into()
    }
}

/// The lineage in the data of an entry that publishes a member.
pub fn of_entry(data: Bytes) -> Option<Lineage> {
    serde_json::from_slice(&Extension::decode(data).ok()?.lineage?).ok()
}

#[cfg(test)]
mod tests {
    use proto::membershippb::ClusterMemberAttrSetRequest;

    use super::Identity::{Founding, Known, Unknown};
    use super::Origin::{Earlier, Nothing};
    use super::*;

    const BACKUP: Origin = Origin::Backup { revision: 9, keys: 3 };

    /// A lineage that was founded at the time `id`.
    fn lineage(id: u64, origin: Origin) -> Lineage {
        Lineage {
            id,
            founded_secs: id,
            origin,
        }
    }

    fn summary(identity: Identity, is_written: bool) -> Summary {
        Summary {
            identity,
            revision: 1,
            keys: 0,
            is_written,
            restored_secs: None,
        }
    }

    #[test]
    fn lineage_of_the_first_entry_counts() {
        let (first, second) = (lineage(1, Nothing), lineage(2, Nothing));
        assert_eq!(
            Founding(Nothing)
                .after_entry(first, true)
                .after_entry(second, true),
            Known(first)
        );
        assert_eq!(
            Founding(Nothing).after_snapshot().after_entry(second, true),
            Unknown
        );
        assert_eq!(Known(first).after_snapshot(), Known(first));
        let drawn_later = lineage(3, Earlier);
        assert_eq!(
            Unknown.after_entry(drawn_later, false),
            Unknown,
            "it may replay an old entry"
        );
        assert_eq!(Unknown.after_entry(drawn_later, true), Known(drawn_later));
        assert_eq!(Known(first).after_entry(drawn_later, true), Known(first));
    }

    #[test]
    fn lineages_differ_by_id_or_origin() {
        let other_backup = Origin::Backup { revision: 8, keys: 3 };
        for (one, other, differ) in [
            (Known(lineage(1, Nothing)), Known(lineage(1, Nothing)), false),
            (Known(lineage(1, Nothing)), Known(lineage(2, Nothing)), true),
            (Known(lineage(1, BACKUP)), Known(lineage(2, BACKUP)), true),
            (Known(lineage(1, Nothing)), Founding(Nothing), false),
            (Known(lineage(1, BACKUP)), Founding(Nothing), true),
            (Founding(BACKUP), Founding(BACKUP), false),
            (Founding(BACKUP), Founding(other_backup), true),
            (Known(lineage(1, BACKUP)), Unknown, false),
            (Founding(Nothing), Unknown, false),
        ] {
            assert_eq!(one.differs_from(other), differ, "{one:?} {other:?}");
            assert_eq!(other.differs_from(one), differ, "{other:?} {one:?}");
        }
    }

    #[test]
    fn lineage_that_was_founded_by_mistake_yields_or_halts() {
        let real = summary(Known(lineage(5, Nothing)), true);
        let again = |is_written| summary(Known(lineage(7, Nothing)), is_written);
        for other in [Some(&real), None] {
            assert_eq!(summary(Founding(Nothing), false).reaction(other), Reaction::Yield);
            assert_eq!(again(false).reaction(other), Reaction::Yield);
            assert_eq!(again(true).reaction(other), Reaction::Halt);
            let restored = summary(Known(lineage(7, BACKUP)), true);
            assert_eq!(restored.reaction(other), Reaction::Continue);
        }
        assert_eq!(real.reaction(Some(&again(true))), Reaction::Continue);
        assert_eq!(real.reaction(Some(&real)), Reaction::Halt, "an old copy");
    }

    #[test]
    fn lineage_halts_beside_a_backup_that_was_restored_before_its_founding() {
        let founded = summary(Known(lineage(7, Nothing)), true);
        for (restored_secs, expected) in [
            (Some(6), Reaction::Halt),
            (Some(7), Reaction::Continue),
            (None, Reaction::Continue),
        ] {
            let restored = Summary {
                restored_secs,
                ..summary(Founding(BACKUP), true)
            };
            assert_eq!(founded.reaction(Some(&restored)), expected, "{restored_secs:?}");
            assert_eq!(restored.reaction(Some(&founded)), Reaction::Continue);
        }
    }

    #[test]
    fn lineage_gives_way_to_another_cluster_only_if_it_is_alone_beside_a_backup_of_other_data() {
        let (restored, founded) = (
            summary(Founding(BACKUP), true),
            summary(Known(lineage(1, Nothing)), true),
        );
        let own = |revision| Summary {
            revision,
            ..summary(Known(lineage(7, Nothing)), revision > 1)
        };
        for (revision, other, is_alone, expected) in [
            (1, restored, true, Reaction::Yield),
            (8, restored, true, Reaction::Halt),
            (9, restored, true, Reaction::Continue),
            (1, restored, false, Reaction::Continue),
            (1, founded, true, Reaction::Continue),
        ] {
            let reaction = own(revision).reaction_to_other_cluster(Some(&other), is_alone);
            assert_eq!(reaction, expected, "{revision} {other:?} {is_alone}");
        }
    }

    #[test]
    fn lineage_from_before_identities_halts_beside_a_stranger_of_that_time() {
        let (own, restored) = (
            summary(Known(lineage(7, Earlier)), true),
            summary(Known(lineage(8, BACKUP)), true),
        );
        assert_eq!(own.reaction_to_stranger(None), Reaction::Halt);
        assert_eq!(
            own.reaction_to_stranger(Some(&summary(Unknown, true))),
            Reaction::Halt
        );
        assert_eq!(own.reaction_to_stranger(Some(&restored)), Reaction::Continue);
        assert_eq!(restored.reaction_to_stranger(None), Reaction::Continue);
    }

    #[test]
    fn at_most_one_of_two_lineages_gives_way_and_never_with_its_data() {
        let mut identities = vec![Unknown, Founding(Nothing), Founding(BACKUP)];
        let origins = [Nothing, BACKUP, Earlier, Nothing, BACKUP, Earlier];
        identities.extend((1..).zip(origins).map(|(id, origin)| Known(lineage(id, origin))));
        let all = || {
            identities
                .iter()
                .flat_map(|identity| [false, true].map(|written| summary(*identity, written)))
        };
        for (one, other) in all().flat_map(|one| all().map(move |other| (one, other))) {
            if one.identity.differs_from(other.identity) {
                let reactions = [one.reaction(Some(&other)), other.reaction(Some(&one))];
                assert!(reactions.contains(&Reaction::Continue), "{one:?} {other:?}");
                assert!(!(one.is_written && reactions[0] == Reaction::Yield), "{one:?}");
            }
        }
    }

    #[test]
    fn lineage_is_adopted_only_if_the_members_agree() {
        let (one, other) = (lineage(1, Nothing), lineage(2, Nothing));
        assert_eq!(agreed([Unknown, Known(one), Known(one)]), Some(one));
        assert_eq!(agreed([Known(one), Known(other)]), None);
        assert_eq!(agreed([Unknown, Founding(Nothing)]), None);
    }

    #[test]
    fn lineage_of_a_joining_member_is_that_of_the_others() {
        let (one, other) = (Known(lineage(1, Nothing)), Known(lineage(2, Nothing)));
        assert_eq!(inherited([Founding(Nothing), one]), one);
        assert_eq!(inherited([Founding(BACKUP), Founding(BACKUP)]), Founding(BACKUP));
        for unclear in [vec![], vec![one, other], vec![Founding(BACKUP), Unknown]] {
            assert_eq!(inherited(unclear), Unknown);
        }
    }

    #[test]
    fn lineage_in_an_entry_leaves_the_request_as_it_is() {
        let request = InternalRaftRequest {
            header: Some(RequestHeader::default()),
            cluster_member_attr_set: Some(ClusterMemberAttrSetRequest::default()),
            ..InternalRaftRequest::default()
        };
        for lineage in [None, Some(lineage(u64::MAX, BACKUP))] {
            let publication = Publication {
                request: request.clone(),
                lineage,
            };
            let data = publication.into_entry_data(RequestHeader::default(), &mut Arena::default());
            assert_eq!(InternalRaftRequest::decode(data.clone()), Ok(request.clone()));
            assert_eq!(of_entry(data), lineage);
        }
    }
}
