//! The checks and tools in a cluster of one voter, m0, and one learner, m1.

use conformance::load::Load;
use conformance::trial::{TrialError, TrialResult, assert_contains};
use serde_json::json;
use testkit::tools::Tools;
use testkit::{eventually, http, text};

use super::members::{Members, WAIT};

const LONG_TIMEOUT: &str = "--command-timeout=60s";

pub(super) async fn equal_data(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 1, "http", &[])?;
    members.servers.launch().await?;
    members.add_learner(&[]).await?;
    let load = Load::start(&[members.servers[0].address()], 1);

    for _ in 0..5 {
        load.wait_for_writes(10).await?;
        let warnings = members.verdict(1, &[WAIT]).await?["warnings"].to_string();
        let findings = members.run(&["doctor", "-w", "json", LONG_TIMEOUT]).await?.text;
        for id in ["revisions-differ", "hashes-differ"] {
            assert!(!warnings.contains(id) && !findings.contains(id), "{warnings} {findings}");
        }
    }
    load.finish().await?;

    let is_compared = async || {
        let findings = members.run(&["doctor", "-w", "json"]).await?.text;
        if findings.contains("its keys match") { Ok(()) } else { Err(findings) }
    };
    Ok(eventually("doctor compares the learner", is_compared).await?)
}

/// During alarm NOSPACE, etcd 3.5 applies a put in a nested transaction. etcd 3.7 and Keelson skip it.
pub(super) async fn different_data(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 1, "http", &[])?;
    members.use_etcd(0);
    members.servers.launch().await?;
    members.add_learner(&[]).await?;

    let alarm = |action| json!({ "action": action, "memberID": 1, "alarm": "NOSPACE" });
    let put = json!({ "request_put": { "key": "YQ==", "value": "YQ==" } });
    for (path, body) in [
        ("/v3/maintenance/alarm", alarm("ACTIVATE")),
        ("/v3/kv/txn", json!({ "success": [{ "request_txn": { "success": [put] } }] })),
        ("/v3/maintenance/alarm", alarm("DEACTIVATE")),
    ] {
        let body = body.to_string();
        let response =
            http::request(members.servers[0].address(), "POST", path, &body).await.map_err(text)?;
        if String::from_utf8_lossy(&response.body).contains("database space exceeded") {
            return Err(TrialError::Unsupported("this etcd release refuses the nested put too".into()));
        }
    }
    members.wait_for_finding("revisions-differ").await?;
    let has_warning = async || {
        let warnings = members.verdict(1, &[WAIT]).await?["warnings"].to_string();
        if warnings.contains("resolve the difference") { Ok(()) } else { Err(warnings) }
    };
    eventually("ok-to-stop warns", has_warning).await?;

    // Once both have the same revision in their history, the hashes show the difference too.
    members.repeat(&[0], &["put", "b", "b"]).await?;
    members.wait_for_finding("hashes-differ").await
}

pub(super) async fn tools_with_login(tools: &Tools) -> TrialResult {
    const ROOT: &str = "--user=root:secret";
    let archive = tempfile::tempdir()?;
    let mut members = Members::new(tools, 1, "http", &["--bcrypt-cost=4"])?;
    members.servers.launch().await?;
    members.add_learner(&[&format!("--archive-url=file://{}", archive.path().display())]).await?;
    members.repeat(&[0], &["put", "a", "first"]).await?;
    members.repeat(&[0], &["user", "add", "root:secret"]).await?;
    members.repeat(&[0], &["auth", "enable"]).await?;
    members.repeat(&[0], &["archive", "status", ROOT]).await?;

    for command in
        ["archive check", "endpoint status --cluster", "endpoint hashkv --cluster", "defrag --cluster"]
    {
        let arguments = Vec::from_iter(command.split(' ').chain([ROOT, LONG_TIMEOUT]));
        for output in [members.run_on(0, &arguments).await?, members.run(&arguments).await?] {
            assert_eq!(output.status, Some(0), "{command}: {output:?}");
        }
    }

    // After the compaction, only the learner's archive has revision 2.
    members.repeat(&[0], &["del", "a", ROOT]).await?;
    members.repeat(&[0], &["compaction", "--current", ROOT]).await?;
    members.repeat(&[0], &["undo", "a", "--rev=2", "--yes", ROOT]).await?;
    assert_contains(&members.run_on(0, &["get", "a", ROOT]).await?.text, "first");

    let at_learner = members.run_on(1, &["member", "ok-to-stop", "m1", ROOT]).await?;
    assert_contains(&at_learner.text, "Add a voting member to --endpoints");
    Ok(())
}
