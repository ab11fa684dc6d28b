//! Converts the data directory of a real etcd to Keelson's layout and back, and checks that etcd finds the
//! same data.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use serde_json::Value;
use store::{Options, Store};
use testkit::{Server, command, tools};

/// A member of the real etcd.
struct Go(Server);

#[derive(Clone, Copy)]
enum Ending {
    Terminated,
    Killed,
}

impl Go {
    fn ctl(&self, words: &str) -> String {
        let line = format!("--endpoints={} {words}", self.0.endpoint());
        command::run(&tools::etcd().with_file_name("etcdctl"), &Vec::from_iter(line.split(' '))).unwrap()
    }

    /// The hashes at every fifth revision from `first` on.
    fn hashes(&self, first: i64) -> BTreeMap<i64, u64> {
        let hash = |revision: i64| {
            let json = self.ctl(&format!("endpoint hashkv -w json --rev {revision}"));
            let json: Value = serde_json::from_str(&json).unwrap();
            let hash = &json[0]["HashKV"];
            (hash["hash"].as_u64().unwrap(), hash["header"]["revision"].as_i64().unwrap())
        };
        let (_, last) = hash(0);
        (first..=last).rev().step_by(5).map(|revision| (revision, hash(revision).0)).collect()
    }

    /// Other data that clients can read.
    fn facts(&self) -> Vec<String> {
        ["lease list", "user list", "role get r", "alarm list", "get --prefix --keys-only k"]
            .map(|words| self.ctl(words))
            .into()
    }
}

fn convert(data_dir: &Path, to: &str) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_etcdutl"))
        .arg("convert")
        .arg("--data-dir")
        .arg(data_dir)
        .arg("--to")
        .args(to.split(' '))
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(text).unwrap())
}

/// Compares our hashes with the expected ones, up to the last revision in the database. Later ones are only
/// in the log.
fn assert_hashes(data_dir: &Path, expected: &BTreeMap<i64, u64>) {
    let disk = Arc::new(disk::RealDisk);
    let (_store, recovered) = Store::open(disk, data_dir.join("member/kv"), Options::default()).unwrap();
    let mut compared = 0;
    for (revision, hash) in expected.range(..=recovered.commit.revision) {
        let ours = recovered.mvcc.hash_kv(*revision).unwrap();
        assert_eq!(u64::from(ours.hash), *hash, "at revision {revision}");
        compared += 1;
    }
    assert!(compared > 3);
}

async fn convert_both_ways(ending: Ending) {
    let mut go = Go(Server::start(tools::etcd(), &["--snapshot-count=40"]).await.unwrap());
    let data_dir = go.0.data_dir();
    for i in 0..40 {
        go.ctl(&format!("put k{} v{i}", i % 7));
    }
    let lease = go.ctl("lease grant 5000");
    let lease = lease.split(' ').nth(1).unwrap();
    go.ctl(&format!("put leased x --lease {lease}"));
    go.ctl("del k3");
    go.ctl("compaction 20");
    for i in 0..30 {
        go.ctl(&format!("put k{} w{i}", i % 5));
    }
    go.ctl("del k4");
    go.ctl("user add u:password");
    go.ctl("role add r");
    go.ctl("role grant-permission r readwrite k --prefix=true");
    let (hashes, facts) = (go.hashes(20), go.facts());

    let (done, text) = convert(&data_dir, "native");
    assert!(!done && text.contains("lock"), "a running server keeps its folder: {text}");
    match ending {
        Ending::Terminated => _ = go.0.stop().await.unwrap(),
        Ending::Killed => go.0.kill(),
    }

    let (done, text) = convert(&data_dir, "native");
    assert!(done, "{text}");
    assert_hashes(&data_dir, &hashes);
    assert!(data_dir.join("member/snap/db.imported").exists());
    let (done, text) = convert(&data_dir, "native");
    assert!(done && text.contains("Nothing to convert") && !text.contains("quota"), "{text}");

    let (done, text) = convert(&data_dir, "bolt --target-version 3.4.9");
    assert!(
        !done && text.contains("is at cluster version 3.") && text.contains("downgrade enable"),
        "{text}"
    );
    let minor = tools::Tools::find().unwrap().reference_minor().unwrap();
    let (done, text) = convert(&data_dir, &format!("bolt --target-version {minor}"));
    assert!(done && text.contains("kv.converted"), "{text}");
    let (done, text) = convert(&data_dir, "bolt");
    assert!(done && text.contains("Nothing to convert"), "{text}");
    go.0.launch().await.unwrap();
    assert_eq!(go.facts(), facts);
    assert_eq!(go.hashes(20), hashes);
    for i in 0..20 {
        go.ctl(&format!("put k{} x{i}", i % 5));
    }
    let hashes = go.hashes(20);
    go.0.stop().await.unwrap();
    let (done, text) = convert(&data_dir, "native");
    assert!(done, "{text}");
    assert_hashes(&data_dir, &hashes);
}

