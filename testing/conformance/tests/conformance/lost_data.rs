//! Members that restart without their data, with that of another member, or with that of a backup.
//!
//! The last of three members is ours and has this problem. The others are Keelson's or etcd's. It has to be
//! refused with an error that names the commands to run, these commands have to work, and the rest of the
//! cluster must not lose data or stop.

use std::fs;
use std::path::Path;

use conformance::advice::{check_served, command, replace_last};
use conformance::members::{LAST, binaries, wait_until_refusing};
use conformance::trial::{Trial, TrialResult};
use testkit::command::{etcdctl, run};
use testkit::files::{content, copy};
use testkit::ports::{MEMBER_NAME, Ports};
use testkit::tools::Tools;
use testkit::{Cluster, MAJORITY_BOOTSTRAPS, Server, eventually, http};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::raft_log::append_uncommitted;

pub(crate) fn trials() -> Vec<Trial> {
    let losses = [
        ("member_without_data_is_refused", DataLoss::Missing),
        ("member_without_data_is_refused_when_it_joins", DataLoss::MissingAndExisting),
        ("member_without_data_is_refused_when_all_start", DataLoss::MissingAfterPowerFailure),
        ("member_restored_alone_from_a_backup_is_refused", DataLoss::RestoredOnOneMember),
        ("member_with_the_data_of_another_is_refused", DataLoss::CopyOfAnother),
    ];
    let contradicting_logs = "member_reports_that_its_log_contradicts_the_leader";
    let mut trials = vec![
        Trial::new(contradicting_logs, check_contradicting_logs).with_etcd(),
        Trial::new("logs_of_two_leaders_of_one_term_are_not_joined", check_repeated_term),
        Trial::new(
            "member_without_data_is_refused_after_another_has_replayed_its_log",
            check_report_during_replay,
        ),
        Trial::new(
            "bootstrap_member_without_data_is_refused_after_it_was_killed_in_an_election",
            async |tools| check_bootstrap_member_killed_in_an_election(tools, true, None).await,
        ),
        Trial::new("refused_bootstrap_member_keeps_a_log_with_an_uncommitted_write", async |tools| {
            check_bootstrap_member_killed_in_an_election(tools, true, Some("key")).await
        }),
        Trial::new(
            "bootstrap_member_keeps_its_id_after_it_was_killed_in_the_first_election",
            async |tools| check_bootstrap_member_killed_in_an_election(tools, false, None).await,
        ),
    ];
    for (beside, ours) in [("ours", 3), ("etcd", 1)] {
        let name = format!("member_without_data_waits_for_the_other_copy_of_a_write_beside_{beside}");
        let trial =
            Trial::new(name, async move |tools| check_waiting_for_quorum(tools, binaries(tools, ours)).await);
        trials.push(trial.with_etcd_if(ours < 3));
        let name = format!("recover_uses_the_most_complete_member_beside_{beside}");
        let trial = Trial::new(name, async move |tools| check_recovery(tools, binaries(tools, ours)).await);
        trials.push(trial.with_etcd_if(ours < 3));
        for (name, loss) in losses {
            let trial = Trial::new(format!("{name}_beside_{beside}"), async move |tools| {
                check_refusal_and_replacement(tools, binaries(tools, ours), loss).await
            });
            trials.push(trial.with_etcd_if(ours < 3));
        }
        let name = format!("member_without_data_is_replaced_after_it_was_restarted_beside_{beside}");
        let trial = Trial::new(name, async move |tools| {
            check_restart_without_data(tools, binaries(tools, ours)).await
        });
        trials.push(trial.with_etcd_if(ours < 3));
        let name = format!("member_that_loses_its_data_twice_becomes_a_voter_beside_{beside}");
        let trial =
            Trial::new(name, async move |tools| check_second_loss(tools, binaries(tools, ours)).await);
        trials.push(trial.with_etcd_if(ours < 3));
        let name = format!("member_with_an_older_copy_of_its_data_catches_up_beside_{beside}");
        let trial = Trial::new(name, async move |tools| check_older_copy(tools, binaries(tools, ours)).await);
        trials.push(trial.with_etcd_if(ours < 3));
        let name = format!("member_left_out_of_a_restore_cannot_lead_beside_{beside}");
        let trial = Trial::new(name, async move |tools| {
            check_member_left_out_of_restore(tools, binaries(tools, ours)).await
        });
        trials.push(trial.with_etcd_if(ours < 3));
        let name = format!("backup_restored_on_all_members_starts_beside_{beside}");
        let trial = Trial::new(name, async move |tools| {
            check_restore_on_all_members(tools, binaries(tools, ours)).await
        });
        trials.push(trial.with_etcd_if(ours < 3));
    }
    trials
}

