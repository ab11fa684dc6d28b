//! The members whose raft messages a founder accepts.
//!
//! A member that has just started lists the members as of the entries that it has replayed so far. To it, a founder that
//! has lost its data looks like one that has never started. So its confirmation is provisional, and the founder asks again.
//!
//! Members in Go do not report the end of their replay. But they send no raft message before they have applied the first
//! megabyte of their log, which has the publications of the founders.

use std::collections::{BTreeMap, BTreeSet};

use types::MemberId;

#[derive(Debug, Default)]
pub struct Confirmers(BTreeMap<MemberId, Confirmation>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Confirmation {
    Provisional { has_sent: bool },
    Final,
}

impl Confirmers {
    pub fn add(&mut self, id: MemberId, has_replayed: bool) {
        let confirmation = self
            .0
            .entry(id)
            .or_insert(Confirmation::Provisional { has_sent: false });
        if has_replayed {
            *confirmation = Confirmation::Final;
        }
    }

    pub fn is_final(&self, id: MemberId) -> bool {
        self.0.get(&id) == Some(&Confirmation::Final)
    }

    /// Records a raft message of a member. Returns whether it is accepted.
    pub fn receive_message(&mut self, from: MemberId) -> bool {
        if let Some(Confirmation::Provisional { has_sent }) = self.0.get_mut(&from) {
            *has_sent = true;
        }
        self.is_final(from)
    }

    /// The provisional confirmers that have sent a raft message. They have replayed their logs by now.
    pub fn senders(&self) -> BTreeSet<MemberId> {
        let has_sent =
            |(_, it): &(&MemberId, &Confirmation)| **it == Confirmation::Provisional { has_sent: true };
        self.0.iter().filter(has_sent).map(|(id, _)| *id).collect()
    }

    /// For a founder that has published its client URLs. Reports that list them look like those about a founder without
    /// data, so a provisional confirmer that becomes the leader would otherwise be ignored for ever.
    pub fn make_all_final(&mut self) {
        self.0.values_mut().for_each(|it| *it = Confirmation::Final);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: MemberId = MemberId(1);
    const B: MemberId = MemberId(2);

    #[test]
    fn confirmation_counts_only_after_the_replay() {
        let mut confirmers = Confirmers::default();
        confirmers.add(A, false);
        assert_eq!(confirmers.senders(), [].into());
        assert!(!confirmers.receive_message(A));
        assert!(!confirmers.receive_message(B));
        confirmers.add(A, false);
        assert_eq!(confirmers.senders(), [A].into());
        confirmers.add(A, true);
        confirmers.add(A, false);
        assert!(confirmers.receive_message(A));
    }

    #[test]
    fn published_founder_accepts_provisional_confirmers_but_no_others() {
        let mut confirmers = Confirmers::default();
        confirmers.add(A, false);
        confirmers.make_all_final();
        assert!(confirmers.receive_message(A));
        assert!(!confirmers.receive_message(B));
    }
}
