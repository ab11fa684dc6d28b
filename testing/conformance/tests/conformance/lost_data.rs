//! Members that restart without their data, with that of another member, or with that of a backup.
//!
//! The last of three members is ours and has this problem. The others are Keelson's or etcd's. It has to be
//! refused with an error that names the commands to run, these commands have to work, and the rest of the
//! cluster must not lose data or stop.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use conformance::command::{etcdctl, run};
use conformance::trial::{self, Trial};
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use proto::raftpb::{Entry, HardState};
use testkit::ports::{MEMBER_NAME, Ports};
use testkit::server::{MemberConfig, Server};
use testkit::tools::Tools;
use testkit::{eventually, http};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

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
        Trial::old(contradicting_logs, |tools| trial::runtime()?.block_on(check_contradicting_logs(tools)))
            .with_etcd(),
        Trial::old("logs_of_two_leaders_of_one_term_are_not_joined", |tools| {
            trial::runtime()?.block_on(check_repeated_term(tools))
        }),
        Trial::old("member_without_data_is_refused_after_another_has_replayed_its_log", |tools| {
            trial::runtime()?.block_on(check_report_during_replay(tools))
        }),
        Trial::old("bootstrap_member_without_data_is_refused_after_it_was_killed_in_an_election", |tools| {
            trial::runtime()?.block_on(check_bootstrap_member_killed_in_an_election(tools, true, None))
        }),
        Trial::old("refused_bootstrap_member_keeps_a_log_with_an_uncommitted_write", |tools| {
            trial::runtime()?.block_on(check_bootstrap_member_killed_in_an_election(tools, true, Some("key")))
        }),
        Trial::old("bootstrap_member_keeps_its_id_after_it_was_killed_in_the_first_election", |tools| {
            trial::runtime()?.block_on(check_bootstrap_member_killed_in_an_election(tools, false, None))
        }),
    ];
    for (beside, ours) in [("ours", 3), ("etcd", 1)] {
        let name = format!("member_without_data_waits_for_the_other_copy_of_a_write_beside_{beside}");
        let trial = Trial::old(name, move |tools| {
            trial::runtime()?.block_on(check_waiting_for_quorum(tools, binaries(tools, ours)))
        });
        trials.push(trial.with_etcd_if(ours < 3));
        let name = format!("recover_uses_the_most_complete_member_beside_{beside}");
        let trial = Trial::old(name, move |tools| {
            trial::runtime()?.block_on(check_recovery(tools, binaries(tools, ours)))
        });
        trials.push(trial.with_etcd_if(ours < 3));
        for (name, loss) in losses {
            let trial = Trial::old(format!("{name}_beside_{beside}"), move |tools| {
                let result = check_refusal_and_replacement(tools, binaries(tools, ours), loss);
                trial::runtime()?.block_on(result)
            });
            trials.push(trial.with_etcd_if(ours < 3));
        }
        let name = format!("member_without_data_is_replaced_after_it_was_restarted_beside_{beside}");
        let trial = Trial::old(name, move |tools| {
            trial::runtime()?.block_on(check_restart_without_data(tools, binaries(tools, ours)))
        });
        trials.push(trial.with_etcd_if(ours < 3));
        let name = format!("member_that_loses_its_data_twice_becomes_a_voter_beside_{beside}");
        let trial = Trial::old(name, move |tools| {
            trial::runtime()?.block_on(check_second_loss(tools, binaries(tools, ours)))
        });
        trials.push(trial.with_etcd_if(ours < 3));
        let name = format!("member_with_an_older_copy_of_its_data_catches_up_beside_{beside}");
        let trial = Trial::old(name, move |tools| {
            trial::runtime()?.block_on(check_older_copy(tools, binaries(tools, ours)))
        });
        trials.push(trial.with_etcd_if(ours < 3));
        let name = format!("member_left_out_of_a_restore_cannot_lead_beside_{beside}");
        let trial = Trial::old(name, move |tools| {
            trial::runtime()?.block_on(check_member_left_out_of_restore(tools, binaries(tools, ours)))
        });
        trials.push(trial.with_etcd_if(ours < 3));
        let name = format!("backup_restored_on_all_members_starts_beside_{beside}");
        let trial = Trial::old(name, move |tools| {
            trial::runtime()?.block_on(check_restore_on_all_members(tools, binaries(tools, ours)))
        });
        trials.push(trial.with_etcd_if(ours < 3));
    }
    trials
}

