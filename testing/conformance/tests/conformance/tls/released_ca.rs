//! Clients keep the CA that a release has printed for a secret, so it has to verify every later member.

use conformance::trial::{Trial, TrialResult};
use testkit::Server;
use testkit::command::run_on_thread;
use testkit::tools::Tools;
use tls::SECRET_VARIABLE;

const SECRET: &str = "sample-of-release-0.7.0-not-a-real-secret-0123456789";
const CA_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released/9e4bdb42/ca.crt");

pub(super) fn trials() -> Vec<Trial> {
    vec![Trial::new("ca_of_release_9e4bdb42_verifies_a_member_with_its_secret", verify_member)]
}

async fn verify_member(tools: &Tools) -> TrialResult {
    let mut server = Server::alone(&tools.ours, &[])?;
    server.use_tls_for_clients();
    server.set_variable(SECRET_VARIABLE, SECRET);
    server.launch().await?;

    let words = ["--endpoints", &server.client_url(), "--cacert", CA_FILE, "put", "key", "value"];
    assert_eq!(run_on_thread(&tools.etcdctl, &words).await?, "OK\n");
    Ok(())
}
