//! Decides how long proposals wait for further proposals, so that they share one append and one sync.
//!
//! A sync, and the messages and wake-ups around it, cost as much CPU time as a dozen puts or more. Proposals
//! that arrive during a sync share the next one anyway. But with a fast disk these are few, and a busy member
//! would spend most of its time on syncs.
//!
//! Clients that get a response tend to send their next request at once. So after a sync that many proposals
//! shared, the member *gathers*: it waits until as many new proposals have arrived, or until a deadline.
//! Gathering never delays responses. A follower also gathers the proposals that it forwards.

use std::time::{Duration, Instant};

/// Gathering starts only after a sync that at least this many proposals shared.
const GROUP_MIN: usize = 8;
/// Gathering ends at this many proposals, because the cost of a sync per proposal is small by then.
const GROUP_MAX: usize = 128;
/// The wait per expected proposal. If proposals arrive more slowly, the groups shrink, and so does the wait.
const WAIT_PER_PROPOSAL: Duration = Duration::from_micros(100);
const WAIT_MAX: Duration = Duration::from_millis(3);
/// The minimum wait per expected proposal when there are peers, on which a group also costs messages and a
/// sync. A large group may thus wait beyond [`WAIT_MAX`]. Such groups form at about 20,000 writes per second.
const REPLICATED_WAIT_PER_PROPOSAL: Duration = Duration::from_micros(50);

#[derive(Default)]
pub(crate) struct GroupCommit {
    /// The number of proposals in the appends that are being synced.
    last_group: usize,
    /// The number of proposals that have arrived since the last append was passed to the log.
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
    /// Counts newly arrived proposals. Returns whether they must wait for further proposals.
    pub(crate) fn add(&mut self, proposals: usize) -> bool {
        self.arrived += proposals;
        if let Some(gathering) = &mut self.gathering {
            gathering.missing = gathering.missing.saturating_sub(proposals);
            if gathering.missing == 0 {
                self.gathering = None;
            }
        }
        self.gathering.is_some()
    }

    /// Records that entries were passed to the log.
    pub(crate) fn appended(&mut self, is_replicated: bool) {
        self.is_replicated = is_replicated;
        self.last_group += std::mem::take(&mut self.arrived);
    }

    /// Records that entries have become durable. If their group was large, starts gathering the next group of
    /// proposals. A deadline that is already set is never postponed.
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

    /// Ends the gathering if its deadline has passed. Returns whether proposals are still being gathered.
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
