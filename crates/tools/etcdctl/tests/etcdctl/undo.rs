//! Tests of `undo`, and of the plans behind it.

#![allow(clippy::disallowed_methods, reason = "it starts programs")]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use bytes::Bytes;
use past::{Action, Moment, Plan, Reason, Scope, Selection, Source, State};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};

use crate::moments::{Cluster, stdout};
use crate::servers::{etcdctl, with_input};

impl Cluster {
    fn contents(&self) -> BTreeMap<String, (Bytes, i64)> {
        let request = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            ..Default::default()
        };
        let kvs = self
            .runtime
            .block_on(self.client.range(request))
            .unwrap()
            .kvs
            .into_iter();
        kvs.map(|kv| {
            (
                String::from_utf8(kv.key.into()).unwrap(),
                (kv.value, kv.mod_revision),
            )
        })
        .collect()
    }

    fn values(&self) -> BTreeMap<String, Bytes> {
        self.contents()
            .into_iter()
            .map(|(key, (value, _))| (key, value))
            .collect()
    }

    fn plan(&self, selection: &Selection, revision: i64) -> Plan {
        let source = Source::Cluster(self.client.clone());
        let state = self
            .runtime
            .block_on(State::open(&source, selection, Moment::Revision(revision)));
        self.runtime
            .block_on(Plan::new(&self.client, &state.unwrap(), Scope::All))
            .unwrap()
    }

    fn grant(&self) -> String {
        self.stdout(&["lease", "grant", "3600"])
            .split(' ')
            .nth(1)
            .unwrap()
            .trim_start_matches('0')
            .to_owned()
    }
}

/// Runs the command in the last line of a text.
fn run_last_line(text: &str) -> String {
    let directory = Path::new(env!("CARGO_BIN_EXE_etcdctl")).parent().unwrap();
    let script = format!("PATH='{}'; {}", directory.display(), text.lines().last().unwrap());
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]);
    stdout(with_input(shell, b"y\n"))
}

#[test]
fn undo_asks_and_prints_the_command_that_takes_it_back() {
    let cluster = Cluster::start(&[]);
    cluster.write_example();
    let (undo, changed) = (["undo", "--match=a/*", "--rev=5"], cluster.contents());
    let plan =
        "update  a/1\ncreate  a/2\ndelete  a/4\nBack to revision 5: 1 to create, 1 to update, 1 to delete.\n";
    assert_eq!(
        cluster.stdout(&[&undo[..], &["--dry-run", "--yes"]].concat()),
        plan
    );
    for answer in ["n\n", ""] {
        let declined = with_input(etcdctl(&cluster.endpoint, &undo), answer.as_bytes());
        assert_eq!(
            (declined.status.code(), &declined.stdout[..]),
            (Some(5), plan.as_bytes())
        );
    }
    assert_eq!(cluster.contents(), changed);

    let changed = cluster.values();
    let done = stdout(with_input(etcdctl(&cluster.endpoint, &undo), b"y\n"));
    assert!(done.contains("Wrote 3 keys in 1 transaction."), "{done}");
    let get = ["get", "a/", "--prefix"];
    assert_eq!(
        cluster.stdout(&get),
        cluster.stdout(&[&get[..], &["--rev=5"]].concat())
    );
    assert_eq!(
        cluster.stdout(&undo),
        "Nothing to write to go back to revision 5.\n"
    );
    run_last_line(&done);
    assert_eq!(cluster.values(), changed);

    let report = cluster.json(&[&undo[..], &["--deleted-only", "--yes"]].concat());
    assert_eq!(
        report["steps"],
        serde_json::json!([{"action": "create", "key": "YS8y"}])
    );
    assert_eq!(
        cluster.stdout(&get),
        "a/1\none\n2\na/2\ngone\na/3\nsame\na/4\nnew\n"
    );
}