/// The damage to the data of the last member while it is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataLoss {
    /// The data is gone. The member starts with the flags of its first start.
    Missing,
    /// The data is gone. The flags say that the member joins an existing cluster.
    MissingAndExisting,
    /// The data is gone after a power failure, and all members start at the same time.
    MissingAfterPowerFailure,
    /// It is restored from a backup of the cluster, on this member only.
    RestoredOnOneMember,
    /// It is a copy of the first member's data, and both members start at the same time.
    CopyOfAnother,
}

impl DataLoss {
    /// A part of the expected error.
    fn reason(self) -> &'static str {
        match self {
            DataLoss::Missing | DataLoss::MissingAndExisting => "its data is missing",
            // The member may have created a log before another member responded.
            DataLoss::MissingAfterPowerFailure => "has already been bootstrapped",
            DataLoss::RestoredOnOneMember => "its data directory would start a new cluster",
            DataLoss::CopyOfAnother => "the data directory belongs to member",
        }
    }
}

/// Starts three members, damages the data of the last one, checks that it is refused, and replaces it as the
/// error says.
pub(crate) async fn check_refusal_and_replacement(
    tools: &Tools,
    binaries: [&Path; 3],
    loss: DataLoss,
) -> TrialResult {
    let mut members = Cluster::start(&binaries, &[]).await?;
    members[0].etcdctl(tools, &["put", "before", "kept"]).await?;
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup.db").display().to_string();
    members[0].etcdctl(tools, &["snapshot", "save", &backup]).await?;
    members[LAST].wipe()?;
    // By default, it would have itself replaced.
    members[LAST].add_flag("--auto-replace-delay=0s");
    match loss {
        DataLoss::Missing => {}
        DataLoss::MissingAndExisting => members.join_existing_as(LAST),
        DataLoss::MissingAfterPowerFailure => members[..LAST].iter_mut().for_each(Server::kill),
        DataLoss::RestoredOnOneMember => members.restore(tools, LAST, &backup, &[])?,
        DataLoss::CopyOfAnother => {
            members[0].stop().await?;
            copy(&members[0].data_dir(), &members[LAST].data_dir())?;
        }
    }
    for server in members.iter_mut().filter(|server| server.pid().is_none()) {
        server.spawn()?;
    }
    let refused = members[LAST].wait_for_exit().await?;
    let log = members[LAST].log_end();
    assert!(!refused.success(), "it ends with {refused}, and its log with\n{log}");
    assert!(log.contains(loss.reason()), "it ends with {refused}, and its log with\n{log}");
    assert!(log.contains("`etcdctl member remove "), "it ends with {refused}, and its log with\n{log}");
    for server in &mut members[..LAST] {
        server.ready().await?;
    }
    members[1].etcdctl(tools, &["put", "after", "kept"]).await?;
    let alarms = members[0].etcdctl(tools, &["alarm", "list"]).await?;
    assert!(alarms.is_empty(), "there are alarms: {alarms}");

    // The error has one command for our `etcdctl`, and the separate steps for etcd's.
    if binaries[0] == tools.ours {
        replace_last(&tools.with_our_tools(), &mut members, command(&log, "member replace")?).await?;
    } else {
        members.replace_member(LAST).await?;
    }
    check_served(tools, &members, "after\nkept\nbefore\nkept\n").await
}

