//! Certificates, authorities and revocation lists are replaced while clients connect.
//!
//! The test has stages, in which different certificates are valid. Clients connect all the time, and each
//! knows the stages in which its certificate is valid. If that is so from the beginning to the end of a
//! connection, the server has to accept it, even while files are being written. If the certificate is invalid
//! all that time, the server has to refuse it. Otherwise, both are correct.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};

use conformance::load::{Load, OPERATION_TIMEOUT};
use conformance::trial::TrialResult;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use testkit::certificates::{self, Authority, Pair, Template, replace, write};
use testkit::ports::Ports;
use testkit::server::MemberConfig;
use testkit::tools::Tools;
use testkit::{Cluster, Server, eventually, http, text};
use tls::{Identity, Settings, Trust};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::tls::client::TlsClient;

/// The number of connections that each client makes before the files change again.
const CONNECTIONS: usize = 3;

/// The number of writes before the next stage of a cluster.
const WRITES: usize = 60;

/// The serial number of the revoked certificate.
const REVOKED: u64 = 66;

/// Replaces all files of a server while clients connect to its ports for clients and members.
pub(crate) async fn check_server_rotation(tools: &Tools) -> TrialResult {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let (old, new) = (Authority::new("old")?, Authority::new("new")?);
    let both = old.pem() + &new.pem();
    // Clients use separate files for the authorities that they trust.
    for (file, content) in [("ca.pem", &old.pem()), ("both.pem", &both)] {
        write(&dir.join(file), content)?;
    }
    write(&dir.join("crl"), old.revocation_list(&[])?)?;
    let first = old.sign(&Template::new("server", 2))?;
    first.write(dir, "server")?;
    let stages = 6;
    let certificates = [
        ("old", &old, 3, 0..5),
        ("new", &new, 4, 2..stages),
        ("leaver", &new, REVOKED, 2..4),
        ("stranger", &Authority::new("other")?, 5, 0..0),
    ];
    for (name, authority, serial, _) in &certificates {
        authority.sign(&Template::new(name, *serial))?.write(dir, name)?;
    }
    let (mut server, addresses) = start_server(tools, dir).await?;
    let mut clients = Clients::default();
    clients.begin_stage(&first);
    for (name, _, _, valid_stages) in certificates {
        let tls_client = TlsClient::new(&settings(dir, "both.pem", name))?;
        addresses.iter().for_each(|at| clients.start(name, *at, &tls_client, valid_stages.clone()));
    }
    clients.wait_for_connections().await?;

    let [second, third] = [old.sign(&Template::new("server", 6))?, new.sign(&Template::new("server", 7))?];
    let parts = |content: &str| {
        [0, 1, content.len() / 2, content.len() - 2, content.len()].map(|end| content[..end].to_owned())
    };
    let rewrite_pair = async |clients: &mut Clients, pair: &Pair| {
        // Between the writes, key and certificate do not belong together.
        for (file, content) in [("server.key", &pair.key), ("server.pem", &pair.cert)] {
            for part in parts(content) {
                write(&dir.join(file), part)?;
                clients.wait_for_connections().await?;
            }
        }
        Ok::<_, String>(())
    };
    let rewrite_file = async |clients: &mut Clients, file: &str, content: &[u8]| {
        // The last part ends within the last certificate, or within the revocation list.
        for end in [0, 1, content.len() - 40] {
            write(&dir.join(file), &content[..end])?;
            clients.wait_for_connections().await?;
        }
        replace(&dir.join(file), content)
    };
    clients.end_stage();
    rewrite_pair(&mut clients, &second).await?;
    clients.begin_stage(&second);
    clients.wait_for_connections().await?;
    clients.end_stage();
    rewrite_file(&mut clients, "ca.pem", both.as_bytes()).await?;
    clients.begin_stage(&second);
    clients.wait_for_connections().await?;
    clients.end_stage();
    rewrite_pair(&mut clients, &third).await?;
    clients.begin_stage(&third);
    clients.wait_for_connections().await?;
    clients.end_stage();
    rewrite_file(&mut clients, "crl", &new.revocation_list(&[REVOKED])?).await?;
    clients.begin_stage(&third);
    clients.wait_for_connections().await?;
    clients.end_stage();
    rewrite_file(&mut clients, "ca.pem", new.pem().as_bytes()).await?;
    clients.begin_stage(&third);
    clients.wait_for_connections().await?;
    clients.finish().await?;
    server.stop().await?;
    Ok(())
}

