//! Decides when a learner can become a voter.
//!
//! On an operator's request, a learner is promoted as soon as it is [ready](is_ready). The leader
//! automatically promotes a learner that was added with `promote_when_ready`. That learner must first have
//! caught up, because the new quorum may need it at once.

use types::{Index, MemberId};

use state_machine::Membership;

/// A learner can be promoted once it has this percentage of the leader's log. The value is etcd's.
const READY_PERCENT: u64 = 90;
/// The maximum lag, in entries, at which the leader promotes a learner automatically.
const LAG_MAX: u64 = 1000;

/// Whether a learner with the log up to `matched` can be promoted by a leader with the log up to `last`.
pub fn is_ready(matched: Index, last: Index) -> bool {
    matched * 100 >= last * READY_PERCENT
}

fn has_caught_up(matched: Index, last: Index) -> bool {
    is_ready(matched, last) && last.saturating_sub(matched) <= LAG_MAX
}

/// Returns the next learner that the leader should promote automatically. `matched` returns the last log
/// index that a member has on disk, or `None` if the member does not respond.
pub fn learner_to_promote(
    membership: &Membership,
    last: Index,
    matched: impl Fn(MemberId) -> Option<Index>,
) -> Option<MemberId> {
    let mut learners = membership.members().filter(|member| member.is_learner && member.promote_when_ready);
    let is_due = |id| matched(id).is_some_and(|matched| has_caught_up(matched, last));
    learners.find(|learner| is_due(learner.id)).map(|learner| learner.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learner_is_ready_with_nine_tenths_of_the_log() {
        assert!(is_ready(900, 1000) && !is_ready(899, 1000));
        assert!(is_ready(0, 0));
    }

    #[test]
    fn learner_has_caught_up_with_few_missing_entries() {
        assert!(has_caught_up(99_000, 100_000) && !has_caught_up(98_999, 100_000));
        assert!(has_caught_up(900, 1000) && !has_caught_up(899, 1000));
    }
}
