//! Files that are removed while their member runs, and files that a copy has left behind.

use std::fs::{self, File};
use std::process::Command;

use conformance::trial::{Trial, TrialResult};
use rustix::fs::{FlockOperation, flock};
use testkit::command::run;
use testkit::tools::Tools;
use testkit::{Cluster, Server, ensure, eventually, http, text};

const ROOT: &str = "--user=root:pw";

/// A member logs this when it has noticed the loss of its files.
const NOTICED: &str = "are gone; it refuses writes";

pub(crate) fn trials() -> Vec<Trial> {
    macro_rules! trial {
        ($check:ident) => {
            Trial::new(stringify!($check), async |tools| $check(&tools.with_our_tools()).await)
        };
    }
    vec![
        trial!(sole_member_without_its_manifest_refuses_writes_and_can_be_backed_up),
        trial!(sole_member_that_cannot_create_a_file_can_be_backed_up),
        trial!(cluster_without_any_files_can_be_backed_up_by_root),
        trial!(member_without_files_acknowledges_nothing_and_stops_beside_a_quorum),
        trial!(members_continue_when_their_renamed_directories_are_back),
        trial!(sole_member_exits_once_a_complete_copy_of_its_files_is_in_place),
        trial!(member_creates_its_directory_of_snapshots_again),
        trial!(member_starts_after_its_old_log_segments_were_removed),
        trial!(directories_are_locked_against_the_cleaner_of_tmp),
        trial!(doctor_names_no_tool_for_loose_segments),
    ]
}

async fn sole_member_without_its_manifest_refuses_writes_and_can_be_backed_up(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.ours, &[]).await?;
    server.etcdctl(tools, &["put", "kept", "1"]).await?;
    fs::remove_file(server.data_dir().join("member/kv/MANIFEST"))?;
    server.wait_for_health(&["\"false\"", "FILES LOST", "snapshot save"]).await?;

    // A failing liveness probe would get the process killed.
    for (path, status) in [("/readyz", "503"), ("/livez", "200")] {
        let response = http::request(server.address(), "GET", path, "").await;
        assert!(response.is_ok_and(|response| response.status.starts_with(status)), "{path}");
    }
    let findings = doctor(tools, &server)?;
    assert!(findings.contains("files-lost"), "{findings}");
    let health = server.etcdctl(tools, &["endpoint", "health"]).await;
    assert!(health.as_ref().is_err_and(|error| error.contains("etcdctl doctor")), "{health:?}");
    check_refusal_and_backup(tools, &server, &[]).await?;
    Ok(())
}

async fn sole_member_that_cannot_create_a_file_can_be_backed_up(tools: &Tools) -> TrialResult {
    /// A sync of this size leaves its segment open and overfull, so the next small one needs a new file.
    const VALUE_BYTES: u64 = 1_200_000;

    let mut server = Server::start(&tools.ours, &["--bcrypt-cost=4"]).await?;
    for line in ["user add root:pw", "user grant-role root root", "auth enable"] {
        server.etcdctl(tools, &Vec::from_iter(line.split(' '))).await?;
    }

    put_large(tools, &server, VALUE_BYTES as usize, &[ROOT])?;
    let member = server.data_dir().join("member");
    eventually("the store has the value", async || {
        let files = fs::read_dir(member.join("kv")).map_err(text)?;
        let mut sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
        ensure(sizes.any(|size| size > VALUE_BYTES), "no segment is large enough")
    })
    .await?;

    // The put may be refused already, but its login is logged in any case.
    let moved = server.directory().join("moved");
    fs::rename(&member, &moved)?;
    let _ = server.etcdctl(tools, &[ROOT, "put", "kept", "small"]).await;
    server.wait_for_log(&["postpones its stop"]).await?;
    check_refusal_and_backup(tools, &server, &[ROOT]).await?;
    let before = server.etcdctl(tools, &[ROOT, "get", "kept"]).await?;

    fs::rename(&moved, &member)?;
    assert_eq!(server.wait_for_exit().await?.code(), Some(1), "{}", server.log_end());
    server.launch().await?;
    let after = server.etcdctl(tools, &[ROOT, "get", "kept"]).await?;
    assert_eq!(after, before, "the restart has changed the value");
    Ok(())
}

