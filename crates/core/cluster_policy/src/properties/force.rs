//! Starts one of three members with `--force-new-cluster`, beside the other two in every state.

use state_machine::Member;
use types::{ClusterId, MemberId};

use super::{Descent, OWN_CLUSTER, OWN_ID, OWN_LINEAGE, for_all};
use crate::force::ForcedStart;
use crate::id_check::PeerReport;
use crate::removal::StoredMember;

const URLS: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Other {
    Down,
    WithoutLeader,
    WithQuorum,
    /// An unrelated cluster has taken over the address.
    OtherCluster,
}

fn report(position: usize, state: Other, is_clone: bool) -> Option<PeerReport> {
    let member = |(id, url): (u64, &str)| Member {
        id: MemberId(id),
        peer_urls: vec![url.into()],
        ..Member::default()
    };
    let report = PeerReport {
        cluster_id: OWN_CLUSTER,
        members: (1..).zip(URLS).map(member).collect(),
        owner_of_urls: (!is_clone).then_some(OWN_ID),
        lineage: Descent::Own.identity(),
        url: URLS[position].into(),
        is_current: true,
        ..PeerReport::default()
    };
    match state {
        Other::Down => None,
        Other::WithoutLeader => Some(PeerReport { is_current: false, ..report }),
        Other::WithQuorum => Some(report),
        Other::OtherCluster => Some(PeerReport { cluster_id: ClusterId(11), ..report }),
    }
}

#[test]
fn force_new_cluster_is_refused_exactly_if_its_cluster_goes_on_without_it() {
    let states = [Other::Down, Other::WithoutLeader, Other::WithQuorum, Other::OtherCluster];
    for_all(|choices| {
        let others = [choices.one_of(&states), choices.one_of(&states)];
        // A copy of the directory is started at another address, on purpose.
        let is_clone = choices.flag();

        let reports = Vec::from_iter((1..).zip(others).filter_map(|(at, state)| report(at, state, is_clone)));
        let member = StoredMember { id: OWN_ID, cluster_id: OWN_CLUSTER, lineage: Some(OWN_LINEAGE) };
        let objection = ForcedStart { member, reports: &reports }.objection();

        let goes_on = others.contains(&Other::WithQuorum) || others == [Other::WithoutLeader; 2];
        assert_eq!(objection.is_some(), goes_on && !is_clone, "{others:?}, clone: {is_clone}");
    });
}
