//! Tests of saving and restoring backups: with streams, with overlapping or killed jobs, and as in etcd 3.5.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{FileTypeExt, symlink};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::fs::{CWD, Mode, mkfifoat};
use sha2::{Digest, Sha256};
use testkit::{Cluster, Server, ensure, eventually, tools};

use crate::servers::{etcdctl, output, server, with_input};

/// Whether the bytes end with the SHA-256 of those before it.
fn is_backup(bytes: &[u8]) -> bool {
    let split = bytes.split_last_chunk::<32>();
    split.is_some_and(|(database, sum)| Sha256::digest(database)[..] == sum[..])
}

fn etcdutl_in(directory: &Path, line: &str) -> Command {
    let mut etcdutl = Command::new(tools::ours().with_file_name("etcdutl"));
    etcdutl.args(line.split(' ')).current_dir(directory);
    etcdutl
}

#[track_caller]
fn assert_fails_with(output: &Output, cause: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains(cause), "{}: {text}", output.status);
}

#[test]
fn snapshot_save_writes_to_standard_output() {
    let (_runtime, server, endpoint) = server();
    // This is what /dev/stdout is, but a fault can't replace that of the machine.
    symlink("/proc/self/fd/1", server.directory().join("stdout")).unwrap();
    for path in ["-", "stdout"] {
        let mut save = etcdctl(&endpoint, &["snapshot", "save", path]);
        let output = save.current_dir(server.directory()).output().unwrap();
        assert!(output.status.success() && is_backup(&output.stdout), "{path}");

        let file = server.directory().join("redirected");
        let status = save.stdout(fs::File::create(&file).unwrap()).status();
        assert!(status.unwrap().success() && is_backup(&fs::read(file).unwrap()), "{path}");
    }
}

#[test]
fn snapshot_save_to_standard_output_prints_nothing_else_unless_it_fails() {
    let (_runtime, server, endpoint) = server();
    let save = || {
        let mut save = etcdctl(&endpoint, &["snapshot", "save", "-", "--debug", "--user=root"]);
        save.env("ETCDCTL_UNKNOWN", "1").env("ETCDCTL_DIAL_TIMEOUT", "soon");
        save
    };
    let saved = with_input(save(), b"password\n");
    assert_eq!(String::from_utf8_lossy(&saved.stderr), "");
    assert!(saved.status.success() && is_backup(&saved.stdout));

    let file = server.directory().join("used");
    fs::write(&file, "nohup: ignoring input\n").unwrap();
    let appended = save().stdout(fs::File::options().append(true).open(file).unwrap()).output().unwrap();
    assert_fails_with(&appended, "other bytes besides the backup");
    assert_fails_with(&appended, "unrecognized environment variable ETCDCTL_UNKNOWN");
}

#[test]
fn snapshot_status_passes_only_an_intact_backup_or_a_bare_database() {
    let (_runtime, server, endpoint) = server();
    assert!(output(&endpoint, &["put", "k", "canary"]).status.success());
    let backup = output(&endpoint, &["snapshot", "save", "-"]).stdout;
    let status = |content: &[u8]| {
        fs::write(server.directory().join("backup"), content).unwrap();
        etcdutl_in(server.directory(), "snapshot status backup").output().unwrap()
    };

    for intact in [&backup[..], &backup[..backup.len() - 32]] {
        let passed = status(intact);
        assert!(passed.status.success(), "{passed:?}");
    }

    let mut changed = backup.clone();
    changed[backup.windows(6).position(|bytes| bytes == b"canary").unwrap()] ^= 1;
    assert_fails_with(&status(&changed), "expected sha256");
    assert_fails_with(&status(&backup[..backup.len() - 20]), "fits neither");
    assert_fails_with(&status(&[&backup[..], b"Snapshot saved at -\n"].concat()), "fits neither");
    assert_fails_with(&status(b"\x28\xb5\x2f\xfd"), "compressed with zstd");
}

#[test]
fn standard_input_without_a_backup_is_described() {
    let directory = tempfile::tempdir().unwrap();
    for line in ["snapshot restore -", "snapshot status -"] {
        let command = || etcdutl_in(directory.path(), line);
        assert_fails_with(&with_input(command(), b""), "is empty");
        assert_fails_with(&with_input(command(), b"\x1f\x8b\x08"), "compressed with gzip");

        let (_controller, tty) = crate::terminal::terminal();
        assert_fails_with(&command().stdin(tty).output().unwrap(), "is a terminal");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
    }
}