/// The last member bootstraps the cluster again, and is killed with a vote in its log. If the others have no
/// data either, that is an ordinary first start. With a write of `key` in its log, it must not give that log
/// up to be replaced.
async fn check_bootstrap_member_killed_in_an_election(
    tools: &Tools,
    others_have_data: bool,
    key: Option<&'static str>,
) -> TrialResult {
    let mut members = Cluster::start(&binaries(tools, 3), &[MAJORITY_BOOTSTRAPS]).await?;
    members.kill();
    for server in &members[if others_have_data { LAST } else { 0 }..] {
        server.remove_data()?;
    }
    let bootstrap_member = &mut members[LAST];
    if key.is_none() {
        bootstrap_member.add_flag("--auto-replace-delay=0s");
    }
    bootstrap_member.spawn()?;
    let data = bootstrap_member.data_dir().join("member");
    eventually("the member is bootstrapping", async || {
        fs::metadata(data.join("kv/HISTORY")).map_err(|error| error.to_string())
    })
    .await?;
    bootstrap_member.kill();
    append_uncommitted(bootstrap_member, key)?;
    for server in &mut members[..LAST] {
        server.spawn()?;
    }
    for server in &mut members[..LAST] {
        server.ready().await?;
    }
    let bootstrap_member = &mut members[LAST];
    if !others_have_data {
        return Ok(bootstrap_member.launch().await?);
    }
    bootstrap_member.spawn()?;
    assert!(
        !bootstrap_member.wait_for_exit().await?.success()
            && bootstrap_member.has_logged("has already been bootstrapped"),
        "{}",
        bootstrap_member.log_end()
    );
    Ok(())
}

/// A stand-in for a member in Go lists no client URLs at first, as one does that has just begun to replay its
/// log.
async fn check_report_during_replay(tools: &Tools) -> TrialResult {
    const REPORTS_DURING_REPLAY: usize = 5;
    let mut members = Cluster::start(&binaries(tools, 3), &[]).await?;
    members[0].etcdctl(tools, &["put", "key", "value"]).await?;
    let address = members[0].ports.at(members[0].ports.peer);
    let replayed = http::request(address, "GET", "/members", "").await?;
    let cluster_id = replayed.header("x-etcd-cluster-id").unwrap_or_default().to_owned();
    let replayed = replayed.text();
    let replaying = replayed.replace("clientURLs", "unknown");
    members.kill();
    members[LAST].remove_data()?;
    members[LAST].add_flag("--auto-replace-delay=0s");

    let listener = TcpListener::bind(address).await?;
    let mut lists = std::iter::repeat_n(replaying, REPORTS_DURING_REPLAY);
    let stand_in = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 4096];
            let _ = stream.read(&mut request).await;
            let (status, body) = if request.starts_with(b"GET /members ") {
                ("200 OK", lists.next().unwrap_or(replayed.clone()))
            } else {
                ("404 Not Found", String::new())
            };
            let response = format!(
                "HTTP/1.1 {status}\r\nX-Etcd-Cluster-ID: {cluster_id}\r\nConnection: close\r\n\
                 Content-Length: {}\r\n\r\n{body}",
                body.len()
            );
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    members[LAST].spawn()?;
    let ended = members[LAST].wait_for_exit().await;
    stand_in.abort();
    assert!(
        !ended?.success() && members[LAST].has_logged("has already been bootstrapped"),
        "{}",
        members[LAST].log_end()
    );
    Ok(())
}

