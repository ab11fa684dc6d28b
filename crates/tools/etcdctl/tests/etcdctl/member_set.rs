//! `member set` with a cluster of processes.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use testkit::{Cluster, Server, tools};
use tokio::runtime::Runtime;

use crate::servers::{etcdctl, output};

/// Runs a command that has to succeed. Returns its standard output and standard error.
fn run(endpoints: &str, words: &[&str]) -> (String, String) {
    let output = output(endpoints, words);
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(output.status.success(), "{words:?}: {err}");
    (out, err)
}

/// Writes keys until `is_done` is set, or the test has failed and dropped it. Returns the acknowledged keys.
fn write_keys(endpoints: &str, is_done: &Arc<AtomicBool>) -> Vec<String> {
    let goes_on = |_: &u32| !is_done.load(Ordering::Relaxed) && Arc::strong_count(is_done) > 1;
    let keys = (0..u32::MAX).take_while(goes_on).map(|number| format!("key{number}"));
    let is_written = |key: &String| {
        // Without a pause, starting `etcdctl` again and again would occupy a core for the whole test.
        std::thread::sleep(Duration::from_millis(100));
        output(endpoints, &["put", key, "1"]).status.success()
    };
    keys.filter(is_written).collect()
}

#[test]
fn member_set_grows_and_shrinks_a_cluster_under_writes() {
    grow_and_shrink(tools::ours());
}

#[test]
#[ignore = "needs the real etcd: cargo xtask compare"]
fn member_set_grows_and_shrinks_a_cluster_of_etcd() {
    grow_and_shrink(tools::etcd());
}

#[test]
fn member_set_removes_a_lost_voter_when_the_cluster_refuses_a_new_one() {
    let runtime = Runtime::new().unwrap();
    let mut servers = runtime.block_on(Cluster::start(&[tools::ours(); 3], &[])).unwrap();
    servers.push_new(tools::ours()).unwrap();
    servers[2].kill();
    let endpoint = format!("--endpoints={}", servers[0].endpoint());
    let wanted = list(&servers, &[0, 1, 3]);
    let mut command = etcdctl(&endpoint, &["member", "set", &wanted, "--timeout=2m"]);
    let mut command = command.stderr(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(command.stderr.take().unwrap()).lines();
    let lines = lines.map_while(Result::ok).filter(|line| !line.starts_with("Wait"));
    let mut steps: Vec<_> = lines.take_while(|line| !line.starts_with("Promote")).collect();
    steps.dedup();
    command.kill().unwrap();
    command.wait().unwrap();
    assert_eq!(steps, ["Add m4 as a learner", "Remove m3", "Add m4 as a learner"]);
}

/// These members in the form of `--initial-cluster`.
fn list(servers: &[Server], members: &[usize]) -> String {
    Vec::from_iter(members.iter().map(|&at| servers[at].initial_cluster_entry())).join(",")
}

fn grow_and_shrink(binary: &Path) {
    let runtime = Runtime::new().unwrap();
    let mut servers = runtime.block_on(Cluster::start(&[binary; 3], &["--bcrypt-cost=4"])).unwrap();
    let added = [(); 2].map(|()| servers.push_new(binary).unwrap());
    let all_endpoints = servers.endpoints();
    let endpoints = |members: &[usize]| {
        format!("--endpoints={}", Vec::from_iter(members.iter().map(|&at| &*all_endpoints[at])).join(","))
    };
    let (bootstrap_members, five) = (endpoints(&[0, 1, 2]), servers.initial_cluster());
    let is_done = Arc::new(AtomicBool::new(false));
    let writer = std::thread::spawn({
        let (endpoints, is_done) = (bootstrap_members.clone(), is_done.clone());
        move || write_keys(&endpoints, &is_done)
    });

    let (plan, _) = run(&bootstrap_members, &["member", "set", &five, "--dry-run"]);
    assert!(plan.starts_with("Add m4 as a learner\nPromote m4"), "{plan}");
    assert_eq!(run(&bootstrap_members, &["member", "list"]).0.lines().count(), 3);
    // No new member runs yet, so the command cannot finish.
    let unfinished = output(&bootstrap_members, &["member", "set", &five, "--timeout=1s"]);
    assert_eq!(unfinished.status.code(), Some(5));

    // Each new member is started as the command says, and the command is killed each time.
    for at in added {
        let mut command = etcdctl(&bootstrap_members, &["member", "set", &five, "--timeout=2m"]);
        let mut command = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(command.stderr.take().unwrap()).lines();
        let initial_cluster = lines.map_while(Result::ok).find_map(|line| {
            let (_, members) = line.split_once("--initial-cluster=")?;
            members.contains(&servers[at].initial_cluster_entry()).then(|| members.to_owned())
        });
        command.kill().unwrap();
        command.wait().unwrap();
        servers[at].member.initial_cluster = initial_cluster.expect("a learner is added");
        servers[at].member.joins = true;
        servers[at].spawn().unwrap();
    }
    let (members, _) = run(&bootstrap_members, &["member", "set", &five, "--timeout=2m"]);
    assert_eq!(members.matches(", false\n").count(), 5, "{members}");

    // The leader is removed, and it is the only endpoint.
    run(&bootstrap_members, &["move-leader", "m1"]);
    let three = list(&servers, &[2, 3, 4]);
    let (members, steps) = run(&endpoints(&[0]), &["member", "set", &three, "--timeout=2m"]);
    assert_eq!(members.lines().count(), 3, "{members}");
    assert!(steps.contains("Move the leadership to"), "{steps}");
    for removed in &mut servers[..2] {
        runtime.block_on(removed.wait_for_exit()).unwrap();
    }
    let remaining = endpoints(&[2, 3, 4]);
    assert_eq!(run(&remaining, &["member", "set", &three]), (members, String::new()));

    is_done.store(true, Ordering::Relaxed);
    let acknowledged = writer.join().unwrap();
    let (stored, _) = run(&remaining, &["get", "key", "--prefix", "--keys-only"]);
    let stored: std::collections::BTreeSet<_> = stored.lines().collect();
    assert!(!acknowledged.is_empty());
    assert!(acknowledged.iter().all(|key| stored.contains(key.as_str())));

    // With authentication, only root can change the members.
    run(&remaining, &["user", "add", "root:secret"]);
    run(&remaining, &["user", "grant-role", "root", "root"]);
    run(&remaining, &["auth", "enable"]);
    for at in [2, 3, 4] {
        // A linearizable read: afterwards this member knows of the authentication.
        run(
            &endpoints(&[at]),
            &["--user=root:secret", "--dial-timeout=1m", "--command-timeout=1m", "get", "key"],
        );
    }
    let two = list(&servers, &[2, 3]);
    assert!(!output(&remaining, &["member", "set", &two, "--timeout=2s"]).status.success());
    let (members, _) = run(&remaining, &["--user=root:secret", "member", "set", &two, "--timeout=2m"]);
    assert_eq!(members.lines().count(), 2, "{members}");
}