async fn cluster_without_any_files_can_be_backed_up_by_root(tools: &Tools) -> TrialResult {
    let members = Cluster::start(&tools.member_binaries(3), &["--bcrypt-cost=4"]).await?;
    for line in ["put kept 1", "user add root:pw", "user grant-role root root", "auth enable"] {
        members[0].etcdctl(tools, &Vec::from_iter(line.split(' '))).await?;
    }

    members.iter().try_for_each(take_files)?;
    for server in members.iter() {
        server.wait_for_log(&[NOTICED]).await?;
    }
    eventually("root saves a backup", async || check_refusal_and_backup(tools, &members[0], &[ROOT]).await)
        .await?;
    Ok(())
}

async fn member_without_files_acknowledges_nothing_and_stops_beside_a_quorum(tools: &Tools) -> TrialResult {
    let mut members = Cluster::start(&tools.member_binaries(3), &[]).await?;
    members[2].stop().await?;
    take_files(&members[0])?;
    members[0].wait_for_log(&[NOTICED]).await?;

    let put = members[1].etcdctl(tools, &["put", "k", "v", "--command-timeout=2s"]).await;
    assert!(put.is_err(), "a write that is on one disk was acknowledged: {put:?}");
    let exit = members[0].try_exit_status()?;
    assert!(exit.is_none(), "it has stopped without a quorum of others: {exit:?}");

    members[2].launch().await?;
    eventually("the others serve", async || members[1].etcdctl(tools, &["put", "k", "v"]).await).await?;
    let first = &mut members[0];
    assert_eq!(first.wait_for_exit().await?.code(), Some(1), "{}", first.log_end());
    let is_explained = first.has_logged("etcdctl member replace") && !first.has_logged("failed to start");
    assert!(is_explained, "{}", first.log_end());
    Ok(())
}

async fn members_continue_when_their_renamed_directories_are_back(tools: &Tools) -> TrialResult {
    // Of two members, neither can stop because the other has a quorum.
    let members = Cluster::start(&[tools.ours.as_path(); 2], &[]).await?;
    for server in members.iter() {
        wait_until_locked(server).await?;
    }

    let rename = |server: &Server, from: &str, to: &str| {
        let dir = server.data_dir();
        fs::rename(dir.join(from), dir.join(to)).map_err(text)
    };

    members.iter().try_for_each(|server| rename(server, "member", "moved"))?;
    for server in members.iter() {
        server.wait_for_log(&[NOTICED]).await?;
    }

    members.iter().try_for_each(|server| rename(server, "moved", "member"))?;
    eventually("writes succeed", async || members[0].etcdctl(tools, &["put", "k", "v"]).await).await?;

    // The checks go on.
    take_files(&members[0])?;
    members[0].wait_for_health(&["FILES LOST"]).await?;
    Ok(())
}

async fn sole_member_exits_once_a_complete_copy_of_its_files_is_in_place(tools: &Tools) -> TrialResult {
    let mut server = Server::start(&tools.ours, &[]).await?;
    wait_until_locked(&server).await?;
    server.etcdctl(tools, &["put", "kept", "1"]).await?;

    let member = server.data_dir().join("member");
    let moved = server.directory().join("moved");
    fs::rename(&member, &moved)?;
    server.wait_for_log(&[NOTICED]).await?;
    let copied = Command::new("cp").arg("-a").args([&moved, &member]).status()?;
    assert!(copied.success(), "cp has failed: {copied}");

    assert_eq!(server.wait_for_exit().await?.code(), Some(1), "{}", server.log_end());
    server.launch().await?;
    let kept = server.etcdctl(tools, &["get", "kept"]).await?;
    assert_eq!(kept, "kept\n1\n");
    Ok(())
}

async fn member_creates_its_directory_of_snapshots_again(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.ours, &["--snapshot-count=10"]).await?;
    let snapshots = server.data_dir().join("member/snap");
    fs::remove_dir_all(&snapshots)?;

    eventually("a snapshot is saved", async || {
        server.etcdctl(tools, &["put", "k", "v"]).await?;
        ensure(snapshots.exists() && server.has_logged("saved snapshot to disk"), &server.log_end())
    })
    .await?;
    Ok(())
}

