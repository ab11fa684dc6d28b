//! Tests of etcdctl with a server that need a terminal, a second server, or a command that etcdctl runs.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use testkit::{Server, tools};
use tokio::runtime::Runtime;

use crate::terminal::{self, terminal};

/// How often to check whether a change has arrived; each check takes some milliseconds.
const CHECKS_MAX: usize = 3000;

/// Starts a Keelson server. Also returns the runtime that it needs, and the flag for its endpoint.
pub(crate) fn server() -> (Runtime, Server, String) {
    started(tools::ours())
}

fn started(program: &Path) -> (Runtime, Server, String) {
    let runtime = Runtime::new().unwrap();
    let server = runtime.block_on(Server::start(program, &[])).unwrap();
    let endpoint = format!("--endpoints={}", server.endpoint());
    (runtime, server, endpoint)
}

pub(crate) fn etcdctl(endpoint: &str, words: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcdctl"));
    command.arg(endpoint).args(words);
    command.env("XDG_STATE_HOME", env!("CARGO_TARGET_TMPDIR"));
    command
}

pub(crate) fn output(endpoint: &str, words: &[&str]) -> Output {
    etcdctl(endpoint, words).output().unwrap()
}

pub(crate) fn stdout(endpoint: &str, words: &[&str]) -> String {
    String::from_utf8(output(endpoint, words).stdout).unwrap()
}

#[test]
fn del_prompts_only_with_confirm() {
    let (_runtime, _server, endpoint) = server();
    let left = || stdout(&endpoint, &["get", "", "--prefix", "--keys-only"]);
    let (mut controller, tty) = terminal();
    let delete = |flags: &[&str]| {
        for key in ["a1", "a2"] {
            assert!(output(&endpoint, &["put", key, "1"]).status.success());
        }
        terminal::etcdctl(&tty, &[&[&*endpoint, "del", "a", "--prefix"], flags].concat())
    };
    // No input is needed.
    assert!(delete(&[]).wait().unwrap().success());
    assert_eq!(left(), "");
    assert!(delete(&["--confirm", "--yes"]).wait().unwrap().success());
    assert_eq!(left(), "");
    let mut asks = delete(&["--confirm"]);
    controller.write_all(b"n\n").unwrap();
    assert_eq!(asks.wait().unwrap().code(), Some(5));
    assert_eq!(left(), "a1\n\na2\n\n");
    let mut asks = delete(&["--confirm"]);
    controller.write_all(b"y\n").unwrap();
    assert!(asks.wait().unwrap().success());
    assert_eq!(left(), "");
    drop(tty);
    let mut shown = Vec::new();
    // Reading fails when the other side of the terminal is closed.
    let _ = controller.read_to_end(&mut shown);
    let shown = String::from_utf8(shown).unwrap();
    assert_eq!(shown.matches("This deletes 2 keys. Continue?").count(), 2, "{shown}");
}

#[test]
fn lock_reports_loss_while_command_runs() {
    let (_runtime, _server, endpoint) = server();
    let tool = env!("CARGO_BIN_EXE_etcdctl");
    // The command revokes the lease of the lock that it runs under.
    let revoke = format!("{tool} {endpoint} lease revoke $({tool} {endpoint} lease list | tail -1)");
    let lost = output(&endpoint, &["lock", "l", "--", "sh", "-c", &revoke]);
    let text = String::from_utf8(lost.stderr).unwrap();
    assert_eq!(lost.status.code(), Some(1), "{text}");
    assert!(text.contains("Error: the lock was lost before it was released"), "{text}");
}

#[test]
fn lock_stops_its_command_and_the_descendants_when_it_is_lost() {
    let (_runtime, _server, endpoint) = server();
    let tool = env!("CARGO_BIN_EXE_etcdctl");
    for loss in ["lease revoke ${ETCD_LOCK_KEY#l/}", "del $ETCD_LOCK_KEY"] {
        for trap in ["trap 'echo cleaned up; exit' TERM", "trap '' TERM"] {
            // The output is complete only when the subshell and its `sleep` have ended too.
            let job = format!("{trap}; (sleep 100; echo survived) & {tool} {endpoint} {loss}; wait");
            let lost = output(&endpoint, &["lock", "l", "--ttl=600", "--", "sh", "-c", &job]);
            let printed = String::from_utf8_lossy(&lost.stdout);
            assert!(lost.status.code() == Some(1) && !printed.contains("survived"), "{job}: {lost:?}");
            assert_eq!(printed.contains("cleaned up"), trap.contains("cleaned up"), "{job}: {lost:?}");
        }
    }
}

