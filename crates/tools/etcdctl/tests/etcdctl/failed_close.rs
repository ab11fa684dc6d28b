//! Commands fail if a file system reports an error only when a file is closed, as mounted object storage
//! does. strace injects that error for one path. Files with temporary names are tested in crate `disk`.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use testkit::tools;

use crate::servers::{etcdctl, output, server};

/// Runs `command` in `directory`, where closing the file `name` fails, and returns its messages. Standard
/// output goes to the file `stdout` there.
#[track_caller]
fn failure_of(command: &Command, directory: &Path, name: &str) -> String {
    let output = Command::new("strace")
        .args("-f -qq -o /dev/null -e trace=close -e inject=close:error=ENOSPC -P".split(' '))
        .arg(directory.canonicalize().unwrap().join(name))
        .arg(command.get_program())
        .args(command.get_args())
        .current_dir(directory)
        .stdout(File::create(directory.join("stdout")).unwrap())
        .output()
        .expect("strace is installed");

    let messages = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{command:?}: {messages}");
    assert!(messages.contains("No space left on device"), "{command:?}: {messages}");
    messages
}

#[test]
fn failed_close_fails_each_command_that_writes_a_file() {
    let (_runtime, server, endpoint) = server();
    let directory = server.directory();
    let command = |line: &str| etcdctl(&endpoint, &Vec::from_iter(line.split(' ')));

    assert!(output(&endpoint, &["put", "/app/a", "1"]).status.success());
    fs::write(directory.join("keys.yaml"), output(&endpoint, &["export", "/app/"]).stdout).unwrap();
    fs::write(directory.join("backup"), output(&endpoint, &["snapshot", "save", "-"]).stdout).unwrap();
    assert!(output(&endpoint, &["put", "/app/a", "2"]).status.success());
    symlink("bundle", directory.join("link")).unwrap();

    for (line, name) in [
        ("snapshot save -", "stdout"),
        ("export /app/", "stdout"),
        ("doctor --bundle=link", "bundle"),
        ("man .", "etcdctl.1"),
        ("apply keys.yaml --dry-run --plan-file=reviewed", "reviewed"),
    ] {
        failure_of(&command(line), directory, name);
    }

    let messages = failure_of(&command("apply keys.yaml --yes --plan-file=done"), directory, "done");
    assert!(messages.contains("has written 1 key") && messages.contains("at revision 3"), "{messages}");

    for (line, name) in [
        ("snapshot status backup", "stdout"),
        ("snapshot restore backup --data-dir=new", "new/unfinished-restore/member/snap/db.tmp"),
        (
            "snapshot restore backup --data-dir=new",
            "new/unfinished-restore/member/wal/0000000000000000-0000000000000000.wal",
        ),
    ] {
        let mut etcdutl = Command::new(tools::ours().with_file_name("etcdutl"));
        failure_of(etcdutl.args(line.split(' ')), directory, name);
        assert!(!directory.join("new/member").exists(), "{line}");
    }
}