#[test]
fn snapshot_restore_removes_the_input_of_a_killed_restore() {
    let (_runtime, _server, endpoint) = server();
    let directory = tempfile::tempdir().unwrap();
    let restore = || etcdutl_in(directory.path(), "snapshot restore - --data-dir=data");

    // This is more than a pipe holds, so the copy has begun when the write returns.
    let mut killed = restore().stdin(Stdio::piped()).spawn().unwrap();
    killed.stdin.as_mut().unwrap().write_all(&vec![0; 4 << 20]).unwrap();
    killed.kill().unwrap();
    killed.wait().unwrap();

    let backup = output(&endpoint, &["snapshot", "save", "-"]).stdout;
    assert!(with_input(restore(), &backup).status.success());
    let names = |path: &Path| Vec::from_iter(fs::read_dir(path).unwrap().map(|it| it.unwrap().file_name()));
    assert_eq!(names(directory.path()), ["data"]);
    assert_eq!(names(&directory.path().join("data")), ["member"]);
}

#[test]
fn snapshot_save_removes_the_temporary_files_of_killed_commands() {
    let (_runtime, _server, endpoint) = server();
    let directory = tempfile::tempdir().unwrap();
    let entries = || fs::read_dir(&directory).unwrap().count();

    for _ in 0..3 {
        let mut status = etcdutl_in(directory.path(), "snapshot status -");
        let mut killed = status.env("TMPDIR", directory.path()).stdin(Stdio::piped()).spawn().unwrap();
        killed.stdin.as_mut().unwrap().write_all(&vec![0; 4 << 20]).unwrap();
        killed.kill().unwrap();
        killed.wait().unwrap();
        assert_eq!(entries(), 2, "one temporary directory and its lock file");
    }

    let saved = etcdctl(&endpoint, &["snapshot", "save", "backup"]).current_dir(&directory).output();
    assert!(saved.unwrap().status.success());
    assert_eq!(entries(), 1);
}

#[test]
fn overlapping_saves_and_restores_leave_one_valid_result() {
    let (_runtime, _server, endpoint) = server();
    let directory = tempfile::tempdir().unwrap();
    assert!(output(&endpoint, &["put", "k", &"v".repeat(100_000)]).status.success());
    let successes_of_six = |mut command: Command| {
        command.current_dir(&directory).stdout(Stdio::null()).stderr(Stdio::null());
        let jobs = [(); 6].map(|()| command.spawn().unwrap());
        jobs.into_iter().map(|mut job| usize::from(job.wait().unwrap().success())).sum::<usize>()
    };

    assert_eq!(successes_of_six(etcdctl(&endpoint, &["snapshot", "save", "backup"])), 6);
    assert!(is_backup(&fs::read(directory.path().join("backup")).unwrap()));

    assert_eq!(successes_of_six(etcdutl_in(directory.path(), "snapshot restore backup --data-dir=data")), 1);
    assert!(etcdutl_in(directory.path(), "snapshot status data").output().unwrap().status.success());
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
}

#[test]
fn snapshot_save_writes_into_a_fifo() {
    let (_runtime, server, endpoint) = server();
    let fifo = server.directory().join("fifo");
    mkfifoat(CWD, &fifo, Mode::RWXU).unwrap();
    let reader = std::thread::spawn({
        let fifo = fifo.clone();
        move || fs::read(fifo).unwrap()
    });
    let output = output(&endpoint, &["snapshot", "save", fifo.to_str().unwrap()]);
    assert!(output.status.success() && fifo.metadata().unwrap().file_type().is_fifo());
    assert!(String::from_utf8_lossy(&output.stderr).contains(r#""msg":"saved""#));
    assert!(is_backup(&reader.join().unwrap()));
}

#[test]
fn backup_in_a_pipe_is_not_called_truncated() {
    let directory = tempfile::tempdir().unwrap();
    for words in [&["snapshot", "status"][..], &["snapshot", "restore"], &["hashkv"], &["recover"]] {
        for path in ["/dev/stdin", "-"].into_iter().filter(|path| *path != "-" || words == ["recover"]) {
            let mut etcdutl = Command::new(tools::ours().with_file_name("etcdutl"));
            etcdutl.args(words).arg(path).current_dir(&directory);
            let output = with_input(etcdutl, b"a backup");
            let text = String::from_utf8(output.stderr).unwrap();
            assert!(output.status.code() == Some(1) && text.contains("from a pipe"), "{text}");
        }
    }
}

#[test]
fn snapshot_restore_reads_standard_input_and_checks_its_hash() {
    let (_runtime, _server, endpoint) = server();
    let backup = etcdctl(&endpoint, &["snapshot", "save", "-"]).output().unwrap().stdout;
    let directory = tempfile::tempdir().unwrap();
    for (input, is_whole) in [(&backup[..backup.len() - 512], false), (&backup[..], true)] {
        let mut etcdutl = Command::new(tools::ours().with_file_name("etcdutl"));
        etcdutl.args(["snapshot", "restore", "-"]).current_dir(&directory);
        assert_eq!(with_input(etcdutl, input).status.success(), is_whole);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), usize::from(is_whole));
    }
}