/// The server binaries of three members. The last `ours` of them are Keelson's.
pub(crate) fn binaries(tools: &Tools, ours: usize) -> [&Path; 3] {
    let mut binaries = tools.member_binaries(ours);
    binaries.reverse();
    binaries
}

/// The member whose data is lost.
pub(crate) const LAST: usize = 2;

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
) -> Result<(), String> {
    let mut members = Members::start(binaries).await?;
    members.etcdctl(tools, 0, &["put", "before", "kept"]).await?;
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let backup = directory.path().join("backup.db").display().to_string();
    members.etcdctl(tools, 0, &["snapshot", "save", &backup]).await?;
    members.0[LAST].kill();
    members.0[LAST].remove_data()?;
    // By default, it would have itself replaced.
    members.0[LAST].add_flag("--auto-replace-delay=0s".to_owned());
    match loss {
        DataLoss::Missing => {}
        DataLoss::MissingAndExisting => members.join_existing_as(LAST),
        DataLoss::MissingAfterPowerFailure => members.0[..LAST].iter_mut().for_each(Server::kill),
        DataLoss::RestoredOnOneMember => members.restore(tools, LAST, &backup, &[])?,
        DataLoss::CopyOfAnother => {
            members.0[0].stop().await?;
            copy(&members.0[0].data_dir(), &members.0[LAST].data_dir())?;
        }
    }
    for server in members.0.iter_mut().filter(|server| server.pid().is_none()) {
        server.spawn()?;
    }
    let refused = members.0[LAST].wait_for_exit().await?;
    let log = members.0[LAST].log_end();
    if refused.success() || !log.contains(loss.reason()) || !log.contains("`etcdctl member remove ") {
        return Err(format!("it ends with {refused}, and its log with\n{log}"));
    }
    for server in &mut members.0[..LAST] {
        server.ready().await?;
    }
    members.etcdctl(tools, 1, &["put", "after", "kept"]).await?;
    let alarms = members.etcdctl(tools, 0, &["alarm", "list"]).await?;
    if !alarms.is_empty() {
        return Err(format!("there are alarms: {alarms}"));
    }
    members.replace_last(tools).await?;
    let kept = members.etcdctl(tools, LAST, &["get", "", "--prefix"]).await?;
    match kept.as_str() {
        "after\nkept\nbefore\nkept\n" => Ok(()),
        _ => Err(format!("the cluster has {kept:?}")),
    }
}

/// The last member bootstraps the cluster again, and is killed with a vote in its log. If the others have no
/// data either, that is an ordinary first start. With a write of `key` in its log, it must not give that log
/// up to be replaced.
async fn check_bootstrap_member_killed_in_an_election(
    tools: &Tools,
    others_have_data: bool,
    key: Option<&'static str>,
) -> Result<(), String> {
    let mut members = Members::start(binaries(tools, 3)).await?;
    members.0.iter_mut().for_each(Server::kill);
    for server in &members.0[if others_have_data { LAST } else { 0 }..] {
        server.remove_data()?;
    }
    let bootstrap_member = &mut members.0[LAST];
    if key.is_none() {
        bootstrap_member.add_flag("--auto-replace-delay=0s".to_owned());
    }
    bootstrap_member.spawn()?;
    let data = bootstrap_member.data_dir().join("member");
    eventually("the member is bootstrapping", async || {
        fs::metadata(data.join("kv/HISTORY")).map_err(|error| error.to_string())
    })
    .await?;
    bootstrap_member.kill();
    append_uncommitted(bootstrap_member, key)?;
    for server in &mut members.0[..LAST] {
        server.spawn()?;
    }
    for server in &mut members.0[..LAST] {
        server.ready().await?;
    }
    let bootstrap_member = &mut members.0[LAST];
    if !others_have_data {
        return bootstrap_member.launch().await;
    }
    bootstrap_member.spawn()?;
    if !bootstrap_member.wait_for_exit().await?.success()
        && bootstrap_member.has_logged("has already been bootstrapped")
    {
        Ok(())
    } else {
        Err(bootstrap_member.log_end())
    }
}