#[test]
fn lock_command_and_its_descendants_do_not_outlive_a_killed_etcdctl() {
    let (_runtime, _server, endpoint) = server();
    for (name, trap) in [("a", "trap 'echo cleaned up; exit' TERM"), ("b", "trap '' TERM")] {
        // The output is complete only when the subshell and its `sleep` have ended too. The call of etcdctl
        // gives the first one time to name the command to its guard.
        let wait = format!("{} {endpoint} get none", env!("CARGO_BIN_EXE_etcdctl"));
        let job = format!("{trap}; (sleep 100; echo survived) & {wait}; kill -KILL $PPID; wait");
        let killed = output(&endpoint, &["lock", name, "--", "sh", "-c", &job]);
        let printed = String::from_utf8_lossy(&killed.stdout);
        assert!(killed.status.code().is_none() && !printed.contains("survived"), "{job}: {killed:?}");
        assert_eq!(printed.contains("cleaned up"), trap.contains("cleaned up"), "{job}: {killed:?}");
    }
}

#[test]
fn descendant_in_another_process_group_does_not_outlive_the_killed_group_of_etcdctl() {
    let (_runtime, _server, endpoint) = server();
    for signal in ["KILL", "TERM"] {
        // `timeout` gives its command a process group of its own. The pause lets the guard list it.
        let job = format!("timeout 200 sh -c 'sleep 100; echo survived' & sleep 5; kill -{signal} 0");
        let mut lock = Command::new("setsid");
        lock.args([env!("CARGO_BIN_EXE_etcdctl"), &endpoint, "lock", signal, "--", "sh", "-c", &job]);
        let killed = lock.output().unwrap();
        let printed = String::from_utf8_lossy(&killed.stdout);
        assert!(!killed.status.success() && !printed.contains("survived"), "{signal}: {killed:?}");
    }
}

