//! Discovery: members form a cluster through a discovery service or through SRV records.
//!
//! The discovery service is a server of the real etcd. Its version 3.5 can't use such a service with the v3
//! API, so the test registers the etcd member and gives it the resulting `--initial-cluster`. Later versions
//! do this themselves.
//!
//! SRV records come from a test server on port 53 of a loopback address. Each member runs in a mount
//! namespace in which `/etc/resolv.conf` names this server. This needs root.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};

use conformance::trial::{Trial, TrialError, TrialResult};
use grpc::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::MemberListRequest;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tempfile::TempDir;
use testkit::binaries::write_script;
use testkit::dns::{DnsServer, host, service};
use testkit::grpc::channel;
use testkit::ports::Ports;
use testkit::server::MemberConfig;
use testkit::tools::Tools;
use testkit::{Server, eventually};

mod clients;

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::new("mixed_cluster_forms_through_the_discovery_service_of_etcd", check_discovery_service)
            .with_etcd(),
        Trial::new("clients_and_proxies_find_members_by_srv_records", async |tools| {
            check_srv_support().map_err(TrialError::Unsupported)?;
            clients::check_clients(tools).await
        })
        .with_etcd(),
        srv("srv_records_form_a_cluster_with_one_etcd_member", [true, false, true]),
        srv("srv_records_form_a_cluster_with_two_etcd_members", [false, true, false]),
    ]
}

/// Three members, which are Keelson's where `ours` is true.
fn srv(name: &str, ours: [bool; 3]) -> Trial {
    let work = async move |tools: &Tools| {
        check_srv_support().map_err(TrialError::Unsupported)?;
        let binaries = ours.map(|ours| if ours { &*tools.ours } else { &*tools.reference });
        check_srv_records(binaries).await
    };
    Trial::new(name, work).with_etcd()
}

/// The discovery token of all trials.
const TOKEN: &str = "8A591FAB-1D72-41FA-BDF2-A27162FDA1E0";

/// The domain of all trials. The top-level domain `test` is reserved.
pub(crate) const DOMAIN: &str = "cluster.test";

/// Two of our members and one of etcd form a cluster through a discovery service that requires certificates
/// and a password.
pub(crate) async fn check_discovery_service(tools: &Tools) -> TrialResult {
    let files = Files::new()?;
    let (cert, key) = files.identity("127.0.0.1")?;
    let (ports, tls_port) = (Ports::free(), Ports::next());
    let flags = [
        format!("--listen-client-urls=http://127.0.0.1:{},https://127.0.0.1:{tls_port}", ports.client),
        format!("--cert-file={}", cert.display()),
        format!("--key-file={}", key.display()),
        format!("--trusted-ca-file={}", files.path("ca.pem").display()),
        "--client-cert-auth".to_owned(),
    ];
    let mut service_member = Server::new(&tools.reference, &flags, ports, MemberConfig::alone(ports))?;
    service_member.launch().await?;

    let etcd_ports = Ports::free();
    let own = format!("m3={}", etcd_ports.peer_url());
    service_member.put(&format!("/_etcd/registry/{TOKEN}/_config/size"), "3").await?;
    service_member.put(&format!("/_etcd/registry/{TOKEN}/members/abc"), &own).await?;
    for words in
        [&["user", "add", "root:secret"][..], &["user", "grant-role", "root", "root"], &["auth", "enable"]]
    {
        service_member.etcdctl(tools, words).await?;
    }

    let common = [
        format!("--discovery-token={TOKEN}"),
        format!("--discovery-endpoints=127.0.0.1:{tls_port}"),
        format!("--discovery-cert={}", cert.display()),
        format!("--discovery-key={}", key.display()),
    ];
    let ours = |name: &str, binary: &Path, flags: &[String]| {
        let ports = Ports::free();
        let flags = [&common[..], flags].concat();
        Server::new(binary, &flags, ports, MemberConfig::discovered(name, ports))
    };
    let ca = format!("--discovery-cacert={}", files.path("ca.pem").display());
    let user = |password: &str| format!("--discovery-user=root:{password}");

    let mut with_wrong_password = ours("m4", &tools.ours, &[ca.clone(), user("wrong")])?;
    with_wrong_password.spawn()?;
    check_refusal(
        &mut with_wrong_password,
        "cannot log in as user \\\"root\\\": etcdserver: authentication failed",
    )
    .await?;

    // The first member has a flag for the certificate authority. The second one uses the authorities of the
    // machine.
    let with_system_authorities = script(
        files.directory.path(),
        "trusting",
        &format!("SSL_CERT_FILE={} exec", files.path("ca.pem").display()),
        &tools.ours,
    )?;
    let mut first = ours("m1", &tools.ours, &[ca, user("secret")])?;
    let mut second = ours("m2", &with_system_authorities, &[user("secret")])?;
    first.spawn()?;
    second.spawn()?;
    let cluster = [format!("m1={}", first.peer_url()), format!("m2={}", second.peer_url()), own];
    let member =
        MemberConfig { initial_cluster: cluster.join(","), ..MemberConfig::discovered("m3", etcd_ports) };
    let flags = [format!("--initial-cluster-token={TOKEN}")];
    let mut third = Server::new(&tools.reference, &flags, etcd_ports, member)?;
    third.spawn()?;
    check_cluster([&mut first, &mut second, &mut third]).await
}

