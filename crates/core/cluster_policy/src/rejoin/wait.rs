//! Decides how long a member without data waits for its replacement, and which of two such members goes
//! first. All times count from the beginning of the wait.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::replacement::{Obstacle, ReplacementStep};

/// A member that can't be replaced exits after this time, or after `--join-timeout` or three election
/// timeouts if those are longer, so that it outlasts an election. The exit stops a rollout that would
/// otherwise go on to wipe the data of the other members.
const EXIT_AFTER: Duration = Duration::from_secs(5);
/// After an operator has removed the lost ID, the member waits this long for a new one to be added before it
/// exits, or for `--join-timeout` if that is longer.
const OPERATOR_ADDS_WITHIN: Duration = Duration::from_secs(15);
/// The maximum number of proposals to add the new ID. If the member list still lacks the ID afterwards, the
/// member assumes that a proposal has succeeded, and that an operator has then removed the ID.
const ADDITIONS_MAX: u32 = 50;

/// The state of the wait, which is updated in each round of reports.
#[derive(Debug)]
pub struct RejoinWait {
    join_timeout: Duration,
    exit_after: Duration,
    /// Whether another member without data has waited in every round, and so has begun first.
    is_second: bool,
    /// Whether a member without data has a lower URL in this round.
    gives_way: bool,
    /// The last time at which this member could be replaced.
    replaceable_at: Duration,
    /// The last time at which the other voters had a quorum.
    quorum_at: Duration,
    removed_since: Option<Duration>,
    additions: u32,
}

/// The outcome of one round of reports.
#[derive(Clone, Copy, Debug)]
pub struct Round<'a> {
    pub step: &'a ReplacementStep,
    pub has_reports: bool,
    /// Whether the member may have proposed a change of its replacement.
    pub has_begun: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterRound {
    Continue,
    /// The member continues, but the other voters have had no quorum for longer than an election takes.
    ContinueWithoutQuorum,
    Exit,
}

/// The next step of a member whose lost ID the cluster has removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterRemoval {
    AddNewId,
    WaitForOperator,
    Exit,
}

impl RejoinWait {
    pub fn new(join_timeout: Option<Duration>, election_timeout: Duration) -> Self {
        RejoinWait {
            join_timeout: join_timeout.unwrap_or_default(),
            exit_after: EXIT_AFTER.max(3 * election_timeout),
            is_second: true,
            gives_way: false,
            replaceable_at: Duration::ZERO,
            quorum_at: Duration::ZERO,
            removed_since: None,
            additions: 0,
        }
    }

    /// Takes the peer URLs of this member, and of the others that have no data either. Of two such members,
    /// the one that began to wait first is replaced first. If they began together, the lower URL decides.
    pub fn begin_round(&mut self, own_urls: &[String], without_data: &BTreeSet<String>) {
        self.is_second &= !without_data.is_empty();
        self.gives_way = without_data.first().is_some_and(|url| Some(url) < own_urls.iter().min());
    }

    /// Whether this member must not begin its replacement in this round.
    pub fn gives_way(&self) -> bool {
        self.gives_way
    }

    pub fn another_goes_first(&self) -> bool {
        self.is_second || self.gives_way
    }

    /// `has_begun` is whether the member itself has proposed the removal.
    pub fn after_removal(&mut self, has_begun: bool, now: Duration) -> AfterRemoval {
        if has_begun && self.additions < ADDITIONS_MAX {
            return AfterRemoval::AddNewId;
        }
        let waited = now - *self.removed_since.get_or_insert(now);
        if waited < self.join_timeout.max(OPERATOR_ADDS_WITHIN) {
            AfterRemoval::WaitForOperator
        } else {
            AfterRemoval::Exit
        }
    }

    /// Counts a proposal to add the new ID. Returns whether it is the first.
    pub fn count_addition(&mut self) -> bool {
        self.additions += 1;
        self.additions == 1
    }