#[test]
fn sorted_stream_is_sorted_as_a_whole_or_refused() {
    let runtime = Runtime::new().unwrap();
    let server = runtime.block_on(Server::start(tools::ours(), &["--max-request-bytes=10000"])).unwrap();
    let endpoint = format!("--endpoints={}", server.endpoint());
    for number in (0..40).rev() {
        runtime.block_on(server.put(&format!("small/{number:02}"), "v")).unwrap();
        runtime.block_on(server.put(&format!("large/{number:02}"), [b'v'; 2000])).unwrap();
    }

    for (limit, count) in [("--limit=0", 40), ("--limit=15", 15), ("--limit=40", 40)] {
        let get = ["get", "small/", "--prefix", "--sort-by=MODIFY", limit];
        let whole = stdout(&endpoint, &get);
        assert_eq!(whole.lines().count(), 2 * count);
        assert_eq!(stdout(&endpoint, &[&get[..], &["--stream"]].concat()), whole, "{limit}");
    }

    let refused = output(&endpoint, &["get", "large/", "--prefix", "--sort-by=MODIFY", "--stream"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("custom sort orders"), "{refused:?}");
    assert!(refused.stdout.is_empty());
    assert_eq!(stdout(&endpoint, &["get", "large/", "--prefix", "--stream"]).lines().count(), 80);
}

#[test]
fn lock_is_held_after_a_signal_until_its_command_ends() {
    let (_runtime, _server, endpoint) = server();
    let tool = env!("CARGO_BIN_EXE_etcdctl");
    // If hangups are ignored, as under `nohup`, the command has to survive a hangup of its own.
    for (action, kill) in [("default", "-TERM $PPID"), ("default", "-HUP $PPID"), ("ignore", "-HUP $PPID $$")]
    {
        let job = format!("kill {kill}; {tool} {endpoint} get l/ --prefix --keys-only");
        let mut lock = Command::new("env");
        lock.arg(format!("--{action}-signal=HUP")).args([tool, &endpoint, "lock", "l", "--ttl=600"]);
        let ended = lock.args(["--", "sh", "-c", &job]).output().unwrap();
        assert!(ended.status.success() && ended.stdout.starts_with(b"l/"), "{kill}: {ended:?}");
        assert_eq!(stdout(&endpoint, &["get", "l/", "--prefix"]), "");
    }
}

#[test]
fn lock_stops_its_command_when_the_cluster_is_unreachable() {
    let (_runtime, mut server, endpoint) = server();
    let words = ["lock", "l", "--ttl=3", "--", "sh", "-c", "echo held; sleep 100; echo survived"];
    let mut lock = etcdctl(&endpoint, &words).stdout(Stdio::piped()).spawn().unwrap();
    lock.stdout.as_mut().unwrap().read_exact(&mut [0; 5]).unwrap();
    server.kill();
    let lost = lock.wait_with_output().unwrap();
    assert_eq!((lost.status.code(), &lost.stdout[..]), (Some(1), &b""[..]));
}

#[test]
fn lock_notices_the_deletion_of_its_key_after_a_compaction_and_a_restart() {
    let (runtime, mut server, endpoint) = server();
    let run = |line: &str| assert!(output(&endpoint, &Vec::from_iter(line.split(' '))).status.success());
    let words = ["lock", "l", "--ttl=300", "--", "sh", "-c", "echo held; sleep 60; echo survived"];
    let mut lock = etcdctl(&endpoint, &words).stdout(Stdio::piped()).spawn().unwrap();
    lock.stdout.as_mut().unwrap().read_exact(&mut [0; 5]).unwrap();
    ["put a 1", "put a 2", "put a 3", "compact 5"].into_iter().for_each(run);
    runtime.block_on(server.stop()).unwrap();
    runtime.block_on(server.launch()).unwrap();

    run("del l/ --prefix");
    let lost = lock.wait_with_output().unwrap();
    assert_eq!((lost.status.code(), &lost.stdout[..]), (Some(1), &b""[..]));
}

#[test]
fn del_refuses_a_mistyped_flag_as_the_end_of_a_range() {
    let (_runtime, _server, endpoint) = server();
    let run = |line: &str| output(&endpoint, &Vec::from_iter(line.split(' ')));
    assert!(run("put /b 1").status.success());
    for line in [
        "del /a —dry-run",
        "del /a –prefix --yes",
        "del /a \u{a0}--prefix",
        "del /a --prev-kv true",
        "del /a --hex False",
        "del /a -y 1",
        "del /a --range true",
        "del --prev-kv false key",
    ] {
        let in_txn = with_input(etcdctl(&endpoint, &["txn"]), format!("\n{line}\n\n\n").as_bytes());
        assert!(!in_txn.status.success(), "{line}: {in_txn:?}");
        let refused = run(line);
        assert!(String::from_utf8_lossy(&refused.stderr).contains("into a range"), "{line}: {refused:?}");
    }
    for end in ["--prev-kv on", "--prev-kv t", "--prev-kv true\r", "“--prefix”", "\\--prefix", "\\"] {
        let refused = run(&format!("del /a {end}"));
        assert!(String::from_utf8_lossy(&refused.stderr).contains("into a range"), "{end}: {refused:?}");
    }
    for line in ["del /a —z --range=true", "del /a --prev-kv true --range=true", "del /a true"] {
        assert!(run("get /b").stdout.starts_with(b"/b"), "{line}");
        assert!(run(line).stdout.starts_with(b"1\n"), "{line}");
        assert!(run("put /b 1").status.success());
    }
}

#[test]
fn lock_command_has_no_standard_input() {
    let (_runtime, _server, endpoint) = server();
    let output = with_input(etcdctl(&endpoint, &["lock", "l", "--", "cat"]), b"of the loop\n");
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b""[..]));
}

#[test]
fn lock_exits_with_255_if_a_signal_ends_its_command() {
    let (_runtime, _server, endpoint) = server();
    let ended = output(&endpoint, &["lock", "l", "--", "sh", "-c", "kill -KILL $$"]);
    assert_eq!(ended.status.code(), Some(255), "{ended:?}");
}