/// The first and the last member acknowledge a write while the second is down. The last member loses its
/// data, and the first is down too: the two that remain must not go on without the write. When the first
/// member returns, the last one is replaced.
pub(crate) async fn check_waiting_for_quorum(tools: &Tools, binaries: [&Path; 3]) -> TrialResult {
    let mut members = Cluster::start(&binaries, &[]).await?;
    members[1].stop().await?;
    eventually("two of three members write", async || {
        members[0].etcdctl(tools, &["put", "important", "yes"]).await
    })
    .await?;
    members[LAST].wipe()?;
    members[0].kill();
    members[1].spawn()?;
    members[LAST].enable_immediate_replacement();
    members[LAST].add_flag("--join-timeout=1h");
    // It is refused only if another member responds. Without one, it would bootstrap the cluster again.
    eventually("the second member responds to others", async || {
        let address = members[1].ports.at(members[1].ports.peer);
        http::request(address, "GET", "/members", "").await.map_err(|error| error.to_string())
    })
    .await?;
    members[LAST].spawn()?;
    members[LAST].wait_for_log(&["the other voters have no quorum"]).await?;
    let metrics = members[LAST].metrics_address();
    for (path, status, text) in [
        ("/livez", "200", "ok"),
        ("/health", "503", types::advice::NO_QUORUM),
        ("/readyz", "503", "the other voters have no quorum"),
        ("/metrics", "200", "etcd_server_has_leader 0"),
    ] {
        let response = http::request(metrics, "GET", path, "").await;
        let response = response.map_err(|error| format!("{path}: {error}"))?;
        let body = String::from_utf8_lossy(&response.body);
        assert!(response.status.starts_with(status), "{path}: {} {body}", response.status);
        assert!(body.contains(text), "{path}: {} {body}", response.status);
    }
    members[0].spawn()?;
    for server in members.iter_mut() {
        server.ready().await?;
    }
    let words = ["get", "important", "--print-value-only"];
    eventually("the write is there", async || match members[LAST].etcdctl(tools, &words).await?.as_str() {
        "yes\n" => Ok(()),
        other => Err(format!("it has {other:?}")),
    })
    .await?;
    Ok(())
}

/// All members are stopped, and the first two are left. The second one lacks a write, and a backup lacks all.
/// `etcdutl recover` has to choose the first one, and must not change anything.
pub(crate) async fn check_recovery(tools: &Tools, binaries: [&Path; 3]) -> TrialResult {
    let mut members = Cluster::start(&binaries, &[]).await?;
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup.db").display().to_string();
    members[0].etcdctl(tools, &["snapshot", "save", &backup]).await?;
    members[0].etcdctl(tools, &["put", "first", "1"]).await?;
    members[1].stop().await?;
    eventually("two of three members write", async || {
        members[0].etcdctl(tools, &["put", "second", "2"]).await
    })
    .await?;
    members.kill();
    let left = [members[0].data_dir(), members[1].data_dir()];
    let before = left.iter().map(|dir| content(dir)).collect::<Result<Vec<_>, _>>()?;

    let recovered = directory.path().join("recovered");
    let ports = Ports::free();
    let initial_cluster = format!("--initial-cluster={}", ports.initial_cluster());
    let flags = [
        format!("--data-dir={}", recovered.display()),
        format!("--name={MEMBER_NAME}"),
        initial_cluster,
        format!("--initial-advertise-peer-urls={}", ports.peer_url()),
    ];
    let [first, second] = [0, 1].map(|number| left[number].display().to_string());
    let mut words = vec!["recover", &second, &backup, &first];
    words.extend(flags.iter().map(String::as_str));
    let output = run(&tools.with_our_tools().etcdutl, &words)?;
    let expected = format!("The most complete copy is {first}, at revision 3.");
    assert!(output.contains(&expected), "{output}");
    assert!(output.contains("It has every acknowledged write"), "{output}");
    assert!(
        left.iter().map(|dir| content(dir)).collect::<Result<Vec<_>, _>>()? == before,
        "it has changed the data that it has read"
    );
    let server = Server::start_with_data(&tools.ours, &recovered, ports).await?;
    let kept = server.etcdctl(tools, &["get", "", "--prefix"]).await?;
    let watched = server.etcdctl(tools, &["watch", "first", "--rev=3"]).await;
    match (kept.as_str(), watched) {
        ("first\n1\nsecond\n2\n", Err(error)) if error.contains("compacted") => Ok(()),
        other => panic!("it has {other:?}"),
    }
}

