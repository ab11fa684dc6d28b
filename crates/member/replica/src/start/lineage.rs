//! The second phase of a start: derives from the member's data the identity of its lineage, and whether peers
//! must confirm its member ID.

use std::sync::Arc;

use cluster_policy::id_check::{
    DirectoryFacts, LocalData, Participation, Place, UnconfirmedMember, UnfinishedBootstrap, Witnesses,
};
use cluster_policy::lineage::{self, BootstrapRecord, Lineage, LineageIdentity, Origin};
use consensus::Restored;
use data_dir::{LineageFiles, StorageError, bootstrap_member_count, members_after};
use initial_cluster::{has_peer_urls, listens_for};
use settings::Config;
use state_machine::{Member, Membership};
use types::{ClusterId, Index, MemberId, Revision};

use super::data::SharedData;
use super::error::StartError;
use super::options::StartOptions;
use crate::lineages::{self, Lineages};

/// Returns the lineage tracker. Also returns a description of this member if a peer must confirm its ID
/// before it takes part in raft.
pub(crate) fn determine(
    config: &Config,
    options: &StartOptions,
    data: &SharedData,
    membership: &Membership,
) -> Result<(Arc<Lineages>, Option<UnconfirmedMember>), StartError> {
    let SharedData { disk, dir, restored, commit, status, mvcc, lessor, .. } = data;
    let files = LineageFiles::new(disk.clone(), dir);

    // A member that joins takes its cluster's identity. It is saved first, because the facts read it back.
    let joined = options.bootstrap.as_ref().map(|it| it.lineage);
    if let Some(lineage) = joined.and_then(LineageIdentity::lineage) {
        files.save(&lineage).map_err(StorageError::Lineage)?;
    }

    let facts = LineageFacts {
        id: data.id,
        restored,
        membership,
        applied: commit.applied_index,
        revision: commit.revision,
        keys: data.keys ^ data.restored_digest,
        stored: files.of_store(),
        recorded: files.bootstrap_record(),
        joined,
    };
    let lineage = facts.identity();

    // After an election, the log no longer shows that the member is bootstrapping. The record tells that to
    // the next start.
    let record = facts.bootstrap_record();
    if facts.stored.is_none() {
        files.save_bootstrap_record(record.clone()).map_err(StorageError::Lineage)?;
    }

    let (directory, place) = facts.directory(config);
    let unconfirmed = directory.unconfirmed_data().map(|local| UnconfirmedMember {
        place,
        progress: facts.progress(),
        witnesses: record.as_ref().map(|it| it.witnesses.clone()).unwrap_or_default(),
        ..unconfirmed_member(config, data.id, data.cluster_id, local)
    });

    let sources = lineages::LineageSources {
        files,
        status: status.clone(),
        mvcc: mvcc.clone(),
        lessor: lessor.clone(),
        bootstraps_alone: record.is_some_and(|it| it.member_count == 1),
        began_empty: lineage.is_bootstrapping() || restored.entries.is_empty() && commit.applied_index == 0,
    };
    Ok((Arc::new(Lineages::new(lineage, sources)), unconfirmed))
}

/// Describes this member for the ID check by its peers, assuming that the member has not taken part in raft
/// yet.
pub fn unconfirmed_member(
    config: &Config,
    id: MemberId,
    cluster_id: ClusterId,
    data: LocalData,
) -> UnconfirmedMember {
    UnconfirmedMember::new(id, cluster_id, &config.name, config.peer_urls(), data)
}

/// Compares the flags with the `members` that the data directory of member `id` lists. This may resolve host
/// names.
pub fn place_of(config: &Config, id: MemberId, members: &[Member]) -> Place {
    Place::of(id, &config.name, members, |member| starts_at_urls_of(config, id, member))
}

