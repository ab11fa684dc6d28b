//! Compares what is left of a cluster that has lost its quorum: data directories of members, also of etcd,
//! and backups. The most complete copy is the one from which [`restore`](crate::restore) makes a new cluster.
//!
//! Raft's rule applies: of two logs, the one with the higher last term is more up to date, and with equal
//! terms the longer one. The most up-to-date log of a majority of the voters has every acknowledged write,
//! since each write was acknowledged by a majority, and two majorities share a member. With fewer members,
//! writes may be missing that only the others had.
//!
//! That rule holds only within one lineage (descent from one bootstrap or restore). Equal cluster and member
//! IDs do not prove a common lineage, because they are computed from flags. So copies are ranked together
//! only if they contradict each other nowhere, and share a lineage ID, a log entry with a random request ID,
//! or changes of keys. A member counts toward a majority only if its log is shown to be the same as that of
//! the most complete copy.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use disk::RealDisk;
use prost::Message;
use proto::etcdserverpb::RequestHeader;
use proto::raftpb::{Entry, EntryType};
use proto::storepb::Commit;
use sha2::{Digest, Sha256};
use snapshot_db::Database;
use types::{Index, Revision, Term};

use crate::BOOTSTRAP_TERM;
use crate::overlap::{self, Overlap};
use crate::source::{Backup, SourceError};

/// The state of a data directory or backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copy {
    /// The cluster ID and the member ID, or `None` for a backup.
    pub owner: Option<(u64, u64)>,
    /// The identity of the copy's lineage. The data of etcd and of older releases has none.
    pub lineage: Option<u64>,
    /// Term and index of the last log entry.
    pub last: (Term, Index),
    /// The last entry that this copy knows to be committed.
    pub committed: Index,
    /// The revision after the entry at `committed`.
    pub committed_revision: i64,
    /// The entries from the last snapshot on. For a backup, only the last applied entry is known.
    pub entries: BTreeMap<Index, KnownEntry>,
    pub revision: i64,
    /// The number of keys at `revision`.
    pub keys: i64,
    /// The IDs of the cluster's voters after the last entry.
    pub voters: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownEntry {
    /// The entry's term, or 0 if it is unknown.
    term: Term,
    /// The SHA-256 hash of the entry's data, if the data is known and comparable.
    digest: Option<[u8; 32]>,
    /// Whether the entry has a random request ID, so that no other lineage can have the same data.
    is_unique: bool,
}

/// The two fields of a logged request that may hold its request ID.
#[derive(Message)]
struct RequestIds {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
}

impl KnownEntry {
    pub(crate) fn of(entry: &Entry) -> KnownEntry {
        let data = entry.data.as_deref().unwrap_or_default();
        let has_id = |ids: RequestIds| ids.id != 0 || ids.header.is_some_and(|header| header.id != 0);
        KnownEntry {
            term: entry.term,
            // Entries of the bootstrap term get no digest. Each bootstrap member writes them itself, so their
            // bytes may differ even within one lineage.
            digest: (entry.term > BOOTSTRAP_TERM).then(|| Sha256::digest(data).into()),
            is_unique: entry.r#type() == EntryType::EntryNormal && RequestIds::decode(data).is_ok_and(has_id),
        }
    }

    pub(crate) fn of_term(term: Term) -> KnownEntry {
        KnownEntry { term, digest: None, is_unique: false }
    }
}

/// Copies that are shown to be of one lineage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelatedCopies {
    /// The positions of these copies in the list of all copies. The first is the most complete one.
    pub copies: Vec<usize>,
    pub completeness: Completeness,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Completeness {
    /// The most complete copy has every acknowledged write, unless a member kept running after its directory
    /// was copied.
    Whole,
    /// The most complete copy has everything that the given copies have, but other members may have had more.
    MembersMissing { found: usize, voters: usize },
    /// The most complete copy is a backup, so nothing is known about later writes.
    Backup,
}

/// The evidence on whether two copies belong to one lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    Different,
    Unknown,
    /// The keys of the older copy are consistent with the newer copy's history, but nothing shows that the
    /// two had the same log.
    SameKeys,
    SameLog,
}

/// Groups backups by lineage. The most complete copy can be chosen without the operator only if there is just
/// one group.
pub fn lineages(backups: &[&Backup]) -> Result<Vec<RelatedCopies>, SourceError> {
    let copies: Vec<&Copy> = backups.iter().map(|backup| &backup.copy).collect();
    assess(&copies, |left, right| compare_keys(backups[left], backups[right]))
}

/// Compares the keys up to what both copies know to be committed. Later entries may differ even within one
/// lineage.
fn compare_keys(left: &Backup, right: &Backup) -> Result<Overlap, SourceError> {
    let open = |backup: &Backup| {
        let database = Database::open(&RealDisk, &backup.file)?;
        let committed = Commit {
            applied_index: backup.copy.committed,
            revision: backup.copy.committed_revision,
            ..database.commit.clone()
        };
        Ok::<_, SourceError>((committed, database))
    };

    let (left_commit, left_database) = open(left)?;
    let (right_commit, right_database) = open(right)?;
    let compared = overlap::compare(
        (&left_commit, left_database.changes()?),
        (&right_commit, right_database.changes()?),
    );
    Ok(compared?)
}

