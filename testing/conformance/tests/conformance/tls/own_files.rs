//! A server that can only access its own files, in all operations that use files. Also checks the permissions
//! of these files.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use conformance::trial::{TrialError, TrialResult};
use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{CompactionRequest, PutRequest};
use testkit::binaries::write_script;
use testkit::certificates::{self, Authority, Template};
use testkit::command::run;
use testkit::grpc::{channel, with_timeout};
use testkit::ports::Ports;
use testkit::server::full_size_log_command;
use testkit::tools::Tools;
use testkit::{Server, eventually, text};
use tls::{Settings, Trust};

use crate::tls::client::TlsClient;

/// These puts are larger than one segment of the log, which has 64 MB.
const PUTS: usize = 60;
const VALUE_BYTES: usize = 1_200_000;

/// Runs all operations that use files.
pub(crate) async fn check(tools: &Tools) -> TrialResult {
    let dir = tempfile::tempdir()?;
    let mut secret = Secret::new(dir.path())?;
    let port = Ports::next();
    let mut server = start(tools, &secret, port).await?;
    if server.has_logged("this kernel has no") {
        return Err(TrialError::Unsupported("this kernel has no Landlock".into()));
    }
    use_files(tools, &server, dir.path()).await?;
    let at = server.ports.at(port);
    secret.replace_certificate()?;
    secret.check_server_certificate(at).await?;
    secret.replace_directory()?;
    secret.check_server_certificate(at).await?;
    // The new certificate is in a directory that the server can't access, so it keeps using the old one.
    let other_directory = tempfile::tempdir()?;
    secret.write_certificate(&other_directory.path().display().to_string())?;
    assert!(
        secret.check_server_certificate(at).await.is_err(),
        "it has read a certificate that is elsewhere"
    );
    assert!(
        server.has_logged("this process can read only directories"),
        "it has read a certificate that is elsewhere"
    );
    check_file_modes(&server.data_dir())?;
    secret.replace_certificate()?;
    server.stop().await?;
    server.launch().await?;
    secret.check_server_certificate(at).await?;
    etcdctl(tools, &server, &["get", "k0"])?;
    check_file_modes(&server.data_dir())
}

/// Starts a server with the umask 0, which would make files accessible to everyone. It has a given
/// certificate for clients, and creates one for members.
async fn start(tools: &Tools, secret: &Secret, port: u16) -> TrialResult<Server> {
    let binary = secret.root.join("etcd");
    let script = format!("umask 0\nexec {} \"$@\"", tools.ours.display());
    write_script(&binary, &(full_size_log_command() + &script))?;
    let mut server = Server::alone(&binary, &[])?;
    server.use_tls_for_peers();
    let (plain, tls) = (server.address(), server.ports.at(port));
    let flags = [
        format!("--listen-client-urls=http://{plain},https://{tls}"),
        format!("--advertise-client-urls=https://{tls}"),
        format!("--cert-file={}", secret.directory().join("tls.crt").display()),
        format!("--key-file={}", secret.directory().join("tls.key").display()),
        format!("--log-outputs=stderr,{}", secret.root.join("log").display()),
        "--peer-auto-tls".into(),
        "--snapshot-count=20".into(),
        "--max-snapshots=1".into(),
    ];
    server.add_flags(&flags);
    server.launch().await?;
    Ok(server)
}