/// Appends to the log of a stopped member what a crash can leave: a vote, and perhaps a put that is not known
/// to be committed.
pub(crate) fn append_uncommitted(server: &Server, key: Option<&'static str>) -> Result<(), String> {
    let append = || -> Result<(), Box<dyn std::error::Error>> {
        let (disk, options) = (Arc::new(disk::RealDisk), wal::Options::default());
        let dir = server.data_dir().join("member/wal");
        let (mut log, replay) = wal::Wal::open(disk, &dir, &Default::default(), options)?;
        let voted = HardState { term: replay.hard_state.term + 1, vote: 1, ..replay.hard_state };
        let put = key.map(|key| InternalRaftRequest {
            put: Some(PutRequest { key: key.into(), value: "1".into(), ..PutRequest::default() }),
            ..InternalRaftRequest::default()
        });
        let entry = put.map(|put| Entry {
            term: voted.term,
            index: replay.entries.last().map_or(0, |last| last.index) + 1,
            data: Some(put.encode_to_vec().into()),
            ..Entry::default()
        });
        log.append(entry.as_slice(), Some(&voted));
        Ok(log.sync().map(drop)?)
    };
    append().map_err(|error| error.to_string())
}

/// A stand-in for a member in Go lists no client URLs at first, as one does that has just begun to replay its
/// log.
async fn check_report_during_replay(tools: &Tools) -> Result<(), String> {
    const REPORTS_DURING_REPLAY: usize = 5;
    let text = |error: std::io::Error| error.to_string();
    let mut members = Members::start(binaries(tools, 3)).await?;
    members.etcdctl(tools, 0, &["put", "key", "value"]).await?;
    let address = members.0[0].ports.at(members.0[0].ports.peer);
    let replayed = http::request(address, "GET", "/members", "").await.map_err(text)?;
    let cluster_id = replayed.header("x-etcd-cluster-id").unwrap_or_default().to_owned();
    let replayed = String::from_utf8_lossy(&replayed.body).into_owned();
    let replaying = replayed.replace("clientURLs", "unknown");
    members.0.iter_mut().for_each(Server::kill);
    members.0[LAST].remove_data()?;
    members.0[LAST].add_flag("--auto-replace-delay=0s".to_owned());

    let listener = TcpListener::bind(address).await.map_err(text)?;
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
    members.0[LAST].spawn()?;
    let ended = members.0[LAST].wait_for_exit().await;
    stand_in.abort();
    if !ended?.success() && members.0[LAST].has_logged("has already been bootstrapped") {
        Ok(())
    } else {
        Err(members.0[LAST].log_end())
    }
}

/// The first and the last member acknowledge a write while the second is down. The last member loses its
/// data, and the first is down too: the two that remain must not go on without the write. When the first
/// member returns, the last one is replaced.
pub(crate) async fn check_waiting_for_quorum(tools: &Tools, binaries: [&Path; 3]) -> Result<(), String> {
    let mut members = Members::start(binaries).await?;
    members.0[1].stop().await?;
    eventually("two of three members write", async || {
        members.etcdctl(tools, 0, &["put", "important", "yes"]).await
    })
    .await?;
    members.0[LAST].kill();
    members.0[LAST].remove_data()?;
    members.0[0].kill();
    members.0[1].spawn()?;
    members.0[LAST].add_flag("--auto-replace-delay=1ms".to_owned());
    members.0[LAST].add_flag("--join-timeout=1h".to_owned());
    // It is refused only if another member responds. Without one, it would bootstrap the cluster again.
    eventually("the second member responds to others", async || {
        let address = members.0[1].ports.at(members.0[1].ports.peer);
        http::request(address, "GET", "/members", "").await.map_err(|error| error.to_string())
    })
    .await?;
    members.0[LAST].spawn()?;
    eventually("the member without data waits", async || {
        if members.0[LAST].has_logged("the other voters have no quorum") {
            Ok(())
        } else {
            Err(members.0[LAST].log_end())
        }
    })
    .await?;
    let metrics = members.0[LAST].ports.at(members.0[LAST].ports.metrics);
    for (path, status, text) in [
        ("/livez", "200", "ok"),
        ("/health", "503", "`etcdutl recover "),
        ("/readyz", "503", "the other voters have no quorum"),
        ("/metrics", "200", "etcd_server_has_leader 0"),
    ] {
        let response = http::request(metrics, "GET", path, "").await;
        let response = response.map_err(|error| format!("{path}: {error}"))?;
        let body = String::from_utf8_lossy(&response.body);
        if !response.status.starts_with(status) || !body.contains(text) {
            return Err(format!("{path}: {} {body}", response.status));
        }
    }
    members.0[0].spawn()?;
    for server in &mut members.0 {
        server.ready().await?;
    }
    let words = ["get", "important", "--print-value-only"];
    eventually("the write is there", async || match members.etcdctl(tools, LAST, &words).await?.as_str() {
        "yes\n" => Ok(()),
        other => Err(format!("it has {other:?}")),
    })
    .await
}