#[test]
fn password_is_read_once_for_all_endpoints() {
    let (_runtime, server, endpoint) = server();
    for words in [&["user", "add", "root:pw"][..], &["auth", "enable"]] {
        assert!(output(&endpoint, words).status.success());
    }
    let two = format!("{endpoint},http://{}", server.endpoint());
    for words in [&["endpoint", "health"][..], &["endpoint", "status", "--cluster"], &["defrag"]] {
        let mut command = etcdctl(&two, words);
        command.args(["--user=root", "--dial-timeout=60s"]);
        let output = with_input(command, b"pw\n");
        let prompts = String::from_utf8_lossy(&output.stdout).matches("Password:").count();
        assert!(output.status.success() && prompts == 1, "{output:?}");
    }
}

#[test]
fn password_file_is_read_like_the_servers() {
    let (_runtime, _server, endpoint) = server();
    for words in [&["user", "add", "root:pw"][..], &["auth", "enable"]] {
        assert!(output(&endpoint, words).status.success());
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    let flag = format!("--password-file={}", file.path().display());
    let put = |user: &str, text: &str| {
        std::fs::write(file.path(), text).unwrap();
        let words = ["put", "k", "v", "--dial-timeout=60s", user, flag.as_str()];
        output(&endpoint, &words)
    };
    let accepted = put("--user=root", "\u{feff}pw\r\n");
    assert!(accepted.status.success(), "{accepted:?}");
    for (user, text, reason) in
        [("--user=root", "\n", "contains no password"), ("--user=root:pw", "pw", "another password")]
    {
        let refused = put(user, text);
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && error.contains(reason), "{refused:?}");
    }
}

#[test]
fn empty_member_argument_changes_no_member() {
    let (_runtime, _server, endpoint) = server();
    let add = ["member", "add", "two", "--learner", "--peer-urls=http://127.0.0.1:1"];
    assert!(output(&endpoint, &add).status.success());
    let before = stdout(&endpoint, &["member", "list"]);
    for words in [
        &["member", "remove", ""][..],
        &["member", "update", "", "--peer-urls=http://127.0.0.1:2"],
        &["member", "promote", ""],
        &["member", "replace", ""],
        &["move-leader", ""],
    ] {
        assert_eq!(output(&endpoint, words).status.code(), Some(128), "{words:?}");
    }
    assert_eq!(stdout(&endpoint, &["member", "list"]), before);
}

#[test]
fn empty_endpoint_fails_only_commands_for_each_endpoint() {
    let (_runtime, _server, endpoint) = server();
    let with_empty = format!("{endpoint},");
    assert!(output(&with_empty, &["get", "a"]).status.success());
    let health = output(&with_empty, &["endpoint", "health"]);
    assert_eq!(health.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&health.stdout).contains("is healthy"));
    assert!(String::from_utf8_lossy(&health.stderr).contains("empty entry"));
}

#[test]
fn carriage_return_in_a_command_line_is_named() {
    let output = output("--endpoints=127.0.0.1:1", &["endpoint", "health", "--cluster\r"]);
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(text.contains("CRLF") && !text.contains('\r'), "{text}");
}

/// Runs a command with a pipe as its standard input.
pub(crate) fn with_input(mut command: Command, input: &[u8]) -> Output {
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(input).unwrap();
    drop(writer);
    command.stdin(reader).output().unwrap()
}

/// Kills the process when the test ends.
struct Mirror(Child);