/// Restores a backup on all members, which is the right way to return to it. The last member starts later.
pub(crate) async fn check_restore_on_all_members(tools: &Tools, binaries: [&Path; 3]) -> TrialResult {
    let mut members = Cluster::start(&binaries, &[]).await?;
    members[0].etcdctl(tools, &["put", "saved", "kept"]).await?;
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup.db").display().to_string();
    members[0].etcdctl(tools, &["snapshot", "save", &backup]).await?;
    members[0].etcdctl(tools, &["put", "unsaved", "gone"]).await?;
    for number in 0..=LAST {
        members[number].wipe()?;
        members.restore(tools, number, &backup, &[])?;
    }
    members[0].spawn()?;
    members[1].spawn()?;
    members[0].ready().await?;
    members[0].etcdctl(tools, &["put", "written", "kept"]).await?;
    members[LAST].launch().await?;
    let kept = members[LAST].etcdctl(tools, &["get", "", "--prefix"]).await?;
    assert_eq!(kept, "saved\nkept\nwritten\nkept\n");
    Ok(())
}

/// All members are stopped, and the last one has lost its data. It starts before the others, and is restarted
/// before they are back. The log that it has created meanwhile must not keep it from being replaced.
pub(crate) async fn check_restart_without_data(tools: &Tools, binaries: [&Path; 3]) -> TrialResult {
    let mut members = Cluster::start(&binaries, &[]).await?;
    members[0].etcdctl(tools, &["put", "before", "kept"]).await?;
    members.kill();
    members[LAST].remove_data()?;
    members[LAST].enable_immediate_replacement();
    members[LAST].spawn()?;
    let ports = members[LAST].ports;
    eventually("the last member has created a log", async || {
        http::request(ports.at(ports.peer), "GET", "/members", "").await.map_err(|error| error.to_string())
    })
    .await?;
    members[LAST].kill();
    members[0].spawn()?;
    members[1].spawn()?;
    members[0].ready().await?;
    members[LAST].launch().await?;
    assert!(
        members[LAST].has_logged("the member that lost its data is replaced"),
        "{}",
        members[LAST].log_end()
    );
    assert_eq!(members[LAST].etcdctl(tools, &["get", "before"]).await?, "before\nkept\n");
    Ok(())
}

/// The last member loses its data again after it was added with a new ID, while it may still be a learner.
pub(crate) async fn check_second_loss(tools: &Tools, binaries: [&Path; 3]) -> TrialResult {
    let mut members = Cluster::start(&binaries, &[]).await?;
    let first_id = members.id_of(tools, LAST).await?;
    members[LAST].wipe()?;
    members[LAST].enable_immediate_replacement();
    members[LAST].spawn()?;
    eventually("the last member has a new ID", async || match members.id_of(tools, LAST).await? {
        id if id == first_id => Err(id),
        _ => Ok(()),
    })
    .await?;
    members[LAST].wipe()?;
    members[LAST].launch().await?;
    eventually("all members are voters", async || {
        let list = members[0].etcdctl(tools, &["member", "list"]).await?;
        let voters = list.lines().filter(|line| line.ends_with(", false"));
        if voters.count() == binaries.len() { Ok(()) } else { Err(list) }
    })
    .await?;
    Ok(())
}

