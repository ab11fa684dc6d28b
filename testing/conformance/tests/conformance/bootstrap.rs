//! When a member without data bootstraps a cluster, and when it waits for the one that exists.

use std::fs;

use conformance::members::{LAST, has_keys, wait_for_exit_without_quorum};
use conformance::trial::{Trial, TrialResult, assert_contains};
use testkit::command::etcdctl;
use testkit::files::{files_ending, flip_bit};
use testkit::ports::Ports;
use testkit::server::MemberConfig;
use testkit::tools::Tools;
use testkit::{Cluster, MAJORITY_BOOTSTRAPS, Server, ensure, eventually, http};
use tokio::net::{TcpStream, UnixDatagram};

const ADD_AT_ONCE: &str = "--strict-reconfig-check=false";
const REPLACE_AT_ONCE: &str = "--auto-replace-delay=1ms";
const NO_LIMIT: &str = "--auto-replace-interval=0s";
const NEW_TOKEN: &str = "--initial-cluster-token=again";
const WAIT_FOR_ALL: &str = "--wait-for-all-bootstrap-members";
const WAIT_TO_JOIN: &str = "--join-timeout=1h";

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::new(
            "member_that_knows_its_cluster_bootstraps_none_after_a_restart",
            restart_all_during_the_wait,
        ),
        Trial::new("new_token_bootstraps_a_cluster_beside_the_old_one", bootstrap_with_a_new_token),
        Trial::new("bootstrap_member_with_another_name_replaces_no_member", start_stranger_at_a_members_url),
        Trial::new(
            "first_member_waits_for_a_cluster_that_was_restored_without_it",
            wipe_first_of_a_restored_cluster,
        ),
        Trial::new(
            "new_flags_overrule_the_cluster_that_a_member_remembers",
            join_another_cluster_after_waiting,
        ),
        Trial::new(
            "moved_member_catches_up_although_it_knows_no_current_address",
            move_all_while_one_is_down,
        ),
        Trial::new("cluster_of_one_warns_of_other_members_in_its_flags", list_others_after_running_alone),
        Trial::new("cluster_of_one_that_has_moved_advises_member_update", move_a_cluster_of_one),
        Trial::new("member_bootstraps_no_cluster_beside_a_silent_pod", start_beside_a_silent_pod),
        Trial::new("majority_that_waits_for_all_is_ready_for_systemd", async |tools| {
            start_one_after_the_other(tools, &[]).await
        }),
        Trial::new("majority_with_a_join_timeout_is_ready_for_systemd", async |tools| {
            start_one_after_the_other(tools, &[WAIT_TO_JOIN]).await
        }),
        Trial::new("majority_begins_a_cluster_if_the_wait_for_all_is_turned_off", give_up_missing_member),
        Trial::new("force_new_cluster_is_ignored_without_data", force_without_data),
        Trial::new("force_new_cluster_is_refused_beside_a_quorum", force_beside_a_quorum),
        Trial::new("confined_member_restarts_with_its_jwt_key_and_unix_socket", restart_under_confinement),
        Trial::new("member_that_joins_by_a_snapshot_waits_for_no_timeout", join_by_a_snapshot),
        Trial::new("join_timeout_lets_a_member_start_before_it_is_added", start_before_the_addition),
        Trial::new("join_timeout_accepts_other_members_than_the_flags_list", join_after_another_addition),
        Trial::new("join_timeout_joins_a_cluster_of_another_size", scale_like_a_stateful_set),
        Trial::new("join_timeout_joins_members_that_were_restored", restore_two_of_three),
        Trial::new("join_timeout_ends_with_the_usual_error", start_without_an_addition),
        Trial::new(
            "wait_for_all_bootstrap_members_prevents_a_second_cluster",
            lose_two_directories_while_the_third_is_away,
        ),
    ]
}

async fn start_beside_a_silent_pod(tools: &Tools) -> TrialResult {
    let mut members = Cluster::new(&[tools.ours.as_path()], &[WAIT_TO_JOIN])?;
    let possible = format!("{},m2=http://localhost:{}", members.initial_cluster(), Ports::free().peer);
    members[0].set_variable("KEELSON_POSSIBLE_MEMBERS", &possible);
    members[0].spawn()?;
    wait_for_reason(&members[0], "a pod that was scaled away").await
}

