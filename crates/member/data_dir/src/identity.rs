//! Derives from an open data directory the identity of its lineage, and whether peers must confirm its member
//! ID.

use cluster_policy::id_check::{
    DirectoryFacts, LocalData, Participation, Place, UnconfirmedMember, UnfinishedBootstrap, Witnesses,
};
use cluster_policy::lineage::{self, BootstrapRecord, IdentityTracker, Lineage, LineageIdentity, Origin};
use consensus::Restored;
use mvcc::Digest;
use proto::storepb::Commit;
use state_machine::{Member, Membership};
use types::{Index, MemberId, Revision};

use crate::{LineageFiles, StorageError, bootstrap_member_count, members_after};

/// The data and the flags with which a member starts.
pub struct Start<'a> {
    pub id: MemberId,
    /// The log, before raft appends to it.
    pub restored: &'a Restored,
    pub membership: &'a Membership,
    /// The last entry that the store, and so `membership`, contains.
    pub applied: Index,
    pub revision: i64,
    /// The number of keys, XOR the [`restored_digest`].
    pub keys: i64,
    /// The lineage identity of the cluster that this member joined, if it started without data.
    pub joined: Option<LineageIdentity>,
    /// `--force-new-cluster`.
    pub is_forced: bool,
    /// Compares the flags with the members that the directory lists.
    pub place_among: &'a dyn Fn(&[Member]) -> Place,
}

pub struct Identity {
    pub tracker: IdentityTracker,
    /// Whether this member is the only bootstrap member of an unfinished bootstrap.
    pub bootstraps_alone: bool,
    /// Set if a peer must confirm the member's ID before the member takes part in raft.
    pub unconfirmed: Option<UnconfirmedMember>,
}

/// Determines the identity, and brings the lineage's files up to date. `describe` describes the member as if
/// it had not taken part in raft yet.
pub fn determine(
    files: &LineageFiles,
    start: &Start<'_>,
    describe: &dyn Fn(LocalData) -> UnconfirmedMember,
) -> Result<Identity, StorageError> {
    // A member that joins takes its cluster's identity. It is saved first, because the facts read it back.
    if let Some(lineage) = start.joined.and_then(LineageIdentity::lineage) {
        files.save(&lineage).map_err(StorageError::Lineage)?;
    }

    let facts = LineageFacts { start, stored: files.of_store(), recorded: files.bootstrap_record() };
    let lineage = facts.identity();

    // After an election, the log no longer shows that the member is bootstrapping. The record tells that to
    // the next start.
    let record = facts.bootstrap_record();
    if facts.stored.is_none() {
        files.save_bootstrap_record(record.clone()).map_err(StorageError::Lineage)?;
    }

    let (directory, place) = facts.directory();
    let unconfirmed = directory.unconfirmed_data().map(|local| UnconfirmedMember {
        place,
        progress: facts.progress(),
        witnesses: record.as_ref().map(|it| it.witnesses.clone()).unwrap_or_default(),
        ..describe(local)
    });

    let began_empty = lineage.is_bootstrapping() || start.restored.entries.is_empty() && start.applied == 0;
    Ok(Identity {
        tracker: IdentityTracker::new(lineage, began_empty),
        bootstraps_alone: record.is_some_and(|it| it.member_count == 1),
        unconfirmed,
    })
}

/// Returns a non-negative digest of all that can change without a new revision, such as users, leases and
/// compactions. It is 0 for a backup that has nothing but keys.
pub fn restored_digest(tables: &store::Tables, commit: &Commit) -> i64 {
    // The archive's digest has that of the tables as a summand, so an XOR could cancel it.
    let of_archive = state_transfer::restored_digest(tables);
    let of_tables = of_archive.wrapping_add(state_transfer::digest_tables(tables).cast_signed()) & i64::MAX;

    // The compaction that belongs to a bump follows from the revision.
    let is_of_bump = mvcc::bump_row(tables).is_some_and(|row| row.main == commit.compact_revision);
    let compacted = (commit.compact_revision > 0 && !is_of_bump).then_some(commit.compact_revision);
    let of_compaction = Digest::of(compacted.map(i64::cast_unsigned)).finish() >> 1;
    of_tables ^ of_compaction.cast_signed()
}