fn assess<E>(
    copies: &[&Copy],
    mut compare_keys: impl FnMut(usize, usize) -> Result<Overlap, E>,
) -> Result<Vec<RelatedCopies>, E> {
    // Among equally complete copies, a member's is preferred to a backup, because a backup has no log.
    let rank = |copy: &Copy| Reverse((copy.last, copy.revision, copy.owner.is_some()));
    let mut ranked: Vec<usize> = (0..copies.len()).collect();
    ranked.sort_by_key(|position| rank(copies[*position]));

    // Each group lists the positions of its copies, each with its relation to the group's first copy.
    let mut groups: Vec<Vec<(usize, Relation)>> = Vec::new();
    'copies: for position in ranked {
        for group in &mut groups {
            let relations = group.iter().map(|(newer, _)| {
                relation(copies[*newer], copies[position], || compare_keys(*newer, position))
            });
            let relations = relations.collect::<Result<Vec<_>, E>>()?;
            let is_linked = relations.iter().any(|relation| *relation != Relation::Unknown);
            if is_linked && !relations.contains(&Relation::Different) {
                group.push((position, relations[0]));
                continue 'copies;
            }
        }
        groups.push(vec![(position, Relation::SameLog)]);
    }

    let lineage = |group: &Vec<(usize, Relation)>| RelatedCopies {
        copies: group.iter().map(|(position, _)| *position).collect(),
        completeness: completeness(copies, group),
    };
    Ok(groups.iter().map(lineage).collect())
}

/// Determines how two copies are related. `compare_keys` is slow, so it is called only if the logs do not
/// decide.
fn relation<E>(
    newer: &Copy,
    older: &Copy,
    compare_keys: impl FnOnce() -> Result<Overlap, E>,
) -> Result<Relation, E> {
    let is_other_cluster = newer.owner.zip(older.owner).is_some_and(|(a, b)| a.0 != b.0);
    let has_same_identity = newer.lineage.zip(older.lineage).map(|(a, b)| a == b);
    if is_other_cluster
        || has_same_identity == Some(false)
        || term_goes_back(newer, older)
        || term_goes_back(older, newer)
    {
        return Ok(Relation::Different);
    }

    // Compare the entries that both logs have. An equal request proves a common log. An equal index and term
    // count only together with common keys.
    let mut shares_request = false;
    let mut shares_position = false;
    for (index, own) in older.entries.iter().filter(|(_, mark)| mark.term != 0) {
        let Some(theirs) = newer.entries.get(index).filter(|mark| mark.term != 0) else {
            continue;
        };
        let has_same_data = own.digest.zip(theirs.digest).map(|(a, b)| a == b);
        match (own.term == theirs.term, has_same_data) {
            (true, Some(false)) => return Ok(Relation::Different),
            (true, Some(true)) if own.is_unique => shares_request = true,
            (true, _) => shares_position |= own.term > BOOTSTRAP_TERM,
            (false, _) if *index <= newer.committed.min(older.committed) => return Ok(Relation::Different),
            // A leader has replaced an entry that was not committed.
            (false, _) => {}
        }
    }
    if shares_request {
        return Ok(Relation::SameLog);
    }

    Ok(match compare_keys()? {
        Overlap::Contradiction => Relation::Different,
        _ if has_same_identity == Some(true) => Relation::SameLog,
        Overlap::Shared if shares_position => Relation::SameLog,
        Overlap::Shared => Relation::SameKeys,
        Overlap::Nothing if older.revision <= Revision::FIRST => Relation::SameKeys,
        Overlap::Nothing => Relation::Unknown,
    })
}

/// Whether `to` has committed at least as far as `from`, but in a lower term. That is impossible within one
/// lineage.
fn term_goes_back(from: &Copy, to: &Copy) -> bool {
    let term = |copy: &Copy| copy.entries.get(&copy.committed).map_or(0, |mark| mark.term);
    from.committed <= to.committed && term(to) != 0 && term(from) > term(to)
}