/// Starts a server with TLS on its ports for clients and members. Returns both addresses.
async fn start_server(tools: &Tools, dir: &Path) -> TrialResult<(Server, [SocketAddr; 2])> {
    let (ports, tls) = (Ports::free(), Ports::next());
    let (plain, client, peer) = (ports.at(ports.client), ports.at(tls), ports.at(ports.peer));
    let mut flags = vec![
        format!("--listen-client-urls=http://{plain},https://{client}"),
        format!("--advertise-client-urls=https://{client}"),
    ];
    for (flag, file) in
        [("cert-file", "server.pem"), ("key-file", "server.key"), ("trusted-ca-file", "ca.pem")]
    {
        let file = dir.join(file);
        flags.extend([format!("--{flag}={}", file.display()), format!("--peer-{flag}={}", file.display())]);
    }
    let list = dir.join("crl");
    flags.extend(["client", "peer"].map(|kind| format!("--{kind}-crl-file={}", list.display())));
    let mut server = Server::new(&tools.ours, &flags, ports, MemberConfig::alone(ports))?;
    server.use_tls_for_peers();
    server.launch().await?;
    Ok((server, [client, peer]))
}

fn settings(dir: &Path, trust: &str, name: &str) -> Settings {
    let file = |end: &str| -> PathBuf { dir.join(format!("{name}.{end}")) };
    Settings {
        identity: Some(Identity { cert: file("pem"), key: file("key") }),
        trust: Trust::Authorities(dir.join(trust)),
        ..Default::default()
    }
}

/// Clients that connect all the time.
#[derive(Default)]
struct Clients {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
    connections: Vec<watch::Receiver<usize>>,
}

#[derive(Default)]
struct Shared {
    /// Twice the number of the stage, plus one while the files are being changed to the next one.
    now: AtomicUsize,
    /// The server's certificate in each stage.
    server_certificates: Mutex<Vec<Vec<u8>>>,
    errors: Mutex<Vec<String>>,
    stopping: watch::Sender<bool>,
}

impl Clients {
    /// Begins the next stage, in which the server has this certificate.
    fn begin_stage(&mut self, server: &Pair) {
        let mut all = self.shared.server_certificates.lock().unwrap_or_else(PoisonError::into_inner);
        all.push(certificates::first_der(&server.cert));
        self.shared.now.store(2 * (all.len() - 1), SeqCst);
    }

    /// Ends the stage, before files are changed.
    fn end_stage(&mut self) {
        self.shared.now.fetch_add(1, SeqCst);
    }

    fn start(
        &mut self,
        name: &'static str,
        at: SocketAddr,
        tls_client: &TlsClient,
        valid_stages: Range<usize>,
    ) {
        let (count, counter) = watch::channel(0);
        self.connections.push(counter);
        let client =
            Client { shared: self.shared.clone(), name, at, tls_client: tls_client.clone(), valid_stages };
        self.clients.spawn(client.connect_repeatedly(count));
    }

    /// Waits until each client has made some more connections.
    async fn wait_for_connections(&mut self) -> Result<(), String> {
        // One connection may have begun before.
        let wanted = Vec::from_iter(self.connections.iter().map(|count| *count.borrow() + CONNECTIONS + 1));
        for (counter, wanted) in self.connections.iter_mut().zip(wanted) {
            let enough = timeout(OPERATION_TIMEOUT, counter.wait_for(|count| *count >= wanted)).await;
            enough.map_err(|_| "nobody connects")?.map_err(text)?;
        }
        Ok(())
    }

