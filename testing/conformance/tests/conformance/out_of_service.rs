//! A member that must not serve looks to clients like a stopped one, and no other member is stopped.

use std::cell::RefCell;

use conformance::advice::check_served;
use conformance::members::{LAST, has_keys, wait_for_exit_without_quorum, wait_until_refusing};
use conformance::trial::{Trial, TrialResult, assert_contains};
use futures_util::{StreamExt, stream};
use grpc::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use testkit::command::{run, run_on_thread};
use testkit::files::copy;
use testkit::grpc::channel;
use testkit::server::MemberConfig;
use testkit::tools::Tools;
use testkit::{Cluster, MAJORITY_BOOTSTRAPS, Server, ensure, eventually, http};
use tokio::net::TcpStream;

const CHANGE_AT_ONCE: &str = "--strict-reconfig-check=false";

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::new("removed_members_that_return_together_do_not_serve", return_after_force),
        Trial::new("halted_member_ends_its_streams_until_it_is_removed", halt_first_member),
        Trial::new("endpoint_keep_reaches_a_halted_member_at_a_unix_socket", keep_at_a_unix_socket),
        Trial::new("members_that_lose_their_data_together_are_not_both_replaced", wipe_two_of_five),
        Trial::new("restored_member_serves_beside_a_survivor_without_quorum", restore_beside_a_survivor),
        Trial::new("member_with_data_serves_beside_an_empty_cluster_that_lists_it", grow_without_member_add),
        Trial::new(
            "replaced_member_keeps_its_data_beside_an_empty_cluster_with_its_id",
            bootstrap_without_the_replaced_member,
        ),
        Trial::new("member_that_refuses_its_leaders_state_is_out_of_service", return_with_other_data),
        Trial::new(
            "wiped_member_that_lists_only_itself_joins_after_member_replace",
            wipe_member_that_lists_only_itself,
        ),
        Trial::new("members_with_exchanged_addresses_serve", exchange_addresses),
        Trial::new("copy_of_a_member_exits_when_the_original_starts", start_copy_before_the_original),
        Trial::new("copy_of_a_running_member_never_takes_part_in_raft", start_copy_beside_the_original),
        Trial::new("rollout_without_volumes_stops_at_the_second_of_three", roll_out_on_three),
        Trial::new("rollout_without_volumes_stops_at_the_second_of_five", roll_out_on_five),
        Trial::new("health_names_stored_peer_urls_that_differ_from_the_flag", change_the_peer_scheme),
    ]
}

async fn return_after_force(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    members.kill();
    members[0].add_flag("--force-new-cluster");
    members[0].launch().await?;
    members[1..].iter_mut().try_for_each(Server::spawn)?;
    for server in &mut members[1..] {
        assert!(server.wait_for_exit().await?.success(), "{}", server.log_end());
        let log = server.log_lines().join("\n");
        let (_, after) = log.split_once("permanently removed").ok_or(log.as_str())?;
        assert!(!after.contains("ready to serve") && after.contains("late mount"), "{after}");
    }
    Ok(())
}

async fn halt_first_member(tools: &Tools) -> TrialResult {
    let mut members = Cluster::grow(&tools.ours, &[CHANGE_AT_ONCE]).await?;
    let id = members.id_of(tools, 0).await?;
    members[0].etcdctl(tools, &["put", "theirs", "1"]).await?;
    members.kill();
    members[0].remove_data()?;
    members[0].launch().await?;
    members[0].etcdctl(tools, &["put", "own", "1"]).await?;
    let create = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "event".into(),
            ..WatchCreateRequest::default()
        })),
    };
    let mut watches = WatchClient::new(channel(members[0].address()));
    let watch = watches.watch(stream::iter([create]).chain(stream::pending())).await;
    let mut watch = watch?.into_inner();

    members[1..].iter_mut().try_for_each(Server::spawn)?;
    let removal = format!("`etcdctl member remove {id}`");
    members[0].wait_for_health(&["\"false\"", "TWO HISTORIES", &removal]).await?;
    wait_until_refusing(&members[0]).await?;
    while let Ok(Some(_)) = watch.message().await {}

    let (address, path, body) = (members[0].address(), "/v3/kv/range", r#"{"key":"YQ=="}"#);
    let refusal = http::request(address, "POST", path, body).await?;
    assert_eq!(refusal.status, "503 Service Unavailable");
    assert_eq!(refusal.body, b"this member is out of service; /health says why\n");

    let stream = TcpStream::connect(address).await?;
    let response = http::exchange(stream, address, "POST", path, "User-Agent: Patroni/3.2.2\r\n", body).await;
    assert!(response.is_err(), "Patroni leaves a member only if the connection fails: {response:?}");

    let remove = async || members[1].etcdctl(tools, &["member", "remove", &id]).await;
    eventually("the other cluster removes it", remove).await?;
    check_both_clusters(tools, &members).await
}