/// Whether the flags of member `id` place it at the peer URLs of `member`.
///
/// Without `--initial-advertise-peer-urls`, `--listen-peer-urls` decides. If that flag is omitted too, its
/// default is compared only with the URLs of member `id` itself. A default that matches another member's URLs
/// does not show that the operator meant that member.
pub fn starts_at_urls_of(config: &Config, id: MemberId, member: &Member) -> bool {
    if config.given.initial_advertise_peer_urls {
        return has_peer_urls(member, &config.initial_advertise_peer_urls);
    }
    (member.id == id || config.given.listen_peer_urls) && listens_for(&config.listen_peer_urls, member)
}

struct LineageFacts<'a> {
    pub id: MemberId,
    restored: &'a Restored,
    membership: &'a Membership,
    /// The last entry that the store, and so `membership`, contains.
    applied: Index,
    pub revision: i64,
    pub keys: i64,
    /// The lineage identity that is saved with the store.
    stored: Option<Lineage>,
    /// The record of an earlier process that was bootstrapping from this data directory.
    recorded: Option<BootstrapRecord>,
    /// The lineage identity of the cluster that this member joined, if it started without data.
    joined: Option<LineageIdentity>,
}

impl LineageFacts<'_> {
    fn identity(&self) -> LineageIdentity {
        match (self.stored, self.bootstrap_record()) {
            (Some(lineage), _) => LineageIdentity::Known(lineage),
            (None, Some(record)) => LineageIdentity::Bootstrapping(record.origin),
            (None, None) => LineageIdentity::Unknown,
        }
    }

    /// Returns the bootstrap that this member is taking part in. Returns `None` if the lineage already has an
    /// identity, or may have one that this member missed.
    fn bootstrap_record(&self) -> Option<BootstrapRecord> {
        let (origin, member_count) = match (self.stored, bootstrap_member_count(self.restored), self.joined) {
            (Some(_), ..) => return None,
            (None, Some(member_count), _) => (self.origin(), member_count),
            (None, None, Some(LineageIdentity::Bootstrapping(origin))) => (origin, 0),
            (None, None, Some(_)) => return None,
            (None, None, None) => return self.recorded.clone().filter(|it| self.is_unfinished(it)),
        };

        // This log has taken no part in raft, so any stored witnesses may be those of another log.
        Some(BootstrapRecord { origin, member_count, witnesses: Witnesses::default() })
    }

    /// Returns whether the cluster starts empty or from a backup. The log must have only the entries that add
    /// the bootstrap members. A snapshot after those entries shows that `etcdutl snapshot restore` wrote the
    /// log.
    fn origin(&self) -> Origin {
        if self.restored.snapshot.index == 0 && self.revision <= Revision::FIRST {
            Origin::Nothing
        } else {
            Origin::Backup { revision: self.revision, keys: self.keys }
        }
    }

    /// Whether the bootstrap in `record` is still in progress. A later snapshot ends it, because the snapshot
    /// may cover the entry with the lineage identity. So do writes and this member's published URLs, which
    /// show that etcd members or an older release have served this lineage.
    fn is_unfinished(&self, record: &BootstrapRecord) -> bool {
        let (snapshot_index, revision) = match record.origin {
            Origin::Backup { revision, .. } => (record.member_count, revision),
            Origin::Nothing | Origin::Earlier => (0, Revision::FIRST),
        };
        let own = self.membership.get(self.id);
        self.restored.snapshot.index == snapshot_index
            && self.revision <= revision
            && own.is_none_or(|own| own.client_urls.is_empty())
    }

    fn directory(&self, config: &Config) -> (DirectoryFacts, Place) {
        let first_log = bootstrap_member_count(self.restored)
            .map(|member_count| UnfinishedBootstrap { origin: self.origin(), member_count });
        let recorded = self
            .bootstrap_record()
            .map(|record| UnfinishedBootstrap { origin: record.origin, member_count: record.member_count });

        // After a crash, changes of the members may be in the log but not yet in the store. If the store
        // lacks even this member, its addition counts whether or not it is known to be committed.
        let entries = &self.restored.entries;
        let position = |index| entries.partition_point(|entry| entry.index <= index);
        let committed = self.restored.hard_state.commit.max(self.applied);
        let unapplied = match self.membership.get(self.id) {
            Some(_) => &entries[position(self.applied)..position(committed)],
            None => &entries[..],
        };
        let members = members_after(self.membership.members().cloned().collect(), unapplied);
        let directory = DirectoryFacts {
            is_forced: config.force_new_cluster,
            bootstrap: first_log.or(recorded),
            member_count: members.len(),
            has_other_urls: true,
        };

        // The comparison may wait for a name server, so it is skipped if its result would not matter.
        let matters = directory.unconfirmed_data().is_some();
        let place = if matters { place_of(config, self.id, &members) } else { Place::AsRecorded };
        (DirectoryFacts { has_other_urls: place != Place::AsRecorded, ..directory }, place)
    }

    fn progress(&self) -> Participation {
        if self.joined.is_some()
            || bootstrap_member_count(self.restored).is_some()
            || self.bootstrap_record().is_none()
        {
            return Participation::None;
        }
        let proposed = self.restored.entries.iter().find_map(|entry| lineage::of_entry(entry.data.clone()?));
        proposed.map_or(Participation::MayHaveVoted, |lineage| Participation::Proposed(lineage.id))
    }
}