/// The last member starts from an older copy of its data directory, as after the rollback of a virtual
/// machine.
pub(crate) async fn check_older_copy(tools: &Tools, binaries: [&Path; 3]) -> TrialResult {
    let mut members = Cluster::start(&binaries, &[]).await?;
    let saved = tempfile::tempdir()?;
    members[LAST].stop().await?;
    copy(&members[LAST].data_dir(), saved.path())?;
    members[LAST].launch().await?;
    // A leader needs several messages for these entries.
    let large = "x".repeat(100_000);
    for _ in 0..20 {
        members[LAST].etcdctl(tools, &["put", "new", &large]).await?;
    }
    members[LAST].etcdctl(tools, &["put", "new", "kept"]).await?;
    members[LAST].wipe()?;
    copy(saved.path(), &members[LAST].data_dir())?;
    members[LAST].spawn()?;
    members[LAST].wait_for_log(&["the raft logs of two members contradict each other"]).await?;
    // From 3.6 on, a leader of etcd never lowers the index that a member has acknowledged. A new leader does
    // not know it.
    if binaries.contains(&&*tools.reference) && tools.reference_minor()? != "3.5" {
        assert!(members[LAST].has_logged("a healthy member with `etcdctl move-leader`"));
        let healthy = format!("--endpoints={},{}", members[0].endpoint(), members[1].endpoint());
        // One of the two leads already.
        for number in 0..LAST {
            run(&tools.etcdctl, &[&healthy, "move-leader", &members.id_of(tools, number).await?])?;
        }
    }
    members[LAST].ready().await?;
    let kept = members[LAST].etcdctl(tools, &["get", "", "--prefix"]).await?;
    assert_eq!(kept, "new\nkept\n");
    Ok(())
}

/// Starts the members, puts the key several times, and kills them. Returns the term of the last entry.
async fn write_in_a_new_term(
    tools: &Tools,
    members: &mut [Server],
    key: &str,
    times: usize,
) -> TrialResult<u64> {
    members.iter_mut().try_for_each(Server::spawn)?;
    for member in &mut *members {
        member.ready().await?;
    }
    let (first, last) = (members[0].address(), members[members.len() - 1].address());
    for _ in 0..times {
        etcdctl(tools, first, &["put", key, "yes"]).await?;
    }
    let read = etcdctl(tools, last, &["get", key, "--write-out=json"]).await?;
    members.iter_mut().for_each(Server::kill);
    let response: serde_json::Value = serde_json::from_str(&read)?;
    Ok(response["header"]["raft_term"].as_u64().ok_or(read)?)
}

/// Stopped members, of which the first two have had one leader in their last term, and the third another. The
/// third has the longer log.
async fn members_with_a_repeated_term(tools: &Tools) -> TrialResult<Cluster> {
    // An election can take several terms, so the two do not always end in the same.
    const ATTEMPTS_MAX: usize = 20;
    for _ in 0..ATTEMPTS_MAX {
        let mut members = Cluster::start(&[tools.ours.as_path(); 3], &[]).await?;
        members.kill();
        let mut copies = Vec::new();
        for member in &members[..LAST] {
            let saved = tempfile::tempdir()?;
            copy(&member.data_dir(), saved.path())?;
            copies.push(saved);
        }
        let first = write_in_a_new_term(tools, &mut members, "first", 20).await?;
        for (member, saved) in members.iter_mut().zip(&copies) {
            member.remove_data()?;
            copy(saved.path(), &member.data_dir())?;
        }
        let second = write_in_a_new_term(tools, &mut members[..LAST], "second", 3).await?;
        if first == second {
            return Ok(members);
        }
    }
    panic!("no two elections have ended in the same term")
}

/// The last member has the longer log when it meets the first, and must not continue that one's log.
pub(crate) async fn check_repeated_term(tools: &Tools) -> TrialResult {
    let mut members = members_with_a_repeated_term(tools).await?;
    members[0].spawn()?;
    members[LAST].spawn()?;
    let report = "the raft logs of two members contradict each other";
    eventually("a member reports the other log", async || {
        if members.iter().any(|member| member.has_logged(report)) {
            Ok(())
        } else {
            Err(members[0].log_end())
        }
    })
    .await?;
    assert_eq!(keys_of_stopped(tools, &mut members).await?, "second\nyes\n");
    Ok(())
}