struct LineageFacts<'a> {
    start: &'a Start<'a>,
    /// The lineage identity that is saved with the store.
    stored: Option<Lineage>,
    /// The record of an earlier process that was bootstrapping from this data directory.
    recorded: Option<BootstrapRecord>,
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
        let (origin, member_count) =
            match (self.stored, bootstrap_member_count(self.start.restored), self.start.joined) {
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
        if self.start.restored.snapshot.index == 0 && self.start.revision <= Revision::FIRST {
            Origin::Nothing
        } else {
            Origin::Backup { revision: self.start.revision, keys: self.start.keys }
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
        let own = self.start.membership.get(self.start.id);
        self.start.restored.snapshot.index == snapshot_index
            && self.start.revision <= revision
            && own.is_none_or(|own| own.client_urls.is_empty())
    }

    fn directory(&self) -> (DirectoryFacts, Place) {
        let first_log = bootstrap_member_count(self.start.restored)
            .map(|member_count| UnfinishedBootstrap { origin: self.origin(), member_count });
        let recorded = self
            .bootstrap_record()
            .map(|record| UnfinishedBootstrap { origin: record.origin, member_count: record.member_count });

        // After a crash, changes of the members may be in the log but not yet in the store. If the store
        // lacks even this member, its addition counts whether or not it is known to be committed.
        let entries = &self.start.restored.entries;
        let position = |index| entries.partition_point(|entry| entry.index <= index);
        let committed = self.start.restored.hard_state.commit.max(self.start.applied);
        let unapplied = match self.start.membership.get(self.start.id) {
            Some(_) => &entries[position(self.start.applied)..position(committed)],
            None => &entries[..],
        };
        let members = members_after(self.start.membership.members().cloned().collect(), unapplied);
        let directory = DirectoryFacts {
            is_forced: self.start.is_forced,
            bootstrap: first_log.or(recorded),
            member_count: members.len(),
            has_other_urls: true,
        };

        // The comparison may wait for a name server, so it is skipped if its result would not matter.
        let matters = directory.unconfirmed_data().is_some();
        let place = if matters { (self.start.place_among)(&members) } else { Place::AsRecorded };
        (DirectoryFacts { has_other_urls: place != Place::AsRecorded, ..directory }, place)
    }

    fn progress(&self) -> Participation {
        if self.start.joined.is_some()
            || bootstrap_member_count(self.start.restored).is_some()
            || self.bootstrap_record().is_none()
        {
            return Participation::None;
        }
        let proposed =
            self.start.restored.entries.iter().find_map(|entry| lineage::of_entry(entry.data.clone()?));
        proposed.map_or(Participation::MayHaveVoted, |lineage| Participation::Proposed(lineage.id))
    }
}

#[cfg(test)]
mod tests {
    use mvcc::Table;
    use state_machine::membership::bootstrap_entries;

    use super::*;

    #[test]
    fn copy_of_another_member_is_checked_although_a_crash_has_left_the_store_empty() {
        let url = |id: u64| format!("http://127.0.0.1:{id}");
        let member = |id| Member { id: MemberId(id), peer_urls: vec![url(id)], ..Member::default() };
        let mut restored =
            Restored { entries: bootstrap_entries(&[1, 2, 3].map(member)), ..Restored::default() };
        restored.hard_state.term = 2;

        for (at, expected) in [(1, None), (2, Some(LocalData::Used))] {
            let start = Start {
                id: MemberId(1),
                restored: &restored,
                membership: &Membership::default(),
                applied: 0,
                revision: Revision::FIRST,
                keys: 0,
                joined: None,
                is_forced: false,
                place_among: &|members| Place::of(MemberId(1), "", members, |it| it.peer_urls == [url(at)]),
            };
            let facts = LineageFacts { start: &start, stored: None, recorded: None };
            assert_eq!(facts.directory().0.unconfirmed_data(), expected);
        }
    }

    #[test]
    fn restored_digest_tells_backups_with_the_same_keys_apart() {
        let digest = |table, row: &'static [u8], compact_revision| {
            let value = Revision::new(1000, 0).to_bolt_key().to_vec();
            let tables = [(table, [(row.into(), value.into())].into())].into();
            restored_digest(&tables, &Commit { compact_revision, ..Commit::default() })
        };
        assert_eq!(digest(Table::Members, b"1", -1), 0);
        assert_eq!(digest(Table::Meta, mvcc::BUMP_ROW, 1000), 0);

        let mut others = [
            digest(Table::AuthUsers, b"alice", -1),
            digest(Table::AuthUsers, b"bob", -1),
            digest(Table::Members, b"1", 1000),
            digest(Table::Meta, mvcc::BUMP_ROW, 1001),
        ];
        others.sort_unstable();
        assert!(others[0] > 0 && others.is_sorted_by(|left, right| left < right), "{others:?}");
    }
}