/// An installer starts the third member only when the first two have reported that they are ready.
async fn start_one_after_the_other(tools: &Tools, flags: &[&str]) -> TrialResult {
    let mut members = Cluster::new(&tools.member_binaries(3), flags)?;
    let mut sockets = Vec::new();
    for server in &mut members[..LAST] {
        let path = server.directory().join("notify");
        sockets.push(UnixDatagram::bind(&path)?);
        server.set_variable("NOTIFY_SOCKET", &path.display().to_string());
    }
    let mut datagram = [0; 100];

    members[0].spawn()?;
    members[0].wait_for_health(&["This member waits for", "m2", "m3"]).await?;
    assert!(sockets[0].try_recv(&mut datagram).is_err(), "a minority is ready");

    members[1].spawn()?;
    for (server, socket) in members.iter().zip(&sockets) {
        server.wait_for_log(&["notified init daemon"]).await?;
        let length = socket.recv(&mut datagram).await?;
        assert_eq!(&datagram[..length], b"READY=1");
        server.wait_for_health(&["\"false\"", "This member waits for m3. "]).await?;
    }

    members[LAST].spawn()?;
    Ok(members.ready().await?)
}

/// Follows the advice of members that wait.
async fn give_up_missing_member(tools: &Tools) -> TrialResult {
    let mut members = Cluster::new(&tools.member_binaries(3), &[])?;
    members.truncate(2);
    members.spawn()?;
    for server in members.iter() {
        server.wait_for_health(&["This member waits for m3. ", MAJORITY_BOOTSTRAPS]).await?;
    }
    members.kill();
    members.iter_mut().for_each(|server| server.add_flag(MAJORITY_BOOTSTRAPS));
    Ok(members.launch().await?)
}

async fn force_without_data(tools: &Tools) -> TrialResult {
    let mut members = Cluster::new(&[tools.ours.as_path(); 3], &[])?;
    members[0].add_flag("--force-new-cluster");
    members[0].spawn()?;
    members[0].wait_for_health(&[WAIT_FOR_ALL]).await?;
    Ok(())
}

async fn lose_two_directories_while_the_third_is_away(tools: &Tools) -> TrialResult {
    const REMINDER: &str = "waiting for another member to confirm this member's ID";
    async fn start_without_the_first(members: &mut Cluster) -> TrialResult {
        // A member logs its wait after many rounds of requests. A majority would take part after one.
        let reminders = |server: &Server| {
            let lines = server.log_lines().into_iter();
            lines.filter(|line| line.contains(REMINDER) && line.contains(WAIT_FOR_ALL)).count()
        };
        let before: Vec<usize> = members[1..].iter().map(reminders).collect();
        members[1..].iter_mut().try_for_each(Server::spawn)?;
        for (server, before) in members[1..].iter().zip(before) {
            eventually("the member logs what it waits for", async || {
                ensure(reminders(server) > before, &server.log_end())
            })
            .await?;
            server.wait_for_health(&["This member waits for m1. "]).await?;
        }
        Ok(())
    }
    let mut members = Cluster::new(&[tools.ours.as_path(); 3], &[])?;
    start_without_the_first(&mut members).await?;
    members[0].spawn()?;
    for server in members.iter_mut() {
        server.ready().await?;
    }
    members[0].etcdctl(tools, &["put", "before", "kept"]).await?;

    // Members with data need only a majority.
    members.kill();
    members[1..].iter_mut().try_for_each(Server::spawn)?;
    members[1].ready().await?;
    has_keys(tools, &members[1], "before\nkept\n").await?;

    members[1..].iter_mut().try_for_each(Server::wipe)?;
    start_without_the_first(&mut members).await?;
    members[0].spawn()?;
    for server in &mut members[1..] {
        wait_for_exit_without_quorum(server).await?;
    }
    Ok(())
}

