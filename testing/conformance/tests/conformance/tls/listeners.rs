//! The clients that each listener accepts, as a table. `curl` and `openssl s_client` connect to the real etcd
//! and to our server.
//!
//! A client is accepted if the server responds to a request. A successful handshake is not sufficient,
//! because in TLS 1.3 the client's part ends before the server has checked its certificate.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use conformance::trial::{TrialError, TrialResult};
use rcgen::ExtendedKeyUsagePurpose;
use testkit::Server;
use testkit::certificates::{Authority, Template, self_signed, write};
use testkit::ports::{MEMBER_NAME, Ports};
use testkit::server::MemberConfig;
use testkit::tools::Tools;

/// A port of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    /// `--listen-client-urls` without the next one: gRPC and HTTP.
    Client,
    /// `--listen-client-urls` together with `--listen-client-http-urls`: only gRPC.
    Grpc,
    /// `--listen-client-http-urls`.
    Http,
    /// `--listen-metrics-urls`.
    Metrics,
    /// `--listen-peer-urls`.
    Peer,
    /// A port for clients without TLS.
    Plain,
}

use Listener::{Client, Grpc, Http, Metrics, Peer, Plain};

/// The listeners with TLS.
const TLS_LISTENERS: [Listener; 5] = [Client, Grpc, Http, Metrics, Peer];
/// The listeners with TLS for clients.
const CLIENT_LISTENERS: &[Listener] = &[Client, Grpc, Http, Metrics];
const ALL: &[Listener] = &TLS_LISTENERS;
const NONE: &[Listener] = &[];

/// The configuration of the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Variant {
    /// A certificate authority and a revocation list.
    Standard,
    /// Also lists of allowed names.
    AllowedNames,
    /// Only TLS 1.3.
    MinVersion,
    /// At most TLS 1.2.
    MaxVersion,
    /// A single cipher suite for TLS 1.2.
    CipherSuite,
}

impl Variant {
    fn flags(self) -> &'static [&'static str] {
        match self {
            Variant::Standard => &[],
            Variant::AllowedNames => {
                &["--client-cert-allowed-hostname=good.example", "--peer-cert-allowed-cn=member"]
            }
            Variant::MinVersion => &["--tls-min-version=TLS1.3"],
            Variant::MaxVersion => &["--tls-max-version=TLS1.2"],
            Variant::CipherSuite => &["--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"],
        }
    }
}