async fn keep_at_a_unix_socket(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut members = Cluster::grow(&tools.ours, &[CHANGE_AT_ONCE]).await?;
    members[0].etcdctl(tools, &["put", "theirs", "1"]).await?;
    members.kill();
    let first = &mut members[0];
    let socket = format!("unix://{}", first.directory().join("socket").display());
    first.add_flag(format!("--listen-client-urls=http://{},{socket}", first.address()));
    first.remove_data()?;
    first.launch().await?;
    members[0].etcdctl(tools, &["put", "own", "1"]).await?;
    members[1..].iter_mut().try_for_each(Server::spawn)?;
    wait_until_refusing(&members[0]).await?;
    members[0].wait_for_health(&["run `etcdctl endpoint keep` against this member"]).await?;
    let endpoint = format!("--endpoints={socket}");
    eventually("it keeps its history, and serves", async || {
        run_on_thread(&tools.etcdctl, &[&endpoint, "endpoint", "keep"]).await?;
        has_keys(tools, &members[0], "own\n1\n").await
    })
    .await?;
    check_both_clusters(tools, &members).await
}

/// Checks that the first member serves its own data, and that the others serve theirs.
async fn check_both_clusters(tools: &Tools, members: &Cluster) -> TrialResult {
    check_served(tools, &members[..1], "own\n1\n").await?;
    check_served(tools, &members[1..], "theirs\n1\n").await
}

async fn wipe_two_of_five(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&[tools.ours.as_path(); 5], &[]).await?;
    let wiped = &mut members[3..];
    wiped.iter_mut().try_for_each(Server::wipe)?;
    for server in wiped.iter_mut() {
        server.add_flag("--auto-replace-delay=1h");
        server.spawn()?;
    }
    let wiped = RefCell::new(wiped);
    eventually("one of them exits", async || {
        let has_given_way = |server: &mut Server| {
            server.try_exit_status().is_ok_and(|it| it.is_some()) && server.has_logged("Then start it again")
        };
        ensure(wiped.borrow_mut().iter_mut().any(has_given_way), "both wait")
    })
    .await?;
    Ok(())
}

async fn restore_beside_a_survivor(tools: &Tools) -> TrialResult {
    let mut members = Cluster::grow(&tools.ours, &[CHANGE_AT_ONCE]).await?;
    let backup = members[0].directory().join("backup.db").display().to_string();
    members[0].etcdctl(tools, &["put", "saved", "kept"]).await?;
    members[0].etcdctl(tools, &["snapshot", "save", &backup]).await?;
    members[LAST].kill();
    let first = &mut members[0];
    first.wipe()?;
    let (data_dir, url) = (format!("--data-dir={}", first.data_dir().display()), first.peer_url());
    let urls = [format!("--initial-cluster=m1={url}"), format!("--initial-advertise-peer-urls={url}")];
    let words = ["snapshot", "restore", &backup, &data_dir, "--name=m1", &urls[0], &urls[1]];
    run(&tools.with_our_tools().etcdutl, &words)?;
    first.launch().await?;
    first.wait_for_health(&["\"true\"", "TWO HISTORIES"]).await?;
    members[0].etcdctl(tools, &["put", "new", "1"]).await?;
    has_keys(tools, &members[0], "new\n1\nsaved\nkept\n").await?;
    Ok(())
}

