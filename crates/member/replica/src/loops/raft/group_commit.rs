//! Decides how long proposals wait for others to share an append with.
//!
//! A sync, and the messages and wake-ups around it, cost as much CPU time as a dozen puts or more. Proposals
//! that arrive during a sync share the next one anyway. But with a fast disk these are few, and a busy member
//! would spend most of its time on syncs.
//!
//! Clients that get a response tend to send their next request at once. So after a sync that many proposals
//! shared, the member *gathers*: it waits until as many new ones have arrived, or until a deadline. Responses
//! never wait for that. A follower does the same with the proposals that it forwards.

use std::time::{Duration, Instant};

/// After a sync that was shared by fewer proposals than this, the next ones do not wait.
const GROUP_MIN: usize = 8;
/// A group of this many proposals waits for no more, because each one's share of the cost of a sync is small
/// by then.
const GROUP_MAX: usize = 128;
/// The time to wait for each proposal that is expected. If they arrive more slowly, the groups shrink, and
/// the wait with them.
const WAIT_PER_PROPOSAL: Duration = Duration::from_micros(100);
const WAIT_MAX: Duration = Duration::from_millis(3);
/// With other members, a group also costs messages and a sync on each of them. So a large group waits this
/// long per proposal, even beyond [`WAIT_MAX`]. Groups of that size need about 20,000 writes per second.
const REPLICATED_WAIT_PER_PROPOSAL: Duration = Duration::from_micros(50);

#[derive(Default)]
pub(crate) struct GroupCommit {
    /// Number of proposals that arrived for the appends that are being synced.
    last_group: usize,
    /// Number of proposals that have arrived since the appends that are being synced began.
    arrived: usize,
    /// Whether other members get the appends too.
    is_replicated: bool,
    gathering: Option<Gathering>,
}

#[derive(Clone, Copy)]
struct Gathering {
    /// Number of proposals that are still expected.
    missing: usize,
    deadline: Instant,
}

impl GroupCommit {
    /// Counts new proposals. Returns whether they wait for more.
    pub(crate) fn add(&mut self, proposals: usize) -> bool {
        self.arrived += proposals;
        self.gathering.take_if(|gathering| {
            gathering.missing = gathering.missing.saturating_sub(proposals);
            gathering.missing == 0
        });
        self.gathering.is_some()
    }

    /// Records that entries were passed to the log.
    pub(crate) fn appended(&mut self, is_replicated: bool) {
        self.is_replicated = is_replicated;
        self.last_group += std::mem::take(&mut self.arrived);
    }

    /// Records that entries have become durable, and begins to gather if their group was large. A deadline
    /// that is already set is never postponed.
    pub(crate) fn synced(&mut self, now: Instant) {
        let group = std::mem::take(&mut self.last_group);
        let missing = group.min(GROUP_MAX.saturating_sub(self.arrived));
        if group >= GROUP_MIN && missing > 0 {
            let deadline = now + self.wait(group.min(GROUP_MAX) as u32);
            self.gathering.get_or_insert(Gathering { missing, deadline });
        }
    }

    fn wait(&self, group: u32) -> Duration {
        let wait = WAIT_MAX.min(WAIT_PER_PROPOSAL * group);
        if self.is_replicated { wait.max(REPLICATED_WAIT_PER_PROPOSAL * group) } else { wait }
    }

    /// Ends the gathering if its deadline has passed. Returns whether it goes on.
    pub(crate) fn advance(&mut self, now: Instant) -> bool {
        self.gathering.take_if(|gathering| gathering.deadline <= now);
        self.gathering.is_some()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.gathering.map(|gathering| gathering.deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state after a sync of `group` proposals, during which `meanwhile` more have arrived.
    fn after_sync(group: usize, meanwhile: usize, now: Instant) -> GroupCommit {
        let mut commit = GroupCommit::default();
        assert!(!commit.add(group));
        commit.appended(false);
        assert!(!commit.add(meanwhile));
        commit.synced(now);
        commit
    }

    #[test]
    fn group_commit_waits_for_as_many_proposals_as_were_synced() {
        for (group, meanwhile, expected) in [(8, 0, 8), (20, 5, 20), (100, 50, 78), (5000, 0, 128)] {
            let mut commit = after_sync(group, meanwhile, Instant::now());
            let last = (1..).find(|_| !commit.add(1));
            assert_eq!((last, commit.deadline()), (Some(expected), None));
        }
    }

    #[test]
    fn group_commit_does_not_delay_few_clients_or_a_full_group() {
        for (group, meanwhile) in [(0, 0), (1, 0), (7, 7), (100, 128)] {
            assert_eq!(after_sync(group, meanwhile, Instant::now()).deadline(), None);
        }
    }

    #[test]
    fn group_commit_waits_longer_for_large_groups_that_are_replicated() {
        let now = Instant::now();
        for (group, wait_us) in [(20, 2000), (60, 3000), (100, 5000), (5000, 6400)] {
            let mut commit = GroupCommit::default();
            commit.add(group);
            commit.appended(true);
            commit.synced(now);
            assert_eq!(commit.deadline(), Some(now + Duration::from_micros(wait_us)));
        }
    }

    #[test]
    fn group_commit_ends_at_its_deadline_despite_later_syncs() {
        let start = Instant::now();
        let at = |us| start + Duration::from_micros(us);
        for (group, wait_us) in [(20, 2000), (5000, 3000)] {
            let mut commit = after_sync(group, 0, start);
            // A follower appends the entries of others meanwhile.
            assert!(commit.add(10));
            commit.appended(false);
            commit.synced(at(wait_us - 1));
            assert!(commit.advance(at(wait_us - 1)));
            assert!(!commit.advance(at(wait_us)));
            assert!(!commit.add(1));
        }
    }
}
