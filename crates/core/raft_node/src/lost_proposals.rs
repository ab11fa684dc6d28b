//! Finds proposals that were lost together with an earlier leader.
//!
//! After a leader change, proposals that were sent to the old leader may be missing from the new leader's
//! log. All surviving entries of earlier terms come before the new leader's first entry. So once that entry
//! is applied, an earlier proposal without a result is lost.
//!
//! There is one exception: a proposal may still be in flight to the old leader, which then forwards it to the
//! new leader. So the error for clients must say that the outcome is unknown.

use std::collections::BTreeSet;

use types::Term;

/// The proposals that began before the current leader was known, and were not sent to that leader. Those that
/// have no result yet count as lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostProposals {
    began_until_ms: u64,
    received: BTreeSet<u64>,
}

impl LostProposals {
    /// Whether proposal `id`, which began at `began_ms`, counts as lost if it has no result yet.
    pub fn contains(&self, id: u64, began_ms: u64) -> bool {
        began_ms <= self.began_until_ms && !self.received.contains(&id)
    }
}

/// Tracks leader changes, to determine which proposals were lost with an earlier leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderProposals {
    /// The last term in which a leader was known.
    term: Term,
    /// The proposals that may have been lost with earlier leaders. `None` once they have been reported.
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

    /// Records that an entry of `term` is applied. Returns the lost proposals if this is the first applied
    /// entry of the current leader's term.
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