impl Drop for Mirror {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn mirror_copies_to_a_destination_with_lower_limits() {
    let (runtime, _from, from) = server();
    let to_server = runtime.block_on(Server::start(tools::ours(), &["--max-txn-ops=2"])).unwrap();
    let to = format!("--endpoints={}", to_server.endpoint());
    for key in ["a", "b", "c", "d", "e", "f", "g"] {
        assert!(output(&from, &["put", key, "1"]).status.success());
    }
    let mirror = etcdctl(&from, &["make-mirror", &to_server.endpoint()]).spawn();
    let mut mirror = Mirror(mirror.unwrap());
    let all = |endpoint: &str| stdout(endpoint, &["get", "", "--prefix"]);
    while all(&to) != all(&from) {
        assert_eq!(mirror.0.try_wait().unwrap(), None);
    }
}

/// The source is etcd, since Keelson refuses such a transaction.
#[test]
#[ignore = "needs the real etcd: cargo xtask compare"]
fn mirror_copies_txn_that_deletes_and_rewrites_a_range() {
    let ((_one, _from, from), (_other, to_server, to)) = (started(tools::etcd()), server());
    let mirror = etcdctl(&from, &["make-mirror", &to_server.endpoint()]).spawn().unwrap();
    let _mirror = Mirror(mirror);
    let all = |endpoint: &str| stdout(endpoint, &["get", "", "--prefix"]);
    let arrives = || (0..CHECKS_MAX).any(|_| all(&to) == all(&from));
    assert!(output(&from, &["put", "a/1", "old"]).status.success());
    assert!(output(&from, &["put", "a/2", "old"]).status.success());
    assert!(arrives());
    let mut txn = etcdctl(&from, &["txn"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut lines = txn.stdin.take().unwrap();
    lines.write_all(b"\ndel a/ --from-key\nput a/1 new\n\n\n").unwrap();
    assert!(txn.wait().unwrap().success());
    assert_eq!(all(&from), "a/1\nnew\n");
    assert!(arrives());
    assert!(output(&from, &["put", "b", "later"]).status.success());
    assert!(arrives());
}

#[test]
fn second_signal_does_not_prevent_the_release_of_a_lock() {
    let (_runtime, server, endpoint) = server();
    for words in [&["lock", "name"][..], &["elect", "name", "value"]] {
        let mut holder = etcdctl(&endpoint, words);
        let holder = holder.arg("--command-timeout=60s").stdout(Stdio::piped());
        let mut holder = holder.spawn().unwrap();
        holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        // So the release is still under way at the second signal.
        server.freeze().unwrap();
        for _ in 0..2 {
            kill_process(Pid::from_child(&holder), Signal::TERM).unwrap();
            // Signals that arrive together count as one.
            assert!(output(&endpoint, &["version"]).status.success());
        }
        server.thaw().unwrap();
        assert!(holder.wait().unwrap().success(), "{words:?}");
        assert_eq!(stdout(&endpoint, &["get", "name", "--prefix"]), "");
    }
}

#[test]
fn signal_ends_lock_and_elect_while_the_server_is_down() {
    let (_runtime, mut server, endpoint) = server();
    let holders = [&["lock", "a", "--ttl=600"][..], &["elect", "b", "value"]].map(|words| {
        let mut holder = etcdctl(&endpoint, words);
        let mut holder = holder.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        holder
    });
    server.kill();
    for holder in &holders {
        kill_process(Pid::from_child(holder), Signal::INT).unwrap();
    }
    for holder in holders {
        let ended = holder.wait_with_output().unwrap();
        assert_eq!(ended.status.code(), Some(1), "{ended:?}");
    }
}

#[test]
fn compaction_finds_the_current_revision_with_several_endpoints() {
    let (_runtime, _server, endpoint) = server();
    for value in ["1", "2"] {
        assert!(output(&endpoint, &["put", "k", value]).status.success());
    }
    let both = output(&endpoint, &["compaction", "--current", "2"]);
    assert_eq!(both.status.code(), Some(128), "{both:?}");
    assert_eq!(stdout(&endpoint, &["get", "k", "--rev=2"]), "k\n1\n");
    // The second run finds the store compacted already.
    for _ in 0..2 {
        let printed = stdout(&endpoint, &[endpoint.as_str(), "compaction", "--current"]);
        assert_eq!(printed, "compacted revision 3\n");
    }
    let repeated = String::from_utf8(output(&endpoint, &["compaction", "3"]).stderr).unwrap();
    assert!(repeated.contains("already compacted") && !repeated.contains("--rev"), "{repeated}");
    assert!(!output(&endpoint, &["get", "k", "--rev=2"]).status.success());
    assert_eq!(stdout(&endpoint, &["get", "k"]), "k\n2\n");
}

#[test]
fn version_names_keelson_after_the_lines_of_etcd() {
    let expected = concat!(
        "etcdctl version: 3.7.5\nAPI version: 3.7\nKeelson version: ",
        env!("CARGO_PKG_VERSION"),
        "\n"
    );
    assert_eq!(stdout("--debug=false", &["version"]), expected);
}
