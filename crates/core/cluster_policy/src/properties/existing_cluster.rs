//! Bootstraps two new members whose flags also list a member of a running cluster.

use std::collections::BTreeSet;

use state_machine::Member;
use types::{ClusterId, MemberId};

use super::{Descent, OTHER_ID, OWN_CLUSTER, OWN_ID, OWN_NAME, PEER_ID, for_all};
use crate::id_check::{Facts, LocalData, PeerReport, UnconfirmedMember, decide};
use crate::lineage::{LineageIdentity, Origin};

const OLD_ID: MemberId = MemberId(3);

/// The operator's action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Intent {
    /// The cluster is to grow, but `member add` was forgotten.
    Grow,
    /// The same, after the cluster was restored with another token than its flags have.
    GrowRestored,
    /// The cluster is bootstrapped again with a new token, on the same machines or on more.
    Rebuild { is_restored: bool, adds_this_machine: bool },
    /// A new cluster is bootstrapped, and an unrelated server still has one of its addresses.
    ReuseAddress,
}

fn member(id: MemberId, name: &str, has_served: bool) -> Member {
    let client_urls = Vec::from_iter(has_served.then(String::new));
    Member { id, name: name.into(), peer_urls: vec![name.into()], client_urls, ..Member::default() }
}

fn report_of_old_member(intent: Intent) -> PeerReport {
    let (id, name, is_restored, lists_this) = match intent {
        Intent::Grow => (OLD_ID, "c", false, false),
        Intent::GrowRestored => (MemberId(8), "c", true, false),
        Intent::Rebuild { is_restored, adds_this_machine } => {
            (MemberId(8), "c", is_restored, !adds_this_machine)
        }
        Intent::ReuseAddress => (OLD_ID, "stranger", false, false),
    };
    let old = Member { name: name.into(), ..member(id, "c", true) };
    PeerReport {
        cluster_id: ClusterId(11),
        members: [old].into_iter().chain(lists_this.then(|| member(OTHER_ID, OWN_NAME, true))).collect(),
        owner_of_urls: lists_this.then_some(OTHER_ID),
        lineage: if is_restored { Descent::Restored } else { Descent::Own }.identity(),
        url: "c".into(),
        ..PeerReport::default()
    }
}

#[test]
fn new_members_wait_exactly_while_the_cluster_runs_that_they_were_meant_to_join() {
    let intents = [
        Intent::Grow,
        Intent::GrowRestored,
        Intent::Rebuild { is_restored: false, adds_this_machine: false },
        Intent::Rebuild { is_restored: false, adds_this_machine: true },
        Intent::Rebuild { is_restored: true, adds_this_machine: false },
        Intent::ReuseAddress,
    ];
    for_all(|choices| {
        let intent = choices.one_of(&intents);
        let is_old_running = choices.flag();
        let data = choices.one_of(&[LocalData::New, LocalData::Restored]);
        let peer_has_served = choices.flag();
        let awaits_slow_peer = !is_old_running && choices.flag();

        let members = [
            member(OWN_ID, OWN_NAME, false),
            member(PEER_ID, "b", peer_has_served),
            member(OLD_ID, "c", false),
        ];
        let of_peer = PeerReport {
            cluster_id: OWN_CLUSTER,
            members: members.to_vec(),
            url: "b".into(),
            ..PeerReport::default()
        };
        let of_old = is_old_running.then(|| report_of_old_member(intent));
        let reports = Vec::from_iter([of_peer].into_iter().chain(of_old));
        let own = UnconfirmedMember::new(OWN_ID, OWN_CLUSTER, OWN_NAME, Vec::new(), data);
        let facts = Facts {
            member: &own,
            members: &members,
            identity: LineageIdentity::Bootstrapping(Origin::Nothing),
            takes_part: false,
            may_have_published: false,
            wait_for_all_bootstrap_members: false,
            final_confirmers: BTreeSet::new(),
            senders: BTreeSet::new(),
            reports: &reports,
            asked_all_peers: true,
            without_data: BTreeSet::new(),
            awaits_slow_peer,
        };

        let is_meant_to_join =
            matches!(intent, Intent::Grow | Intent::GrowRestored) && data == LocalData::New;
        let waits = (is_meant_to_join && is_old_running || awaits_slow_peer) && !peer_has_served;
        assert_eq!(decide(&facts).map(|it| it.may_take_part), Ok(!waits), "{intent:?} in {facts:?}");
    });
}