/// The cluster begins with one member. All later ones have flags that would bootstrap a cluster of three.
async fn scale_like_a_stateful_set(tools: &Tools) -> TrialResult {
    let flags = [WAIT_TO_JOIN, WAIT_FOR_ALL, REPLACE_AT_ONCE, NO_LIMIT, ADD_AT_ONCE].map(String::from);
    let mut members = Cluster::new(&[tools.ours.as_path(); 3], &flags)?;
    let (tools, three) = (&tools.with_our_tools(), members.initial_cluster());
    let (first, ports) = (members[0].address(), members[0].ports);
    let one = format!("m1={}", ports.peer_url());
    let set = async |list: &str| etcdctl(tools, first, &["member", "set", list]).await;
    members[0].member.initial_cluster = one.clone();
    members[0].launch().await?;
    members[0].etcdctl(tools, &["put", "before", "kept"]).await?;

    // The new members and `member set` start while the only voter is away.
    members[0].kill();
    for server in &mut members[1..] {
        server.spawn()?;
        wait_for_reason(server, "a new cluster begins only when all").await?;
    }
    tokio::try_join!(set(&three), members[0].launch())?;
    members[2].ready().await?;

    members[1].wipe()?;
    members[1].launch().await?;
    has_keys(tools, &members[1], "before\nkept\n").await?;

    // The first member still has the flags with which it bootstrapped the cluster alone.
    members[0].set_variable("KEELSON_POSSIBLE_MEMBERS", &three);
    members[0].wipe()?;
    members[0].launch().await?;
    has_keys(tools, &members[0], "before\nkept\n").await?;

    // A removed member keeps its data until its address is added again, even if the cluster is down for a
    // while.
    set(&one).await?;
    members[2].wait_for_exit().await?;
    let stores_aside = |server: &Server| {
        let entries = fs::read_dir(server.data_dir().join("member")).into_iter().flatten().flatten();
        entries.filter(|it| it.file_name().to_string_lossy().starts_with("kv.set-aside")).count()
    };
    members[2].spawn()?;
    wait_for_reason(&members[2], "was removed, and waits").await?;
    members[0].kill();
    wait_for_reason(&members[2], "waits for its cluster to have a quorum").await?;
    members[0].launch().await?;
    assert_eq!(stores_aside(&members[2]), 0, "the data was moved early");
    set(&format!("{one},m3={}", members[2].peer_url())).await?;
    members[2].ready().await?;
    has_keys(tools, &members[2], "before\nkept\n").await?;
    assert_eq!(stores_aside(&members[2]), 1, "the old data is not kept");
    Ok(())
}

/// `archive restore --if-empty` skips the last pod if the others already wait for it.
async fn restore_two_of_three(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let source = Server::start(&tools.ours, &[]).await?;
    let backup = source.directory().join("backup.db").display().to_string();
    source.etcdctl(tools, &["put", "saved", "kept"]).await?;
    source.etcdctl(tools, &["snapshot", "save", &backup]).await?;
    let flags = [WAIT_TO_JOIN, WAIT_FOR_ALL].map(String::from);
    let mut members = Cluster::new(&[tools.ours.as_path(); 3], &flags)?;
    for number in 0..LAST {
        members.restore(tools, number, &backup, &[])?;
        members[number].spawn()?;
        wait_for_reason(&members[number], "a new cluster begins only when all").await?;
    }
    members[LAST].launch().await?;
    has_keys(tools, &members[LAST], "saved\nkept\n").await?;
    Ok(())
}

/// A member that is not started yet, whose flags list `first` and itself.
fn joiner(tools: &Tools, first: &Server) -> TrialResult<Server> {
    let ports = Ports::free();
    let member = MemberConfig {
        initial_cluster: format!("{}={},new={}", first.name(), first.peer_url(), ports.peer_url()),
        joins: true,
        ..MemberConfig::discovered("new", ports)
    };
    Ok(Server::new(&tools.ours, &[], ports, member)?)
}

async fn add_learner(tools: &Tools, first: &Server, peer_url: &str) -> TrialResult {
    let urls = format!("--peer-urls={peer_url}");
    let words = ["member", "add", "new", "--learner", &urls];
    first.etcdctl(tools, &words).await?;
    Ok(())
}