#[test]
fn set_aside_renames_only_the_directory_of_a_stopped_member() {
    let (_runtime, mut server, _) = server();
    let data_dir = server.data_dir().to_owned();
    let set_aside = || {
        let mut etcdutl = Command::new(tools::ours().with_file_name("etcdutl"));
        etcdutl.args(["set-aside", "--data-dir"]).arg(&data_dir).output().unwrap()
    };
    assert!(String::from_utf8_lossy(&set_aside().stderr).contains("another process is using"));
    server.kill();
    let aside = String::from_utf8(set_aside().stdout).unwrap();
    assert!(Path::new(aside.trim()).join("member/wal").exists() && !data_dir.exists());
    let again = set_aside();
    assert!(again.status.success() && again.stdout.is_empty());
}

#[test]
fn commands_of_3_5_that_have_moved_run_with_a_warning() {
    let (runtime, mut server, endpoint) = server();
    let directory = server.directory().to_owned();
    let run = |line: &str| {
        let words: Vec<_> = line.split(' ').collect();
        let output = etcdctl(&endpoint, &words).current_dir(&directory).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap())
    };
    run("put k v");
    run("snapshot save backup");
    runtime.block_on(server.stop()).unwrap();
    server.remove_data().unwrap();

    let [status, warning] = run("snapshot status backup -w json");
    assert!(status.contains(r#""revision":2"#), "{status}");
    assert!(warning.starts_with("Deprecated: Use `etcdutl snapshot status`"), "{warning}");
    let (name, url) = (server.name(), server.peer_url());
    // Scripts pass their flags for connections to every command.
    run(&format!(
        "snapshot restore backup --data-dir data --name {name} --initial-cluster {name}={url} \
         --dial-timeout=3s --initial-advertise-peer-urls={url} --bump-revision 10 --mark-compacted"
    ));
    run("defrag --data-dir data");
    runtime.block_on(server.launch()).unwrap();
    let [read, _] = run("get k -w json");
    assert!(read.contains(r#""revision":12"#) && read.contains(r#""count":1"#), "{read}");
}

#[test]
fn backup_of_etcdutl_3_5_makes_a_data_directory() {
    let (runtime, mut server, endpoint) = server();
    assert!(output(&endpoint, &["put", "k", "v"]).status.success());
    runtime.block_on(server.stop()).unwrap();
    fs::rename(server.data_dir(), server.directory().join("old")).unwrap();

    let mut etcdutl = Command::new(tools::ours().with_file_name("etcdutl"));
    etcdutl.args(["backup", "--data-dir", "old", "--backup-dir", "data", "--with-v3"]);
    let done = etcdutl.current_dir(server.directory()).output().unwrap();
    assert!(done.status.success() && done.stderr.starts_with(b"Deprecated"), "{done:?}");
    server.add_flag("--force-new-cluster".to_owned());
    runtime.block_on(server.launch()).unwrap();
    assert_eq!(output(&endpoint, &["get", "k"]).stdout, b"k\nv\n");
}

#[test]
fn backup_of_etcdutl_3_5_needs_exactly_one_log() {
    let (runtime, mut server, endpoint) = server();
    assert!(output(&endpoint, &["put", "k", "v"]).status.success());
    server.kill();
    let directory = server.directory().to_owned();
    fs::rename(server.data_dir(), directory.join("old")).unwrap();
    fs::create_dir(directory.join("empty")).unwrap();
    let backup = |wal_dir: &str| {
        let mut etcdutl = Command::new(tools::ours().with_file_name("etcdutl"));
        etcdutl.args(["backup", "--data-dir=old", "--backup-dir=data", "--wal-dir", wal_dir]);
        etcdutl.current_dir(&directory).output().unwrap()
    };
    let assert_refused = |wal_dir: &str, cause: &str| {
        let done = backup(wal_dir);
        assert_eq!(done.status.code(), Some(1), "{done:?}");
        assert!(String::from_utf8_lossy(&done.stderr).contains(cause), "{done:?}");
        assert!(!directory.join("data").exists());
    };
    assert_refused("empty", "there are two raft logs");
    fs::rename(directory.join("old/member/wal"), directory.join("wal")).unwrap();
    assert_refused("", "cannot read the raft log in old/member/wal");
    assert_refused("empty", "the raft log in empty cannot be used");

    let done = backup("wal");
    assert!(done.status.success(), "{done:?}");
    server.add_flag("--force-new-cluster".to_owned());
    runtime.block_on(server.launch()).unwrap();
    assert_eq!(output(&endpoint, &["get", "k"]).stdout, b"k\nv\n");
}

#[test]
fn defrag_of_a_directory_needs_no_log() {
    let (runtime, mut server, endpoint) = server();
    assert!(output(&endpoint, &["put", "k", "v"]).status.success());
    runtime.block_on(server.stop()).unwrap();
    let log = server.directory().join("wal");
    fs::rename(server.data_dir().join("member/wal"), &log).unwrap();
    let data_dir = format!("--data-dir={}", server.data_dir().display());
    let done = output(&endpoint, &["defrag", &data_dir]);
    assert!(done.status.success(), "{done:?}");

    server.add_flag(format!("--wal-dir={}", log.display()));
    runtime.block_on(server.launch()).unwrap();
    assert_eq!(output(&endpoint, &["get", "k"]).stdout, b"k\nv\n");
    let refused = output(&endpoint, &["defrag", &data_dir]);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_save_with_several_endpoints_chooses_a_healthy_member() {
    let mut cluster = Cluster::start(&[tools::ours(); 3], &[]).await.unwrap();
    let other = Server::start(tools::ours(), &[]).await.unwrap();
    let file = other.directory().join("backup.db");
    let save = |endpoints: &[String]| {
        output(&format!("--endpoints={}", endpoints.join(",")), &["snapshot", "save", file.to_str().unwrap()])
    };
    let endpoints = cluster.endpoints();
    assert_fails_with(&save(&[endpoints[0].clone(), other.endpoint()]), "belong to different clusters");
    assert!(!file.exists());

    cluster[0].stop().await.unwrap();
    let chosen = format!("from member {} at {}", cluster[1].name(), endpoints[1]);
    let saves_from_second = async || {
        let saved = save(&endpoints);
        let notes = String::from_utf8_lossy(&saved.stderr);
        ensure(saved.status.success() && notes.contains(&chosen), &notes)
    };
    eventually("the second member is chosen", saves_from_second).await.unwrap();
    assert!(is_backup(&fs::read(&file).unwrap()));

    cluster[1].kill();
    assert_fails_with(&save(&endpoints), "no endpoint has a healthy member");
    assert!(save(&endpoints[2..]).status.success());
}

/// The login can't succeed until the members have been thawed, which is later than `--dial-timeout`.
#[tokio::test(flavor = "multi_thread")]
async fn snapshot_save_with_several_endpoints_waits_for_its_login() {
    let cluster = Cluster::start(&[tools::ours(); 3], &["--bcrypt-cost=4"]).await.unwrap();
    let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
    for words in [&["user", "add", "root:pw"][..], &["auth", "enable"]] {
        assert!(output(&endpoints, words).status.success());
    }

    let file = cluster[0].directory().join("backup.db");
    let saves = async || {
        (1..3).try_for_each(|number| cluster[number].freeze())?;
        let words = ["snapshot", "save", file.to_str().unwrap(), "--user=root:pw"];
        let mut save = crate::servers::etcdctl(&endpoints, &words).spawn().unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(2500)).await;
        let thawed = (1..3).try_for_each(|number| cluster[number].thaw());
        let status = save.wait().unwrap();
        thawed?;
        ensure(status.success(), "the backup has failed")
    };
    eventually("the backup is saved", saves).await.unwrap();
    assert!(is_backup(&fs::read(&file).unwrap()));
}
