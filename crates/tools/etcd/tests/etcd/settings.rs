//! A server with unusual settings that etcd accepts.

use std::path::Path;

use client::{Client, Config, User};
use proto::etcdserverpb::{AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest};
use testkit::server::Server;

async fn start(flags: &[&str]) -> Server {
    let flags: Vec<_> = flags.iter().map(|flag| flag.to_string()).collect();
    let started = Server::start(Path::new(env!("CARGO_BIN_EXE_etcd")), &flags).await;
    started.unwrap()
}

#[tokio::test]
async fn empty_auth_token_flag_lets_nobody_log_in() {
    let server = start(&["--auth-token=", "--bcrypt-cost=4"]).await;
    let config = Config::new([server.endpoint()]);
    let client = Client::connect(config.clone()).await.unwrap();
    let (name, password) = ("root".to_owned(), "pw".to_owned());
    let add = AuthUserAddRequest {
        name: name.clone(),
        password: password.clone(),
        ..AuthUserAddRequest::default()
    };
    client.user_add(add).await.unwrap();
    let (user, role) = (name.clone(), name.clone());
    client.user_grant_role(AuthUserGrantRoleRequest { user, role }).await.unwrap();
    client.auth_enable(AuthEnableRequest {}).await.unwrap();
    let user = Some(User::Password { name, password });
    let refusal = Client::connect(Config { user, ..config }).await.unwrap_err();
    assert!(refusal.to_string().contains("authentication failed"), "{refusal}");
}

#[tokio::test]
async fn log_to_a_file_url_has_the_local_address_as_plain_text() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("log");
    let output = format!("--log-outputs=file://{}", file.display());
    let _server = start(&[&output, "--feature-gates=SetMemberLocalAddr=true"]).await;
    let log = std::fs::read_to_string(file).unwrap();
    assert!(log.contains(r#""LocalAddr":"""#) && !log.contains("Some("), "{log}");
}