/// Stops all members, and reads the keys of the first one.
async fn keys_of_stopped(tools: &Tools, members: &mut Cluster) -> TrialResult<String> {
    members.kill();
    members[0].add_flag("--force-new-cluster");
    members[0].launch().await?;
    Ok(members[0].etcdctl(tools, &["get", "", "--prefix"]).await?)
}

/// A backup is restored on the first two members, with the same token as before. The last member starts with
/// its old data. It has more log entries than the new cluster, but must not replace the new ones.
pub(crate) async fn check_member_left_out_of_restore(tools: &Tools, binaries: [&Path; 3]) -> TrialResult {
    let mut members = Cluster::start(&binaries, &[]).await?;
    members[0].etcdctl(tools, &["put", "saved", "kept"]).await?;
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup.db").display().to_string();
    members[0].etcdctl(tools, &["snapshot", "save", &backup]).await?;
    for _ in 0..20 {
        members[LAST].etcdctl(tools, &["put", "unsaved", "gone"]).await?;
    }
    members.kill();
    for number in 0..LAST {
        members[number].remove_data()?;
        members.restore(&tools.with_our_tools(), number, &backup, &[])?;
        members[number].spawn()?;
    }
    members[0].ready().await?;
    members[0].etcdctl(tools, &["put", "written", "kept"]).await?;
    members[LAST].spawn()?;
    let report = if binaries[0] == tools.ours {
        "two members have different histories"
    } else {
        "the raft logs of two members contradict each other"
    };
    members[LAST].wait_for_log(&[report]).await?;
    members[1].etcdctl(tools, &["put", "after", "kept"]).await?;
    let alarms = members[0].etcdctl(tools, &["alarm", "list"]).await?;
    let kept = members[0].etcdctl(tools, &["get", "", "--prefix"]).await?;
    match (alarms.as_str(), kept.as_str()) {
        ("", "after\nkept\nsaved\nkept\nwritten\nkept\n") => Ok(()),
        other => panic!("the cluster has {other:?}"),
    }
}

/// The second of two etcd members restarts without its data, which the real etcd allows. Thereby the cluster
/// loses a write that our member has acknowledged. Our member has to report this when it starts again.
pub(crate) async fn check_contradicting_logs(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&[&tools.ours, &tools.reference, &tools.reference], &[]).await?;
    members[1].stop().await?;
    eventually("two of three members write", async || {
        members[0].etcdctl(tools, &["put", "important", "yes"]).await
    })
    .await?;
    // After a crash, it might not know that the write was committed.
    members[0].stop().await?;
    members[LAST].wipe()?;
    members[1].spawn()?;
    members.join_existing_as(LAST);
    // The last member ends if the other one does not respond yet.
    let (second, last) = members[1..].split_at_mut(1);
    while last[0].launch().await.is_err() {}
    second[0].ready().await?;
    members[1].etcdctl(tools, &["put", "other", "1"]).await?;
    members[0].spawn()?;
    eventually("it names the trouble when asked for its health", async || {
        let health = http::request(members[0].address(), "GET", "/health", "").await;
        let health = String::from_utf8_lossy(&health.map_err(|error| error.to_string())?.body).into_owned();
        if health.contains("contradicts that of its leader") { Ok(()) } else { Err(health) }
    })
    .await?;
    assert!(
        members[0].has_logged("the raft logs of two members contradict each other"),
        "it does not say so in its log"
    );
    wait_until_refusing(&members[0]).await?;
    let kept = keys_of_stopped(tools, &mut members).await?;
    assert_eq!(kept, "important\nyes\n", "it has {kept:?}");
    Ok(())
}
