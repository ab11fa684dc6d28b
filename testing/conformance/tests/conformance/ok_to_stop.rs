//! `etcdctl member ok-to-stop`, and the findings of `doctor` for the same obstacles.

mod endpoints;
mod faults;
mod learners;
mod members;

use conformance::load::Load;
use conformance::trial::{Trial, TrialResult, assert_contains};
use serde_json::json;
use testkit::command::etcdctl;
use testkit::ports::Ports;
use testkit::tools::Tools;
use testkit::{Server, text};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use members::{Members, REFUSED, SECRETS, WAIT, run, run_at};

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::new("healthy_cluster_under_load_gets_a_yes", healthy_cluster),
        Trial::new("wait_lasts_until_a_member_is_back", restart),
        Trial::new("wrong_name_or_user_is_an_error_at_once", wrong_arguments),
        Trial::new("skipped_restart_in_a_change_of_the_secret_is_refused", skipped_restart),
        Trial::new("skipped_member_update_is_refused", skipped_member_update),
        Trial::new("other_secret_behind_open_streams_is_refused", hidden_secret),
        Trial::new("wrong_url_behind_open_streams_is_refused", hidden_url),
        Trial::new("member_with_a_separate_http_port_reports_its_links", separate_http_port),
        Trial::new("report_out_of_reach_is_not_taken_for_an_older_release", report_out_of_reach),
        Trial::new("token_stays_on_tls_beside_plain_client_urls", token_with_tls),
        Trial::new("url_that_all_members_advertise_is_not_used_for_probes", endpoints::balanced_url),
        Trial::new("members_with_different_kinds_of_tokens_get_a_yes", endpoints::change_to_jwt),
        Trial::new("deleted_files_are_refused_at_once", deleted_files),
        Trial::new("etcd_member_is_judged_by_what_it_tells", with_etcd).with_etcd(),
        Trial::new("idle_member_that_cannot_write_a_file_is_refused", failing_test_write),
        Trial::new("only_member_without_files_must_be_backed_up_first", deleted_files_of_only_member),
        Trial::new("cluster_flag_fails_for_a_member_whose_url_leads_to_another", shared_client_url),
        Trial::new("learner_is_compared_under_load_without_a_false_alarm", learners::equal_data),
        Trial::new("learner_that_has_diverged_from_etcd_is_reported", learners::different_data).with_etcd(),
        Trial::new(
            "learner_with_the_only_archive_serves_the_tools_after_a_login",
            learners::tools_with_login,
        ),
        Trial::new("writes_go_on_after_each_yes", faults::run_seeds),
    ]
}

async fn healthy_cluster(tools: &Tools) -> TrialResult {
    // With the long timeout, a busy machine causes no election.
    let mut members = Members::new(tools, 3, "https", &["--election-timeout=5000"])?;
    members.servers.launch().await?;
    let load = Load::start(&Vec::from_iter(members.servers.iter().map(Server::address)), 1);

    for number in [0, 1, 2, 0, 1, 2] {
        load.wait_for_writes(10).await?;
        let verdict = members.verdict(number, &["--command-timeout=60s", "--dial-timeout=60s"]).await?;
        let others = (0..3).filter(|other| *other != number).map(|other| format!("m{other}"));
        let expected = json!({
            "member": format!("m{number}"), "ok": true, "remaining": Vec::from_iter(others),
            "obstacles": [], "warnings": [], "unchecked": [],
        });
        assert_eq!(verdict, expected);
    }
    load.finish().await?;
    Ok(())
}

