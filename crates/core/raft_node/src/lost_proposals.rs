//! Finds proposals that were lost together with an earlier leader.
//!
//! A follower sends proposals to the leader, which appends them to its log. If another leader is elected,
//! some of them may be missing from the new leader's log. Everything from earlier terms that will ever be
//! applied comes before the first entry of the new leader. So when this entry is applied, an earlier proposal
//! without a result is lost, with one exception: a message to the former leader may still be in flight, and
//! the former leader forwards it to the new one. So the error for clients must say that the outcome is
//! unknown.

use std::collections::BTreeSet;

use types::Term;

/// The proposals that began before the current leader was known, except for those that were sent to this
/// leader. Any of them that has no result by now will not get one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostProposals {
    began_until_ms: u64,
    received: BTreeSet<u64>,
}

impl LostProposals {
    /// Whether the proposal with this ID, which began at this time, is lost if it has no result.
    pub fn contains(&self, id: u64, began_ms: u64) -> bool {
        began_ms <= self.began_until_ms && !self.received.contains(&id)
    }
}

/// Tracks leader changes, to determine which proposals were lost with an earlier leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderProposals {
    /// The last term in which a leader was known.
    term: Term,
    /// The proposals of earlier terms. `None` if they have been reported.
    earlier: Option<LostProposals>,
}

impl LeaderProposals {
    /// Records that `term` has a leader. Must be called before a proposal is sent to that leader.
    pub(crate) fn leader_known(&mut self, term: Term, now_ms: u64) {
        if term > self.term {
            self.term = term;
            self.earlier = Some(LostProposals { began_until_ms: now_ms, received: BTreeSet::new() });
        }
    }

    /// Records that a proposal is sent to the current leader, so that it does not count as lost even if it
    /// began before that leader was known.
    pub(crate) fn proposed(&mut self, id: u64, began_ms: u64) {
        if let Some(earlier) = self.earlier.as_mut().filter(|earlier| began_ms <= earlier.began_until_ms) {
            earlier.received.insert(id);
        }
    }

    /// Records that an entry of `term` is applied. Returns the lost proposals at the first such entry of the
    /// current leader.
    pub(crate) fn applied_in_term(&mut self, term: Term) -> Option<LostProposals> {
        if term == self.term { self.earlier.take() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_proposals_began_before_the_leader_and_were_not_sent_to_it() {
        let mut leaders = LeaderProposals::default();
        leaders.leader_known(2, 100);
        leaders.proposed(1, 90);
        leaders.leader_known(2, 150);
        // Proposal 2 goes to the second leader, and proposal 3 waits for the third.
        leaders.leader_known(3, 200);
        leaders.proposed(2, 150);
        leaders.leader_known(4, 300);
        leaders.proposed(3, 250);
        leaders.proposed(4, 301);
        assert_eq!(leaders.applied_in_term(3), None);
        let lost = leaders.applied_in_term(4).unwrap();
        let proposals = [(1, 90), (2, 150), (3, 250), (4, 301), (5, 300)];
        assert_eq!(
            proposals.map(|(id, began_ms)| lost.contains(id, began_ms)),
            [true, true, false, false, true]
        );
        assert_eq!(leaders.applied_in_term(4), None);
    }
}