/// Fills more than one segment of the log, compacts it, and takes snapshots and a backup.
async fn use_files(tools: &Tools, server: &Server, dir: &Path) -> TrialResult {
    let mut client = KvClient::new(channel(server.address())).max_encoding_message_size(2 * VALUE_BYTES);
    let mut revision = 0;
    for number in 0..PUTS {
        let request = PutRequest {
            key: format!("k{}", number % 3).into(),
            value: vec![b'x'; VALUE_BYTES].into(),
            ..Default::default()
        };
        let response = with_timeout(client.put(request)).await?;
        revision = response.header.unwrap_or_default().revision;
    }
    let compaction = CompactionRequest { revision, physical: true };
    with_timeout(client.compact(compaction)).await?;
    let backup = dir.join("backup").display().to_string();
    etcdctl(tools, server, &["defrag"])?;
    etcdctl(tools, server, &["snapshot", "save", &backup])?;
    run(&tools.etcdutl, &["snapshot", "status", &backup])?;
    let count = |directory: &str, end: &str| -> Result<usize, String> {
        let files = files(&server.data_dir().join(directory))?;
        Ok(files.iter().filter(|file| file.to_string_lossy().ends_with(end)).count())
    };
    eventually("the log has a second segment, and a snapshot is taken", async || {
        match (count("member/wal", ".wal")?, count("member/snap", ".snap")?) {
            (2.., 1..) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await?;
    Ok(())
}

/// A certificate as Kubernetes mounts it: the files are links through a directory link, which is replaced to
/// change them.
struct Secret {
    root: PathBuf,
    authority: Authority,
    certificates_written: u64,
}

impl Secret {
    fn new(root: &Path) -> TrialResult<Self> {
        let mut secret =
            Self { root: root.to_owned(), authority: Authority::new("ours")?, certificates_written: 0 };
        certificates::write(&root.join("ca.pem"), secret.authority.pem())?;
        fs::create_dir(secret.directory())?;
        secret.replace_certificate()?;
        for name in ["tls.crt", "tls.key"] {
            symlink(Path::new("..data").join(name), secret.directory().join(name))?;
        }
        Ok(secret)
    }

    fn directory(&self) -> PathBuf {
        self.root.join("secret")
    }

    /// Replaces the certificate.
    fn replace_certificate(&mut self) -> TrialResult {
        let name = format!("..{}", self.certificates_written + 1);
        fs::create_dir(self.directory().join(&name))?;
        self.write_certificate(&name)
    }

    /// Replaces the certificate and its directory. The old directory is renamed.
    fn replace_directory(&mut self) -> TrialResult {
        fs::rename(self.directory(), self.root.join("secret.old"))?;
        fs::create_dir(self.directory())?;
        for name in ["tls.crt", "tls.key"] {
            symlink(Path::new("..data").join(name), self.directory().join(name))?;
        }
        self.replace_certificate()
    }

    /// Writes a new certificate into the directory `to`, and links to it.
    fn write_certificate(&mut self, to: &str) -> TrialResult {
        self.certificates_written += 1;
        let (directory, pair) = (
            self.directory().join(to),
            self.authority.sign(&Template::new("server", self.certificates_written))?,
        );
        certificates::write(&directory.join("tls.crt"), pair.cert)?;
        certificates::write(&directory.join("tls.key"), pair.key)?;
        let new = self.directory().join("..new");
        symlink(to, &new)?;
        fs::rename(new, self.directory().join("..data"))?;
        Ok(())
    }

    /// Checks that the server uses the newest certificate.
    async fn check_server_certificate(&self, at: std::net::SocketAddr) -> Result<(), String> {
        let settings = Settings { trust: Trust::Authorities(self.root.join("ca.pem")), ..Default::default() };
        let certificate = TlsClient::new(&settings)?.request_version(at).await.map_err(text)?;
        let newest = fs::read_to_string(self.directory().join("tls.crt")).map_err(text)?;
        if certificate == certificates::first_der(&newest) {
            Ok(())
        } else {
            Err("the server shows an old certificate".into())
        }
    }
}

/// Checks that directories have the mode 0700 and files 0600, whatever the umask is.
fn check_file_modes(data: &Path) -> TrialResult {
    let mut errors = Vec::new();
    for path in files(data)?.iter().chain([&data.to_owned()]) {
        let metadata = fs::symlink_metadata(path)?;
        let expected = if metadata.is_dir() { 0o700 } else { 0o600 };
        if metadata.permissions().mode() & 0o777 != expected {
            errors.push(format!("{}: {:o}", path.display(), metadata.permissions().mode()));
        }
    }
    for needed in ["member/wal", "member/snap", "member/kv", "fixtures/peer/key.pem"] {
        if !data.join(needed).exists() {
            errors.push(format!("there is no {needed}"));
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

/// All files and directories below a directory.
fn files(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).map_err(text)? {
        let path = entry.map_err(text)?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        }
        found.push(path);
    }
    Ok(found)
}

fn etcdctl(tools: &Tools, server: &Server, words: &[&str]) -> TrialResult<String> {
    let endpoint = format!("--endpoints={}", server.endpoint());
    Ok(run(&tools.etcdctl, &[&[endpoint.as_str()], words].concat())?)
}