async fn restart(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 3, "http", &[])?;
    members.servers.launch().await?;
    members.servers[2].stop().await?;
    assert_eq!(members.verdict(2, &[WAIT]).await?["remaining"], json!(["m0", "m1"]));

    let endpoint = members.servers[0].address();
    let refusal = run(tools, endpoint, &["member", "ok-to-stop", "m1", "--wait=1ms"]).await?;
    assert_eq!(refusal.status, Some(REFUSED));
    assert!(refusal.text.starts_with("m1 cannot be stopped"), "{refusal:?}");
    assert!(refusal.text.contains("m2 does not respond"), "{refusal:?}");

    // The endpoint itself is down when the wait begins.
    let endpoint = members.servers[2].address();
    let waiting = run(tools, endpoint, &["member", "ok-to-stop", "m1", WAIT]);
    let (consent, started) = tokio::join!(waiting, async { members.servers[2].spawn() });
    started?;
    let consent = consent?;
    assert_eq!(consent.status, Some(0));
    assert!(consent.text.starts_with("m1 can be stopped: writes go on with m0, m2\n"), "{consent:?}");
    Ok(())
}

/// A command that waited would make this trial time out.
async fn wrong_arguments(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.ours, &["--bcrypt-cost=4"]).await?;
    let endpoint = server.address();
    for command in ["user add root:pw", "user add ann:pw", "user grant-role root root", "auth enable"] {
        etcdctl(&tools.with_our_tools(), endpoint, &Vec::from_iter(command.split(' '))).await?;
    }

    let name = server.name();
    for (arguments, status, text) in [
        ([name, "--user=root:pw"], REFUSED, "it is the only voting member"),
        (["nobody", "--user=root:pw"], 128, "The members are"),
        (["abc", "--user=root:pw"], 128, "abc is not a member"),
        ([name, "--user=ann:pw"], 1, "role root"),
        ([name, "--user=root:no"], 2, "authentication failed"),
        ([name, "--user="], 1, "user name is empty"),
        ([name, "--write-out=table"], 4, "table"),
    ] {
        let command = ["member", "ok-to-stop", "--wait=1h", "--dial-timeout=60s"];
        let output = run(tools, endpoint, &[&command[..], &arguments].concat()).await?;
        assert!(output.status == Some(status) && output.text.contains(text), "{arguments:?}: {output:?}");
    }
    Ok(())
}

/// m2 has missed the first step, and m0 has done the second. All three serve, because m1 leads.
async fn skipped_restart(tools: &Tools) -> TrialResult {
    let [old, new, ..] = SECRETS;
    let mut members = Members::new(tools, 3, "https", &[])?;
    members.set_secrets(0, &format!("{old},{new}"));
    members.set_secrets(1, &format!("{old},{new}"));
    members.servers.launch().await?;
    members.servers.move_leader(1).await?;

    members.servers[0].stop().await?;
    members.set_secrets(0, &format!("{new},{old}"));
    members.servers[0].launch().await?;

    members.wait_for_refusal(1, &["m2 cannot open a new connection to m0", "secrets or CAs differ"]).await?;
    assert_eq!(members.verdict(2, &[WAIT]).await?["ok"], true, "the restart that cures it is allowed");
    Ok(())
}

async fn skipped_member_update(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 3, "http", &[])?;
    members.servers.launch().await?;

    members.servers[0].stop().await?;
    let server = &mut members.servers[0];
    server.add_flag(format!("--listen-peer-urls=https://{}", server.ports.at(server.ports.peer)));
    members.servers[0].launch().await?;

    members.wait_for_refusal(1, &["m2 cannot open a new connection to m0: http://"]).await
}

async fn hidden_secret(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 3, "http", &[])?;
    members.set_secrets(2, SECRETS[1]);
    members.servers.launch().await?;

    // No handshake has been tried yet, but the names of the CAs differ.
    let warnings = members.verdict(0, &[WAIT]).await?["warnings"].to_string();
    assert!(warnings.contains("tls-secrets-differ"), "{warnings}");
    members.wait_for_finding("tls-secrets-differ").await?;

    members.list_https().await?;
    members.wait_for_refusal(0, &["m1 cannot open a new connection to m2", "secrets or CAs differ"]).await?;
    members.wait_for_finding("peer-tls-fails").await?;
    assert!(members.servers.iter().any(|server| server.has_logged("TLS fails between")));
    Ok(())
}