/// The kind of client.
#[derive(Clone, Copy, Debug)]
enum ClientKind {
    /// With this certificate. An empty name stands for none.
    Certificate(&'static str),
    /// As `member`, but the client trusts another authority.
    OtherAuthority,
    /// As `member`, with only this version of TLS.
    Version(Tls),
    /// As `member`, with TLS 1.2 and only this cipher suite.
    Suite(&'static str),
    /// Without TLS.
    WithoutTls,
}

#[derive(Clone, Copy, Debug)]
enum Tls {
    V1_1,
    V1_2,
    V1_3,
}

impl Tls {
    fn number(self) -> &'static str {
        match self {
            Tls::V1_1 => "1.1",
            Tls::V1_2 => "1.2",
            Tls::V1_3 => "1.3",
        }
    }
}

/// A configuration, the description of a client, the client, and the listeners that accept it.
struct Row(Variant, &'static str, ClientKind, &'static [Listener]);

use ClientKind::{Certificate, OtherAuthority, Version, WithoutTls};
use Variant::{AllowedNames, CipherSuite, MaxVersion, MinVersion, Standard};

const TABLE: &[Row] = &[
    Row(Standard, "a certificate of the authority", Certificate("member"), ALL),
    Row(Standard, "no certificate", Certificate(""), NONE),
    Row(Standard, "a certificate of another authority", Certificate("stranger"), NONE),
    Row(Standard, "a certificate of its own", Certificate("itself"), NONE),
    Row(Standard, "a revoked certificate", Certificate("revoked"), NONE),
    Row(Standard, "an expired certificate", Certificate("expired"), NONE),
    Row(Standard, "a certificate that is not valid yet", Certificate("early"), NONE),
    Row(Standard, "a certificate for servers only", Certificate("for-servers"), NONE),
    Row(Standard, "a certificate for clients only", Certificate("for-clients"), ALL),
    Row(Standard, "one vouched for by another", Certificate("vouched"), ALL),
    Row(Standard, "one vouched for by a revoked one", Certificate("vouched-badly"), NONE),
    Row(Standard, "a certificate without a host", Certificate("hostless"), ALL),
    Row(Standard, "a certificate for another address", Certificate("elsewhere"), &[Client, Grpc, Http]),
    Row(Standard, "trust in another authority", OtherAuthority, NONE),
    Row(Standard, "TLS 1.1", Version(Tls::V1_1), NONE),
    Row(Standard, "TLS 1.2", Version(Tls::V1_2), ALL),
    Row(Standard, "TLS 1.3", Version(Tls::V1_3), ALL),
    Row(Standard, "a suite without forward secrecy", ClientKind::Suite("AES128-GCM-SHA256"), NONE),
    Row(Standard, "no TLS", WithoutTls, &[Plain]),
    Row(AllowedNames, "the right names", Certificate("named"), ALL),
    Row(AllowedNames, "the right common name", Certificate("member"), &[Peer]),
    Row(AllowedNames, "the right host name", Certificate("misnamed"), CLIENT_LISTENERS),
    Row(AllowedNames, "no certificate", Certificate(""), NONE),
    Row(AllowedNames, "names of another authority", Certificate("stranger"), NONE),
    Row(MinVersion, "TLS 1.2", Version(Tls::V1_2), NONE),
    Row(MinVersion, "TLS 1.3", Version(Tls::V1_3), ALL),
    Row(MaxVersion, "TLS 1.2", Version(Tls::V1_2), ALL),
    Row(MaxVersion, "TLS 1.3", Version(Tls::V1_3), NONE),
    Row(CipherSuite, "the suite", ClientKind::Suite("ECDHE-ECDSA-AES128-GCM-SHA256"), ALL),
    Row(CipherSuite, "another suite", ClientKind::Suite("ECDHE-ECDSA-AES256-GCM-SHA384"), NONE),
    Row(CipherSuite, "TLS 1.3, whose suites are not for choice", Version(Tls::V1_3), ALL),
];

/// Listeners of the real etcd before 3.7 that deviate from the table, with the reason.
const DIFFERENCES: &[(&str, &[Listener], &str)] = &[
    ("a revoked certificate", &[Grpc], GRPC_ONLY),
    ("one vouched for by a revoked one", &[Grpc], GRPC_ONLY),
];

/// This was fixed in 3.7.0.
const GRPC_ONLY: &str = "GHSA-3wh4: a port for gRPC alone does not look at the list of revocations";

/// Starts servers with this configuration, and connects as each client.
pub(crate) async fn check(tools: &Tools, binary: &Path, variant: Variant) -> TrialResult {
    for tool in ["curl", "openssl"] {
        if Command::new(tool).arg("--help").stdout(Stdio::null()).stderr(Stdio::null()).status().is_err() {
            return Err(TrialError::Unsupported(format!("there is no {tool} here")));
        }
    }
    let dir = tempfile::tempdir()?;
    certificates(dir.path())?;
    let mut report = String::new();
    let real = *binary == tools.reference && tools.reference_minor()? != "3.7";
    let servers = Servers::open(binary, dir.path(), variant).await?;
    for row in TABLE.iter().filter(|row| row.0 == variant) {
        servers.check_row(dir.path(), row, real, &mut report);
    }
    assert!(report.is_empty(), "{report}");
    Ok(())
}

/// Two servers, because the port for clients serves either gRPC and HTTP, or only gRPC.
struct Servers {
    combined: Server,
    split: Server,
    ports: Vec<(Listener, u16)>,
}

impl Servers {
    async fn open(binary: &Path, dir: &Path, variant: Variant) -> TrialResult<Self> {
        let [one, two] = [Ports::free(), Ports::free()];
        let [client, grpc, http] = [Ports::next(), Ports::next(), Ports::next()];
        let url = |scheme: &str, port| format!("{scheme}://127.0.0.1:{port}");
        let tls = |port| url("https", port);
        let combined = vec![
            format!("--listen-client-urls={},{}", url("http", one.client), tls(client)),
            format!("--advertise-client-urls={}", tls(client)),
        ];
        let split = vec![
            format!("--listen-client-urls={}", tls(grpc)),
            format!("--listen-client-http-urls={},{}", url("http", two.client), tls(http)),
            format!("--advertise-client-urls={}", tls(grpc)),
        ];
        let mut servers = Vec::new();
        for (ports, more) in [(one, combined), (two, split)] {
            let flags = [flags(dir, ports), more].concat();
            let flags = [flags, variant.flags().iter().map(|flag| flag.to_string()).collect()].concat();
            let member = MemberConfig {
                initial_cluster: format!("{MEMBER_NAME}={}", tls(ports.peer)),
                ..MemberConfig::alone(ports)
            };
            let mut server = Server::new(binary, &flags, ports, member)?;
            server.launch().await?;
            servers.push(server);
        }
        let [combined, split] = <[Server; 2]>::try_from(servers).map_err(|_| "there are two servers")?;
        let ports = vec![
            (Client, client),
            (Grpc, grpc),
            (Http, http),
            (Metrics, one.metrics),
            (Peer, one.peer),
            (Plain, one.client),
        ];
        Ok(Self { combined, split, ports })
    }