#[cfg(test)]
mod tests {
    use settings::{GivenFlags, Url};
    use state_machine::membership::bootstrap_entries;

    use super::*;

    #[test]
    fn place_depends_only_on_flags_that_were_given() {
        let url = |port: u64| format!("http://127.0.0.1:{port}");
        let members =
            [2380, 2, 3].map(|id| Member { id: MemberId(id), peer_urls: vec![url(id)], ..Member::default() });
        for (advertised, listened, expected) in [
            (Some(2), None, Place::AsRecorded),
            (Some(2380), Some(2), Place::OfOtherMember(url(2))),
            (Some(4), Some(2), Place::Moved),
            (None, Some(2), Place::AsRecorded),
            // The directory may be a copy, so these must still be checked.
            (None, Some(3), Place::OfOtherMember(url(2))),
            (None, Some(2380), Place::OfOtherMember(url(2))),
            (None, Some(4), Place::Moved),
            (None, None, Place::Moved),
        ] {
            let urls = |port: Option<u64>| vec![Url::parse(&url(port.unwrap_or(2380))).unwrap()];
            let config = Config {
                initial_advertise_peer_urls: urls(advertised),
                listen_peer_urls: urls(listened),
                given: GivenFlags {
                    initial_advertise_peer_urls: advertised.is_some(),
                    listen_peer_urls: listened.is_some(),
                    initial_cluster: false,
                },
                ..Config::default()
            };
            assert_eq!(place_of(&config, MemberId(2), &members), expected, "{advertised:?} {listened:?}");
        }
    }

    #[test]
    fn copy_of_another_member_is_checked_although_a_crash_has_left_the_store_empty() {
        let url = |id: u64| format!("http://127.0.0.1:{id}");
        let member = |id| Member { id: MemberId(id), peer_urls: vec![url(id)], ..Member::default() };
        let mut restored =
            Restored { entries: bootstrap_entries(&[1, 2, 3].map(member)), ..Restored::default() };
        restored.hard_state.term = 2;
        let facts = LineageFacts {
            id: MemberId(1),
            restored: &restored,
            membership: &Membership::default(),
            applied: 0,
            revision: Revision::FIRST,
            keys: 0,
            stored: None,
            recorded: None,
            joined: None,
        };
        let at = |id| Config {
            initial_advertise_peer_urls: vec![Url::parse(&url(id)).unwrap()],
            given: GivenFlags { initial_advertise_peer_urls: true, ..GivenFlags::default() },
            ..Config::default()
        };
        assert_eq!(facts.directory(&at(1)).0.unconfirmed_data(), None);
        assert_eq!(facts.directory(&at(2)).0.unconfirmed_data(), Some(LocalData::Used));
    }
}
