//! TLS on all ports: which clients each listener accepts ([`crate::tls::listeners`]), the rotation of
//! certificates ([`crate::tls::rotation`]), a server that can only access its own files
//! ([`crate::tls::own_files`]), and clusters and clients with certificates.

use std::path::Path;

use conformance::trial::{Trial, TrialResult};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use testkit::certificates::{self, Authority, Template};
use testkit::command::{doctor, run};
use testkit::ports::Ports;
use testkit::server::MemberConfig;
use testkit::tools::Tools;
use testkit::{Cluster, Server, ensure, eventually};

use self::listeners::Variant;

mod client;
mod expiry;
mod listeners;
mod own_files;
mod released_ca;
mod rotation;
mod secret;

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = secret::trials();
    trials.extend(released_ca::trials());
    for (name, variant) in [
        ("listeners_accept_only_valid_certificates", Variant::Standard),
        ("listeners_check_allowed_names", Variant::AllowedNames),
        ("listeners_respect_the_minimum_tls_version", Variant::MinVersion),
        ("listeners_respect_the_maximum_tls_version", Variant::MaxVersion),
        ("listeners_respect_the_cipher_suites", Variant::CipherSuite),
    ] {
        trials.extend(Trial::on_each(name, async move |tools, binary| {
            listeners::check(tools, binary, variant).await
        }));
    }
    trials.extend(Trial::on_each("mutual_tls_works_between_members_and_clients", check_mutual_tls));
    trials.extend(Trial::on_each("auto_tls_works_between_members", check_auto_tls));
    trials.extend(Trial::on_each("clients_connect_through_unix_sockets", check_unix_sockets));
    trials.extend([
        Trial::new("certificate_rotation_accepts_exactly_the_valid_clients", rotation::check_server_rotation),
        Trial::new("cluster_keeps_working_during_certificate_rotation", async |tools| {
            rotation::check_cluster_rotation(tools, 7).await
        }),
        Trial::new("failed_handshakes_are_logged_up_to_a_rate_limit", rotation::check_handshake_log),
        Trial::new("certificate_expiry_is_announced", expiry::check),
        Trial::new("server_works_with_access_to_its_own_files_only", own_files::check),
    ]);
    trials
}

/// Starts two of our members and a third one, with separate certificates for members and clients.
async fn check_mutual_tls(tools: &Tools, third: &Path) -> TrialResult {
    let directory = tempfile::tempdir()?;
    let authority = Authority::new("ours")?;
    certificates::write(&directory.path().join("ca.pem"), authority.pem())?;
    for (serial, file, name, purposes) in [
        (2, "member", "member", vec![ServerAuth]),
        (3, "dialer", "member", vec![ClientAuth]),
        (4, "clients", "clients", vec![]),
        (5, "root", "root", vec![ClientAuth]),
    ] {
        let template = Template { purposes, ..Template::new(name, serial) };
        authority.sign(&template)?.write(directory.path(), file)?;
    }
    let file = |name: &str| directory.path().join(name);
    let file_flag = |flag: &str, name: &str| format!("--{flag}={}", file(name).display());
    let flags = [
        file_flag("cert-file", "clients.pem"),
        file_flag("key-file", "clients.key"),
        file_flag("trusted-ca-file", "ca.pem"),
        file_flag("peer-cert-file", "member.pem"),
        file_flag("peer-key-file", "member.key"),
        file_flag("peer-client-cert-file", "dialer.pem"),
        file_flag("peer-client-key-file", "dialer.key"),
        file_flag("peer-trusted-ca-file", "ca.pem"),
        "--client-cert-auth".into(),
        "--peer-client-cert-auth".into(),
        "--peer-cert-allowed-cn=member".into(),
    ];
    let without_certificate = [file_flag("cacert", "ca.pem")];
    let with_certificate =
        [file_flag("cacert", "ca.pem"), file_flag("cert", "root.pem"), file_flag("key", "root.key")];
    let members = start([&tools.ours, &tools.ours, third], &flags).await?;
    write_through_each(tools, &members, &with_certificate)?;
    for member in members.iter() {
        assert!(
            etcdctl(tools, member, &without_certificate, &["get", "k"]).is_err(),
            "{} has let in a client without a certificate",
            member.name()
        );
    }
    Ok(())
}

