//! Gateways, gRPC proxies and `etcdctl`, the real ones and ours, find a cluster through SRV records.
//!
//! They use the DNS server of [`crate::discovery`]. Each entry of `TRIALS` has flags and the expected
//! outcome, which is the same for all programs.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use conformance::trial::TrialResult;
use testkit::Server;
use testkit::certificates::{self, Template};
use testkit::dns::{DnsServer, Record, host, service};
use testkit::ports::Ports;
use testkit::server::MemberConfig;
use testkit::tools::Tools;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::discovery::{DOMAIN, dns_address, with_resolv_conf};

/// The time that a program may take to become ready, or to end.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The default timeouts of `etcdctl` are too short if other tests keep the disk busy.
const PUT: [&str; 5] = ["--dial-timeout=25s", "--command-timeout=25s", "put", "a", "1"];

struct Case {
    /// Flags for all programs.
    flags: &'static [&'static str],
    outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// It connects to the member whose record is for TLS.
    Secure,
    /// It connects to the member whose record is for plain text.
    Plain,
    /// It finds no acceptable member, and uses `--endpoints` instead.
    Fallback,
    /// The domain has no such record.
    Nothing,
}

const INSECURE: &str = "--insecure-discovery";

const CASES: [Case; 6] = [
    // The domain has records for both. Without `--insecure-discovery`, only the one for TLS is used.
    Case { flags: &["--discovery-srv=cluster.test"], outcome: Outcome::Secure },
    // With a suffix for the service name, there is only one record.
    Case {
        flags: &["--discovery-srv=cluster.test", "--discovery-srv-name=secure"],
        outcome: Outcome::Secure,
    },
    Case {
        flags: &["--discovery-srv=cluster.test", "--discovery-srv-name=plain", INSECURE],
        outcome: Outcome::Plain,
    },
    Case {
        flags: &["--discovery-srv=cluster.test", "--discovery-srv-name=plain"],
        outcome: Outcome::Fallback,
    },
    // The search list of `resolv.conf` completes the domain.
    Case {
        flags: &["--discovery-srv=cluster", "--discovery-srv-name=plain", INSECURE],
        outcome: Outcome::Plain,
    },
    Case {
        flags: &["--discovery-srv=cluster.test", "--discovery-srv-name=nobody"],
        outcome: Outcome::Nothing,
    },
];

/// A cluster with one member, and a DNS server with its records.
struct TestCluster {
    server: Server,
    /// A port that has an SRV record, but is not the member's. A proxy will listen there.
    unused_port: u16,
    _dns: DnsServer,
    directory: PathBuf,
}

/// Tests all programs.
pub(crate) async fn check_clients(tools: &Tools) -> TrialResult {
    let cluster = TestCluster::new(tools).await?;
    let our_etcdctl = tools.with_our_tools().etcdctl;
    for (number, binary) in [&tools.etcdctl, &our_etcdctl].into_iter().enumerate() {
        let etcdctl = with_resolv_conf(&cluster.directory, &format!("etcdctl{number}"), binary)?;
        for case in &CASES {
            cluster.run_etcdctl(&etcdctl, case).await?;
        }
    }
    let etcdctl = with_resolv_conf(&cluster.directory, "our-etcdctl", &our_etcdctl)?;
    cluster.check_refusal_of_other_domain(&etcdctl).await?;
    for (number, binary) in [&tools.reference, &tools.ours].into_iter().enumerate() {
        let etcd = with_resolv_conf(&cluster.directory, &format!("etcd{number}"), binary)?;
        for case in &CASES {
            for kind in [ProxyKind::Gateway, ProxyKind::GrpcProxy] {
                cluster.run_proxy(&etcd, kind, case, &our_etcdctl).await?;
            }
        }
        cluster.check_refusal_of_loop(&etcd).await?;
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum ProxyKind {
    Gateway,
    GrpcProxy,
}

impl ProxyKind {
    fn name(self) -> &'static str {
        match self {
            ProxyKind::Gateway => "gateway",
            ProxyKind::GrpcProxy => "grpc-proxy",
        }
    }

    /// The log message when the proxy is ready.
    fn ready(self) -> &'static str {
        match self {
            ProxyKind::Gateway => "ready to proxy client requests",
            ProxyKind::GrpcProxy => "started gRPC proxy",
        }
    }

    /// Whether clients need TLS if the member uses it.
    fn forwards_tls(self) -> bool {
        matches!(self, ProxyKind::Gateway)
    }
}

