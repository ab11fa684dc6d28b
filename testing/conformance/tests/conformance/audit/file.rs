//! The file of the audit log: its path, its rotation, and a reader that does not keep up.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use conformance::grpc_client::channel;
use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request as Operation;
use serde_json::Value;
use testkit::eventually;
use testkit::server::Server;
use testkit::tools::Tools;

use super::{check, lines_of, metric, put, server, text, txn};

/// Makes calls whose lines have about 30 KiB. They are refused, and so don't wait for the disk.
async fn write_long_lines(server: &Server, count: usize) -> Result<(), String> {
    let mut kv = KvClient::new(channel(server.address()));
    let twice = vec![Operation::RequestPut(put("k".repeat(1000))); 30];
    for _ in 0..count {
        let response = kv.txn(txn(true, twice.clone(), vec![])).await;
        let is_refused = response.as_ref().is_err_and(|error| error.message().contains("duplicate key"));
        check(is_refused, "a refusal", response)?;
    }
    Ok(())
}

pub(crate) async fn rotated(tools: &Tools) -> Result<(), String> {
    let rotation = r#"--log-rotation-config-json={"maxsize": 1}"#;
    let mut server = server(tools, &["--confine-files", "--enable-log-rotation", rotation])?;
    let directory = tempfile::tempdir().map_err(text)?;
    server.add_flag(format!("--audit-log={}/new/audit.log", directory.path().display()));
    server.launch().await?;
    write_long_lines(&server, 80).await?;
    server.stop().await?;
    let mut counts = Vec::new();
    for entry in fs::read_dir(directory.path().join("new")).map_err(text)? {
        let path = entry.map_err(text)?.path();
        let file = path.metadata().map_err(text)?;
        let is_private = file.permissions().mode() & 0o777 == 0o600;
        check(file.len() <= 1 << 20 && is_private, "a private file of at most 1 MiB", file)?;
        counts.push(lines_of(&path)?.len());
    }
    check(counts.len() == 3 && counts.iter().sum::<usize>() == 80, "all lines in three files", counts)
}

/// The member creates a removed file again. If its directory is gone too, `doctor` reports the lost lines.
pub(crate) async fn removed(tools: &Tools) -> Result<(), String> {
    let mut server = server(tools, &["--confine-files"])?;
    let directory = tempfile::tempdir().map_err(text)?;
    let path = directory.path().join("audit.log");
    server.add_flag(format!("--audit-log={}", path.display()));
    server.launch().await?;
    fs::remove_file(&path).map_err(text)?;
    write_long_lines(&server, 1).await?;
    eventually("the file has the line", async || {
        let lines = lines_of(&path)?.len();
        check(lines == 1, "one line", lines)
    })
    .await?;
    directory.close().map_err(text)?;
    write_long_lines(&server, 1).await?;
    eventually("doctor reports the lost line", async || {
        let mut doctor = Command::new(&tools.with_our_tools().etcdctl);
        doctor.args(["doctor", &format!("--endpoints={}", server.address())]);
        let report = String::from_utf8(doctor.output().map_err(text)?.stdout).map_err(text)?;
        check(report.contains("dropped lines of its audit log"), "a finding", report)
    })
    .await
}

pub(crate) async fn stalled(tools: &Tools) -> Result<(), String> {
    /// More than the queue and the pipe can hold.
    const CALLS: usize = 600;
    let mut server = server(tools, &[])?;
    let path = server.directory().join("pipe");
    Command::new("mkfifo").arg(&path).status().map_err(text)?;
    // Opening a pipe only for reading would wait for its writer.
    let pipe = fs::File::options().read(true).write(true).open(&path).map_err(text)?;
    server.add_flag(format!("--audit-log={}", path.display()));
    server.launch().await?;
    write_long_lines(&server, CALLS).await?;
    let dropped = metric(&server, "keelson_audit_dropped_total").await?;
    check(dropped > 0.0, "dropped lines", dropped)?;
    let (mut written, mut reported) = (0, 0);
    for line in BufReader::new(pipe).lines() {
        let line: Value = serde_json::from_str(&line.map_err(text)?).map_err(text)?;
        match line["dropped"].as_u64() {
            Some(lines) => reported += lines,
            None => written += 1,
        }
        if written + reported >= CALLS as u64 {
            break;
        }
    }
    let dropped = metric(&server, "keelson_audit_dropped_total").await?;
    check(reported as f64 == dropped, "the gap in the file", (reported, dropped))
}

pub(crate) async fn checked(tools: &Tools) -> Result<(), String> {
    let directory = tempfile::tempdir().map_err(text)?;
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
        let output = command.output().map_err(text)?;
        let is_expected = match problem {
            None => output.status.success(),
            Some(problem) => {
                !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(problem)
            }
        };
        check(is_expected, problem.unwrap_or("success"), (flags, output))?;
    }
    let created = fs::read_dir(directory.path()).map_err(text)?.count();
    check(created == 0, "no new files", created)?;
    let mut server = server(tools, &[&format!("--audit-log={}", directory.path().display())])?;
    server.spawn()?;
    let has_failed = !server.wait_for_exit().await?.success();
    check(
        has_failed && server.has_logged("cannot write the file of --audit-log"),
        "no start",
        server.log_end(),
    )
}