/// Waits until `/readyz` fails with this reason, and checks that `/livez` passes.
async fn wait_for_reason(server: &Server, reason: &str) -> TrialResult {
    let get = async |path: &str| {
        let response = http::request(server.metrics_address(), "GET", path, "").await;
        response.map_err(|error| error.to_string())
    };
    eventually("/readyz has the reason", async || {
        let response = get("/readyz").await?;
        let body = String::from_utf8_lossy(&response.body);
        ensure(response.status.starts_with("503") && body.contains(reason), &body)
    })
    .await?;
    assert_eq!(get("/livez").await?.status, "200 OK", "/livez fails");
    Ok(())
}

async fn expect_error(server: &mut Server, error: &str) -> TrialResult {
    assert_contains(&server.refusal().await?, error);
    Ok(())
}

/// A restored cluster sends each new member a snapshot, which can cover that member's own publication.
async fn join_by_a_snapshot(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut members = Cluster::start(&[tools.ours.as_path()], &[]).await?;
    let backup = members[0].directory().join("backup.db").display().to_string();
    members[0].etcdctl(tools, &["put", "saved", "kept"]).await?;
    members[0].etcdctl(tools, &["snapshot", "save", &backup]).await?;
    members[0].wipe()?;
    members.restore(tools, 0, &backup, &[])?;
    members.launch().await?;

    // This makes the timeout of requests so long that a busy machine does not reach it.
    let mut new = joiner(tools, &members[0])?;
    new.add_flag("--election-timeout=50000");
    add_learner(tools, &members[0], &new.peer_url()).await?;
    new.spawn()?;
    new.wait_for_log(&["ready to serve"]).await?;
    assert!(new.has_logged("applied snapshot") && !new.has_logged("request timed out"), "{}", new.log_end());
    Ok(())
}

async fn start_before_the_addition(tools: &Tools) -> TrialResult {
    const REASONS: [&str; 2] = ["waits for another member to respond", "waits to be added"];
    let mut first = Server::alone(&tools.ours, &[])?;
    let mut new = joiner(tools, &first)?;
    new.add_flag(WAIT_TO_JOIN);
    new.spawn()?;
    wait_for_reason(&new, REASONS[0]).await?;
    first.launch().await?;
    wait_for_reason(&new, REASONS[1]).await?;
    let list = [&first, &new].map(|server| server.initial_cluster_entry());
    let words = ["member", "set", &list.join(",")];
    first.etcdctl(&tools.with_our_tools(), &words).await?;
    new.ready().await?;
    let lines = new.log_lines();
    let counts = REASONS.map(|reason| lines.iter().filter(|line| line.contains(reason)).count());
    assert_eq!(counts, [1, 1], "{}", lines.join("\n"));
    Ok(())
}

async fn join_after_another_addition(tools: &Tools) -> TrialResult {
    let flags = ["--max-learners=2".to_owned(), ADD_AT_ONCE.to_owned()];
    let first = Server::start(&tools.ours, &flags).await?;
    let mut new = joiner(tools, &first)?;
    add_learner(tools, &first, &new.peer_url()).await?;
    add_learner(tools, &first, &Ports::free().peer_url()).await?;
    expect_error(&mut new, "member count is unequal").await?;
    new.add_flag(WAIT_TO_JOIN);
    new.spawn()?;
    eventually("the member has started", async || {
        let list = first.etcdctl(tools, &["member", "list"]).await?;
        ensure(list.contains(", started, new, "), &list)
    })
    .await?;
    Ok(())
}

async fn start_without_an_addition(tools: &Tools) -> TrialResult {
    let first = Server::start(&tools.ours, &[]).await?;
    let mut new = joiner(tools, &first)?;
    new.add_flag("--join-timeout=600ms");
    expect_error(&mut new, "member count is unequal").await?;

    // The wait is longer than that of `stop`, so only the signal can end it.
    new.add_flag(WAIT_TO_JOIN);
    new.spawn()?;
    wait_for_reason(&new, "waits to be added").await?;
    new.stop().await?;
    Ok(())
}

