//! Tracks peers whose log contradicts this member's. A contradiction means that one of the two members has
//! lost acknowledged entries.

use std::collections::HashMap;

use consensus::StepError;
use types::{Index, MemberId, Term};

/// The last contradiction with each member.
#[derive(Default)]
pub(crate) struct Contradictions(HashMap<MemberId, Contradiction>);

#[derive(Clone, Copy)]
struct Contradiction {
    term: Term,
    /// The index of the entry that this member's log lacks, or `None` if the two logs have conflicting
    /// entries.
    missing: Option<Index>,
}

impl Contradictions {
    /// Records a refused message. Returns whether it is the first from `from` in `term`, so that the caller
    /// does not log the contradiction at every heartbeat.
    pub(crate) fn record(&mut self, from: MemberId, term: Term, error: &StepError) -> bool {
        let missing = match error {
            StepError::BeyondLog { index, .. } => Some(*index),
            _ => None,
        };
        let before = self.0.insert(from, Contradiction { term, missing });
        before.is_none_or(|before| before.term != term)
    }

    /// Whether the log of `leader` still contradicts this member's log, whose commit index is `committed`. A
    /// member that started from an older copy of its data serves again once the leader has sent it all
    /// missing entries.
    pub(crate) fn includes(&self, leader: MemberId, term: Term, committed: Index) -> bool {
        let last = self.0.get(&leader).filter(|last| last.term == term);
        last.is_some_and(|last| last.missing.is_none_or(|missing| committed < missing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: MemberId = MemberId(1);

    #[test]
    fn contradiction_ends_when_missing_entries_are_committed() {
        let mut contradictions = Contradictions::default();
        let missing = StepError::BeyondLog { index: 9, last: 5 };
        assert!(contradictions.record(LEADER, 2, &missing));
        assert!(!contradictions.record(LEADER, 2, &missing));
        assert!(contradictions.includes(LEADER, 2, 8));
        assert!(!contradictions.includes(LEADER, 2, 9));
        assert!(!contradictions.includes(MemberId(2), 2, 8));
    }

    #[test]
    fn contradiction_between_entries_lasts_for_the_term() {
        let mut contradictions = Contradictions::default();
        let different = StepError::Contradiction { index: 4, own: 1, theirs: 2 };
        assert!(contradictions.record(LEADER, 2, &different));
        assert!(contradictions.includes(LEADER, 2, 100));
        assert!(!contradictions.includes(LEADER, 3, 100));
        assert!(contradictions.record(LEADER, 3, &different));
    }
}
