//! Finds proposals that were lost together with an earlier leader.
//!
//! A follower sends proposals to the leader, which appends them to its log. If another leader is elected, some
//! of them may be in no log that counts. Everything from earlier terms that will ever be applied comes before
//! the first entry of the new leader. So when this entry is applied, an earlier proposal without a result is
//! lost, with one exception: a message to the former leader may still be under way, and the former leader
//! passes it on to the new one. So clients have to be told that the outcome is unknown.

use std::collections::BTreeSet;

use types::Term;

/// The proposals that were made before the current leader was known, except for those that it has received.
/// Those without a result by now get none.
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

/// Follows the changes of the leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderProposals {
    /// The last term in which a leader was known.
    term: Term,
    /// The proposals of earlier terms. `None` if they have been reported.
    earlier: Option<LostProposals>,
}

impl LeaderProposals {
    /// There is a leader in this term. Called before the leader gets a proposal.
    pub fn leader_known(&mut self, term: Term, now_ms: u64) {
        if term > self.term {
            self.term = term;
            self.earlier = Some(LostProposals { began_until_ms: now_ms, received: BTreeSet::new() });
        }
    }

    /// The current leader gets this proposal, which may have waited for it.
    pub fn proposed(&mut self, id: u64, began_ms: u64) {
        if let Some(earlier) = self.earlier.as_mut().filter(|earlier| began_ms <= earlier.began_until_ms) {
            earlier.received.insert(id);
        }
    }

    /// An entry of this term is applied. Returns the lost proposals if it is the first one.
    pub fn applied_in_term(&mut self, term: Term) -> Option<LostProposals> {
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
