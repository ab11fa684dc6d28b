//! Shell syntax from an env file, and words such as `false` in place of a path.

use testkit::{Cluster, Server};

use crate::json_cluster::ours;

const SYNTAX_WARNING: &str = "shell syntax in the value of a variable";

#[tokio::test]
async fn misread_value_is_refused_if_a_new_cluster_would_keep_it() {
    for (name, value, cause) in [
        ("ETCD_WAL_DIR", "'/wal'", "part of the path"),
        ("ETCD_ROOT_PASSWORD", "\"s3cret\"", "part of the password"),
        ("ETCD_WAL_DIR", "/wal # on the SSD", "a comment"),
        ("ETCD_WAL_DIR", "~/wal", "unexpanded"),
        ("ETCD_ROOT_PASSWORD", "s3cret # change this", "a comment"),
        ("ETCD_ROOT_PASSWORD", "$ROOT_PASSWORD", "an unexpanded variable"),
        ("ETCD_ROOT_PASSWORD", "${s3cret}\n", "an unexpanded variable"),
        ("ETCD_ROOT_PASSWORD", "$(s3cret)", "an unexpanded variable"),
        ("ETCD_AUDIT_LOG", "False", "to turn the audit log off, omit the flag"),
        ("ETCD_MAX_TXN_OPS", "\"5\"", "remove the quotation marks"),
    ] {
        let mut server = Server::alone(ours(), &[]).unwrap();
        server.set_variable(name, value);
        let refusal = server.refusal().await.unwrap();
        assert!(refusal.contains(name) && refusal.contains(cause), "{refusal}");
        assert!(!server.has_logged("s3cret") && !server.data_dir().exists());
    }

    let [mut first, _] = Cluster::new(&[ours(); 2], &[]).unwrap().into_members();
    first.set_variable("ETCD_ROOT_PASSWORD", "'s3cret'");
    let refusal = first.refusal().await.unwrap();
    assert!(refusal.contains("part of the password"), "{refusal}");
}

#[tokio::test]
async fn member_with_misread_values_restarts_and_rejoins_with_warnings() {
    let mut cluster =
        Cluster::start(&[ours(); 3], &["--auto-replace-delay=1s", "--auto-replace-interval=0s"])
            .await
            .unwrap();
    cluster[0].put_eventually("k", "v").await.unwrap();
    let member = &mut cluster[2];
    member.set_variable("ETCD_ROOT_PASSWORD", "\"s3cret\"");
    member.stop().await.unwrap();
    member.launch().await.unwrap();
    member.wait_for_log(&[SYNTAX_WARNING, "ETCD_ROOT_PASSWORD"]).await.unwrap();

    member.wipe().unwrap();
    member.launch().await.unwrap();
    assert!(!member.has_logged("s3cret"));
}

#[test]
fn misread_log_output_is_reported_on_standard_error() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = std::process::Command::new(ours());
    // The invalid flag ends the process as soon as its log is open.
    command.arg("--heartbeat-interval=0").env("ETCD_LOG_OUTPUTS", "\"stderr\"").current_dir(&directory);
    let printed = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(printed.contains("ETCD_LOG_OUTPUTS has quotation marks"), "{printed}");
}