impl TestCluster {
    async fn new(tools: &Tools) -> TrialResult<Self> {
        let directory = tempfile::tempdir()?.keep();
        let authority = certificates::Authority::new("authority")?;
        certificates::write(&directory.join("ca.pem"), authority.pem())?;
        let template = Template {
            // The certificate is for the whole domain, as etcd's documentation requires.
            hosts: vec![DOMAIN.to_owned(), format!("m1.{DOMAIN}"), "127.0.0.1".to_owned()],
            ..Template::new("member", 2)
        };
        authority.sign(&template)?.write(&directory, "member")?;
        authority.sign(&Template::new("", 3))?.write(&directory, "nameless")?;
        let (ports, tls_port, unused_port) = (Ports::free(), Ports::next(), Ports::next());
        let flags = [
            format!("--listen-client-urls=http://127.0.0.1:{},https://127.0.0.1:{tls_port}", ports.client),
            format!("--cert-file={}", directory.join("member.pem").display()),
            format!("--key-file={}", directory.join("member.key").display()),
        ];
        let mut server = Server::new(&tools.ours, &flags, ports, MemberConfig::alone(ports))?;
        server.launch().await?;
        let dns = DnsServer::start(dns_address(), records(ports.client, tls_port, unused_port)).await;
        let dns = dns.map_err(|error| format!("no DNS server: {error}"))?;
        let resolv = format!("search test\nnameserver {}\n", dns.address.ip());
        certificates::write(&directory.join("resolv.conf"), resolv)?;
        Ok(TestCluster { server, unused_port, _dns: dns, directory })
    }

    fn authorities(&self, flag: &str) -> String {
        format!("{flag}={}", self.directory.join("ca.pem").display())
    }

    /// Runs `etcdctl` with the flags of a trial. Nothing listens on `--endpoints`, unless it is expected to
    /// be used.
    async fn run_etcdctl(&self, etcdctl: &Path, case: &Case) -> TrialResult {
        let endpoint = match case.outcome {
            Outcome::Fallback => self.server.endpoint(),
            _ => format!("127.0.0.1:{}", self.unused_port),
        };
        let mut command = Command::new(etcdctl);
        command
            .arg(self.authorities("--cacert"))
            .arg(format!("--endpoints=http://{endpoint}"))
            // The default of `etcdctl` is the opposite of the proxies'.
            .arg(format!("--insecure-discovery={}", case.outcome == Outcome::Plain))
            .args(case.flags.iter().filter(|flag| **flag != INSECURE))
            .args(PUT);
        let output = timeout(TIMEOUT, command.kill_on_drop(true).output()).await;
        let output = output.map_err(|_| "etcdctl does not end")??;
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let expected = match case.outcome {
            Outcome::Nothing => "dns lookup errors: lookup _etcd-client-ssl-nobody._tcp.cluster.test",
            _ => "OK",
        };
        let ignored = format!(
            "ignoring discovered insecure endpoint \"http://m1.{DOMAIN}:{}\"",
            self.server.ports.client
        );
        let ignores = case.flags.len() == 1 || case.outcome == Outcome::Fallback;
        // The real etcdctl prints the dot at the end of a host name.
        let is_expected = printed.contains(expected)
            && printed.replace(".:", ":").contains(&ignored) == ignores
            && output.status.success() != (case.outcome == Outcome::Nothing);
        assert!(is_expected, "{} {:?}: {printed}", etcdctl.display(), case.flags);
        Ok(())
    }

    /// SRV records can be forged, so the certificate has to be for the domain. The real etcdctl intends this
    /// as well, but checks the host.
    async fn check_refusal_of_other_domain(&self, etcdctl: &Path) -> TrialResult {
        let mut command = Command::new(etcdctl);
        command.arg(self.authorities("--cacert")).args([
            "--discovery-srv=other.test",
            "--insecure-discovery=false",
            "--command-timeout=2s",
            "get",
            "a",
        ]);
        let output = command.kill_on_drop(true).output().await?;
        assert!(!output.status.success(), "{} believes in other.test", etcdctl.display());
        Ok(())
    }

