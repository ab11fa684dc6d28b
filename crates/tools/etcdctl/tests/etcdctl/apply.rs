//! Tests of what makes `apply` safe in a deployment pipeline: atomic writes, `--strict`, exclusions, and the
//! guards for applications' state.

use std::io::{Read, Write};
use std::process::{Child, Output, Stdio};

use client::txn;
use types::ErrorKind;

use crate::key_files::{file_with, stderr};
use crate::moments::{Cluster, stdout};
use crate::servers::{etcdctl, output};
use crate::undo::run_last_line;

impl Cluster {
    fn apply(&self, lines: &str, flags: &[&str]) -> Output {
        let file = self.file(&file_with(lines));
        output(&self.endpoint, &[&["apply", &file, "--yes", "--command-timeout=60s"], flags].concat())
    }

    /// Starts an apply with `--prune`, and returns when it has made its plan and waits for the answer.
    fn start_apply(&self, lines: &str, flags: &[&str]) -> Child {
        let file = self.file(&file_with(lines));
        self.start_until_prompt(&[&["apply", &file, "--prune", "--keys-only"], flags].concat())
    }

    fn start_until_prompt(&self, words: &[&str]) -> Child {
        let mut command = etcdctl(&self.endpoint, words);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        child
    }
}

/// Confirms all plans at the same time, and waits for their results.
fn confirm<const N: usize>(mut children: [Child; N]) -> [Output; N] {
    for child in &mut children {
        child.stdin.take().unwrap().write_all(b"y\n").unwrap();
    }
    children.map(|child| child.wait_with_output().unwrap())
}

fn numbered(directory: &str, count: usize, value: &str) -> String {
    String::from_iter((0..count).map(|number| format!("  a/{directory}/{number:03}: {value}\n")))
}

#[test]
fn concurrent_applies_leave_one_of_the_two_files() {
    race_two_applies(&Cluster::start(&[]));
}

#[test]
#[ignore = "needs the real etcd: cargo xtask compare"]
fn concurrent_applies_leave_one_of_the_two_files_on_etcd() {
    race_two_applies(&Cluster::of_etcd());
}

fn race_two_applies(cluster: &Cluster) {
    const START: &str = "  a/1: old\n  a/2: old\n";
    let (first, second) = ("  a/1: one\n  a/2: old\n", "  a/1: old\n  a/2: two\n");
    let added = [format!("{START}  a/3: one\n"), format!("{START}  a/4: two\n")];
    for (pair, unchanged) in [
        ([first, "  a/1: two\n  a/2: two\n"], 0),
        ([first, second], 0),
        ([first, "  a/1: old\n"], 0),
        ([added[0].as_str(), added[1].as_str()], 0),
        ([first, second], 200),
        ([first, "  a/1: old\n"], 200),
        ([added[0].as_str(), added[1].as_str()], 200),
    ] {
        let rest = numbered("0", unchanged, "same");
        let files = pair.map(|lines| format!("{rest}{lines}"));
        for _ in 0..3 {
            stdout(cluster.apply(&format!("{START}{rest}"), &["--prune"]));
            let results = confirm(files.each_ref().map(|lines| cluster.start_apply(lines, &[])));
            let winner = results.iter().position(|it| it.status.success()).unwrap();
            assert_eq!(results[1 - winner].status.code(), Some(5), "{results:?}");
            assert_eq!(cluster.stdout(&["export", "a/"]), file_with(&files[winner]));
        }
    }
}

#[test]
fn any_of_many_guards_stops_a_transaction() {
    fail_single_guards(&Cluster::start(&[]));
}

#[test]
#[ignore = "needs the real etcd: cargo xtask compare"]
fn any_of_many_guards_stops_a_transaction_on_etcd() {
    fail_single_guards(&Cluster::of_etcd());
}