/// All members are stopped, and the first two are left. The second one lacks a write, and a backup lacks all.
/// `etcdutl recover` has to choose the first one, and must not change anything.
pub(crate) async fn check_recovery(tools: &Tools, binaries: [&Path; 3]) -> Result<(), String> {
    let mut members = Members::start(binaries).await?;
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let backup = directory.path().join("backup.db").display().to_string();
    members.etcdctl(tools, 0, &["snapshot", "save", &backup]).await?;
    members.etcdctl(tools, 0, &["put", "first", "1"]).await?;
    members.0[1].stop().await?;
    eventually("two of three members write", async || {
        members.etcdctl(tools, 0, &["put", "second", "2"]).await
    })
    .await?;
    members.0.iter_mut().for_each(Server::kill);
    let left = [members.0[0].data_dir(), members.0[1].data_dir()];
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
    if !output.contains(&expected) || !output.contains("It has every acknowledged write") {
        return Err(output);
    }
    if left.iter().map(|dir| content(dir)).collect::<Result<Vec<_>, _>>()? != before {
        return Err("it has changed the data that it has read".into());
    }
    let server = Server::start_with_data(&tools.ours, &recovered, ports).await?;
    let kept = etcdctl(tools, server.address(), &["get", "", "--prefix"]).await?;
    let watched = etcdctl(tools, server.address(), &["watch", "first", "--rev=3"]).await;
    match (kept.as_str(), watched) {
        ("first\n1\nsecond\n2\n", Err(error)) if error.contains("compacted") => Ok(()),
        other => Err(format!("it has {other:?}")),
    }
}

/// The content of all files in a directory.
pub(crate) fn content(directory: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>, String> {
    let read = || {
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if path.is_dir() {
                files.extend(content(&path).map_err(std::io::Error::other)?)
            } else {
                files.insert(path.clone(), fs::read(&path)?);
            }
        }
        Ok(files)
    };
    read().map_err(|error: std::io::Error| format!("{}: {error}", directory.display()))
}

/// Restores a backup on all members, which is the right way to return to it. The last member starts later.
pub(crate) async fn check_restore_on_all_members(tools: &Tools, binaries: [&Path; 3]) -> Result<(), String> {
    let mut members = Members::start(binaries).await?;
    members.etcdctl(tools, 0, &["put", "saved", "kept"]).await?;
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let backup = directory.path().join("backup.db").display().to_string();
    members.etcdctl(tools, 0, &["snapshot", "save", &backup]).await?;
    members.etcdctl(tools, 0, &["put", "unsaved", "gone"]).await?;
    for number in 0..=LAST {
        members.0[number].kill();
        members.0[number].remove_data()?;
        members.restore(tools, number, &backup, &[])?;
    }
    members.0[0].spawn()?;
    members.0[1].spawn()?;
    members.0[0].ready().await?;
    members.etcdctl(tools, 0, &["put", "written", "kept"]).await?;
    members.0[LAST].launch().await?;
    let kept = members.etcdctl(tools, LAST, &["get", "", "--prefix"]).await?;
    match kept.as_str() {
        "saved\nkept\nwritten\nkept\n" => Ok(()),
        _ => Err(format!("the cluster has {kept:?}")),
    }
}

