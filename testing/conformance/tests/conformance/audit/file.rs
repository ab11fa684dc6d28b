//! The file of the audit log: its path, its rotation, and a reader that does not keep up.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use conformance::trial::TrialResult;
use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request as Operation;
use serde_json::Value;
use testkit::grpc::channel;
use testkit::tools::Tools;
use testkit::{Server, ensure, eventually, text};

use super::{lines_of, put, txn};

/// Makes calls whose lines have about 30 KiB. They are refused, and so don't wait for the disk.
async fn write_long_lines(server: &Server, count: usize) -> TrialResult {
    let mut kv = KvClient::new(channel(server.address()));
    let twice = vec![Operation::RequestPut(put("k".repeat(1000))); 30];
    for _ in 0..count {
        let response = kv.txn(txn(true, twice.clone(), vec![])).await;
        let is_refused = response.as_ref().is_err_and(|error| error.message().contains("duplicate key"));
        assert!(is_refused, "expected a refusal: {response:?}");
    }
    Ok(())
}

pub(crate) async fn rotated(tools: &Tools) -> TrialResult {
    let rotation = r#"--log-rotation-config-json={"maxsize": 1}"#;
    let mut server = Server::alone(&tools.ours, &["--confine-files", "--enable-log-rotation", rotation])?;
    let directory = tempfile::tempdir()?;
    server.add_flag(format!("--audit-log={}/new/audit.log", directory.path().display()));
    server.launch().await?;
    write_long_lines(&server, 80).await?;
    server.stop().await?;
    let mut counts = Vec::new();
    for entry in fs::read_dir(directory.path().join("new"))? {
        let path = entry?.path();
        let file = path.metadata()?;
        let is_private = file.permissions().mode() & 0o777 == 0o600;
        assert!(file.len() <= 1 << 20 && is_private, "expected a private file of at most 1 MiB: {file:?}");
        counts.push(lines_of(&path)?.len());
    }
    assert_eq!(counts.len(), 3, "expected all lines in three files: {counts:?}");
    assert_eq!(counts.iter().sum::<usize>(), 80, "expected all lines in three files: {counts:?}");
    Ok(())
}

/// The member creates a removed file again. If its directory is gone too, `doctor` reports the lost lines.
pub(crate) async fn removed(tools: &Tools) -> TrialResult {
    let mut server = Server::alone(&tools.ours, &["--confine-files"])?;
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("audit.log");
    server.add_flag(format!("--audit-log={}", path.display()));
    server.launch().await?;
    fs::remove_file(&path)?;
    write_long_lines(&server, 1).await?;
    eventually("the file has the line", async || {
        let lines = lines_of(&path)?.len();
        ensure(lines == 1, &format!("it has {lines} lines"))
    })
    .await?;
    directory.close()?;
    write_long_lines(&server, 1).await?;
    eventually("doctor reports the lost line", async || {
        let mut doctor = Command::new(&tools.with_our_tools().etcdctl);
        doctor.args(["doctor", &format!("--endpoints={}", server.address())]);
        let report = String::from_utf8(doctor.output().map_err(text)?.stdout).map_err(text)?;
        ensure(report.contains("dropped lines of its audit log"), &report)
    })
    .await?;
    Ok(())
}

pub(crate) async fn stalled(tools: &Tools) -> TrialResult {
    /// More than the queue and the pipe can hold.
    const CALLS: usize = 600;
    let mut server = Server::alone(&tools.ours, &[])?;
    let path = server.directory().join("pipe");
    Command::new("mkfifo").arg(&path).status()?;
    // Opening a pipe only for reading would wait for its writer.
    let pipe = fs::File::options().read(true).write(true).open(&path)?;
    server.add_flag(format!("--audit-log={}", path.display()));
    server.launch().await?;
    write_long_lines(&server, CALLS).await?;
    let dropped = server.metric("keelson_audit_dropped_total").await?;
    assert!(dropped > 0.0, "expected dropped lines: {dropped:?}");
    let (mut written, mut reported) = (0, 0);
    for line in BufReader::new(pipe).lines() {
        let line: Value = serde_json::from_str(&line?)?;
        match line["dropped"].as_u64() {
            Some(lines) => reported += lines,
            None => written += 1,
        }
        if written + reported >= CALLS as u64 {
            break;
        }
    }
    let dropped = server.metric("keelson_audit_dropped_total").await?;
    assert_eq!(reported as f64, dropped, "expected the gap in the file: {:?}", (reported, dropped));
    Ok(())
}

pub(crate) async fn checked(tools: &Tools) -> TrialResult {
    let directory = tempfile::tempdir()?;
    for (flags, problem) in [
        (&["--audit-log=audit.log"][..], None),
        (&["--audit-log=new/audit.log", "--enable-log-rotation"], None),
        (&["--audit-log=new/audit.log"], Some("--audit-log: open new/audit.log")),
        (&["--audit-log=."], Some("--audit-log: open .")),
        (&["--audit-log=./a", "--log-outputs=a"], Some("use two files")),
        (&["--audit-log=stderr"], Some("use two outputs")),
    ] {
        let mut command = Command::new(&tools.ours);
        command.arg("check-config").args(flags).current_dir(directory.path());
        let output = command.output()?;
        let is_expected = match problem {
            None => output.status.success(),
            Some(problem) => {
                !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(problem)
            }
        };
        assert!(is_expected, "expected {}: {:?}", problem.unwrap_or("success"), (flags, output));
    }
    let created = fs::read_dir(directory.path())?.count();
    assert_eq!(created, 0, "expected no new files: {created:?}");
    let mut server = Server::alone(&tools.ours, &[format!("--audit-log={}", directory.path().display())])?;
    server.spawn()?;
    let has_failed = !server.wait_for_exit().await?.success();
    assert!(
        has_failed && server.has_logged("cannot write the file of --audit-log"),
        "expected no start: {:?}",
        server.log_end()
    );
    Ok(())
}
