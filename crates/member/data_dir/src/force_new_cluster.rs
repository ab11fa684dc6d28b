//! `--force-new-cluster`: turns one member into a cluster of its own, after all other members were lost.

use std::collections::BTreeSet;

use consensus::{ConfChangeError, Restored, apply_conf_change, change_of};
use prost::Message;
use proto::raftpb::{Entry, EntryType};
use state_machine::MemberChange;
use types::MemberId;

/// Removes all other members from the cluster, by new entries that count as committed from the start. Returns these
/// entries; they have to be written to the log together with the new hard state. The member ID and the cluster ID stay the
/// same.
///
/// `listed` are the members in the store. In a data directory of Go etcd, they can differ from the members
/// that raft knows. Members that are only in the store are removed by entries too. Entries can't remove
/// members that only raft knows, so these are removed from the conf state immediately.
pub fn remove_other_members(
    id: MemberId,
    restored: &mut Restored,
    mut listed: BTreeSet<MemberId>,
) -> Result<Vec<Entry>, ConfChangeError> {
    // The commit index on disk lags, so later entries may have been acknowledged too. The log is cut only before a
    // pending change of the members, which could remove this one.
    let known = restored.hard_state.commit.max(restored.applied);
    let later = restored.entries.iter().filter(|entry| entry.index > known);
    let kept = later.take_while(|entry| change_of(entry).is_none()).last();
    let committed = kept.map_or(known, |entry| entry.index);
    restored.entries.retain(|entry| entry.index <= committed);
    let term = restored
        .entries
        .last()
        .map_or(restored.snapshot.term, |entry| entry.term);
    restored.hard_state.term = restored.hard_state.term.max(term);

    let is_listed = |voter: &u64| *voter == id.0 || listed.contains(&MemberId(*voter));
    if restored.conf_state.voters.iter().any(is_listed) {
        restored.conf_state.voters.retain(is_listed);
        restored.conf_state.learners.retain(is_listed);
    }
    let mut conf = restored.conf_state.clone();
    for entry in restored
        .entries
        .iter()
        .filter(|entry| entry.index > restored.applied)
    {
        if let Some(Ok(change)) = change_of(entry) {
            conf = apply_conf_change(&conf, &change)?;
            for single in &change.changes {
                // The entry removes this member, or adds it to `conf`.
                listed.remove(&MemberId(single.node_id));
            }
        }
    }
    let promotion = conf.learners.contains(&id.0).then_some(MemberChange::Promote(id));
    let counted = conf.voters.iter().chain(&conf.learners);
    let mut others: BTreeSet<MemberId> = counted.map(|other| MemberId(*other)).chain(listed).collect();
    others.remove(&id);
    let removals = others.into_iter().map(MemberChange::Remove);
    let entries: Vec<Entry> = (committed + 1..)
        .zip(promotion.into_iter().chain(removals))
        .map(|(index, change)| Entry {
            term: restored.hard_state.term,
            index,
            r#type: EntryType::EntryConfChange as i32,
            data: Some(change.to_conf_change(0).encode_to_vec().into()),
        })
        .collect();
    restored.hard_state.commit = committed + entries.len() as u64;
    restored.entries.extend(entries.iter().cloned());
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use proto::raftpb::{ConfState, HardState};
    use state_machine::Member;
    use state_machine::membership::bootstrap_entries;

    use super::*;

    fn member(id: u64, url: &str) -> Member {
        Member {
            id: MemberId(id),
            peer_urls: vec![url.into()],
            ..Member::default()
        }
    }

    #[test]
    fn force_new_cluster_keeps_entries_up_to_a_pending_member_change_and_removes_others() {
        let members = [
            member(1, "http://a:1"),
            member(2, "http://b:1"),
            member(3, "http://c:1"),
        ];
        let mut entries = bootstrap_entries(&members);
        for index in 4..=6 {
            entries.push(Entry {
                term: 2,
                index,
                ..Entry::default()
            });
        }
        entries[5].r#type = EntryType::EntryConfChange as i32;
        entries[5].data = Some(
            MemberChange::Remove(MemberId(2))
                .to_conf_change(0)
                .encode_to_vec()
                .into(),
        );
        let mut restored = Restored {
            hard_state: HardState {
                term: 3,
                vote: 2,
                commit: 4,
            },
            entries,
            applied: 2,
            conf_state: ConfState {
                voters: vec![1, 2],
                ..ConfState::default()
            },
            ..Restored::default()
        };
        // Member 9 is in the store only.
        let listed = BTreeSet::from([1, 2, 9].map(MemberId));
        let added = remove_other_members(MemberId(2), &mut restored, listed.clone()).unwrap();
        let removed: Vec<_> = added
            .iter()
            .map(|entry| change_of(entry).unwrap().unwrap().changes[0].node_id)
            .collect();
        assert_eq!(removed, [1, 3, 9]);
        assert_eq!(added[0].index, 6, "in place of the pending change");
        assert_eq!(restored.hard_state.commit, 8);
        assert_eq!(restored.entries.len(), 8);
        // After a crash before anything was applied, the second call has nothing left to do.
        assert_eq!(
            remove_other_members(MemberId(2), &mut restored, listed).unwrap(),
            []
        );
    }

    #[test]
    fn force_new_cluster_drops_voters_missing_from_store() {
        let mut restored = Restored {
            conf_state: ConfState {
                voters: vec![1, 2, 3],
                ..ConfState::default()
            },
            ..Restored::default()
        };
        let listed = BTreeSet::from([1, 2].map(MemberId));
        let added = remove_other_members(MemberId(2), &mut restored, listed).unwrap();
        assert_eq!(added.len(), 1, "member 1");
        assert_eq!(restored.conf_state.voters, [1, 2]);
    }
}
