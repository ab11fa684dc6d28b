//! Converts the data directory of an etcd member, up to release 3.7.
//!
//! ```text
//!   member/wal, member/snap/*.snap      stay as they are: the formats are the same
//!   member/snap/db                      is converted to member/kv, then renamed to db.imported
//! ```
//!
//! The directory `kv` is created atomically. Log entries after the database's applied index are applied as
//! after any start.

use std::collections::BTreeSet;
use std::sync::Arc;

use disk::Disk;
use proto::raftpb::{ConfState, Entry, Snapshot};
use snapshot_db::{LogPosition, v2store};
use state_machine::{MemberChange, Membership};
use store::Tables;
use types::MemberId;

use crate::survey::is_of_restore;
use crate::{DataDir, StorageError, metadata_of, raft_group, record_of};

/// Creates the store from etcd's database. `snapshot` and `entries` are the raft log, which must continue
/// from the database's applied index, and have the data of all publications of members.
pub(crate) fn import(
    disk: &Arc<dyn Disk>,
    dir: &DataDir,
    snapshot: &Snapshot,
    entries: &[Entry],
) -> Result<(), StorageError> {
    let started = metadata_of(snapshot);
    let db = dir.database();
    let found = snapshot_db::log_position(&**disk, &db)?;
    let index = found.index.unwrap_or_default();
    let upto = entries.partition_point(|entry| entry.index <= index);
    let term = entries[..upto].last().map_or(started.term, |entry| entry.term);

    let tables = snapshot_db::tables(&**disk, &db)?;
    let in_snapshot = v2store::membership(snapshot.data.as_deref().unwrap_or_default());
    let before = started.conf_state.unwrap_or_default();
    let changes: Vec<_> = raft_group::changes(&entries[..upto]).collect();
    let stuck = stuck_learners(&before, &in_snapshot, &changes, found.conf_state.as_ref());
    let position = LogPosition {
        index: Some(index),
        term: Some(term),
        conf_state: Some(raft_group::replay(&before, &changes, &tables, &stuck)),
        logged: replay_members(in_snapshot, &entries[..upto], &tables),
        is_restored: is_of_restore(&record_of(snapshot)),
    };

    tracing::info!(path = %db.display(), "importing etcd's database");
    let commit = snapshot_db::import(disk, &db, &dir.store(), &position)?;
    tracing::info!(
        "current-revision" = commit.revision,
        "applied-index" = commit.applied_index,
        "imported the database"
    );
    Ok(())
}

/// Returns the members as etcd up to 3.5 lists them after `entries`.
fn replay_members(mut members: Membership, entries: &[Entry], tables: &Tables) -> Membership {
    for entry in entries {
        members.replay_publication(entry);
        for change in raft_group::changes(std::slice::from_ref(entry)) {
            // An addition that left no row was refused.
            if !matches!(change, MemberChange::Add(_)) || raft_group::has_row(tables, change.id()) {
                members.replay_change(&change);
            }
        }
    }
    members
}

/// Returns the learners that etcd has wrongly listed as voters since an update of their peer URLs, as
/// releases before 3.5.31 and 3.6.12 do. etcd refused to promote them, but those entries are still in the
/// log.
///
/// The log does not show whether an affected release applied it. The group `saved` in the database does.
fn stuck_learners(
    before: &ConfState,
    in_snapshot: &Membership,
    changes: &[MemberChange],
    saved: Option<&ConfState>,
) -> BTreeSet<MemberId> {
    let was_updated = |id: &MemberId| {
        let is_listed_as_voter = in_snapshot.get(*id).is_some_and(|member| !member.is_learner);
        let is_update = |change: &MemberChange| matches!(change, MemberChange::Update { .. });
        let mut before_promotion = changes
            .iter()
            .filter(|change| change.id() == *id)
            .take_while(|change| !matches!(change, MemberChange::Promote(_)));
        (before.learners.contains(&id.0) && is_listed_as_voter) || before_promotion.any(is_update)
    };
    saved.iter().flat_map(|group| &group.learners).copied().map(MemberId).filter(was_updated).collect()
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::Request;
    use proto::raftpb::EntryType;
    use state_machine::Member;

    use super::*;

    fn member(id: u64, url: &str) -> Member {
        Member { id: MemberId(id), peer_urls: vec![url.to_owned()], ..Member::default() }
    }

    fn update(id: u64, url: &str) -> MemberChange {
        MemberChange::Update { id: MemberId(id), peer_urls: vec![url.to_owned()] }
    }

    fn entry_of(change: MemberChange) -> Entry {
        let data = Some(change.to_conf_change(1).encode_to_vec().into());
        Entry { r#type: EntryType::EntryConfChange.into(), data, ..Entry::default() }
    }

    /// The entry with which etcd up to 3.5 publishes a member.
    fn publication(id: u64, name: &str) -> Entry {
        let request = Request {
            id: Some(1),
            method: Some("PUT".into()),
            path: Some(format!("/0/members/{id:x}/attributes").into()),
            val: Some(format!(r#"{{"name":"{name}","clientURLs":["http://{name}"]}}"#).into()),
            ..Request::default()
        };
        Entry { data: Some(request.encode_to_vec().into()), ..Entry::default() }
    }

    #[test]
    fn import_takes_names_and_urls_from_the_log_without_its_refused_changes() {
        let entries = [
            entry_of(MemberChange::Add(member(2, "b"))),
            publication(2, "two"),
            entry_of(MemberChange::Add(member(3, "c"))),
            entry_of(update(2, "moved")),
            // These are refused: there are too many learners, and the URL is taken.
            entry_of(MemberChange::Add(Member { is_learner: true, ..member(4, "d") })),
            entry_of(update(2, "c")),
            entry_of(update(1, "d")),
            entry_of(MemberChange::Remove(MemberId(3))),
        ];
        let rows = |ids: &[&'static str]| ids.iter().map(|id| ((*id).into(), "".into())).collect();
        let tables = Tables::from([
            (mvcc::Table::Members, rows(&["1", "2"])),
            (mvcc::Table::MembersRemoved, rows(&["3"])),
        ]);

        let members =
            replay_members(Membership::of_snapshot(vec![member(1, "a")], vec![]), &entries, &tables);
        let two = Member { name: "two".into(), client_urls: vec!["http://two".into()], ..member(2, "moved") };
        assert_eq!(members.members().collect::<Vec<_>>(), [&member(1, "d"), &two]);
        assert!(members.is_removed(MemberId(3)));
    }

    #[test]
    fn learner_is_stuck_only_after_an_update_and_if_etcd_saved_it_as_one() {
        let group = |learners: &[u64]| ConfState { learners: learners.to_vec(), ..ConfState::default() };
        let promote = || MemberChange::Promote(MemberId(2));
        let is_stuck = |is_listed_as_learner, changes: &[MemberChange], saved: &[u64]| {
            let listed = vec![Member { is_learner: is_listed_as_learner, ..member(2, "b") }];
            let in_snapshot = Membership::of_snapshot(listed, vec![]);
            !stuck_learners(&group(&[2]), &in_snapshot, changes, Some(&group(saved))).is_empty()
        };

        assert!(is_stuck(true, &[update(2, "moved"), promote()], &[2]));
        assert!(is_stuck(false, &[promote()], &[2]), "updated before the snapshot");
        assert!(!is_stuck(true, &[update(2, "moved"), promote()], &[]), "a later release");
        assert!(!is_stuck(true, &[promote(), update(2, "moved")], &[2]), "saved while replaying the log");
    }
}