#[test]
fn undo_leaves_out_what_changes_after_the_plan() {
    let cluster = Cluster::start(&[]);
    cluster.write_example();
    let lease = cluster.grant();
    cluster.stdout(&["put", "a/5", "leased", "--lease", &lease]);
    cluster.stdout(&["del", "a/", "--prefix"]);
    let mut undo = etcdctl(&cluster.endpoint, &["undo", "a/", "--prefix", "--rev=9"]);
    let mut undo = undo
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    undo.stderr
        .as_mut()
        .unwrap()
        .read_exact(&mut [0; "Continue?".len()])
        .unwrap();
    cluster.put("a/1", "meanwhile");
    cluster.stdout(&["lease", "revoke", &lease]);
    undo.stdin.take().unwrap().write_all(b"y\n").unwrap();
    let output = undo.wait_with_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(5), "{text}");
    assert!(
        text.contains("skip    a/1 (it has changed since the plan)\n"),
        "{text}"
    );
    assert!(text.contains("skip    a/5 (its lease has ended)\n"), "{text}");
    assert_eq!(
        cluster.stdout(&["get", "a/", "--prefix"]),
        "a/1\nmeanwhile\na/3\nsame\na/4\nnew\n"
    );
    run_last_line(&String::from_utf8(output.stderr).unwrap());
    assert_eq!(cluster.stdout(&["get", "a/1"]), "a/1\none\n2\n");
}

#[test]
fn undo_brings_back_no_ended_lease_and_no_lock() {
    let cluster = Cluster::start(&[]);
    let (ended, alive) = (cluster.grant(), cluster.grant());
    let (released, held) = (format!("lock/a/{alive}"), format!("lock/b/{alive}"));
    for (key, lease) in [("alive", &alive), ("ended", &ended), (&released, &alive)] {
        cluster.stdout(&["put", key, "", "--lease", lease]);
    }
    cluster.stdout(&["lease", "revoke", &ended]);
    cluster.stdout(&["del", "", "--prefix"]);
    cluster.stdout(&["put", &held, "", "--lease", &alive]);
    let text = cluster.stdout(&["undo", "--match=*", "--rev=4", "--yes"]);
    assert!(text.contains("skip    ended (its lease has ended)\n"), "{text}");
    assert_eq!(
        text.matches("(it belongs to a lock or an election)").count(),
        2,
        "{text}"
    );
    assert_eq!(cluster.stdout(&["ls"]), format!("alive\n{held}\n"));
    cluster.stdout(&["lease", "revoke", &alive]);
    assert_eq!(cluster.stdout(&["ls"]), "");
}

#[test]
fn undo_refuses_slips_that_would_delete_keys() {
    let (cluster, directory) = (Cluster::start(&[]), tempfile::tempdir().unwrap());
    let empty = directory.path().join("empty.db").display().to_string();
    cluster.stdout(&["snapshot", "save", &empty]);
    cluster.write_example();
    let contents = cluster.contents();
    for (words, cure) in [
        (&["undo", "a/1", "--rev=2", "--yes", "true"][..], "--yes=true"),
        (&["undo", "", "--prefix", "--rev=2", "--yes"], "--match"),
        (
            &["undo", "a/", "--prefix", "--from", &empty, "--yes"],
            "of this cluster",
        ),
    ] {
        let output = etcdctl(&cluster.endpoint, words).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(cure), "{error}");
    }
    assert_eq!(cluster.contents(), contents);
}

#[test]
fn undo_needs_only_permissions_for_its_keys() {
    let cluster = Cluster::start(&["--bcrypt-cost=4"]);
    cluster.write_example();
    for line in [
        "user add root:pw",
        "user add app:secret",
        "role add app",
        "role grant-permission app readwrite a/ --prefix",
        "user grant-role app app",
        "auth enable",
    ] {
        cluster.stdout(&Vec::from_iter(line.split(' ')));
    }
    let undo = |prefix| {
        [
            "--user=app:secret",
            "undo",
            prefix,
            "--prefix",
            "--rev=4",
            "--yes",
        ]
    };
    assert!(cluster.failure(1, &undo("a")).contains("permission denied"));
    let text = cluster.stdout(&undo("a/"));
    assert!(
        text.contains("Wrote 3 keys") && text.contains("--user=app undo") && !text.contains("secret"),
        "{text}"
    );
}