    /// Starts a proxy with the flags of a trial, and uses it with `etcdctl`.
    async fn run_proxy(&self, etcd: &Path, kind: ProxyKind, case: &Case, etcdctl: &Path) -> TrialResult {
        let listen = format!("127.0.0.1:{}", Ports::next());
        let flags =
            [format!("--listen-addr={listen}"), format!("--endpoints=http://{}", self.server.endpoint())];
        let file = |name: &str| self.directory.join(name).display().to_string();
        let credentials = match (kind, case.outcome) {
            // With authorities, the real proxy uses TLS for all members.
            (ProxyKind::GrpcProxy, Outcome::Plain | Outcome::Fallback) => vec![],
            // Then it also requires a certificate, which must not contain a name.
            (ProxyKind::GrpcProxy, _) => vec![
                self.authorities("--cacert"),
                format!("--cert={}", file("nameless.pem")),
                format!("--key={}", file("nameless.key")),
            ],
            (ProxyKind::Gateway, _) => vec![self.authorities("--trusted-ca-file")],
        };
        let mut command = Command::new(etcd);
        command.args([kind.name(), "start"]).args(flags).args(credentials);
        command.args(case.flags);
        if let ProxyKind::GrpcProxy = kind {
            // The real proxy connects to this address before it is ready.
            command.arg(format!("--advertise-client-url={listen}"));
        }
        let failure = |text: String| format!("{} {} {:?}: {text}", etcd.display(), kind.name(), case.flags);
        let child = match (start(command, kind.ready()).await?, case.outcome) {
            (Started::Serves(child), Outcome::Secure | Outcome::Plain | Outcome::Fallback) => child,
            (Started::Ended(1, text), Outcome::Nothing) if text.contains("dns lookup errors: ") => {
                return Ok(());
            }
            (Started::Serves(_), _) => panic!("{}", failure("it serves".into())),
            (Started::Ended(status, text), _) => {
                panic!("{}", failure(format!("it ends with {status}: {text}")));
            }
        };
        let scheme = if case.outcome == Outcome::Secure && kind.forwards_tls() { "https" } else { "http" };
        let mut command = Command::new(etcdctl);
        if scheme == "https" {
            command.arg(self.authorities("--cacert"));
        }
        command.arg(format!("--endpoints={scheme}://{listen}")).args(PUT);
        let output = command.kill_on_drop(true).output().await?;
        drop(child);
        assert!(output.status.success(), "{}", failure(String::from_utf8_lossy(&output.stderr).into_owned()));
        Ok(())
    }

    /// A gateway must not accept an SRV record for its own address.
    async fn check_refusal_of_loop(&self, etcd: &Path) -> TrialResult {
        let mut command = Command::new(etcd);
        command
            .args(["gateway", "start", "--insecure-discovery"])
            .args(["--discovery-srv=cluster.test", "--discovery-srv-name=loop"])
            .arg(format!("--listen-addr=127.0.0.1:{}", self.unused_port));
        match start(command, ProxyKind::Gateway.ready()).await? {
            Started::Ended(1, text) if text.contains("should not resolve to the gateway listen addr") => {
                Ok(())
            }
            Started::Ended(status, text) => panic!("it ends with {status}: {text}"),
            Started::Serves(_) => panic!("it talks to itself"),
        }
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        // If this fails, the directory remains in the system's temporary directory.
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

fn records(plain: u16, tls_port: u16, unused_port: u16) -> Vec<Record> {
    let name = format!("m1.{DOMAIN}.");
    let at = |kind: &str, domain: &str, port| service(&format!("_{kind}._tcp.{domain}."), 0, &name, port);
    vec![
        host(&name, Ipv4Addr::LOCALHOST.into()),
        at("etcd-client-ssl", DOMAIN, tls_port),
        at("etcd-client", DOMAIN, plain),
        at("etcd-client-ssl-secure", DOMAIN, tls_port),
        at("etcd-client-plain", DOMAIN, plain),
        at("etcd-client-loop", DOMAIN, unused_port),
        at("etcd-client-ssl", "other.test", tls_port),
    ]
}

enum Started {
    Serves(Child),
    /// The exit status and the output.
    Ended(i32, String),
}

/// Starts a program, and waits until it has logged `text` or has ended.
async fn start(mut command: Command, text: &str) -> TrialResult<Started> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let pipes = child.stderr.take().zip(child.stdout.take());
    let (stderr, mut stdout) = pipes.ok_or("no output")?;
    let mut lines = BufReader::new(stderr).lines();
    let watch = async {
        let mut output = String::new();
        while let Some(line) = lines.next_line().await? {
            if line.contains(text) {
                return Ok(None);
            }
            output.push_str(&line);
            output.push('\n');
        }
        // The error may be on standard output.
        stdout.read_to_string(&mut output).await?;
        Ok(Some(output))
    };
    let watched = timeout(TIMEOUT, watch).await.map_err(|_| "it says nothing")?;
    match watched.map_err(|error: std::io::Error| error.to_string())? {
        None => {
            // The output is still read, because the process would block if the pipe was full.
            tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
            Ok(Started::Serves(child))
        }
        Some(output) => {
            let status = child.wait().await?;
            Ok(Started::Ended(status.code().unwrap_or(-1), output))
        }
    }
}