    /// Stops all clients, and returns their errors.
    async fn finish(mut self) -> TrialResult {
        self.shared.stopping.send_replace(true);
        while self.clients.join_next().await.is_some() {}
        let errors = self.shared.errors.lock().unwrap_or_else(PoisonError::into_inner);
        assert!(errors.is_empty(), "{} times: {}", errors.len(), errors[..errors.len().min(10)].join("\n"));
        Ok(())
    }
}

struct Client {
    shared: Arc<Shared>,
    name: &'static str,
    at: SocketAddr,
    tls_client: TlsClient,
    /// The stages in which the certificate is valid.
    valid_stages: Range<usize>,
}

impl Client {
    async fn connect_repeatedly(self, count: watch::Sender<usize>) {
        while !*self.shared.stopping.borrow() {
            let begun = self.shared.now.load(SeqCst);
            let result = timeout(OPERATION_TIMEOUT, self.tls_client.request_version(self.at)).await;
            let result = result.map_err(text).and_then(|result| result.map_err(text));
            let ended = self.shared.now.load(SeqCst);
            if let Some(error) = self.check(begun, ended, result) {
                let mut errors = self.shared.errors.lock().unwrap_or_else(PoisonError::into_inner);
                errors.push(format!("{} at {}, from {begun} to {ended}: {error}", self.name, self.at));
            }
            count.send_modify(|count| *count += 1);
        }
    }

    /// Returns an error if the outcome of a connection is wrong.
    fn check(&self, begun: usize, ended: usize, result: Result<Vec<u8>, String>) -> Option<String> {
        // All stages that the connection may have been in.
        let mut stages = begun / 2..=ended.div_ceil(2);
        let (is_valid, is_invalid) = (
            stages.clone().all(|stage| self.valid_stages.contains(&stage)),
            stages.all(|stage| !self.valid_stages.contains(&stage)),
        );
        let is_one_stage = begun == ended && begun.is_multiple_of(2);
        match result {
            Err(error) if is_valid => Some(error),
            Ok(_) if is_invalid => Some("it is let in".into()),
            Ok(certificate) if is_one_stage => {
                let all = self.shared.server_certificates.lock().unwrap_or_else(PoisonError::into_inner);
                (certificate != all[begun / 2]).then(|| "it is shown another certificate".into())
            }
            _ => None,
        }
    }
}

/// Replaces the certificates and the authority of three members while clients write. Each member has a
/// certificate for servers and another one for clients. In each stage a member is killed, so that members
/// connect again.
pub(crate) async fn check_cluster_rotation(tools: &Tools, seed: u64) -> TrialResult {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let (old, new) = (Authority::new("old")?, Authority::new("new")?);
    let both = old.pem() + &new.pem();
    let pairs = |authority: &Authority| -> Result<[(&str, Pair); 2], String> {
        let [server, client] = [(2, ServerAuth), (3, ClientAuth)]
            .map(|(serial, purpose)| Template { purposes: vec![purpose], ..Template::new("member", serial) });
        Ok([("server", authority.sign(&server)?), ("client", authority.sign(&client)?)])
    };
    write(&dir.join("ca.pem"), old.pem())?;
    write(&dir.join("both.pem"), &both)?;
    for (name, pair) in pairs(&old)? {
        pair.write(dir, name)?;
        pair.write(dir, &format!("old-{name}"))?;
    }
    let mut members = members(tools, dir).await?;
    let addresses: Vec<_> = members.iter().map(Server::address).collect();
    let load = Load::start(&addresses, seed);
    for (stage, member) in members.iter_mut().enumerate() {
        load.wait_for_writes(WRITES).await?;
        match stage {
            0 => replace(&dir.join("ca.pem"), &both)?,
            1 => {
                for (name, Pair { cert, key }) in pairs(&new)? {
                    for (end, content) in [("key", key), ("pem", cert)] {
                        let file = dir.join(format!("{name}.{end}"));
                        write(&file, &content[..content.len() / 2])?;
                        load.wait_for_writes(WRITES / 4).await?;
                        write(&file, content)?;
                    }
                }
            }
            _ => replace(&dir.join("ca.pem"), new.pem())?,
        }
        member.kill();
        load.wait_for_writes(WRITES).await?;
        member.launch().await?;
    }
    load.wait_for_writes(WRITES).await?;
    for member in members.iter() {
        for (name, is_valid) in [("client", true), ("server", false), ("old-client", false)] {
            let result = TlsClient::new(&settings(dir, "both.pem", name))?
                .request_version(member.ports.at(member.ports.peer))
                .await;
            assert_eq!(result.is_ok(), is_valid, "{} meets {name}: {result:?}", member.name());
        }
    }
    load.finish().await?;
    members.wait_for_equal_hashes().await?;
    Ok(())
}