#[test]
fn undo_from_a_backup_splits_transactions_to_fit_the_server() {
    let (origin, cluster) = (
        Cluster::start(&[]),
        Cluster::start(&["--max-txn-ops=50", "--max-request-bytes=9000"]),
    );
    let put = |number: usize| RequestOp {
        request: Some(Request::RequestPut(PutRequest {
            key: format!("k/{number}").into(),
            value: vec![b'v'; number].into(),
            ..Default::default()
        })),
    };
    for start in [0, 100, 200] {
        let request = TxnRequest {
            success: (start..start + 100).map(put).collect(),
            ..Default::default()
        };
        origin.runtime.block_on(origin.client.txn(request)).unwrap();
    }
    let expected = origin.values();
    origin.put("k/large", [0; 10_000]);
    let backup = origin.server.directory().join("backup.db");
    origin.stdout(&["snapshot", "save", backup.to_str().unwrap()]);
    let mut undo = etcdctl(&cluster.endpoint, &["undo", "k/", "--prefix", "--yes", "--from"]);
    let output = undo.arg(backup).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    for part in [
        "and 101 more",
        "it is not atomic",
        "k/large (it is too large for a request)",
        "Wrote 300 keys",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert_eq!((output.status.code(), cluster.values()), (Some(5), expected));
}

#[test]
fn undo_restores_random_histories_despite_a_writer_and_an_interruption() {
    let cluster = Cluster::start(&["--max-txn-ops=4", "--unsafe-no-fsync"]);
    let mut conflicts = 0;
    for seed in 0..12 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut write = || {
            let key = format!("{}/{}", random.char('a'..='c'), random.u8(..24));
            let revision = match random.u8(..6) {
                0 | 1 => cluster.delete(&key),
                value => cluster.put(&key, [value]),
            };
            (key, revision)
        };
        let moment = (0..40).map(|_| write().1).max().unwrap();
        let earlier = cluster.values();
        (0..60).for_each(|_| drop(write()));

        // The model of each selection is independent of `Selection::contains`.
        let (selection, is_selected): (_, fn(&str) -> bool) = match seed % 3 {
            0 => (Selection::prefix(b"b/"), |key| key.starts_with("b/")),
            1 => (Selection::matching(b"*/1*"), |key| key[2..].starts_with('1')),
            _ => (Selection::range("a/2", "\0"), |key| key >= "a/2"),
        };
        for transactions in [seed % 8, u64::MAX] {
            let mut execution = cluster.plan(&selection, moment).execute(&cluster.client);
            let (planned, mut written) = (cluster.contents(), BTreeSet::new());
            let mut is_complete = false;
            for _ in 0..transactions {
                let (key, _) = write();
                let before = cluster.contents();
                let changed = |key: &&String| before.get(*key) != planned.get(*key);
                written.insert(key);
                let Some(left_out) = cluster.runtime.block_on(execution.next()).unwrap() else {
                    is_complete = true;
                    break;
                };
                assert!(
                    left_out
                        .iter()
                        .all(|it| it.action == Action::LeaveOut(Reason::ChangedSincePlan))
                );
                conflicts += left_out.len();
                let after = cluster.contents();
                let others = before.keys().chain(after.keys()).filter(|key| !is_selected(key));
                for key in others.chain(written.iter().filter(changed)) {
                    assert_eq!(
                        before.get(key),
                        after.get(key),
                        "seed {seed}: {key} was overwritten"
                    );
                }
            }
            let now = cluster.values();
            for key in now.keys().chain(earlier.keys()) {
                if is_complete && is_selected(key) && !written.contains(key) {
                    assert_eq!(
                        now.get(key),
                        earlier.get(key),
                        "seed {seed}: {key} is not restored"
                    );
                }
            }
        }
    }
    assert!(conflicts > 0);
}