async fn grow_without_member_add(tools: &Tools) -> TrialResult {
    let mut members = Cluster::new(&tools.member_binaries(3), &[MAJORITY_BOOTSTRAPS])?;
    let first = &mut members[0];
    first.add_flag(format!("--initial-cluster=m1={}", first.peer_url()));
    first.launch().await?;
    members[0].etcdctl(tools, &["put", "before", "kept"]).await?;

    // With the same token, the new members would wait. They learn of the conflict only after the first one
    // has seen their quorum.
    members[1..].iter_mut().for_each(|server| server.add_flag("--initial-cluster-token=again"));
    members[1..].iter_mut().try_for_each(Server::spawn)?;
    for server in members.iter().rev() {
        server.wait_for_health(&["\"true\"", "TWO HISTORIES"]).await?;
    }
    has_keys(tools, &members[0], "before\nkept\n").await?;
    Ok(())
}

/// The last member has an ID that the flags do not give, so a second bootstrap does not list that ID.
async fn bootstrap_without_the_replaced_member(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[MAJORITY_BOOTSTRAPS]).await?;
    members[0].etcdctl(tools, &["put", "before", "kept"]).await?;
    let last = &mut members[LAST];
    last.wipe()?;
    last.enable_immediate_replacement();
    last.add_flag("--join-timeout=1h");
    last.launch().await?;
    last.stop().await?;

    members[..LAST].iter_mut().try_for_each(Server::wipe)?;
    members[1].spawn()?;
    members[0].launch().await?;
    eventually("the new cluster writes", async || members[0].etcdctl(tools, &["put", "new", "1"]).await)
        .await?;
    members[LAST].spawn()?;
    members[LAST].wait_for_health(&["TWO HISTORIES"]).await?;

    members.kill();
    members[LAST].add_flag("--force-new-cluster");
    members[LAST].launch().await?;
    has_keys(tools, &members[LAST], "before\nkept\n").await?;
    Ok(())
}

/// The last member is left out of a restore, but gets the identity of the restored cluster. That is the state
/// after a migration of etcd members whose data differs.
async fn return_with_other_data(tools: &Tools) -> TrialResult {
    /// After so many writes, the leader can only send its state to the last member.
    const WRITES: usize = 30;
    let tools = &tools.with_our_tools();
    let flags = ["--snapshot-count=5", "--snapshot-catchup-entries=1"].map(String::from);
    let put = async |members: &Cluster, number: usize, value: &str| {
        eventually("a write", async || members[number].etcdctl(tools, &["put", "key", value]).await).await
    };

    let mut members = Cluster::start(&tools.member_binaries(3), &flags).await?;
    let backup = members[0].directory().join("backup.db").display().to_string();
    members[0].etcdctl(tools, &["snapshot", "save", &backup]).await?;
    put(&members, LAST, "only on the last member").await?;
    members[LAST].stop().await?;

    members[..LAST].iter_mut().try_for_each(Server::wipe)?;
    // After a bump, the leader would have no earlier changes that could contradict those of the last member.
    (0..LAST).try_for_each(|number| members.restore(tools, number, &backup, &["--bump-revision=0"]))?;
    members[1].spawn()?;
    members[0].launch().await?;
    for _ in 0..WRITES {
        put(&members, 0, "new").await?;
    }
    for file in ["member/kv/HISTORY", "member/wal/HISTORY"] {
        let [from, to] = [0, LAST].map(|number| members[number].data_dir().join(file));
        std::fs::copy(from, to)?;
    }

    members[LAST].spawn()?;
    members[LAST].wait_for_health(&["\"false\"", types::advice::TWO_HISTORIES]).await?;
    wait_until_refusing(&members[LAST]).await?;
    put(&members, 0, "later").await?;
    Ok(())
}

/// `kubeadm upgrade` writes such flags on every node.
async fn wipe_member_that_lists_only_itself(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut members = Cluster::grow(&tools.ours, &[CHANGE_AT_ONCE]).await?;
    members[0].etcdctl(tools, &["put", "before", "kept"]).await?;
    let removal = format!("`etcdctl member remove {}`", members.id_of(tools, 1).await?);
    let second = &mut members[1];
    second.wipe()?;
    second.member.initial_cluster = second.initial_cluster_entry();
    second.member.joins = false;
    second.spawn()?;
    second.wait_for_health(&[&removal, "`etcdctl member replace NAME`"]).await?;
    let replace = async || members[0].etcdctl(tools, &["member", "replace", "m2"]).await;
    eventually("the member is replaced", replace).await?;
    check_served(tools, &members, "before\nkept\n").await
}