async fn member_starts_after_its_old_log_segments_were_removed(tools: &Tools) -> TrialResult {
    let mut server = Server::start(&tools.ours, &["--max-wals=1"]).await?;
    let log_dir = server.data_dir().join("member/wal");
    let has_second_segment = || {
        let mut files = fs::read_dir(&log_dir).into_iter().flatten().flatten();
        files.any(|file| file.file_name().to_string_lossy().starts_with("0000000000000001-"))
    };
    // A snapshot is due after four segments' worth of entries. The values are much smaller than a segment, so
    // the loop ends long before that, even if the member is late in starting the next segment.
    while !has_second_segment() {
        put_large(tools, &server, 100_000, &[])?;
    }

    server.etcdctl(tools, &["put", "late", "1"]).await?;

    assert!(!server.has_logged("saved snapshot to disk"), "the first segment is not needed any more");
    fs::remove_file(log_dir.join("0000000000000000-0000000000000000.wal"))?;
    server.wait_for_log(&["saved snapshot to disk"]).await?;

    server.stop().await?;
    assert!(!server.has_logged("failed to remove old log files"), "{}", server.log_end());
    server.launch().await?;
    let keys = server.etcdctl(tools, &["get", "", "--prefix", "--keys-only"]).await?;
    assert_eq!(keys, "kept\n\nlate\n\n");
    Ok(())
}

/// `systemd-tmpfiles` skips a directory that it can't lock.
async fn directories_are_locked_against_the_cleaner_of_tmp(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.ours, &[]).await?;
    wait_until_locked(&server).await
}

async fn wait_until_locked(server: &Server) -> TrialResult {
    for name in ["member", "member/wal", "member/kv", "member/snap"] {
        eventually("the directory is locked", async || {
            let directory = File::open(server.data_dir().join(name)).map_err(text)?;
            ensure(flock(directory, FlockOperation::NonBlockingLockExclusive).is_err(), name)
        })
        .await?;
    }
    Ok(())
}

async fn doctor_names_no_tool_for_loose_segments(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.ours, &[]).await?;
    let aside = server.data_dir().join("member/kv.set-aside.20260131T235959Z");
    fs::create_dir(&aside)?;

    for (file, advice) in [("1-1.seg", "no tool reads them"), ("MANIFEST", "etcdutl snapshot status")] {
        fs::write(aside.join(file), "data")?;
        eventually("the advice fits", async || {
            let findings = doctor(tools, &server)?;
            ensure(findings.contains(advice), &findings)
        })
        .await?;
    }
    Ok(())
}

/// Gives key `kept` a value that is too large for a command line.
fn put_large(tools: &Tools, server: &Server, bytes: usize, flags: &[&str]) -> TrialResult {
    let value = server.directory().join("value");
    fs::write(&value, "v".repeat(bytes))?;

    let mut put = Command::new(&tools.etcdctl);
    put.args(["--endpoints", &server.endpoint(), "--command-timeout=1m", "put", "kept"]).args(flags);
    let output = put.stdin(File::open(value)?).output()?;
    assert!(output.status.success(), "{output:?}");
    Ok(())
}

/// Removes a member's files. They are moved first, so that the member creates none during the removal.
fn take_files(server: &Server) -> Result<(), String> {
    let moved = server.directory().join("moved");
    let removed =
        fs::rename(server.data_dir().join("member"), &moved).and_then(|()| fs::remove_dir_all(moved));
    removed.map_err(text)
}

/// Checks that a put is refused, and that a backup has the one key from before the loss.
async fn check_refusal_and_backup(tools: &Tools, server: &Server, flags: &[&str]) -> Result<(), String> {
    let put = server.etcdctl(tools, &[&["put", "late", "1"], flags].concat()).await;
    // Clients recognize the error by its exact text, so only etcdctl's advice names the cause.
    let refusal = "writing the raft log\n  Files of this member are gone";
    ensure(put.as_ref().is_err_and(|error| error.contains(refusal)), &format!("{put:?}"))?;

    let backup = server.directory().join("backup.db").display().to_string();
    server.etcdctl(tools, &[&["snapshot", "save", &backup], flags].concat()).await?;
    let status = run(&tools.etcdutl, &["snapshot", "status", &backup, "-w", "json"])?;
    ensure(status.contains(r#""totalKey":1,"#), &status)
}

/// Returns the findings of `etcdctl doctor`, whatever its exit status.
fn doctor(tools: &Tools, server: &Server) -> Result<String, String> {
    let endpoint = format!("--endpoints={}", server.address());
    let output = Command::new(&tools.etcdctl).args([&endpoint, "doctor", "-w", "json"]).output();
    Ok(String::from_utf8_lossy(&output.map_err(text)?.stdout).into_owned())
}