/// Three members form a cluster. The only thing they know is the domain.
pub(crate) async fn check_srv_records(binaries: [&Path; 3]) -> TrialResult {
    let files = Files::new()?;
    let ports = binaries.map(|_| Ports::free());
    let mut records = Vec::new();
    for (number, ports) in (1..).zip(ports) {
        let name = format!("m{number}.{DOMAIN}.");
        records.push(host(&name, Ipv4Addr::LOCALHOST.into()));
        records.push(service(&format!("_etcd-server._tcp.{DOMAIN}."), 0, &name, ports.peer));
    }
    let dns = DnsServer::start(dns_address(), records).await;
    let dns = dns.map_err(|error| format!("no DNS server: {error}"))?;
    files.write("resolv.conf", &format!("nameserver {}\n", dns.address.ip()))?;
    let mut members = Vec::new();
    for (number, (binary, ports)) in (1..).zip(binaries.into_iter().zip(ports)) {
        let name = format!("m{number}");
        let binary = with_resolv_conf(files.directory.path(), &name, binary)?;
        let mut flags = vec![format!("--discovery-srv={DOMAIN}")];
        // The first member advertises a host name, the others an address.
        if number == 1 {
            flags.push(format!("--initial-advertise-peer-urls=http://m1.{DOMAIN}:{}", ports.peer));
        }
        let mut member = Server::new(&binary, &flags, ports, MemberConfig::discovered(&name, ports))?;
        member.spawn()?;
        members.push(member);
    }
    let mut members = members.iter_mut();
    let three = std::array::from_fn(|_| members.next().expect("there are three programs"));
    check_cluster(three).await
}

/// Checks whether this machine supports a DNS server and a separate `/etc/resolv.conf` for a test.
pub(crate) fn check_srv_support() -> Result<(), String> {
    UdpSocket::bind(dns_address()).map_err(|error| format!("port 53 can't be had: {error}"))?;
    let mount = "mount --bind /dev/null /etc/resolv.conf";
    let tried = Command::new("unshare").args(["--mount", "sh", "-c", mount]).output();
    match tried {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        Err(error) => Err(format!("unshare: {error}")),
    }
}

/// Writes a script that runs a binary with the file `resolv.conf` of this directory as its
/// `/etc/resolv.conf`.
pub(crate) fn with_resolv_conf(directory: &Path, name: &str, binary: &Path) -> TrialResult<PathBuf> {
    let mount = "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
    let resolv = directory.join("resolv.conf");
    let begin = format!("exec unshare --mount sh -c '{mount}' {}", resolv.display());
    script(directory, name, &begin, binary)
}

/// Writes a script that runs `begin`, followed by the path of the binary and all arguments.
fn script(directory: &Path, name: &str, begin: &str, binary: &Path) -> TrialResult<PathBuf> {
    let binary = binary.canonicalize()?;
    let path = directory.join(name);
    write_script(&path, &format!("{begin} {} \"$@\"", binary.display()))?;
    Ok(path)
}

/// A new address for a DNS server. None is used twice: a process that another test is starting may still have
/// a copy of the previous socket.
pub(crate) fn dns_address() -> SocketAddr {
    static NEXT: AtomicU8 = AtomicU8::new(13);
    let [_, _, high, low] = std::process::id().to_be_bytes();
    ([127, NEXT.fetch_add(1, Ordering::Relaxed), high, low], 53).into()
}

async fn check_cluster(mut members: [&mut Server; 3]) -> TrialResult {
    for member in &mut members {
        member.ready().await?;
    }
    members[0].put("key", "value").await?;
    for member in members {
        let client = member.ports.client;
        let found = member.get("key").await?;
        let names = eventually("all have told their names", async || match names(client).await? {
            names if names.iter().all(|name| name.starts_with('m')) => Ok(names),
            names => Err(format!("{names:?}")),
        });
        match (found, names.await?) {
            (found, names) if found.as_deref() == Some("value") && names == ["m1", "m2", "m3"] => {}
            other => panic!("not one cluster: {other:?}"),
        }
    }
    Ok(())
}

async fn check_refusal(member: &mut Server, reason: &str) -> TrialResult {
    member.wait_for_failure().await?;
    assert!(member.has_logged(reason), "{}", member.log_end());
    Ok(())
}

/// The names of all members, sorted.
pub(crate) async fn names(client: u16) -> Result<Vec<String>, String> {
    let request = MemberListRequest { linearizable: true };
    let list = ClusterClient::new(channel((Ipv4Addr::LOCALHOST, client).into())).member_list(request).await;
    let members = list.map_err(|status| status.to_string())?.into_inner().members;
    let mut names: Vec<_> = members.into_iter().map(|member| member.name).collect();
    names.sort();
    Ok(names)
}

/// The files of a trial: certificates and scripts.
struct Files {
    directory: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Files {
    fn new() -> TrialResult<Self> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let files =
            Files { directory: tempfile::tempdir()?, issuer: CertifiedIssuer::self_signed(params, key)? };
        files.write("ca.pem", &files.issuer.pem())?;
        Ok(files)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, content: &str) -> TrialResult<PathBuf> {
        let path = self.path(name);
        fs::write(&path, content).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(path)
    }

    /// Writes a certificate for a host, and its key.
    fn identity(&self, host: &str) -> TrialResult<(PathBuf, PathBuf)> {
        let make = || {
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
            let cert = CertificateParams::new([host.to_owned()])?.signed_by(&key, &self.issuer)?;
            Ok((cert.pem(), key.serialize_pem()))
        };
        let (cert, key) = make().map_err(|error: rcgen::Error| error.to_string())?;
        Ok((self.write("cert.pem", &cert)?, self.write("key.pem", &key)?))
    }
}
