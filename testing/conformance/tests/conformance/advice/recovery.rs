//! Advice that leads to disaster recovery, because no quorum is left that could replace a member. That is
//! always so for a single member.

use std::fs;

use conformance::advice::{check_served, move_away};
use conformance::members::LAST;
use conformance::trial::{TrialResult, assert_contains};
use testkit::command::{member_flags, run};
use testkit::files::{files_ending, flip_bit};
use testkit::ports::Ports;
use testkit::server::MemberConfig;
use testkit::tools::Tools;
use testkit::{Cluster, Server};
use types::advice::{NO_QUORUM, REPLACE_MEMBER};

use super::files::server_with_key;
use super::shape::{Shape, add_and_start, start};
use super::{KEYS, cure_of, remove};

pub(super) async fn damage_the_only_log(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut server = server_with_key(tools).await?;
    let backup = server.directory().join("backup.db").display().to_string();
    server.etcdctl(tools, &["snapshot", "save", &backup]).await?;
    server.etcdctl(tools, &["put", "later", "yes"]).await?;
    server.stop().await?;
    flip_bit(&files_ending(&server.data_dir().join("member/wal"), ".wal")?[0], 40)?;
    assert_contains(&server.refusal().await?, REPLACE_MEMBER);

    recover(tools, &mut server, &[&backup]).await?;
    check_served(tools, &[server], &format!("{KEYS}later\nyes\n")).await
}

pub(super) async fn lose_one_of_two(tools: &Tools, shape: Shape) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut members = start(tools, shape).await?;
    let id = members.id_of(tools, 1).await?;
    remove(tools, &members, &format!("member remove {id}")).await?;
    members.remove(1).wait_for_exit().await?;
    check_served(tools, &members, KEYS).await?;

    members[1].wipe()?;
    assert_eq!(cure_of(tools, &members[0], "no-leader").await?, NO_QUORUM);

    recover(tools, &mut members[0], &[]).await?;
    add_and_start(tools, &mut members, 1, 0).await?;
    check_served(tools, &members, KEYS).await
}

pub(super) async fn change_all_addresses(tools: &Tools, shape: Shape) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut members = start(tools, shape).await?;
    members.kill();
    start_at_new_addresses(&mut members)?;
    members[0].wait_for_health(&["runbooks.md#the-majority-is-lost"]).await?;

    members.kill();
    let [second, third] = [1, LAST].map(|number| members[number].data_dir().display().to_string());
    recover(tools, &mut members[0], &[&second, &third]).await?;
    for number in 1..=LAST {
        move_away(&mut members[number])?;
        add_and_start(tools, &mut members, number, 0).await?;
    }
    check_served(tools, &members, KEYS).await
}

fn start_at_new_addresses(members: &mut Cluster) -> Result<(), String> {
    for server in members.iter_mut() {
        server.ports = Ports::free();
        server.set_member(MemberConfig::discovered(server.name(), server.ports));
        server.spawn()?;
    }
    Ok(())
}

/// Follows the runbook: makes `server` a new cluster, from the best of its own data and `other_copies`.
async fn recover(tools: &Tools, server: &mut Server, other_copies: &[&str]) -> TrialResult {
    server.kill();
    let old = server.directory().join("old").display().to_string();
    fs::rename(server.data_dir(), &old)?;

    let [data_dir, name, cluster, peer_url] = member_flags(server);
    let mut words = vec!["recover", &data_dir, &name, &cluster, &peer_url, &old];
    words.extend(other_copies);
    assert_contains(&run(&tools.etcdutl, &words)?, "Created");
    Ok(server.launch().await?)
}