    /// Checks a row, and appends deviations to the report.
    fn check_row(&self, dir: &Path, Row(_, name, client, expected): &Row, real: bool, report: &mut String) {
        let differs = DIFFERENCES.iter().filter(|(of, ..)| real && of == name);
        let differs: Vec<_> = differs.flat_map(|(_, at, _)| at.iter()).collect();
        let tested = if real { "the real etcd" } else { "ours" };
        for at in TLS_LISTENERS.into_iter().chain([Plain]) {
            let expected = expected.contains(&at) != differs.contains(&&at);
            match self.connect(dir, at, *client) {
                Ok(results) => {
                    for (tool, accepted) in results.into_iter().filter(|(_, accepted)| *accepted != expected)
                    {
                        let what = if accepted { "lets in" } else { "turns away" };
                        report.push_str(&format!("{tested}: {at:?} {what} {tool} with {name}\n"));
                    }
                }
                Err(error) => report.push_str(&format!("{tested}: {error}\n")),
            }
        }
    }

    /// Connects with each tool that supports this kind of client. Returns whether each was accepted.
    fn connect(
        &self,
        dir: &Path,
        at: Listener,
        client: ClientKind,
    ) -> Result<Vec<(&'static str, bool)>, String> {
        let port = self.ports.iter().find(|(listener, _)| *listener == at);
        let port = port.map_or(0, |(_, port)| *port);
        let accepted = curl(dir, at, port, client)?;
        let mut results = vec![("curl", accepted)];
        if !matches!(client, WithoutTls) {
            results.push(("openssl", s_client(dir, at, port, client)?));
        }
        if [&self.combined, &self.split].iter().all(|server| server.pid().is_some()) {
            Ok(results)
        } else {
            Err("a server has ended".into())
        }
    }
}

fn flags(dir: &Path, ports: Ports) -> Vec<String> {
    let peer = format!("https://127.0.0.1:{}", ports.peer);
    let mut flags = vec![
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--listen-metrics-urls=https://127.0.0.1:{}", ports.metrics),
        "--client-cert-auth".into(),
        "--peer-client-cert-auth".into(),
    ];
    let files = [("cert-file", "named.pem"), ("key-file", "named.key"), ("trusted-ca-file", "ca.pem")];
    let files =
        files.into_iter().flat_map(|(flag, file)| [(flag.to_owned(), file), (format!("peer-{flag}"), file)]);
    let lists = ["client-crl-file", "peer-crl-file"].map(|flag| (flag.to_owned(), "crl"));
    flags.extend(files.chain(lists).map(|(flag, file)| format!("--{flag}={}", dir.join(file).display())));
    flags
}

/// The serial numbers in the revocation list.
const REVOKED: u64 = 66;
const REVOKED_AUTHORITY: u64 = 67;

fn certificates(dir: &Path) -> TrialResult {
    let (ours, theirs) = (Authority::new("ours")?, Authority::new("theirs")?);
    write(&dir.join("ca.pem"), ours.pem())?;
    write(&dir.join("other.pem"), theirs.pem())?;
    write(&dir.join("crl"), ours.revocation_list(&[REVOKED, REVOKED_AUTHORITY])?)?;
    let named = ["127.0.0.1", "good.example"].map(str::to_owned).to_vec();
    let template = |serial| Template::new("member", serial);
    for (file, template) in [
        ("member", template(2)),
        ("named", Template { hosts: named.clone(), ..template(3) }),
        ("misnamed", Template { hosts: named.clone(), ..Template::new("other", 4) }),
        ("revoked", template(REVOKED)),
        ("expired", Template { years: (2000, 2001), ..template(5) }),
        ("early", Template { years: (2110, 2120), ..template(6) }),
        ("for-servers", Template { purposes: vec![ExtendedKeyUsagePurpose::ServerAuth], ..template(7) }),
        ("for-clients", Template { purposes: vec![ExtendedKeyUsagePurpose::ClientAuth], ..template(8) }),
        ("hostless", Template { hosts: vec![], ..template(9) }),
        ("elsewhere", Template { hosts: vec!["10.1.2.3".into()], ..template(10) }),
    ] {
        ours.sign(&template)?.write(dir, file)?;
    }
    let stranger = Template { hosts: named, ..template(2) };
    theirs.sign(&stranger)?.write(dir, "stranger")?;
    self_signed(&template(11))?.write(dir, "itself")?;
    ours.intermediate("between", 12)?.sign(&template(13))?.write(dir, "vouched")?;
    let revoked = ours.intermediate("revoked", REVOKED_AUTHORITY)?;
    revoked.sign(&template(14))?.write(dir, "vouched-badly")?;
    Ok(())
}

/// The files of a client: the authorities that it trusts, and its certificate with the key.
fn files(dir: &Path, client: ClientKind) -> (PathBuf, Option<[PathBuf; 2]>) {
    let authority = match client {
        OtherAuthority => "other.pem",
        _ => "ca.pem",
    };
    let name = match client {
        Certificate(name) => name,
        _ => "member",
    };
    let pair = ["pem", "key"].map(|end| dir.join(format!("{name}.{end}")));
    (dir.join(authority), (!name.is_empty()).then_some(pair))
}

/// A path for which the listener returns success.
fn path(at: Listener) -> &'static str {
    match at {
        Grpc => "/grpc.health.v1.Health/Check",
        Metrics => "/health",
        _ => "/version",
    }
}

