//! Converts the data directory of a real etcd to Keelson's layout and back, and checks that etcd finds the
//! same data.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use store::{Options, Store};

/// The path of a binary of the real etcd.
fn reference_binary(name: &str) -> PathBuf {
    testkit::tools::etcd().with_file_name(name)
}

fn free_url() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    format!("http://{}", listener.local_addr().unwrap())
}

/// A running member of the real etcd.
struct Go {
    process: Child,
    client: String,
}

impl Drop for Go {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Go {
    fn start(data_dir: &Path, peer: &str) -> Go {
        let client = free_url();
        let process = Command::new(reference_binary("etcd"))
            .arg("--data-dir")
            .arg(data_dir)
            .args(["--name", "m", "--snapshot-count", "40", "--log-level", "error"])
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
            .args(["--initial-cluster", &format!("m={peer}")])
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let go = Go { process, client };
        let first_read = go.try_ctl("get --write-out=json --command-timeout=20s --dial-timeout=20s none");
        assert!(first_read.status.success(), "{}", String::from_utf8_lossy(&first_read.stderr));
        go
    }

    fn try_ctl(&self, words: &str) -> Output {
        Command::new(reference_binary("etcdctl"))
            .args(["--endpoints", &self.client])
            .args(words.split(' '))
            .output()
            .unwrap()
    }

    fn ctl(&self, words: &str) -> String {
        let output = self.try_ctl(words);
        assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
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

    fn stop(mut self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
        self.process.wait().unwrap();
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

fn convert_both_ways(signal: Signal) {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("m.etcd");
    let peer = free_url();
    let go = Go::start(&data_dir, &peer);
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
    go.stop(signal);

    let (done, text) = convert(&data_dir, "native");
    assert!(done, "{text}");
    assert_hashes(&data_dir, &hashes);
    assert!(data_dir.join("member/snap/db.imported").exists());
    let (done, text) = convert(&data_dir, "native");
    assert!(done && text.contains("Nothing to convert"), "{text}");
    let (done, text) = convert(&data_dir, "native-1");
    assert!(done && text.contains("every release opens"), "{text}");
    assert_hashes(&data_dir, &hashes);

    let (done, text) = convert(&data_dir, "bolt --target-version 3.4.9");
    assert!(
        !done && text.contains("is at cluster version 3.") && text.contains("downgrade enable"),
        "{text}"
    );
    let minor = testkit::tools::Tools::find().unwrap().reference_minor().unwrap();
    let (done, text) = convert(&data_dir, &format!("bolt --target-version {minor}"));
    assert!(done && text.contains("kv.converted"), "{text}");
    let (done, text) = convert(&data_dir, "bolt");
    assert!(done && text.contains("Nothing to convert"), "{text}");
    let go = Go::start(&data_dir, &peer);
    assert_eq!(go.facts(), facts);
    assert_eq!(go.hashes(20), hashes);
    for i in 0..20 {
        go.ctl(&format!("put k{} x{i}", i % 5));
    }
    let hashes = go.hashes(20);
    go.stop(Signal::TERM);
    let (done, text) = convert(&data_dir, "native");
    assert!(done, "{text}");
    assert_hashes(&data_dir, &hashes);
}

#[test]
#[ignore = "needs the real etcd: cargo xtask compare"]
fn convert_keeps_hashes_after_etcd_was_terminated() {
    convert_both_ways(Signal::TERM);
}

#[test]
#[ignore = "needs the real etcd: cargo xtask compare"]
fn convert_keeps_hashes_after_etcd_was_killed() {
    convert_both_ways(Signal::KILL);
}

#[test]
fn convert_refuses_directory_without_member_data() {
    let directory = tempfile::tempdir().unwrap();
    for to in ["bolt", "native", "native-1"] {
        let (done, text) = convert(directory.path(), to);
        assert!(!done && text.contains("is not the data directory of a member"), "{text}");
    }
}

#[test]
fn version_names_keelson_after_the_lines_of_etcd() {
    let mut etcdutl = Command::new(env!("CARGO_BIN_EXE_etcdutl"));
    let printed = etcdutl.arg("version").output().unwrap().stdout;
    let expected = concat!(
        "etcdutl version: 3.7.1\nAPI version: 3.7\nKeelson version: ",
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