/// The wiped first member of a grown cluster is not replaced yet, and then starts while the others are down.
async fn restart_all_during_the_wait(tools: &Tools) -> TrialResult {
    let mut members = Cluster::grow(&tools.ours, &[ADD_AT_ONCE]).await?;
    members[0].etcdctl(tools, &["put", "before", "kept"]).await?;
    members[0].wipe()?;
    members[0].add_flag("--auto-replace-delay=1h");
    members[0].spawn()?;
    members[0].wait_for_health(&["this member has lost its data"]).await?;
    let directory = members[0].data_dir().join("member");
    let files = files_ending(&directory, "")?;

    members.kill();
    members[0].enable_immediate_replacement();
    members[0].add_flag(WAIT_TO_JOIN);
    members[0].spawn()?;
    members[0].wait_for_health(&["the members of its cluster do not respond"]).await?;
    eventually("the client port refuses connections", async || {
        ensure(TcpStream::connect(members[0].address()).await.is_err(), "it accepts one")
    })
    .await?;
    assert_eq!(files_ending(&directory, "")?, files, "the start has created files");
    members[1..].iter_mut().try_for_each(Server::spawn)?;
    members[0].ready().await?;
    has_keys(tools, &members[0], "before\nkept\n").await?;
    Ok(())
}

async fn list_others_after_running_alone(tools: &Tools) -> TrialResult {
    const WARNING: &str = "this member is a cluster of one, although --initial-cluster lists others";
    let mut server = Server::start(&tools.ours, &[]).await?;
    server.stop().await?;
    assert!(!server.has_logged(WARNING), "it warns without other members");
    let own = server.initial_cluster_entry();
    server.add_flag(format!("--initial-cluster={own},other=http://127.0.0.1:1"));
    server.launch().await?;
    server.wait_for_log(&[WARNING]).await?;
    Ok(())
}

/// The printed command is run as it is.
async fn move_a_cluster_of_one(tools: &Tools) -> TrialResult {
    const WARNING: &str = "this member is listed with other URLs";
    let mut old = Server::start(&tools.ours, &[]).await?;
    old.stop().await?;
    assert!(!old.has_logged(WARNING), "it warns before it has moved");
    let moved = Server::start_with_data(&tools.ours, &old.data_dir(), Ports::free()).await?;
    let warning = moved.wait_for_log(&[WARNING]).await?;
    let command = warning.split('`').nth(1).ok_or("it prints no command")?;
    let words: Vec<_> = command.split(' ').skip(1).collect();
    moved.etcdctl(tools, &words).await?;
    let listed = moved.etcdctl(tools, &["member", "list"]).await?;
    assert!(listed.contains(&moved.peer_url()), "{listed}");
    Ok(())
}