async fn exchange_addresses(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    members[0].etcdctl(tools, &["put", "before", "kept"]).await?;
    members.kill();
    let ports = [members[1].ports, members[0].ports];
    for (server, ports) in members.iter_mut().zip(ports) {
        server.ports = ports;
        server.set_member(MemberConfig::discovered(server.name(), ports));
    }
    members.spawn()?;
    // The two can't reach each other until `member update`. So if one of them leads, the other has no leader.
    let read = async || has_keys(tools, &members[LAST], "before\nkept\n").await;
    eventually("the cluster serves", read).await?;
    for server in members.iter_mut() {
        assert!(server.try_exit_status()?.is_none(), "{}", server.log_end());
    }
    Ok(())
}

async fn start_copy_before_the_original(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    members[0].stop().await?;
    members[LAST].wipe()?;
    copy(&members[0].data_dir(), &members[LAST].data_dir())?;
    members[LAST].launch().await?;
    members[0].spawn()?;
    let copy = &mut members[LAST];
    let is_refused = !copy.wait_for_exit().await?.success() && copy.has_logged("which is already running at");
    assert!(is_refused, "{}", copy.log_end());
    Ok(())
}

/// The copy is made right after the bootstrap, when only the log lists the members. Each start races with the
/// replay of that log, so the copy is started many times.
async fn start_copy_beside_the_original(tools: &Tools) -> TrialResult {
    const STARTS: usize = 30;
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    members.kill();
    let saved = members[0].directory().join("saved");
    copy(&members[0].data_dir(), &saved)?;
    members.launch().await?;

    // A third member could confirm the ID while the original is slow to respond.
    members[1..].iter_mut().for_each(Server::kill);
    let duplicate = &mut members[LAST];
    let earlier_lines = duplicate.log_lines().len();
    for _ in 0..STARTS {
        duplicate.remove_data()?;
        copy(&saved, &duplicate.data_dir())?;
        assert_contains(&duplicate.refusal().await?, "which is already running at");
    }

    // A member connects to its peers as soon as it takes part in raft.
    let log = duplicate.log_lines();
    assert_eq!(log[earlier_lines..].iter().find(|line| line.contains("cannot reach peer")), None);
    Ok(())
}

/// Empties the last member, which then waits to be replaced, and the one before it.
async fn roll_out(members: &mut Cluster) -> TrialResult<&mut Server> {
    let [.., second, first] = &mut members[..] else {
        panic!("too few members");
    };
    first.wipe()?;
    first.add_flag("--auto-replace-delay=1h");
    first.spawn()?;
    first.wait_for_health(&["is replaced after --auto-replace-delay"]).await?;
    eventually("the first one tells others that it waits", async || {
        let response = http::request(first.ports.at(first.ports.peer), "GET", "/members", "").await;
        ensure(response.is_ok_and(|it| it.status.starts_with("503")), "it does not")
    })
    .await?;
    second.wipe()?;
    second.spawn()?;
    Ok(second)
}

async fn roll_out_on_three(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    wait_for_exit_without_quorum(roll_out(&mut members).await?).await?;
    Ok(())
}

async fn roll_out_on_five(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&[tools.ours.as_path(); 5], &[]).await?;
    let second = roll_out(&mut members).await?;
    let has_ended =
        second.wait_for_exit().await?.code() == Some(1) && second.has_logged("Then start it again");
    assert!(has_ended, "{}", second.log_end());
    Ok(())
}

async fn change_the_peer_scheme(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    members[0].stop().await?;
    members.kill();
    let first = &mut members[0];
    let url = first.peer_url().replace("http:", "https:");
    first.add_flag(format!("--initial-advertise-peer-urls={url}"));
    first.spawn()?;
    first.wait_for_health(&["\"false\"", "the stored peer URLs of this member differ"]).await?;
    Ok(())
}