/// All members are stopped, and the last one has lost its data. It starts before the others, and is restarted
/// before they are back. The log that it has created meanwhile must not keep it from being replaced.
pub(crate) async fn check_restart_without_data(tools: &Tools, binaries: [&Path; 3]) -> Result<(), String> {
    let mut members = Members::start(binaries).await?;
    members.etcdctl(tools, 0, &["put", "before", "kept"]).await?;
    members.0.iter_mut().for_each(Server::kill);
    members.0[LAST].remove_data()?;
    members.0[LAST].add_flag("--auto-replace-delay=1ms".to_owned());
    members.0[LAST].spawn()?;
    let ports = members.0[LAST].ports;
    eventually("the last member has created a log", async || {
        http::request(ports.at(ports.peer), "GET", "/members", "").await.map_err(|error| error.to_string())
    })
    .await?;
    members.0[LAST].kill();
    members.0[0].spawn()?;
    members.0[1].spawn()?;
    members.0[0].ready().await?;
    members.0[LAST].launch().await?;
    if !members.0[LAST].has_logged("the member that lost its data is replaced") {
        return Err(members.0[LAST].log_end());
    }
    match members.etcdctl(tools, LAST, &["get", "before"]).await?.as_str() {
        "before\nkept\n" => Ok(()),
        other => Err(format!("it has {other:?}")),
    }
}

/// The last member loses its data again after it was added with a new ID, while it may still be a learner.
pub(crate) async fn check_second_loss(tools: &Tools, binaries: [&Path; 3]) -> Result<(), String> {
    let mut members = Members::start(binaries).await?;
    let first_id = members.id_of(tools, LAST).await?;
    members.0[LAST].kill();
    members.0[LAST].remove_data()?;
    members.0[LAST].add_flag("--auto-replace-delay=1ms".to_owned());
    members.0[LAST].spawn()?;
    eventually("the last member has a new ID", async || match members.id_of(tools, LAST).await? {
        id if id == first_id => Err(id),
        _ => Ok(()),
    })
    .await?;
    members.0[LAST].kill();
    members.0[LAST].remove_data()?;
    members.0[LAST].launch().await?;
    eventually("all members are voters", async || {
        let list = members.etcdctl(tools, 0, &["member", "list"]).await?;
        let voters = list.lines().filter(|line| line.ends_with(", false"));
        if voters.count() == binaries.len() { Ok(()) } else { Err(list) }
    })
    .await
}

/// The last member starts from an older copy of its data directory, as after the rollback of a virtual
/// machine.
pub(crate) async fn check_older_copy(tools: &Tools, binaries: [&Path; 3]) -> Result<(), String> {
    let mut members = Members::start(binaries).await?;
    let saved = tempfile::tempdir().map_err(|error| error.to_string())?;
    members.0[LAST].stop().await?;
    copy(&members.0[LAST].data_dir(), saved.path())?;
    members.0[LAST].launch().await?;
    for _ in 0..20 {
        members.etcdctl(tools, LAST, &["put", "new", "kept"]).await?;
    }
    members.0[LAST].kill();
    members.0[LAST].remove_data()?;
    copy(saved.path(), &members.0[LAST].data_dir())?;
    members.0[LAST].spawn()?;
    eventually("the last member reports that it lacks entries", async || {
        if members.0[LAST].has_logged("the raft logs of two members contradict each other") {
            Ok(())
        } else {
            Err(members.0[LAST].log_end())
        }
    })
    .await?;
    // From 3.6 on, a leader of etcd never lowers the index that a member has acknowledged. A new leader does
    // not know it.
    if binaries.contains(&&*tools.reference) && tools.reference_minor()? != "3.5" {
        for number in 0..LAST {
            members.0[number].stop().await?;
        }
        members.0[..LAST].iter_mut().try_for_each(Server::spawn)?;
    }
    members.0[LAST].ready().await?;
    let kept = members.etcdctl(tools, LAST, &["get", "", "--prefix"]).await?;
    match kept.as_str() {
        "new\nkept\n" => Ok(()),
        _ => Err(format!("it has {kept:?}")),
    }
}