async fn hidden_url(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 3, "http", &[])?;
    members.servers.launch().await?;

    let closed = format!("http://127.0.0.1:{}", Ports::next());
    let of_m0 = format!("http://{}", members.servers[0].ports.at(members.servers[0].ports.peer));
    for (url, cause) in [(closed, "connection refused"), (of_m0, "it leads to another member")] {
        members.list_url(2, &url).await?;
        let link = format!("m1 cannot open a new connection to m2: {url}: {cause}");
        members.wait_for_refusal(0, &[&link]).await?;
        members.wait_for_finding("link-fails").await?;
    }
    Ok(())
}

async fn separate_http_port(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 3, "http", &[])?;
    members.servers[1].add_flag(format!("--listen-client-http-urls=http://127.0.0.1:{}", Ports::next()));
    // `launch` would wait for `/health` on the port for gRPC.
    members.servers.spawn()?;
    let verdict = members.verdict(0, &[WAIT]).await?;
    assert_eq!((&verdict["ok"], &verdict["unchecked"]), (&json!(true), &json!([])), "{verdict}");

    members.list_url(2, &format!("http://127.0.0.1:{}", Ports::next())).await?;
    members.wait_for_refusal(0, &["m1 cannot open a new connection to m2"]).await
}

/// etcdctl sends no HTTP requests to a Unix socket.
async fn report_out_of_reach(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 3, "http", &[])?;
    let directory = tempfile::tempdir().map_err(text)?;
    let socket = format!("unix://{}/socket", directory.path().display());
    let server = &mut members.servers[1];
    server.add_flag(format!("--listen-client-urls=http://{},{socket}", server.address()));
    server.add_flag(format!("--advertise-client-urls={socket}"));
    members.servers.launch().await?;
    members.wait_for_refusal(0, &["m1 has not reported its links"]).await
}

/// The members serve TLS beside plain text, and advertise only the latter.
async fn token_with_tls(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 3, "http", &["--bcrypt-cost=4"])?;
    members.servers.iter_mut().for_each(Server::accept_tls_from_clients);
    members.servers.launch().await?;
    for command in
        [&["user", "add", "root:secret"][..], &["user", "grant-role", "root", "root"], &["auth", "enable"]]
    {
        members.repeat(&[0], command).await?;
    }

    let endpoint = format!("https://{}", members.servers[0].address());
    let words = ["member", "ok-to-stop", "m0", "--user=root:secret", "--insecure-skip-tls-verify"];
    let consent = run_at(tools, &endpoint, &[&words[..], &[WAIT]].concat()).await?;
    assert_eq!(consent.status, Some(0), "{consent:?}");

    // A listener takes the place of a member, and records the first byte that it gets.
    members.servers[2].stop().await?;
    let listener = TcpListener::bind(members.servers[2].address()).await?;
    let record = async {
        let (mut stream, _) = listener.accept().await?;
        stream.read_u8().await
    };
    let (refusal, first_byte) = tokio::join!(run_at(tools, &endpoint, &words), record);
    const TLS_HANDSHAKE: u8 = 0x16;
    assert_eq!(first_byte?, TLS_HANDSHAKE);
    const CURE: &str = "give the member's TLS endpoint in --endpoints";
    assert_contains(&refusal?.text, CURE);
    drop(listener);
    let archive = run_at(tools, &endpoint, &[&["archive", "status"], &words[3..]].concat()).await?;
    assert_contains(&archive.text, CURE);
    Ok(())
}

async fn deleted_files(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 3, "http", &[])?;
    members.servers.launch().await?;
    assert_eq!(members.verdict(0, &[WAIT]).await?["ok"], true);

    std::fs::remove_dir_all(members.servers[1].data_dir().join("member")).map_err(text)?;
    let verdict = members.verdict(0, &[]).await?;
    assert_eq!(verdict["ok"], false, "{verdict}");
    Ok(())
}

