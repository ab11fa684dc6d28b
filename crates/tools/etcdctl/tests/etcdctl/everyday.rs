//! Tests of `txn`, `put --ttl`, `del --dry-run`, flags that override variables, and printed commands.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::servers::{etcdctl, output, server, stdout, with_input};

fn stderr(output: &std::process::Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn txn_with_an_extra_empty_line_is_not_sent() {
    let (_runtime, _server, endpoint) = server();
    for input in [
        "create(\"k\") > \"0\"\n\n\nput k 1\n\nget k\n\n",
        "\nput k 1\n\nput l 2\n\nget k\n\n",
        "\nput k 1\n\n\n\n \nput l 2",
    ] {
        let refused = with_input(etcdctl(&endpoint, &["txn"]), input.as_bytes());
        assert_eq!(refused.status.code(), Some(3), "{input:?}");
        assert!(stderr(&refused).contains("Remove the extra empty line"), "{refused:?}");
    }
    assert_eq!(stdout(&endpoint, &["ls"]), "");

    // Correct input needs no end.
    let mut txn = etcdctl(&endpoint, &["txn"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut open_pipe = txn.stdin.take().unwrap();
    open_pipe.write_all(b"\nput k 1\n\n\n\r\n \n").unwrap();
    assert!(txn.wait().unwrap().success());
    assert_eq!(stdout(&endpoint, &["ls"]), "k\n");
}

#[test]
fn put_with_ttl_attaches_a_new_lease() {
    let (_runtime, _server, endpoint) = server();
    assert_eq!(stdout(&endpoint, &["put", "k", "v", "--ttl=1d10m"]), "OK\n");
    let leases = stdout(&endpoint, &["lease", "list"]);
    let lease = stdout(&endpoint, &["lease", "timetolive", leases.lines().last().unwrap(), "--keys"]);
    assert!(lease.contains("TTL(87000s)") && lease.contains("keys([k])"), "{lease}");

    for flags in [
        &["k", "v", "--ttl=0"][..],
        &["k", "v", "--ttl=1.5s"],
        &["k", "v", "--ttl=-5s"],
        &["k", "v", "--ttl=60", "--lease=1"],
        &["k", "v", "--ttl=60", "--ignore-lease"],
        &["missing", "--ttl=60", "--ignore-value"],
    ] {
        assert!(!output(&endpoint, &[&["put"], flags].concat()).status.success(), "{flags:?}");
        assert_eq!(stdout(&endpoint, &["lease", "list"]), leases, "{flags:?}");
    }
}

#[test]
fn del_with_dry_run_lists_the_keys_that_del_deletes() {
    let (_runtime, _server, endpoint) = server();
    let all = ["a", "b/1", "b/2", "c"];
    for range in [&["b/", "--prefix"][..], &["b/2", "--from-key"], &["a", "b/2"], &["c", "a"], &["c"], &["x"]]
    {
        for key in all {
            assert!(output(&endpoint, &["put", key, "v"]).status.success());
        }
        let listed = output(&endpoint, &[&["del", "--dry-run", "--yes"], range].concat());
        assert!(listed.status.success() && stderr(&listed).contains("Nothing was deleted"), "{listed:?}");
        assert_eq!(stdout(&endpoint, &["ls"]).lines().count(), all.len());

        assert!(output(&endpoint, &[&["del", "--yes"], range].concat()).status.success());
        let left = stdout(&endpoint, &["ls"]);
        let deleted = Vec::from_iter(all.into_iter().filter(|key| !left.lines().any(|line| line == *key)));
        assert_eq!(Vec::from_iter(String::from_utf8_lossy(&listed.stdout).lines()), deleted, "{range:?}");
    }
}

#[test]
fn failure_names_a_variable_with_quotes() {
    let (_runtime, _server, endpoint) = server();
    let failed = etcdctl(&endpoint, &["get", "k"]).env("ETCDCTL_CACERT", "\"ca.crt\"").output().unwrap();
    assert!(stderr(&failed).contains("quotation marks around the value of ETCDCTL_CACERT"), "{failed:?}");
}

/// The variable names no server, so the printed command also has to keep the flag that overrides it.
#[test]
fn printed_undo_command_selects_the_same_key_in_every_shell() {
    let (_runtime, _server, endpoint) = server();
    let directory = std::path::Path::new(env!("CARGO_BIN_EXE_etcdctl")).parent().unwrap();
    let path = format!("{}:{}", directory.display(), std::env::var("PATH").unwrap());
    let variable = ("ETCDCTL_ENDPOINTS", "unix:///nonexistent");
    for key in [r"/a\\b", r"/dir\", "/tab\there", "=x", "%self", "/it's $(x) * ~"] {
        let put = stdout(&endpoint, &["put", key, "old", "-w", "json"]);
        let put: serde_json::Value = serde_json::from_str(&put).unwrap();
        assert!(output(&endpoint, &["put", key, "new"]).status.success());
        let revision = format!("--rev={}", put["header"]["revision"]);
        let mut undo = etcdctl(&endpoint, &["undo", key, &revision, "--yes", "-w", "json"]);
        let undone = undo.env(variable.0, variable.1).output().unwrap();
        assert!(stderr(&undone).contains("--endpoints overrides ETCDCTL_ENDPOINTS"), "{undone:?}");

        let report: serde_json::Value = serde_json::from_slice(&undone.stdout).unwrap();
        let command = report["undo_command"].as_str().unwrap_or_else(|| panic!("{report}"));
        for shell in ["bash", "zsh", "fish"] {
            // Without a terminal, the command shows its plan and writes nothing.
            let mut pasted = Command::new(shell);
            pasted.args(["-c", command]).env("PATH", &path).env(variable.0, variable.1);
            let plan = pasted.stdin(Stdio::null()).output().unwrap();
            let expected = format!("update  {}\n", types::print::name(key.as_bytes()));
            assert!(
                String::from_utf8_lossy(&plan.stdout).contains(&expected),
                "{shell}: {command}: {plan:?}"
            );
        }
    }
}