#[tokio::test]
#[ignore = "needs the real etcd: cargo xtask compare"]
async fn convert_keeps_hashes_after_etcd_was_terminated() {
    convert_both_ways(Ending::Terminated).await;
}

#[tokio::test]
#[ignore = "needs the real etcd: cargo xtask compare"]
async fn convert_keeps_hashes_after_etcd_was_killed() {
    convert_both_ways(Ending::Killed).await;
}

#[tokio::test]
#[ignore = "needs the real etcd: cargo xtask compare"]
async fn etcd_refuses_a_native_restore_until_it_is_converted() {
    let mut go = Go(Server::start(tools::etcd(), &[]).await.unwrap());
    let data_dir = go.0.data_dir();
    let backup = go.0.directory().join("backup.db");
    for i in 0..25 {
        go.ctl(&format!("put k{} v{i}", i % 7));
    }
    let hashes = go.hashes(2);
    go.ctl(&format!("snapshot save {}", backup.display()));
    go.0.wipe().unwrap();

    let mut restore = Command::new(env!("CARGO_BIN_EXE_etcdutl"));
    restore
        .args(["snapshot", "restore", "--to=native", "--bump-revision=0", "--keep-leases"])
        .arg(&backup)
        .args(command::member_flags(&go.0));
    let restored = restore.output().unwrap();
    assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
    assert!(!data_dir.join("member/snap/db").exists());
    assert_hashes(&data_dir, &hashes);

    go.0.spawn().unwrap();
    assert!(!go.0.wait_for_exit().await.unwrap().success());
    assert!(go.0.has_logged("failed to recover v3 backend from snapshot"), "{}", go.0.log_end());

    let (done, text) = convert(&data_dir, "bolt");
    assert!(done, "{text}");
    go.0.launch().await.unwrap();
    assert_eq!(go.hashes(2), hashes);
}

#[test]
fn convert_refuses_directory_without_member_data() {
    let directory = tempfile::tempdir().unwrap();
    for to in ["bolt", "native"] {
        let (done, text) = convert(directory.path(), to);
        assert!(!done && text.contains("is not the data directory of a member"), "{text}");
    }
}

#[test]
fn version_names_keelson_after_the_lines_of_etcd() {
    let mut etcdutl = Command::new(env!("CARGO_BIN_EXE_etcdutl"));
    let printed = etcdutl.arg("version").output().unwrap().stdout;
    let expected = concat!(
        "etcdutl version: 3.7.5\nAPI version: 3.7\nKeelson version: ",
        env!("CARGO_PKG_VERSION"),
        "\n"
    );
    assert_eq!(String::from_utf8_lossy(&printed), expected);
}

#[test]
fn unknown_command_gets_the_nearest_as_a_suggestion() {
    for (word, meant) in [("covnert", "convert"), ("restore", "snapshot restore, archive restore")] {
        let mut etcdutl = Command::new(env!("CARGO_BIN_EXE_etcdutl"));
        let printed = String::from_utf8(etcdutl.arg(word).output().unwrap().stderr).unwrap();
        assert!(printed.contains(&format!("\n  Did you mean {meant}?\n")), "{printed}");
    }
}