/// A directory in the place of the probe's file stands in for a read-only file system, which needs a mount.
async fn failing_test_write(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 3, "http", &[])?;
    members.servers.launch().await?;

    let probe_file = members.servers[1].data_dir().join("member/wal/probe.tmp");
    std::fs::create_dir(&probe_file)?;
    members.wait_for_refusal(0, &["m1 cannot write: a test write to its disk failed"]).await?;
    members.wait_for_finding("cannot-write").await?;

    std::fs::remove_dir(&probe_file)?;
    assert_eq!(members.verdict(0, &[WAIT]).await?["ok"], true);
    assert!(!probe_file.exists());
    Ok(())
}

async fn deleted_files_of_only_member(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 1, "http", &[])?;
    members.servers.launch().await?;

    std::fs::remove_dir_all(members.servers[0].data_dir().join("member"))?;
    let refusal = members.run_on(0, &["member", "ok-to-stop", "m0", "--command-timeout=60s"]).await?;
    assert_eq!(refusal.status, Some(REFUSED), "{refusal:?}");
    assert_contains(&refusal.text, types::advice::FILES_LOST);
    assert!(!refusal.text.contains("Writes pause"), "{refusal:?}");
    Ok(())
}

/// m1 advertises the URL of m0 beside its own, as with a load balancer. m2 advertises only the URL of m0.
async fn shared_client_url(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 3, "http", &[])?;
    let shared = format!("--advertise-client-urls=http://{}", members.servers[0].address());
    let own = members.servers[1].address();
    members.servers[1].add_flag(format!("{shared},http://{own}"));
    members.servers[2].add_flag(shared);
    members.servers.launch().await?;
    members.repeat(&[0], &["put", "all members have published", "their URLs"]).await?;

    for command in
        [&["endpoint", "health"][..], &["endpoint", "status"], &["endpoint", "hashkv"], &["defrag"]]
    {
        let output = members.run_on(0, &[command, &["--cluster", "--command-timeout=60s"]].concat()).await?;
        assert_eq!(output.status, Some(1), "{command:?}: {output:?}");
        assert_contains(&output.text, "member m2 was not reached");
        assert_eq!(output.text.matches("was not reached").count(), 1, "{command:?}: {output:?}");
    }

    // A member that hangs is reported at its own URL, without waiting for the dial timeout.
    members.servers[1].freeze()?;
    let command = ["endpoint", "health", "--cluster", "--dial-timeout=1h", "--command-timeout=5s"];
    let output = members.run_on(0, &command).await?;
    assert_contains(&output.text, &format!("http://{own} is unhealthy"));
    assert!(!output.text.contains("member m1 was not reached"), "{output:?}");
    Ok(())
}

async fn with_etcd(tools: &Tools) -> TrialResult {
    let mut members = Members::new(tools, 3, "http", &[])?;
    members.use_etcd(2);
    members.servers.launch().await?;

    let verdict = members.verdict(0, &[WAIT]).await?;
    assert_eq!(verdict["remaining"], json!(["m1", "m2"]));
    assert!(verdict["unchecked"][0].as_str().is_some_and(|text| text.contains("m2")), "{verdict}");
    assert_eq!(members.verdict(2, &[WAIT]).await?["unchecked"], json!([]));

    // etcd does not notice that a connection is silent, so only the probe of m1 shows this.
    members.servers.move_leader(0).await?;
    members.servers.cut(1, 2)?;
    members.servers.cut(2, 1)?;
    members.wait_for_refusal(0, &["m1 cannot open a new connection to m2"]).await?;

    members.servers.heal()?;
    assert_eq!(members.verdict(0, &[WAIT]).await?["ok"], true);
    Ok(())
}