    pub fn end_round(&mut self, round: Round<'_>, now: Duration) -> AfterRound {
        let has_quorum = *round.step != ReplacementStep::Wait(Obstacle::NoQuorum);
        if has_quorum {
            self.quorum_at = now;
        }

        // A replacement that has begun is always finished, however slowly the others respond.
        let can_begin = has_quorum && !self.another_goes_first();
        if round.has_begun || can_begin {
            self.replaceable_at = now;
        }

        // If another member lost its data first, exit without waiting for an election, because a new leader
        // would not change that order.
        let is_certain = self.is_second && round.has_reports;
        let wait_max = if is_certain { self.join_timeout } else { self.join_timeout.max(self.exit_after) };
        let waits = matches!(round.step, ReplacementStep::Wait(_));
        if waits && now - self.replaceable_at > wait_max {
            AfterRound::Exit
        } else if now - self.quorum_at > self.exit_after {
            AfterRound::ContinueWithoutQuorum
        } else {
            AfterRound::Continue
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AfterRound::{Continue, ContinueWithoutQuorum, Exit};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// What member `b` sees in one round.
    #[derive(Clone, Copy, Debug)]
    enum Seen {
        Quorum,
        NoQuorum,
        NoResponse,
        /// The member with this URL has no data either.
        Beside(&'static str),
        /// The member has proposed its removal, and nobody responds.
        Begun,
    }

    /// Returns the result of the last round. Each round has its time in seconds.
    fn outcome(mut wait: RejoinWait, rounds: &[(u32, Seen)]) -> AfterRound {
        let mut last = Continue;
        for &(seconds, seen) in rounds {
            let (obstacle, without_data) = match seen {
                Seen::Quorum => (Obstacle::Delay, None),
                Seen::Beside(url) => (Obstacle::Delay, Some(url.to_owned())),
                Seen::NoQuorum | Seen::NoResponse | Seen::Begun => (Obstacle::NoQuorum, None),
            };
            wait.begin_round(&["b".to_owned()], &BTreeSet::from_iter(without_data));
            let round = Round {
                step: &ReplacementStep::Wait(obstacle),
                has_reports: !matches!(seen, Seen::NoResponse | Seen::Begun),
                has_begun: matches!(seen, Seen::Begun),
            };
            last = wait.end_round(round, seconds * SECOND);
        }
        last
    }

    #[test]
    fn member_without_data_exits_only_if_it_cannot_be_replaced() {
        use Seen::{Begun, Beside, NoQuorum, NoResponse, Quorum};
        for (rounds, expected) in [
            (&[(3600, Quorum)][..], Continue),
            (&[(5, NoQuorum)], Continue),
            (&[(6, NoQuorum)], Exit),
            (&[(6, NoResponse)], Exit),
            (&[(60, Quorum), (65, NoQuorum)], Continue),
            (&[(60, Quorum), (66, NoQuorum)], Exit),
            (&[(5, Begun)], Continue),
            (&[(3600, Begun)], ContinueWithoutQuorum),
            // The other member was waiting already, so its URL does not matter.
            (&[(1, Beside("a"))], Exit),
            (&[(1, Beside("c"))], Exit),
            // This member was waiting before the other one responded.
            (&[(1, Quorum), (3600, Beside("c"))], Continue),
            (&[(1, Quorum), (6, Beside("a"))], Continue),
            (&[(1, Quorum), (7, Beside("a"))], Exit),
        ] {
            assert_eq!(outcome(RejoinWait::new(None, SECOND), rounds), expected, "{rounds:?}");
        }
    }

    #[test]
    fn join_timeout_and_election_timeout_delay_the_exit() {
        for (join_timeout, election_timeout, round, expected) in [
            (Some(60), 1, (60, Seen::NoQuorum), ContinueWithoutQuorum),
            (Some(60), 1, (61, Seen::NoQuorum), Exit),
            (Some(60), 1, (60, Seen::Beside("a")), Continue),
            (Some(60), 1, (61, Seen::Beside("a")), Exit),
            (None, 10, (30, Seen::NoQuorum), Continue),
            (None, 10, (31, Seen::NoQuorum), Exit),
            (None, 10, (1, Seen::Beside("a")), Exit),
        ] {
            let wait = RejoinWait::new(join_timeout.map(Duration::from_secs), election_timeout * SECOND);
            assert_eq!(outcome(wait, &[round]), expected, "{join_timeout:?} {election_timeout} {round:?}");
        }
    }

    #[test]
    fn removed_member_without_data_waits_for_an_operator_until_the_join_timeout() {
        for (join_timeout, waited, expected) in [
            (None, 14, AfterRemoval::WaitForOperator),
            (None, 15, AfterRemoval::Exit),
            (Some(1), 14, AfterRemoval::WaitForOperator),
            (Some(3600), 3599, AfterRemoval::WaitForOperator),
            (Some(3600), 3600, AfterRemoval::Exit),
        ] {
            let mut wait = RejoinWait::new(join_timeout.map(Duration::from_secs), SECOND);
            assert_eq!(wait.after_removal(false, 100 * SECOND), AfterRemoval::WaitForOperator);
            let after = wait.after_removal(false, (100 + waited) * SECOND);
            assert_eq!(after, expected, "{join_timeout:?} {waited}");
        }
    }

    #[test]
    fn member_stops_adding_an_id_that_is_never_listed() {
        let mut wait = RejoinWait::new(None, SECOND);
        for number in 0..ADDITIONS_MAX {
            assert_eq!(wait.after_removal(true, SECOND), AfterRemoval::AddNewId);
            assert_eq!(wait.count_addition(), number == 0);
        }
        assert_eq!(wait.after_removal(true, SECOND), AfterRemoval::WaitForOperator);
    }
}
