//! A follower's part in the surveys of the handover.

use proto::PROBE_TYPE;
use proto::raftpb::Message;
use raft_node::Input;

use crate::cluster::Cluster;

/// An encoded survey that names no voters.
const EMPTY_SURVEY: &[u8] = &[0x0a, 0];

#[test]
fn follower_reports_only_to_the_leader_that_it_knows() {
    let (mut cluster, leader) = Cluster::with_leader(3, 0);
    let follower = leader % 3 + 1;
    let other_follower = follower % 3 + 1;

    for from in [other_follower, leader] {
        let context = Some(EMPTY_SURVEY.into());
        let survey = Message { r#type: PROBE_TYPE, from, to: follower, context, ..Message::default() };
        cluster.step(follower, Input::Message(survey));
    }
    cluster.take(follower);

    let sent = cluster.network.iter().map(|message| (message.r#type, message.to));
    assert_eq!(Vec::from_iter(sent), [(PROBE_TYPE, leader)]);
}