/// Starts the members, puts the key several times, and kills them. Returns the term of the last entry.
async fn write_in_a_new_term(
    tools: &Tools,
    members: &mut [Server],
    key: &str,
    times: usize,
) -> Result<u64, String> {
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
    let response: serde_json::Value = serde_json::from_str(&read).map_err(|error| error.to_string())?;
    response["header"]["raft_term"].as_u64().ok_or(read)
}

/// Stopped members, of which the first two have had one leader in their last term, and the third another. The
/// third has the longer log.
async fn members_with_a_repeated_term(tools: &Tools) -> Result<Members, String> {
    // An election can take several terms, so the two do not always end in the same.
    const ATTEMPTS_MAX: usize = 20;
    for _ in 0..ATTEMPTS_MAX {
        let mut members = Members::start([tools.ours.as_path(); 3]).await?;
        members.0.iter_mut().for_each(Server::kill);
        let mut copies = Vec::new();
        for member in &members.0[..LAST] {
            let saved = tempfile::tempdir().map_err(|error| error.to_string())?;
            copy(&member.data_dir(), saved.path())?;
            copies.push(saved);
        }
        let first = write_in_a_new_term(tools, &mut members.0, "first", 20).await?;
        for (member, saved) in members.0.iter_mut().zip(&copies) {
            member.remove_data()?;
            copy(saved.path(), &member.data_dir())?;
        }
        let second = write_in_a_new_term(tools, &mut members.0[..LAST], "second", 3).await?;
        if first == second {
            return Ok(members);
        }
    }
    Err("no two elections have ended in the same term".into())
}

/// The last member has the longer log when it meets the first, and must not continue that one's log.
pub(crate) async fn check_repeated_term(tools: &Tools) -> Result<(), String> {
    let mut members = members_with_a_repeated_term(tools).await?;
    members.0[0].spawn()?;
    members.0[LAST].spawn()?;
    let report = "the raft logs of two members contradict each other";
    eventually("a member reports the other log", async || {
        if members.0.iter().any(|member| member.has_logged(report)) {
            Ok(())
        } else {
            Err(members.0[0].log_end())
        }
    })
    .await?;
    match keys_of_stopped(tools, &mut members).await?.as_str() {
        "second\nyes\n" => Ok(()),
        kept => Err(format!("it has {kept:?}")),
    }
}

/// Stops all members, and reads the keys of the first one.
async fn keys_of_stopped(tools: &Tools, members: &mut Members) -> Result<String, String> {
    members.0.iter_mut().for_each(Server::kill);
    members.0[0].add_flag("--force-new-cluster".to_owned());
    members.0[0].launch().await?;
    members.etcdctl(tools, 0, &["get", "", "--prefix"]).await
}

/// A backup is restored on the first two members, with the same token as before. The last member starts with
/// its old data. It has more log entries than the new cluster, but must not replace the new ones.
pub(crate) async fn check_member_left_out_of_restore(
    tools: &Tools,
    binaries: [&Path; 3],
) -> Result<(), String> {
    let mut members = Members::start(binaries).await?;
    members.etcdctl(tools, 0, &["put", "saved", "kept"]).await?;
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let backup = directory.path().join("backup.db").display().to_string();
    members.etcdctl(tools, 0, &["snapshot", "save", &backup]).await?;
    for _ in 0..20 {
        members.etcdctl(tools, LAST, &["put", "unsaved", "gone"]).await?;
    }
    members.0.iter_mut().for_each(Server::kill);
    for number in 0..LAST {
        members.0[number].remove_data()?;
        members.restore(&tools.with_our_tools(), number, &backup, &[])?;
        members.0[number].spawn()?;
    }
    members.0[0].ready().await?;
    members.etcdctl(tools, 0, &["put", "written", "kept"]).await?;
    members.0[LAST].spawn()?;
    let report = if binaries[0] == tools.ours {
        "two members have different histories"
    } else {
        "the raft logs of two members contradict each other"
    };
    eventually("the last member reports that its log is another one", async || {
        if members.0[LAST].has_logged(report) { Ok(()) } else { Err(members.0[LAST].log_end()) }
    })
    .await?;
    members.etcdctl(tools, 1, &["put", "after", "kept"]).await?;
    let alarms = members.etcdctl(tools, 0, &["alarm", "list"]).await?;
    let kept = members.etcdctl(tools, 0, &["get", "", "--prefix"]).await?;
    match (alarms.as_str(), kept.as_str()) {
        ("", "after\nkept\nsaved\nkept\nwritten\nkept\n") => Ok(()),
        other => Err(format!("the cluster has {other:?}")),
    }
}

