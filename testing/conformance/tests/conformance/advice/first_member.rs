//! Advice for a member whose flags list only itself: a single member, or the first member of a grown cluster.
//! Without data, such a member has no peer to ask, and forms an empty cluster.

use conformance::advice::{check_served, command, move_away, retry};
use conformance::members::LAST;
use conformance::trial::TrialResult;
use testkit::files::copy;
use testkit::ports::Ports;
use testkit::server::MemberConfig;
use testkit::tools::Tools;
use testkit::{Cluster, Server};
use types::advice::TWO_HISTORIES;

use super::shape::{Shape, add_and_start, start};
use super::{CHANGE_AT_ONCE, KEYS, put_key, remove};

/// The removed member is restarted with its old flags before the operator follows the advice in its log.
pub(super) async fn start_after_removal(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut members = start(tools, Shape::Grown).await?;
    let id = members.id_of(tools, LAST).await?;
    remove(tools, &members, &format!("member remove {id}")).await?;
    members[LAST].wait_for_exit().await?;
    members[LAST].wait_for_log_fields(&["it could form a second, empty cluster"]).await?;

    move_away(&mut members[LAST])?;
    members[LAST].launch().await?;
    check_served(tools, &members[..LAST], KEYS).await?;

    move_away(&mut members[LAST])?;
    add_and_start(tools, &mut members, LAST, 0).await?;
    check_served(tools, &members, KEYS).await
}

/// A server with another name gets the first member's address, and therefore the same cluster ID.
pub(super) async fn reuse_address(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut members = start(tools, Shape::Grown).await?;
    let id = members.id_of(tools, LAST).await?;
    let mut new = members.remove(LAST);
    move_away(&mut new)?;
    let initial_cluster = format!("new={}", new.peer_url());
    new.set_member(MemberConfig { initial_cluster, ..MemberConfig::discovered("new", new.ports) });
    new.spawn()?;
    assert_eq!(
        new.wait_for_log_fields(&["two members have different histories"]).await?["cure"],
        TWO_HISTORIES
    );

    remove(tools, &members, &format!("member remove {id}")).await?;
    check_served(tools, std::slice::from_ref(&new), "").await?;
    check_served(tools, &members, KEYS).await
}

pub(super) async fn clone_in_a_grown_cluster(tools: &Tools) -> TrialResult {
    clone_the_last(tools, start(tools, Shape::Grown).await?).await
}

pub(super) async fn clone_a_single_member(tools: &Tools) -> TrialResult {
    clone_the_last(tools, start_single(tools).await?).await
}

/// The clone has the same member ID and cluster ID as its original, but must not disturb it.
async fn clone_the_last(tools: &Tools, mut members: Cluster) -> TrialResult {
    let tools = &tools.with_our_tools();
    let count = members.len();
    let (original, ports) = (&members[count - 1], Ports::free());
    let initial_cluster = original.initial_cluster_entry();
    let member = MemberConfig { initial_cluster, ..MemberConfig::discovered(original.name(), ports) };
    let flags = [format!("--initial-advertise-peer-urls={}", original.peer_url())];
    let mut clone = Server::new(&tools.ours, &flags, ports, member)?;
    clone.launch().await?;
    check_served(tools, &members, KEYS).await?;

    move_away(&mut clone)?;
    clone.set_member(MemberConfig::discovered("clone", ports));
    clone.add_flag(format!("--initial-advertise-peer-urls={}", ports.peer_url()));
    members.push(clone);
    add_and_start(tools, &mut members, count, 0).await?;
    check_served(tools, &members, KEYS).await
}

/// The copy becomes a separate cluster, which can grow without calling the original.
pub(super) async fn copy_a_single_member(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut original = start_single(tools).await?;
    let mut copied = Cluster::new(&[tools.ours.as_path()], &[CHANGE_AT_ONCE])?;
    original[0].stop().await?;
    copy(&original[0].data_dir(), &copied[0].data_dir())?;
    original.launch().await?;
    copied.launch().await?;

    let advice = copied[0].wait_for_log_fields(&["this member is listed with other URLs"]).await?.to_string();
    retry(tools, &copied, 0, command(&advice, "member update")?).await?;
    copied.push_new(&tools.ours)?;
    add_and_start(tools, &mut copied, 1, 0).await?;

    retry(tools, &copied, 1, "put later yes").await?;
    check_served(tools, &copied, &format!("{KEYS}later\nyes\n")).await?;
    check_served(tools, &original, KEYS).await
}

async fn start_single(tools: &Tools) -> TrialResult<Cluster> {
    let members = Cluster::start(&[tools.ours.as_path()], &[CHANGE_AT_ONCE]).await?;
    put_key(tools, &members).await?;
    Ok(members)
}