/// Each machine in turn is emptied, and started with the new token.
async fn bootstrap_with_a_new_token(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[MAJORITY_BOOTSTRAPS]).await?;
    members[0].etcdctl(tools, &["put", "old", "1"]).await?;
    for number in 0..=LAST {
        let server = &mut members[number];
        server.wipe()?;
        server.add_flag(NEW_TOKEN);
        server.enable_immediate_replacement();
        server.spawn()?;
        if number == 0 {
            server.wait_for_health(&["TWO HISTORIES"]).await?;
        } else {
            server.ready().await?;
            has_keys(tools, &members[number], "").await?;
        }
    }
    for server in members.iter() {
        server.wait_for_health(&[r#""health":"true","reason":"""#]).await?;
        assert!(!server.has_logged("gives up"), "{}", server.log_end());
    }
    Ok(())
}

/// The stranger's list has the URL of another member too, so it reaches the cluster.
async fn start_stranger_at_a_members_url(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    let id = members.id_of(tools, LAST).await?;
    let initial_cluster = members.initial_cluster().replace("m3=", "stranger=");
    let last = &mut members[LAST];
    last.wipe()?;
    last.set_member(MemberConfig { initial_cluster, ..MemberConfig::discovered("stranger", last.ports) });
    last.enable_immediate_replacement();
    last.spawn()?;
    last.wait_for_health(&["another name or other initial members"]).await?;
    assert_eq!(members.id_of(tools, LAST).await?, id, "the member was replaced");
    Ok(())
}

/// The restore has changed the cluster ID, and the first member's flags list only itself.
async fn wipe_first_of_a_restored_cluster(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut members = Cluster::grow(&tools.ours, &[ADD_AT_ONCE]).await?;
    let backup = members[0].directory().join("backup.db").display().to_string();
    members[0].etcdctl(tools, &["put", "saved", "kept"]).await?;
    members[0].etcdctl(tools, &["snapshot", "save", &backup]).await?;
    members.iter_mut().try_for_each(Server::wipe)?;
    (0..=LAST).try_for_each(|number| members.restore(tools, number, &backup, &[]))?;
    members.launch().await?;
    has_keys(tools, &members[LAST], "saved\nkept\n").await?;
    members[0].wipe()?;
    members[0].enable_immediate_replacement();
    members[0].spawn()?;
    members[0].wait_for_health(&["`etcdctl member replace NAME`"]).await?;
    let replace = async || members[1].etcdctl(tools, &["member", "replace", "m1"]).await;
    eventually("the member is replaced", replace).await?;
    members[0].ready().await?;
    has_keys(tools, &members[0], "saved\nkept\n").await?;
    Ok(())
}

async fn join_another_cluster_after_waiting(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    let other = Server::start(&tools.ours, &[]).await?;
    other.etcdctl(tools, &["put", "other", "1"]).await?;
    let last = &mut members[LAST];
    last.wipe()?;
    last.spawn()?;
    last.wait_for_health(&["this member has lost its data"]).await?;
    last.kill();
    let urls = format!("--peer-urls={}", last.peer_url());
    other.etcdctl(tools, &["member", "add", "m3", &urls]).await?;
    last.member.initial_cluster = [&other, &*last].map(Server::initial_cluster_entry).join(",");
    last.member.joins = true;
    last.launch().await?;
    has_keys(tools, &members[LAST], "other\n1\n").await?;
    Ok(())
}

/// While the last member is down, the others move to new peer URLs. So neither its log nor its flags have
/// an address at which a member runs.
async fn move_all_while_one_is_down(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    members[0].etcdctl(tools, &["put", "before", "kept"]).await?;
    members[LAST].stop().await?;
    let old_addresses = members.initial_cluster();
    for number in 0..=LAST {
        let id = members.id_of(tools, number).await?;
        let server = &mut members[number];
        server.ports.peer = Ports::next();
        server.set_member(MemberConfig::discovered(server.name(), server.ports));
        let urls = format!("--peer-urls={}", server.peer_url());
        let update = async || members[0].etcdctl(tools, &["member", "update", &id, &urls]).await;
        eventually("the peer URL is updated", update).await?;
        members[number].kill();
        members[number].member.initial_cluster.clone_from(&old_addresses);
        members[number].launch().await?;
    }
    has_keys(tools, &members[LAST], "before\nkept\n").await?;
    Ok(())
}

async fn force_beside_a_quorum(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    members[0].stop().await?;
    eventually("the others write", async || members[1].etcdctl(tools, &["put", "later", "kept"]).await)
        .await?;
    let first = &mut members[0];
    first.add_flag("--force-new-cluster");
    first.spawn()?;
    let is_refused = !first.wait_for_exit().await?.success() && first.has_logged("but they have a quorum");
    assert!(is_refused, "{}", first.log_end());
    first.add_flag("--force-new-cluster=false");
    first.launch().await?;
    has_keys(tools, &members[0], "later\nkept\n").await?;
    Ok(())
}

/// The member opens its data twice, and can't read the key or bind the socket the second time.
async fn restart_under_confinement(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    members[0].etcdctl(tools, &["put", "before", "kept"]).await?;
    let elsewhere = tempfile::tempdir()?;
    let (key, socket) = (elsewhere.path().join("key"), elsewhere.path().join("socket:0"));
    fs::write(&key, "a secret")?;
    let last = &mut members[LAST];
    last.stop().await?;
    flip_bit(&last.data_dir().join("member/kv/MANIFEST"), 10)?;
    last.add_flag(format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display()));
    last.add_flag(format!("--listen-client-urls=http://{},unix://{}", last.endpoint(), socket.display()));
    last.launch().await?;
    assert!(last.has_logged("replaced the store"), "{}", last.log_end());
    tokio::net::UnixStream::connect(socket).await?;
    has_keys(tools, &members[LAST], "before\nkept\n").await?;
    Ok(())
}