fn fail_single_guards(cluster: &Cluster) {
    const GUARDS: usize = 20_000;
    let send = |failing: Option<usize>| {
        let guard =
            |number| txn::mod_revision(format!("b/{number}"), txn::Equal, i64::from(failing == Some(number)));
        let writes = (0..90).map(|number| txn::put(format!("a/{number}"), "x"));
        let request = undo::guarded_transaction((0..GUARDS).map(guard).collect(), writes.collect());
        let result = cluster.runtime.block_on(cluster.client.txn(request));
        result.map(|response| response.succeeded).map_err(|error| error.kind())
    };
    assert_eq!(send(Some(89)), Ok(false));
    for failing in [90, 12_345, GUARDS - 1] {
        assert_eq!(send(Some(failing)), Err(Some(ErrorKind::FutureRev)));
    }
    assert!(cluster.below("a/").is_empty());
    assert_eq!(send(None), Ok(true));
    assert_eq!(cluster.below("a/").len(), 90);
}

#[test]
fn strict_refuses_a_transaction_without_room_for_its_guards() {
    let cluster = Cluster::start(&[]);
    let strict = ["--prune", "--strict", "--keys-only"];
    let lines = numbered("1", 128, "x");
    stdout(cluster.apply(&lines, &strict));
    let lines = lines + &numbered("2", 90, "x");
    stdout(cluster.apply(&lines, &strict));

    let lines = lines + &numbered("3", 128, "x");
    let revision = cluster.revision();
    let refused = cluster.apply(&lines, &strict);
    assert!(refused.status.code() == Some(5) && stderr(&refused).contains("concurrent"), "{refused:?}");
    assert!(stderr(&refused).ends_with(".plan --strict --keys-only\n"), "{refused:?}");
    assert_eq!(cluster.revision(), revision);

    let done = cluster.apply(&lines, &["--prune", "--write-out=json"]);
    assert!(stderr(&done).contains("can go unnoticed"), "{done:?}");
    assert!(stdout(done).contains(r#""may_miss_conflicts":true"#));
    assert_eq!(cluster.revision(), revision + 1);
}

#[test]
fn strict_refuses_a_saved_plan_without_a_baseline() {
    let cluster = Cluster::start(&[]);
    let plan = cluster.file("") + ".plan";
    stdout(cluster.apply("  a/1: x\n", &["--dry-run", "--plan-file", &plan]));
    let command = ["apply", "--continue", &plan, "--allow=other-cluster", "--strict", "--yes"];
    assert!(cluster.failure(5, &command).contains("can go unnoticed"));
    assert!(cluster.below("a/").is_empty());
}

#[test]
fn keys_in_an_excluded_directory_need_no_guards() {
    let cluster = Cluster::start(&["--max-txn-ops=4"]);
    stdout(cluster.apply(&numbered("jobs", 10, "x"), &[]));
    stdout(cluster.apply("  a/1: x\n", &["--prune", "--strict", "--exclude=a/jobs"]));
    assert_eq!(cluster.below("a/").len(), 11);
}

#[test]
fn continued_plan_guards_a_key_that_already_has_its_new_value() {
    let cluster = Cluster::start(&[]);
    let plan = cluster.file("") + ".plan";
    stdout(cluster.apply("  a/1: new\n  a/2: new\n", &["--dry-run", "--plan-file", &plan]));
    cluster.put("a/1", "new");
    let waiting = cluster.start_until_prompt(&["apply", "--continue", &plan]);
    let revision = cluster.put("a/1", "other");
    let [refused] = confirm([waiting]);
    assert_eq!((refused.status.code(), cluster.revision()), (Some(5), revision), "{refused:?}");
}

#[test]
fn exclusion_that_matches_no_key_is_named() {
    let cluster = Cluster::start(&[]);
    cluster.put("a/jobs/1", "x");
    let flags = ["--exclude=a/jobs", "--exclude=a/jbos"];
    let exported = output(&cluster.endpoint, &["export", "a/", flags[0], flags[1]]);
    for text in [stderr(&exported), stdout(cluster.apply("  a/1: x\n", &flags))] {
        assert!(text.contains("a/jbos matches no key") && !text.contains("a/jobs matches"), "{text}");
    }
}

#[test]
fn exclusion_that_matches_no_key_is_a_warning_if_keys_are_deleted() {
    let cluster = Cluster::start(&[]);
    cluster.put("a/jobs/1", "x");
    let done = cluster.apply("  a/1: x\n", &["--strict", "--prune", "--exclude=a/job/"]);
    let warning = "deletes 1 key, and the exclusion a/job/ protects none";
    assert!(done.status.success() && stderr(&done).contains(warning), "{done:?}");
}

#[test]
fn strict_apply_refuses_a_key_that_the_file_itself_excludes() {
    let cluster = Cluster::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("keys.yaml");
    let text = "version: 1\nprefix: a/\nexclude: ['*/status']\nkeys:\n  a/1: x\n  a/web/status: x\n";
    std::fs::write(&file, format!("{text}end: with-exclusions\n")).unwrap();
    let apply = |flags: &[&str]| {
        let words = ["apply", file.to_str().unwrap(), "--yes", "--no-plan-file"];
        output(&cluster.endpoint, &[&words, flags].concat())
    };

    let refused = apply(&["--strict"]);
    assert_eq!((refused.status.code(), cluster.below("a/").len()), (Some(5), 0), "{refused:?}");
    assert!(stderr(&refused).contains("both lists and excludes a/web/status"), "{refused:?}");

    assert!(stdout(apply(&[])).contains("The key a/web/status is not written"));
    assert!(apply(&["--strict", "--exclude=a/web/"]).status.success());
    assert_eq!(cluster.stdout(&["ls"]), "a/1\n");
}

#[test]
fn changes_that_do_not_affect_the_plan_are_no_conflict() {
    let cluster = Cluster::start(&[]);
    cluster.put("a/same", "1");
    let waiting = cluster.start_apply("  a/new: 1\n  a/same: 1\n", &["--exclude=a/run/"]);
    cluster.put("a/same", "1");
    cluster.put("a/run/1", "excluded");
    cluster.put_leased("a/leader", "one");
    let [done] = confirm([waiting]);
    assert!(stdout(done).contains("Wrote 1 key"));
}

#[test]
fn apply_uses_one_transaction_if_the_server_accepts_it() {
    let cluster = Cluster::start(&["--max-txn-ops=1000"]);
    let large = "x".repeat(600_000);
    for lines in [numbered("v1", 300, "x"), numbered("v2", 2, &large)] {
        let revision = cluster.revision();
        let done = stdout(cluster.apply(&lines, &["--strict", "--keys-only"]));
        assert_eq!(cluster.revision(), revision + 1);
        run_last_line(&done);
        assert_eq!((cluster.revision(), cluster.below("a/").len()), (revision + 2, 0));
    }
    let shown = stdout(cluster.apply(&numbered("v3", 3, &large), &["--dry-run", "--keys-only"]));
    assert!(shown.contains("not atomic"), "{shown}");
}

#[test]
fn larger_plan_deletes_last_and_stops_at_the_first_key_that_it_cannot_write() {
    let cluster = Cluster::start(&["--max-txn-ops=2", "--max-request-bytes=10000"]);
    cluster.put("a/1", "old");
    let lines = format!("  a/2: x\n  a/3: x\n  a/4: {}\n  a/5: x\n", "x".repeat(20_000));
    let stopped = cluster.apply(&lines, &["--prune"]);
    assert!(stopped.status.code() == Some(5) && stderr(&stopped).contains("not atomic"), "{stopped:?}");
    assert!(!stderr(&stopped).contains("unguarded"), "{stopped:?}");
    assert_eq!(cluster.stdout(&["ls"]), "a/1\na/2\na/3\n");
}

#[test]
fn plan_with_a_value_above_the_request_limit_is_refused() {
    let mut cluster = Cluster::start(&[]);
    let large = format!("  a/large: {}\n", "x".repeat(2_000_000));
    let revision = cluster.revision();
    for lines in [large.clone(), format!("  a/1: x\n{large}")] {
        for flags in [&["--dry-run", "--strict"][..], &[], &["--allow=unguarded"]] {
            let refused = cluster.apply(&lines, flags);
            let error = stderr(&refused);
            assert!(
                refused.status.code() == Some(5) && error.contains("\"a/large\" is too large"),
                "{error}"
            );
            assert!(error.contains("--max-request-bytes") && !error.contains("unguarded"), "{error}");
        }
    }
    assert_eq!(cluster.revision(), revision);

    stdout(cluster.apply(&format!("  a/1: x\n{large}"), &["--exclude=a/large"]));
    cluster = Cluster::start(&["--max-request-bytes=3000000"]);
    stdout(cluster.apply(&large, &["--strict"]));
}

#[test]
fn saved_plan_with_a_conflict_writes_nothing() {
    let cluster = Cluster::start(&[]);
    let plan = cluster.file("") + ".plan";
    stdout(cluster.apply("  a/host: new\n  a/password: new\n", &["--dry-run", "--plan-file", &plan]));
    let revision = cluster.put("a/password", "rotated");
    assert!(cluster.failure(5, &["apply", "--continue", &plan, "--yes"]).contains("apply the file again"));
    assert_eq!(cluster.revision(), revision);
}

#[test]
fn strict_advises_a_new_plan_if_a_saved_one_is_outdated() {
    let cluster = Cluster::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    let plan = directory.path().join("plan").display().to_string();
    stdout(cluster.apply("  a/1: x\n", &["--dry-run", "--plan-file", &plan]));
    cluster.put("a/1", "other");
    let refused = output(&cluster.endpoint, &["apply", "--continue", &plan, "--strict", "--yes"]);
    assert_eq!(refused.status.code(), Some(5), "{refused:?}");
    assert!(stderr(&refused).contains("apply the file again"), "{refused:?}");
}

#[test]
fn saved_plans_do_not_mix_their_files() {
    const START: &str = "  a/1: old\n  a/2: old\n";
    let cluster = Cluster::start(&[]);
    for first in ["  a/1: one\n  a/2: old\n", "  a/1: old\n  a/2: old\n  a/3: one\n"] {
        stdout(cluster.apply(START, &["--prune"]));
        let directory = tempfile::tempdir().unwrap();
        let plans = ["1", "2"].map(|name| directory.path().join(name).display().to_string());
        for (lines, plan) in [first, "  a/1: old\n  a/2: two\n"].into_iter().zip(&plans) {
            stdout(cluster.apply(lines, &["--prune", "--exclude=a/run", "--dry-run", "--plan-file", plan]));
        }
        cluster.put("a/run/1", "no conflict");
        cluster.stdout(&["apply", "--continue", &plans[0], "--yes"]);
        let refused = output(&cluster.endpoint, &["apply", "--continue", &plans[1], "--yes"]);
        assert_eq!(refused.status.code(), Some(5), "{refused:?}");
        cluster.delete("a/run/1");
        assert_eq!(cluster.stdout(&["export", "a/"]), file_with(first));
    }
}

#[test]
fn exclusion_in_the_style_of_another_tool_prunes_nothing() {
    let cluster = Cluster::start(&[]);
    for key in ["a/jobs/1", "a/jobs2", "a/x,y"] {
        cluster.put(key, "state");
    }
    for pattern in [
        "a/jobs/,a/b/",
        "a/jobs/ a/b/",
        "a/{jobs,b}/",
        "a/**/jobs/",
        "a/jobs/.*",
        "a/jobs/.+",
        "a/jobs/;a/b/",
        "a/jobs/\ta/b/",
        "a/jobs/\r",
        "a//",
        "a/",
    ] {
        let refused = cluster.apply("  a/1: x\n", &["--prune", "--exclude", pattern]);
        assert!(!refused.status.success() && stderr(&refused).contains("--exclude="), "{refused:?}");
    }
    let flags = ["--prune", "--exclude=a/jobs", r"--exclude=a/x\,y"];
    assert!(stdout(cluster.apply("  a/1: x\n  a/jobs/2: x\n", &flags)).contains("match an exclusion: 1."));
    assert_eq!(cluster.stdout(&["ls"]), "a/1\na/jobs/1\na/x,y\n");
}

#[test]
fn apply_can_delete_first_to_make_room_under_a_quota() {
    let cluster = Cluster::start(&["--prefix-quota=a/=1MB"]);
    cluster.put("a/old", "x".repeat(1_200_000));
    // The quota may take a moment to notice the value.
    let mut attempts =
        (0..1000).map(|number| output(&cluster.endpoint, &["put", &format!("a/{number}"), "x"]));
    assert!(attempts.any(|put| !put.status.success()));

    let refused = cluster.apply("  a/new: x\n", &["--prune"]);
    assert!(refused.status.code() == Some(1) && stderr(&refused).contains("--delete-first"), "{refused:?}");
    run_last_line(&format!("{} --delete-first", stderr(&refused).trim_end()));
    assert_eq!(cluster.stdout(&["ls"]), "a/new\n");
}

#[test]
fn strict_refuses_what_is_otherwise_a_warning() {
    let cluster = Cluster::start(&["--max-request-bytes=100000"]);
    cluster.put_leased("a/held", "old");
    for (lines, refusal, warning) in [
        ("  a/1: x\n  a/held: new\n".to_owned(), "skips 1 key", "skips 1 key"),
        (numbered("many", 129, "x"), "not atomic", "not atomic"),
        (numbered("large", 2, &"x".repeat(60_000)), "one transaction", "not atomic"),
    ] {
        let revision = cluster.revision();
        let refused = cluster.apply(&lines, &["--strict"]);
        assert!(refused.status.code() == Some(5) && stderr(&refused).contains(refusal), "{refused:?}");
        assert!(!stderr(&refused).contains("secret"));
        assert_eq!(cluster.revision(), revision);

        let done = cluster.apply(&lines, &[]);
        assert!(done.status.success() && stderr(&done).contains(warning), "{done:?}");
        assert!(cluster.revision() > revision);
    }
}

#[test]
fn unconfirmed_apply_refuses_invalid_json_and_a_double_slash() {
    let cluster = Cluster::start(&[]);
    cluster.put("a/json", "{}");
    let directory = tempfile::tempdir().unwrap();
    for (number, (lines, flag, status, cause)) in [
        ("  a/json: '{\"secret\":1,}'\n", "--to-prefix=a/", 5, "valid JSON"),
        ("  a/1: x\n", "--to-prefix=b//", 128, "unset variable"),
    ]
    .into_iter()
    .enumerate()
    {
        let revision = cluster.revision();
        for flags in [&[flag][..], &[flag, "--strict"]] {
            let refused = cluster.apply(lines, flags);
            assert!(refused.status.code() == Some(status) && stderr(&refused).contains(cause), "{refused:?}");
            assert!(!stderr(&refused).contains("secret"));
        }
        assert_eq!(cluster.revision(), revision);

        // The error advises these two steps.
        let plan = directory.path().join(number.to_string()).display().to_string();
        let shown = cluster.apply(lines, &[flag, "--dry-run", "--plan-file", &plan]);
        assert!(shown.status.success() && stderr(&shown).contains(cause), "{shown:?}");
        cluster.stdout(&["apply", "--continue", &plan, "--yes"]);
        assert!(cluster.revision() > revision);
    }
}

#[test]
fn unconfirmed_apply_prints_no_value() {
    let cluster = Cluster::start(&[]);
    cluster.put("a/1", "old-secret");
    let done = cluster.apply("  a/1: new-secret\n  a/2: other-secret\n", &[]);
    let printed = String::from_utf8_lossy(&done.stdout).into_owned() + &stderr(&done);
    assert!(printed.contains("update  a/1\ncreate  a/2\n") && !printed.contains("-secret"), "{printed}");
}

#[test]
fn apply_can_run_without_a_plan_file() {
    let cluster = Cluster::start(&[]);
    let home = tempfile::tempdir().unwrap();
    let file = cluster.file(&file_with("  a/password: secret\n"));
    let mut command = etcdctl(&cluster.endpoint, &["apply", &file, "--yes", "--no-plan-file"]);
    let done = command.env("XDG_STATE_HOME", home.path()).env("TMPDIR", home.path()).output().unwrap();
    assert!(stdout(done).ends_with("Wrote 1 key in 1 transaction.\n"));
    assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 0);
}

#[test]
fn excluded_keys_are_not_exported_compared_written_or_pruned() {
    let cluster = Cluster::start(&[]);
    for key in ["a/config", "a/run/1", "a/status", "b/run/2", "b/status", "b/stale"] {
        cluster.put(key, key);
    }
    let exported = cluster.stdout(&["export", "a/", "--exclude=a/run/", "--exclude=*/status"]);
    let fields = "exclude:\n  - \"*/status\"\n  - a/run/\nkeys:";
    assert_eq!(
        exported,
        file_with("  a/config: a/config\n").replace("keys:", fields).replace("true", "with-exclusions")
    );

    let file = cluster.file(&exported);
    cluster.stdout(&["apply", &file, "--prune", "--check"]);
    let copy = ["apply", &file, "--prune", "--to-prefix=b/", "--strict", "--yes"];
    for flag in ["--exclude=a/config", "--exclude=b/config"] {
        cluster.stdout(&[&copy[..], &[flag]].concat());
        assert_eq!(cluster.stdout(&["ls", "b/"]), "b/run/2\nb/status\n");
    }
    cluster.stdout(&copy);
    assert_eq!(cluster.stdout(&["ls", "b/"]), "b/config\nb/run/2\nb/status\n");
}

#[test]
fn state_of_a_running_patroni_cluster_is_changed_only_if_allowed() {
    let cluster = Cluster::start(&[]);
    let earlier = format!("--rev={}", cluster.put("a/initialize", "1"));
    cluster.put("a/history", "[]");
    let lease = cluster.put_leased("a/members/pg1", r#"{"conn_url":"postgres://pg1"}"#);
    let lines = "  a/config: '{}'\n  a/failover: '{}'\n  a/initialize: 2\n";
    let system_id = || cluster.stdout(&["get", "a/initialize", "--print-value-only"]);

    assert!(stdout(cluster.apply(lines, &["--prune"])).contains("--allow=patroni-state"));
    assert_eq!(cluster.stdout(&["ls"]), "a/config\na/history\na/initialize\na/members/pg1\n");
    assert_eq!(system_id(), "1\n");
    assert!(cluster.stdout(&["undo", "a/history", &earlier, "--yes"]).starts_with("skip"));
    assert!(stdout(cluster.apply(lines, &["--to-prefix=b/"])).contains("Wrote 3 keys"));

    let done = stdout(cluster.apply(lines, &["--allow=patroni-state"]));
    assert_eq!(system_id(), "2\n");
    run_last_line(&done);
    assert_eq!(system_id(), "1\n");

    let before_deletion = format!("--rev={}", cluster.delete("a/history") - 1);
    assert!(cluster.stdout(&["undo", "a/history", &before_deletion, "--yes"]).contains("Wrote 1 key"));
    cluster.stdout(&["lease", "revoke", &lease]);
    stdout(cluster.apply(lines, &["--strict"]));
    assert_eq!(system_id(), "2\n");
}

#[test]
fn encrypted_objects_outside_the_kubernetes_prefix_are_skipped() {
    let cluster = Cluster::start(&[]);
    let keys = ["/tenant/configmaps/shop/c", "/tenant/persistentvolumes/v"];
    let [_, revision] = keys.map(|key| cluster.put(key, "k8s:enc:aescbc:v1:k:old"));
    for key in keys {
        cluster.put(key, "k8s:enc:aescbc:v1:k:new");
    }
    let earlier = format!("--rev={revision}");
    let undo = ["undo", "/tenant/", "--prefix", &earlier, "--dry-run"];
    assert!(cluster.stdout(&undo).contains("Set --kubernetes-prefix"));
    for (flag, updates) in [("--yes", 0), ("--kubernetes-prefix=/tenant", 1), ("--allow=unknown-objects", 2)]
    {
        assert_eq!(cluster.json(&[&undo[..], &[flag]].concat())["update"], updates, "{flag}");
    }
}