/// The exit codes of `curl` if the server refuses the client: an alert instead of HTTP (1), a partial
/// response (18), a failed handshake (35), an empty response (52), a failed write (55), an alert (56), or an
/// untrusted certificate (60).
const CURL_REFUSED: [i32; 7] = [1, 18, 35, 52, 55, 56, 60];

fn curl(dir: &Path, at: Listener, port: u16, client: ClientKind) -> Result<bool, String> {
    let mut command = Command::new("curl");
    command.args(["--silent", "--show-error", "--max-time", "60", "--noproxy", "*"]);
    command.args(["--output", "/dev/null", "--write-out", "%{http_code}"]);
    match at {
        Grpc => {
            let request = dir.join("request");
            // An empty message in its frame.
            write(&request, [0; 5])?;
            command.args(["--http2-prior-knowledge", "--header", "content-type: application/grpc"]);
            command
                .args(["--header", "te: trailers", "--data-binary"])
                .arg(format!("@{}", request.display()));
        }
        _ => {
            command.arg("--http1.1");
        }
    }
    let scheme = if let WithoutTls = client { "http" } else { "https" };
    let (authority, pair) = files(dir, client);
    command.arg("--cacert").arg(authority);
    if let Some([cert, key]) = pair {
        command.arg("--cert").arg(cert).arg("--key").arg(key);
    }
    match client {
        Version(version) => {
            let number = version.number();
            command.arg(format!("--tlsv{number}")).args([
                "--tls-max",
                number,
                "--ciphers",
                "DEFAULT@SECLEVEL=0",
            ]);
        }
        ClientKind::Suite(suite) => {
            command.args(["--tlsv1.2", "--tls-max", "1.2", "--ciphers", suite]);
        }
        _ => {}
    }
    let url = format!("{scheme}://127.0.0.1:{port}{}", path(at));
    let output = command.arg(url).output().map_err(|error| error.to_string())?;
    let code = output.status.code().unwrap_or_default();
    match (&*output.stdout, code) {
        (b"200", 0) => Ok(true),
        (_, code) if CURL_REFUSED.contains(&code) => Ok(false),
        _ => Err(unexpected_end("curl", at, client, &output)),
    }
}

/// The start of an HTTP/2 connection: the preface and empty settings.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn s_client(dir: &Path, at: Listener, port: u16, client: ClientKind) -> Result<bool, String> {
    let mut command = Command::new("openssl");
    command.args(["s_client", "-quiet", "-verify_return_error", "-connect"]);
    command.arg(format!("127.0.0.1:{port}"));
    let (authority, pair) = files(dir, client);
    command.arg("-CAfile").arg(authority);
    if let Some([cert, key]) = pair {
        command.arg("-cert_chain").arg(&cert).arg("-cert").arg(cert).arg("-key").arg(key);
    }
    match client {
        Version(version) => {
            command.arg(format!("-tls{}", version.number().replace('.', "_")));
            command.args(["-cipher", "DEFAULT@SECLEVEL=0"]);
        }
        ClientKind::Suite(suite) => {
            command.args(["-tls1_2", "-cipher", suite]);
        }
        _ => {}
    }
    let request = match at {
        Grpc => {
            command.args(["-alpn", "h2"]);
            HTTP2.to_vec()
        }
        _ => {
            format!("GET {} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n", path(at)).into_bytes()
        }
    };
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| error.to_string())?;
    let mut input = child.stdin.take();
    if let Some(input) = &mut input {
        // This fails if the server has already closed the connection.
        let _ = input.write_all(&request);
    }
    let mut first = [0];
    let read = child.stdout.as_mut().map_or(Ok(0), |output| output.read(&mut first));
    let accepted = read.map_err(|error| error.to_string())? == 1;
    // Only the first byte of the response matters.
    let _ = child.kill();
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    // The real etcd checks the revocation list after the handshake, and then closes the connection.
    if !String::from_utf8_lossy(&output.stderr).contains("connect:errno") {
        Ok(accepted)
    } else {
        Err(unexpected_end("openssl", at, client, &output))
    }
}

fn unexpected_end(tool: &str, at: Listener, client: ClientKind, output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    format!("{tool} at {at:?} as {client:?} ends with {}: {stderr}", output.status)
}