async fn members(tools: &Tools, dir: &Path) -> TrialResult<Cluster> {
    let files = [
        ("cert-file", "server.pem"),
        ("key-file", "server.key"),
        ("client-cert-file", "client.pem"),
        ("client-key-file", "client.key"),
        ("trusted-ca-file", "ca.pem"),
    ];
    let mut flags = vec!["--peer-cert-allowed-cn=member".to_owned()];
    flags.extend(files.map(|(flag, file)| format!("--peer-{flag}={}", dir.join(file).display())));
    let mut members = Cluster::new(&tools.member_binaries(3), &flags)?;
    members.use_tls_for_peers();
    members.launch().await?;
    Ok(members)
}

/// The number of concurrent failed handshakes, and of all.
const CONCURRENT_HANDSHAKES: usize = 50;
const HANDSHAKES: usize = 2_000;

/// The highest number of log lines in one second. The limit is 100, but lines that were accepted at the end
/// of a second may have the time of the next one. There are at most as many as concurrent handshakes.
const LINES_MAX: usize = 100 + CONCURRENT_HANDSHAKES;

/// Clients connect without TLS to a port that requires it. Each failure is in the log, as a line or in the
/// number of suppressed lines.
pub(crate) async fn check_handshake_log(tools: &Tools) -> TrialResult {
    let dir = tempfile::tempdir()?;
    let authority = Authority::new("ours")?;
    write(&dir.path().join("ca.pem"), authority.pem())?;
    write(&dir.path().join("crl"), authority.revocation_list(&[])?)?;
    authority.sign(&Template::new("server", 2))?.write(dir.path(), "server")?;
    let (server, [client, _]) = start_server(tools, dir.path()).await?;
    let mut handshakes = JoinSet::new();
    for turn in 0..HANDSHAKES {
        if turn >= CONCURRENT_HANDSHAKES {
            handshakes.join_next().await;
        }
        handshakes.spawn(fail_handshake(client));
    }
    while handshakes.join_next().await.is_some() {}
    let sent = AtomicUsize::new(HANDSHAKES);
    eventually("every bad handshake is in the log", async || {
        // The number of suppressed lines is logged with the next line.
        fail_handshake(client).await;
        let sent = sent.fetch_add(1, SeqCst) + 1;
        let (lines, suppressed, most) = rejections(&server)?;
        match (lines + suppressed == sent, most <= LINES_MAX) {
            (true, true) => Ok(()),
            _ => Err(format!("{sent} are {lines} lines, up to {most} a second, and {suppressed} left out")),
        }
    })
    .await?;
    Ok(())
}

async fn fail_handshake(at: SocketAddr) {
    // Any error is correct.
    let _ = http::request(at, "GET", "/version", "").await;
}

/// Returns the number of log lines about refused clients, the number of suppressed ones, and the highest
/// number of lines in one second.
fn rejections(server: &Server) -> Result<(usize, usize, usize), String> {
    let mut seconds = std::collections::BTreeMap::<String, usize>::new();
    let mut suppressed = 0;
    for line in
        server.log_lines().iter().filter(|line| line.contains("rejected connection on client endpoint"))
    {
        let line: serde_json::Value = serde_json::from_str(line).map_err(text)?;
        let time = line["ts"].as_str().unwrap_or_default();
        *seconds.entry(time.split('.').next().unwrap_or_default().to_owned()).or_default() += 1;
        suppressed += line["left-out"].as_u64().unwrap_or(0) as usize;
    }
    Ok((seconds.values().sum(), suppressed, seconds.values().copied().max().unwrap_or(0)))
}