/// The second of two etcd members restarts without its data, which the real etcd allows. Thereby the cluster
/// loses a write that our member has acknowledged. Our member has to report this when it starts again.
pub(crate) async fn check_contradicting_logs(tools: &Tools) -> Result<(), String> {
    let mut members = Members::start([&tools.ours, &tools.reference, &tools.reference]).await?;
    members.0[1].stop().await?;
    eventually("two of three members write", async || {
        members.etcdctl(tools, 0, &["put", "important", "yes"]).await
    })
    .await?;
    // After a crash, it might not know that the write was committed.
    members.0[0].stop().await?;
    members.0[LAST].kill();
    members.0[LAST].remove_data()?;
    members.0[1].spawn()?;
    members.join_existing_as(LAST);
    // The last member ends if the other one does not respond yet.
    let (second, last) = members.0[1..].split_at_mut(1);
    while last[0].launch().await.is_err() {}
    second[0].ready().await?;
    members.etcdctl(tools, 1, &["put", "other", "1"]).await?;
    members.0[0].spawn()?;
    eventually("it names the trouble when asked for its health", async || {
        let health = http::request(members.0[0].address(), "GET", "/health", "").await;
        let health = String::from_utf8_lossy(&health.map_err(|error| error.to_string())?.body).into_owned();
        if health.contains("contradicts that of its leader") { Ok(()) } else { Err(health) }
    })
    .await?;
    if !members.0[0].has_logged("the raft logs of two members contradict each other") {
        return Err("it does not say so in its log".into());
    }
    crate::out_of_service::wait_until_refusing(&members.0[0]).await?;
    let kept = keys_of_stopped(tools, &mut members).await?;
    (kept == "important\nyes\n").then_some(()).ok_or(format!("it has {kept:?}"))
}

/// Members without relays between them.
pub(crate) struct Members(pub Vec<Server>);

impl Members {
    pub(crate) async fn start<const N: usize>(binaries: [&Path; N]) -> Result<Self, String> {
        Self::start_with_flags(binaries, &[]).await
    }

    pub(crate) async fn start_with_flags<const N: usize>(
        binaries: [&Path; N],
        flags: &[String],
    ) -> Result<Self, String> {
        let mut members = Self::new(binaries, flags)?;
        members.launch().await?;
        Ok(members)
    }

    /// The bootstrap members of a cluster, which are not started yet.
    pub(crate) fn new<const N: usize>(binaries: [&Path; N], flags: &[String]) -> Result<Self, String> {
        let ports = binaries.map(|_| Ports::free());
        let named = ports.iter().enumerate();
        let all: Vec<String> =
            named.map(|(number, ports)| format!("m{}={}", number + 1, ports.peer_url())).collect();
        let mut members = Self(Vec::new());
        for (number, (binary, ports)) in binaries.into_iter().zip(ports).enumerate() {
            let member = MemberConfig {
                initial_cluster: all.join(","),
                ..MemberConfig::discovered(&format!("m{}", number + 1), ports)
            };
            members.0.push(Server::new(binary, flags, ports, member)?);
        }
        Ok(members)
    }

