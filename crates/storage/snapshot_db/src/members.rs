//! Corrects the member tables of an imported database to match the member list that etcd served.
//!
//! etcd up to 3.5 builds that list from its raft snapshot and log. The buckets are a copy, and often wrong:
//!
//! * 3.5.1 to 3.5.19 never change an existing row, so it lacks the published name and client URLs, a new peer
//!   URL, and a promotion. Later releases leave such a row until its member changes again.
//! * A restore by 3.4 leaves the members and the removed members of the former cluster, and adds no new ones.
//! * `--force-new-cluster` before 3.5.25 may leave members that it has removed.
//!
//! From 3.6 on, etcd builds the list from the buckets. The learner flag must still come from the raft group:
//! before 3.6.12, an update of a learner's peer URLs clears that flag in its row. A row may also still lack
//! the name and the client URLs that 3.5 has not stored.

use bytes::Bytes;
use mvcc::Table;
use proto::raftpb::ConfState;
use state_machine::{Member, REMOVED};
use store::Tables;
use types::MemberId;

use crate::import::{LogPosition, STORAGE_VERSION};

/// Makes the tables agree with the raft `group` and, up to etcd 3.5, with the logged members. The error
/// names a member, and what is wrong with it.
pub(crate) fn correct(
    tables: &mut Tables,
    group: &ConfState,
    position: &LogPosition,
) -> Result<(), (MemberId, &'static str)> {
    let logged = &position.logged;
    let has_version = tables.get(&Table::Meta).is_some_and(|it| it.contains_key(STORAGE_VERSION.as_bytes()));
    let is_copy = !has_version || position.is_restored;
    let ids = || group.voters.iter().chain(&group.learners).copied().map(MemberId);
    let key = |id: MemberId| Bytes::from(id.to_string());

    let rows = tables.entry(Table::Members).or_default();
    for id in ids() {
        let stored = rows.get(&key(id)).and_then(|row| serde_json::from_slice::<Member>(row).ok());
        let Some(listed) = logged.get(id).filter(|_| is_copy).or(stored.as_ref()) else {
            // Without logged members there is no `.snap` file yet, and the log will add this one. A row that
            // is invalid, or that a reliable bucket lacks, is reported when the state is loaded.
            if is_copy && !rows.contains_key(&key(id)) && logged.members().next().is_some() {
                return Err((id, "no data about this member of the raft group"));
            }
            continue;
        };

        let is_learner = group.learners.contains(&id.0);
        // This flag is a Keelson extension, which only the row stores.
        let promote_when_ready = is_learner && stored.as_ref().is_some_and(|it| it.promote_when_ready);
        let mut member = Member { is_learner, promote_when_ready, ..listed.clone() };
        if let Some(published) = logged.get(id)
            && member.client_urls.is_empty()
            && !published.client_urls.is_empty()
        {
            member.name.clone_from(&published.name);
            member.client_urls.clone_from(&published.client_urls);
        }
        if stored.as_ref() != Some(&member) {
            rows.insert(key(id), member.to_row().into());
        }
    }

    if is_copy {
        rows.retain(|row_key, _| ids().any(|id| key(id) == row_key));
        let removed = tables.entry(Table::MembersRemoved).or_default();
        removed.extend(logged.removed().map(|id| (key(id), Bytes::from_static(REMOVED))));
        removed.retain(|row_key, _| ids().all(|id| key(id) != row_key));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use state_machine::Membership;

    use super::*;

    fn logged(members: Vec<Member>, removed: Vec<MemberId>) -> LogPosition {
        LogPosition { logged: Membership::of_snapshot(members, removed), ..LogPosition::default() }
    }

    fn added(id: u64) -> Member {
        Member { id: MemberId(id), peer_urls: vec![format!("http://old{id}")], ..Member::default() }
    }

    fn started(id: u64) -> Member {
        Member {
            peer_urls: vec![format!("http://new{id}")],
            name: format!("m{id}"),
            client_urls: vec![format!("http://client{id}")],
            ..added(id)
        }
    }

    fn learner(member: Member) -> Member {
        Member { is_learner: true, ..member }
    }

    fn tables(version: Option<&'static str>, members: &[Member], removed: &[u64]) -> Tables {
        let members = members.iter().map(|it| (it.id.to_string().into(), it.to_row().into()));
        let removed = removed.iter().map(|id| (format!("{id:x}").into(), Bytes::from_static(REMOVED)));
        let version = version.map(|version| (STORAGE_VERSION.into(), version.into()));
        Tables::from([
            (Table::Meta, version.into_iter().collect()),
            (Table::Members, members.collect()),
            (Table::MembersRemoved, removed.collect()),
        ])
    }

    fn group() -> ConfState {
        ConfState { voters: vec![1, 2], learners: vec![3], ..ConfState::default() }
    }

    #[test]
    fn members_of_3_5_are_those_of_the_snapshot_and_the_log() {
        let listed = [started(1), started(2), learner(started(3))];
        let logged = logged(listed.to_vec(), vec![MemberId(8)]);

        let mut stale = tables(None, &[learner(added(1)), added(3), added(8)], &[2, 9]);
        correct(&mut stale, &group(), &logged).unwrap();
        assert_eq!(stale, tables(None, &listed, &[8, 9]));
    }

    #[test]
    fn members_of_3_6_are_those_of_the_bucket_with_the_roles_of_raft() {
        let logged = logged(vec![added(1), added(2), added(3)], vec![MemberId(8)]);
        let mut updated = tables(Some("3.6.0"), &[started(1), started(2), started(3)], &[]);
        correct(&mut updated, &group(), &logged).unwrap();
        assert_eq!(updated, tables(Some("3.6.0"), &[started(1), started(2), learner(started(3))], &[]));
    }

    #[test]
    fn members_of_3_6_get_the_publication_that_their_rows_lack() {
        let logged = logged(vec![started(1), started(2), learner(added(3))], vec![]);
        let mut upgraded = tables(Some("3.6.0"), &[added(1), started(2), learner(added(3))], &[]);
        correct(&mut upgraded, &group(), &logged).unwrap();
        let first = Member { peer_urls: added(1).peer_urls, ..started(1) };
        assert_eq!(upgraded, tables(Some("3.6.0"), &[first, started(2), learner(added(3))], &[]));
    }

    #[test]
    fn members_keep_a_pending_promotion_that_no_snapshot_lists() {
        let logged = logged(vec![started(1), started(2), learner(started(3))], vec![]);
        let listed = [started(1), started(2), Member { promote_when_ready: true, ..learner(started(3)) }];
        let mut sent = tables(None, &listed, &[]);
        correct(&mut sent, &group(), &logged).unwrap();
        assert_eq!(sent, tables(None, &listed, &[]));
    }
}