async fn check_auto_tls(tools: &Tools, third: &Path) -> TrialResult {
    let flags = ["--auto-tls".to_owned(), "--peer-auto-tls".to_owned()];
    let insecure = ["--insecure-skip-tls-verify".into(), "--insecure-transport=false".into()];
    let members = start([&tools.ours, &tools.ours, third], &flags).await?;
    write_through_each(tools, &members, &insecure)
}

/// Connects through Unix sockets, with and without TLS.
async fn check_unix_sockets(tools: &Tools, binary: &Path) -> TrialResult {
    let directory = tempfile::tempdir()?;
    let authority = Authority::new("ours")?;
    certificates::write(&directory.path().join("ca.pem"), authority.pem())?;
    authority.sign(&Template::new("both", 2))?.write(directory.path(), "both")?;
    let file_flag = |flag: &str, name: &str| format!("--{flag}={}", directory.path().join(name).display());
    let without_certificate = vec![file_flag("cacert", "ca.pem")];
    let with_certificate =
        [without_certificate.clone(), vec![file_flag("cert", "both.pem"), file_flag("key", "both.key")]]
            .concat();
    let ports = Ports::free();
    // The client expects a certificate for the last part of the path.
    let [plain, with_tls] = [directory.path().join("plain"), directory.path().join("localhost")];
    let [unix, unixs] = [format!("unix://{}", plain.display()), format!("unixs://{}", with_tls.display())];
    let flags = [
        format!("--listen-client-urls=http://{},{unix},{unixs}", ports.at(ports.client)),
        file_flag("cert-file", "both.pem"),
        file_flag("key-file", "both.key"),
        file_flag("trusted-ca-file", "ca.pem"),
        "--client-cert-auth".into(),
    ];
    let mut server = Server::new(binary, &flags, ports, MemberConfig::alone(ports))?;
    server.launch().await?;
    etcdctl_at(tools, &unix, &[], &["put", "k", "v"])?;
    let read = etcdctl_at(tools, &unixs, &with_certificate, &["get", "k", "--print-value-only"])?;
    assert_eq!(read.trim(), "v");
    let refused = etcdctl_at(tools, &unixs, &without_certificate, &["get", "k", "--command-timeout=2s"]);
    assert!(refused.is_err(), "{refused:?} without a certificate");
    server.stop().await?;
    assert!(!plain.exists(), "the socket {plain:?} was left behind");
    assert!(!with_tls.exists(), "the socket {with_tls:?} was left behind");
    Ok(())
}

/// Starts three members. Clients may connect with or without TLS, members use TLS.
async fn start(binaries: [&Path; 3], flags: &[String]) -> TrialResult<Cluster> {
    let mut members = Cluster::new(&binaries, flags)?;
    members.use_tls_for_peers();
    for member in members.iter_mut() {
        member.accept_tls_from_clients();
        member.add_flag(format!("--advertise-client-urls=https://{}", member.address()));
    }
    members.launch().await?;
    Ok(members)
}

/// Writes through each member, and reads through the next one.
fn write_through_each(tools: &Tools, members: &[Server], tls: &[String]) -> TrialResult {
    for (number, member) in members.iter().enumerate() {
        let value = format!("v{number}");
        etcdctl(tools, member, tls, &["put", "k", &value])?;
        let next = &members[(number + 1) % members.len()];
        let read = etcdctl(tools, next, tls, &["get", "k", "--print-value-only"])?;
        assert_eq!(read.trim(), value, "{} reads {read:?}, not {value:?}", next.name());
    }
    Ok(())
}

fn etcdctl(tools: &Tools, member: &Server, tls: &[String], words: &[&str]) -> Result<String, String> {
    let endpoint = format!("https://127.0.0.1:{}", member.ports.client);
    etcdctl_at(tools, &endpoint, tls, words)
}

fn etcdctl_at(tools: &Tools, endpoint: &str, tls: &[String], words: &[&str]) -> Result<String, String> {
    let tls = Vec::from_iter(tls.iter().map(String::as_str));
    run(&tools.etcdctl, &[&["--endpoints", endpoint], &tls[..], words].concat())
}

/// Waits until `etcdctl doctor` prints `part`.
async fn shows_finding(tools: &Tools, member: &Server, part: &str) -> TrialResult {
    eventually(&format!("doctor prints {part:?}"), async || {
        let printed = doctor(tools, &[member])?;
        ensure(printed.contains(part), &printed)
    })
    .await?;
    Ok(())
}
