//! Finds the former data of a member near the directory that is rewound. If that data has already used the
//! revisions at which the new cluster would continue, the bump is too small, as in a second restore.
//!
//! Data that can't be read is ignored. It may be the very reason for the restore.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, RealDisk};
use initial_cluster::{Url, peer_urls};
use snapshot_db::{Bump, Outcome};
use state_machine::Member;
use store::{Store, Tables};
use types::Revision;

use crate::restore::Restore;
use crate::{BOOTSTRAP_TERM, DataDir, LineageFiles, LoggedCluster, listed_members};

/// The peer URL that a restore records if its command names none.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// A revision below this one does not raise the next bump.
const BUMPED_REVISION_MIN: i64 = (Revision::BUMP_DEFAULT / 2).cast_signed();

/// The member of the new cluster.
struct NewMember<'a> {
    data_dir: &'a Path,
    peer_urls: &'a [Url],
    cluster_size: usize,
}

impl<'a> NewMember<'a> {
    fn of(restore: &'a Restore) -> Self {
        let cluster_size = restore.initial_cluster.len();
        NewMember { data_dir: &restore.data_dir, peer_urls: &restore.advertise_peer, cluster_size }
    }
}

/// The data of a cluster that has run.
struct Served {
    revision: i64,
    /// Whether `revision` is that of a bump, so that no key has changed since.
    is_at_bump: bool,
    tables: Tables,
}

impl Served {
    /// Whether clients may have seen something that the restored cluster would contradict. They have not if
    /// this data is still as the same restore has left it.
    fn conflicts_with(&self, restored: &Outcome) -> bool {
        if !restored.is_bumped {
            return self.revision > restored.former_revision;
        }
        let is_same = self.is_at_bump
            && self.revision == restored.revision
            && snapshot_db::restore_digest(&self.tables) == restored.digest;
        self.revision >= restored.revision && !is_same
    }
}

/// Returns the directory and the revision of the data that has got furthest, among this member's data that
/// has used revisions which the restored cluster will use again.
pub fn conflicting(restore: &Restore, outcome: &Outcome) -> Option<(PathBuf, i64)> {
    let from = if outcome.is_bumped { outcome.revision } else { outcome.former_revision };
    furthest(&NewMember::of(restore), from, |served| served.conflicts_with(outcome))
}

/// Returns the highest revision of this member's former data, or 0 if no bump has raised that data so far
/// that it matters for the next one.
pub(crate) fn bumped_revision(restore: &Restore) -> i64 {
    bumped_revision_of(&NewMember::of(restore)).unwrap_or(0)
}

/// Returns the bump with which a forced start of `data_dir` passes the member's other data, if that is ahead.
pub fn bump_of_forced_start(data_dir: &Path, peer_urls: &[Url]) -> Option<u64> {
    let used = bumped_revision_of(&NewMember { data_dir, peer_urls, cluster_size: 1 })?;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let own = served_state(&disk, &DataDir::new(data_dir, None), BUMPED_REVISION_MIN);
    let revision = own.map_or(0, |served| served.revision);
    (used > revision).then(|| Bump::Above(used).revisions(revision))
}

fn bumped_revision_of(member: &NewMember<'_>) -> Option<i64> {
    let found = furthest(member, BUMPED_REVISION_MIN, |served| served.revision >= BUMPED_REVISION_MIN);
    found.map(|(_, revision)| revision)
}

/// Searches within the new data directory, beside it, and its parent. Data before revision `from` must not
/// `count`.
fn furthest(member: &NewMember<'_>, from: i64, counts: impl Fn(&Served) -> bool) -> Option<(PathBuf, i64)> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let data_dir = std::path::absolute(member.data_dir).ok()?;
    let parent = disk::parent(&data_dir);
    let within = |dir: &Path| {
        let names = disk.list(dir).unwrap_or_default();
        Vec::from_iter(names.iter().map(|name| dir.join(name)))
    };

    let candidates = [within(&data_dir), within(parent), vec![parent.to_owned()]].concat();
    let found = candidates.into_iter().filter_map(|path| {
        let dir = DataDir::new(&path, None);
        let served = served_state(&disk, &dir, from).filter(&counts)?;
        let urls = peer_urls(&owner(&disk, &dir, &served.tables)?);
        let may_be_own = urls.iter().any(|url| member.peer_urls.contains(url))
            || is_placeholder(&urls, listed_members(&served.tables).len())
            || is_placeholder(member.peer_urls, member.cluster_size);
        may_be_own.then_some((path, served.revision))
    });
    found.max_by_key(|(_, reached)| *reached)
}