    /// Grows a cluster of three as kubeadm does: each member's flags list only itself and those before it.
    pub(crate) async fn grow(tools: &Tools, binary: &Path, flags: &[String]) -> Result<Self, String> {
        let (mut members, mut listed) = (Members(Vec::new()), Vec::new());
        for number in 0..=LAST {
            let (name, ports) = (format!("m{}", number + 1), Ports::free());
            listed.push(format!("{name}={}", ports.peer_url()));
            let member = MemberConfig {
                initial_cluster: listed.join(","),
                joins: number > 0,
                ..MemberConfig::discovered(&name, ports)
            };
            if number > 0 {
                let urls = format!("--peer-urls={}", ports.peer_url());
                let add = async || members.etcdctl(tools, 0, &["member", "add", &name, &urls]).await;
                eventually("a member is added", add).await?;
            }
            members.0.push(Server::new(binary, flags, ports, member)?);
            members.0[number].launch().await?;
        }
        Ok(members)
    }

    /// Starts all members, and waits until they are ready.
    pub(crate) async fn launch(&mut self) -> Result<(), String> {
        self.0.iter_mut().try_for_each(Server::spawn)?;
        for server in &mut self.0 {
            server.ready().await?;
        }
        Ok(())
    }

    pub(crate) fn initial_cluster(&self) -> String {
        let all = self.0.iter();
        let all = all.map(|server| format!("{}={}", server.name(), server.peer_url()));
        all.collect::<Vec<_>>().join(",")
    }

    /// Changes the flags of a member for its next start, so that it joins an existing cluster.
    pub(crate) fn join_existing_as(&mut self, number: usize) {
        let member = MemberConfig {
            initial_cluster: self.initial_cluster(),
            joins: true,
            ..MemberConfig::discovered(self.0[number].name(), self.0[number].ports)
        };
        self.0[number].set_member(member);
    }

    pub(crate) async fn etcdctl(
        &self,
        tools: &Tools,
        number: usize,
        words: &[&str],
    ) -> Result<String, String> {
        etcdctl(tools, self.0[number].address(), words).await
    }

    pub(crate) fn restore(
        &self,
        tools: &Tools,
        number: usize,
        backup: &str,
        more: &[&str],
    ) -> Result<(), String> {
        let server = &self.0[number];
        let flags = [
            format!("--data-dir={}", server.data_dir().display()),
            format!("--name={}", server.name()),
            format!("--initial-cluster={}", self.initial_cluster()),
            format!("--initial-advertise-peer-urls={}", server.peer_url()),
        ];
        let mut words = vec!["snapshot", "restore", backup];
        words.extend(flags.iter().map(String::as_str));
        words.extend(more);
        run(&tools.etcdutl, &words).map(drop)
    }

    /// The ID that the cluster has for a member.
    pub(crate) async fn id_of(&self, tools: &Tools, number: usize) -> Result<String, String> {
        let url = self.0[number].peer_url();
        let list = self.etcdctl(tools, 0, &["member", "list"]).await?;
        let line = list.lines().find(|line| line.contains(&url));
        let id = line.and_then(|line| line.split(", ").next());
        id.map(str::to_owned).ok_or(format!("no {url} in {list}"))
    }

    /// Removes the last member, and adds it again without data.
    async fn replace_last(&mut self, tools: &Tools) -> Result<(), String> {
        let (name, url) = (self.0[LAST].name().to_owned(), self.0[LAST].peer_url());
        let id = self.id_of(tools, LAST).await?;
        // Until a new connection is some seconds old, the cluster refuses to remove members.
        eventually("the last member is removed", async || {
            self.etcdctl(tools, 0, &["member", "remove", &id]).await
        })
        .await?;
        let urls = format!("--peer-urls={url}");
        eventually("the last member is added again", async || {
            self.etcdctl(tools, 0, &["member", "add", &name, &urls]).await
        })
        .await?;
        if self.0[LAST].data_dir().exists() {
            self.0[LAST].remove_data()?;
        }
        self.join_existing_as(LAST);
        self.0[LAST].launch().await
    }
}

pub(crate) fn copy(from: &Path, to: &Path) -> Result<(), String> {
    let copied = || {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            let to = to.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                copy(&entry.path(), &to).map_err(std::io::Error::other)?
            } else {
                fs::copy(entry.path(), to).map(drop)?
            }
        }
        Ok(())
    };
    copied().map_err(|error: std::io::Error| format!("{}: {error}", from.display()))
}
