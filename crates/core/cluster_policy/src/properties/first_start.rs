//! Interrupts a first start at each of its stages, and checks the member's ID at the next start.

use super::{Choices, Descent, Listing, OWN_CLUSTER, OWN_ID, OWN_NAME, Peer, for_all};
use crate::id_check::{LocalData, Participation, PeerReport, UnconfirmedMember, Witnesses, confirm};
use crate::lineage::{Lineage, LineageIdentity, Origin};

const OWN_PROCESS: u64 = 100;
const CONFIRMING_PROCESS: u64 = 101;
const OTHER_PROCESS: u64 = 102;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Confirmed,
    Voted,
    /// The member has sent its publication to the leader, and has not received that entry.
    Published,
    /// The member has logged its publication as the leader.
    Logged,
}

#[derive(Clone, Copy, Debug)]
struct FirstStart {
    data: LocalData,
    /// The peer that has confirmed the ID.
    confirmer: Descent,
    confirmer_has_served: bool,
    stage: Stage,
}

impl FirstStart {
    fn choose(choices: &mut Choices, confirmers: &[(Descent, bool)], stages: &[Stage]) -> Self {
        let (confirmer, confirmer_has_served) = choices.one_of(confirmers);
        let data = choices.one_of(&[LocalData::Empty, LocalData::New, LocalData::Restored]);
        FirstStart { data, confirmer, confirmer_has_served, stage: choices.one_of(stages) }
    }

    fn restart(self) -> UnconfirmedMember {
        let mut witnesses = Witnesses::default();
        let listing = Listing::InFlags(OWN_ID);
        witnesses.add(&report(listing, self.confirmer, self.confirmer_has_served, CONFIRMING_PROCESS));
        if self.stage >= Stage::Published {
            witnesses.add_publication(OWN_PROCESS);
        }

        UnconfirmedMember {
            progress: match self.stage {
                Stage::Confirmed => Participation::None,
                Stage::Voted | Stage::Published => Participation::MayHaveVoted,
                Stage::Logged => Participation::Proposed(OWN_PROCESS),
            },
            witnesses,
            ..UnconfirmedMember::new(OWN_ID, OWN_CLUSTER, OWN_NAME, Vec::new(), self.data)
        }
    }
}

const STAGES: &[Stage] = &[Stage::Confirmed, Stage::Voted, Stage::Published, Stage::Logged];

fn report(listing: Listing, descent: Descent, has_served: bool, process: u64) -> PeerReport {
    let peer = Peer { listing, descent, has_same_cluster_id: true, has_quorum: false, has_served };
    PeerReport { process: (descent != Descent::Etcd).then_some(process), ..peer.report("b") }
}

#[test]
fn member_that_is_interrupted_in_its_first_start_joins_at_the_next() {
    let confirmers = [
        (Descent::Bootstrapping, false),
        (Descent::Own, true),
        (Descent::Etcd, true),
        (Descent::Migrating, true),
    ];
    for_all(|choices| {
        let start = FirstStart::choose(choices, &confirmers, STAGES);
        let has_published = start.stage >= Stage::Published;

        // Only the process that has received a vote reports it, while any member lists a publication.
        let process = choices.one_of(&[CONFIRMING_PROCESS, OTHER_PROCESS]);
        let listing = if has_published && choices.flag() {
            Listing::Served(OWN_ID)
        } else if start.stage >= Stage::Voted && process == CONFIRMING_PROCESS {
            Listing::Voted(OWN_ID)
        } else {
            Listing::InFlags(OWN_ID)
        };

        let mut report = report(listing, start.confirmer, true, process);
        if start.confirmer == Descent::Bootstrapping {
            let id = if has_published && choices.flag() { OWN_PROCESS } else { CONFIRMING_PROCESS };
            let lineage = Lineage { id, bootstrap_secs: 0, origin: Origin::Nothing };
            report.lineage = Some(LineageIdentity::Known(lineage));
        }
        assert_eq!(confirm(&start.restart(), &[report]), Ok(true), "{start:?}, {listing:?} at {process}");
    });
}

#[test]
fn wiped_member_is_refused_by_its_cluster_after_a_first_start_among_other_wiped_ones() {
    let wiped = [(Descent::Bootstrapping, false), (Descent::BootstrappedAgain, true), (Descent::Etcd, false)];
    for_all(|choices| {
        let (survivor, listing, process) = choices.one_of(&[
            (Descent::Own, Listing::Voted(OWN_ID), OTHER_PROCESS),
            (Descent::Own, Listing::Served(OWN_ID), OTHER_PROCESS),
            (Descent::Etcd, Listing::Served(OWN_ID), OTHER_PROCESS),
            (Descent::Migrating, Listing::Served(OWN_ID), OTHER_PROCESS),
            // The confirmer had never started before, and has joined the survivor since.
            (Descent::Own, Listing::Served(OWN_ID), CONFIRMING_PROCESS),
            (Descent::Migrating, Listing::Served(OWN_ID), CONFIRMING_PROCESS),
        ]);

        // A logged lineage can't be compared with a survivor that has no identity.
        let stages = if survivor == Descent::Own { STAGES } else { &STAGES[..Stage::Logged as usize] };
        let start = FirstStart::choose(choices, &wiped, stages);
        let verdict = confirm(&start.restart(), &[report(listing, survivor, true, process)]);
        assert!(verdict.is_err(), "{start:?}, {listing:?} in {survivor:?} at {process}");
    });
}

#[test]
fn wiped_member_that_a_lagging_peer_has_confirmed_is_refused_until_it_publishes() {
    let lagging = [(Descent::Own, true), (Descent::Etcd, true), (Descent::Migrating, true)];
    for_all(|choices| {
        let start = FirstStart::choose(choices, &lagging, &[Stage::Confirmed, Stage::Voted]);
        let process = choices.one_of(&[CONFIRMING_PROCESS, OTHER_PROCESS]);
        let report = report(Listing::Served(OWN_ID), start.confirmer, true, process);
        assert!(confirm(&start.restart(), &[report]).is_err(), "{start:?} at {process}");
    });
}