/// Whether a member with these `urls`, in a cluster of `members`, was restored without URL flags. It may then
/// serve at any address. In a larger cluster, the default URL is a real address that tells members apart.
fn is_placeholder(urls: &[Url], members: usize) -> bool {
    members == 1 && matches!(urls, [url] if url.to_string() == DEFAULT_PEER_URL)
}

/// Returns the data in `dir`, if a cluster has run on it. Data before revision `from` may be left out.
fn served_state(disk: &Arc<dyn Disk>, dir: &DataDir, from: i64) -> Option<Served> {
    // After a crash, the log may have writes that the store or the database lacks.
    let is_whole_log = |applied| LoggedCluster::read(disk, dir).is_ok_and(|log| log.last_index == applied);

    if let Ok(Some(store)) = Store::read_intact_part(&**disk, &dir.store()) {
        // After a crash, the store may lack all entries of the cluster. The identity is saved before them.
        let has_identity = LineageFiles::new(disk.clone(), dir).of_store().is_some();
        let has_served = store.commit.term > BOOTSTRAP_TERM || has_identity;
        let revision = store.commit.revision;
        let is_at_bump = mvcc::bump_row(&store.tables).is_some_and(|row| row.main == revision)
            && is_whole_log(store.commit.applied_index);
        return has_served.then_some(Served { revision, is_at_bump, tables: store.tables });
    }

    let database = dir.database();
    let (revision, is_bump) = snapshot_db::last_revision_from(&**disk, &database, from).ok()??;
    let position = snapshot_db::log_position(&**disk, &database).ok()?;
    let has_served = position.term != Some(BOOTSTRAP_TERM);
    let is_at_bump = is_bump && position.index.is_some_and(is_whole_log);
    let tables = snapshot_db::tables(&**disk, &database).ok()?;
    has_served.then_some(Served { revision, is_at_bump, tables })
}

/// Returns the member to which `dir` belongs. The data of another member proves nothing, because that member
/// may just have been restored for the same cluster.
fn owner(disk: &Arc<dyn Disk>, dir: &DataDir, tables: &Tables) -> Option<Member> {
    let mut members = listed_members(tables);
    if members.len() > 1 {
        let id = LoggedCluster::read(disk, dir).ok()?.id;
        members.retain(|member| member.id == id);
    }
    members.pop()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn served(revision: i64, is_at_bump: bool) -> Served {
        Served { revision, is_at_bump, tables: Tables::new() }
    }

    #[test]
    fn earlier_data_conflicts_with_a_restore_without_a_bump_if_it_is_newer_than_the_backup() {
        let restored = Outcome { former_revision: 10, revision: 10, ..Outcome::default() };
        let conflicts = [9, 10, 11].map(|revision| served(revision, false).conflicts_with(&restored));
        assert_eq!(conflicts, [false, false, true]);
    }

    #[test]
    fn earlier_data_conflicts_with_a_bump_that_it_has_reached_unless_the_same_restore_has_left_it() {
        let restored = Outcome { former_revision: 10, revision: 1010, is_bumped: true, ..Outcome::default() };
        assert!(!served(1009, false).conflicts_with(&restored));
        assert!(!served(1010, true).conflicts_with(&restored));

        assert!(served(1010, false).conflicts_with(&restored));
        assert!(served(1011, true).conflicts_with(&restored));
        assert!(served(1010, true).conflicts_with(&Outcome { digest: 5, ..restored }));
    }
}