fn completeness(copies: &[&Copy], group: &[(usize, Relation)]) -> Completeness {
    let best = copies[group[0].0];
    let linked = group.iter().filter(|(_, relation)| *relation == Relation::SameLog);
    let members = linked.filter_map(|(position, _)| Some(copies[*position].owner?.1));
    let found = members.collect::<BTreeSet<_>>().intersection(&best.voters).count();
    let voters = best.voters.len();

    if best.owner.is_none() {
        // If a backup is newer than all logs, the cluster kept running after those logs were copied.
        Completeness::Backup
    } else if found >= types::quorum(voters) {
        Completeness::Whole
    } else {
        Completeness::MembersMissing { found, voters }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A put whose request ID depends on the life of the cluster and on the position.
    fn put(life: u64, index: Index, term: Term) -> KnownEntry {
        let header = RequestHeader { id: (life << 32) | (term << 16) | index, ..RequestHeader::default() };
        let ids = RequestIds { id: 0, header: Some(header) };
        KnownEntry::of(&Entry { index, term, data: Some(ids.encode_to_vec().into()), ..Entry::default() })
    }

    /// A member of a cluster of three. Its entries begin at `first`, have these terms, and are all committed.
    fn member_in(life: u64, id: u64, first: Index, terms: &[Term]) -> Copy {
        let entries: BTreeMap<_, _> =
            (first..).zip(terms).map(|(at, term)| (at, put(life, at, *term))).collect();
        let (last, mark) = entries.last_key_value().unwrap();
        Copy {
            owner: Some((1, id)),
            last: (mark.term, *last),
            committed: *last,
            revision: *last as i64,
            voters: [1, 2, 3].into(),
            entries,
            ..Copy::default()
        }
    }

    fn member(id: u64, terms: &[Term]) -> Copy {
        member_in(1, id, 10, terms)
    }

    fn backup(term: Term, index: Index) -> Copy {
        Copy {
            owner: None,
            entries: [(index, KnownEntry::of_term(term))].into(),
            ..member_in(1, 0, index, &[term])
        }
    }

    fn assessed(copies: &[Copy], keys: Overlap) -> Vec<(Vec<usize>, Completeness)> {
        let copies: Vec<&Copy> = copies.iter().collect();
        let Ok(lineages) = assess(&copies, |_, _| Ok::<_, !>(keys));
        let pairs = lineages.into_iter().map(|lineage| (lineage.copies, lineage.completeness));
        pairs.collect()
    }

    const ONE_OF_THREE: Completeness = Completeness::MembersMissing { found: 1, voters: 3 };

    #[test]
    fn recover_prefers_the_higher_term_then_the_longer_log() {
        let deposed = Copy { committed: 10, ..member(1, &[2, 2, 2, 2]) };
        let copies = [deposed, member(2, &[2, 3, 3]), member(3, &[2, 3])];
        assert_eq!(assessed(&copies, Overlap::Nothing), [(vec![1, 2, 0], Completeness::Whole)]);
        assert_eq!(assessed(&copies[1..], Overlap::Nothing), [(vec![0, 1], Completeness::Whole)]);
        assert_eq!(assessed(&[], Overlap::Nothing), []);
    }

    #[test]
    fn recover_counts_only_members_whose_log_is_shown_to_be_the_same() {
        let best = || member(2, &[2, 2]);
        let bootstrapped_again = Copy { revision: 1, ..member_in(2, 3, 1, &[1, 1, 1]) };
        for (other, keys) in [
            (member(2, &[2]), Overlap::Shared),
            (member_in(1, 3, 5, &[2]), Overlap::Shared),
            (bootstrapped_again, Overlap::Nothing),
            (backup(2, 11), Overlap::Shared),
        ] {
            assert_eq!(assessed(&[best(), other], keys), [(vec![0, 1], ONE_OF_THREE)]);
        }
        // Every cluster begins in the bootstrap term, so a common position in that term shows nothing.
        for (term, completeness) in [(2, Completeness::Whole), (BOOTSTRAP_TERM, ONE_OF_THREE)] {
            let at_snapshot = |id| Copy { owner: Some((1, id)), ..backup(term, 11) };
            let copies = [at_snapshot(1), at_snapshot(2)];
            assert_eq!(assessed(&copies, Overlap::Shared), [(vec![0, 1], completeness)]);
        }
    }

    #[test]
    fn recover_compares_the_identities_of_lineages() {
        let with = |lineage, first| Copy { lineage: Some(lineage), ..member_in(1, first, first, &[2]) };
        let same = assessed(&[with(7, 2), with(7, 1)], Overlap::Nothing);
        assert_eq!(same, [(vec![0, 1], Completeness::Whole)]);
        assert_eq!(assessed(&[with(7, 2), with(8, 1)], Overlap::Shared).len(), 2);
    }

    #[test]
    fn recover_never_calls_a_backup_complete() {
        let copies = [member(1, &[2]), member(2, &[2]), member(3, &[2]), backup(3, 90)];
        assert_eq!(assessed(&copies, Overlap::Shared), [(vec![3, 0, 1, 2], Completeness::Backup)]);
    }

    #[test]
    fn recover_separates_copies_that_may_be_of_different_lineages() {
        let other_cluster = Copy { owner: Some((9, 1)), ..member(1, &[2]) };
        for (other, keys) in [
            (other_cluster, Overlap::Shared),
            (member_in(2, 1, 10, &[2]), Overlap::Shared),
            (member(1, &[2, 3, 4]), Overlap::Shared),
            (backup(5, 8), Overlap::Shared),
            (backup(2, 8), Overlap::Contradiction),
            (backup(2, 8), Overlap::Nothing),
            (backup(5, 90), Overlap::Nothing),
        ] {
            let copies = [member(2, &[2, 2, 4]), member(3, &[2, 2, 4]), other];
            let found = assessed(&copies, keys);
            assert_eq!(found.len(), 2, "{:?}", copies[2]);
            assert!(found.contains(&(vec![0, 1], Completeness::Whole)), "{found:?}");
        }
    }
}
