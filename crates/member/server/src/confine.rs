//! Restricts this process to its own files, with Landlock.
//!
//! With Landlock, a Linux process permanently gives up access rights that it does not need, for itself and
//! for all threads that it starts afterwards. An attacker who takes control of the process can then read its
//! data and certificates, but no other files. The attacker can't start programs, or write files that other
//! processes would execute. Access to the network is not restricted.
//!
//! **Rules are for directories, not for files.** A rule applies to an existing file or directory, not to a
//! path. Certificates are replaced by renaming a new file to the path, or by changing a symbolic link
//! (`..data` in a Kubernetes secret). A rule for the old file would not apply to the new one. So the process
//! may read the directory of each file and, if the path contains links, the directory that contains each
//! link's target. The whole of `/etc` is readable for the same reason: `resolv.conf` and `hosts` are replaced
//! by renaming too.
//!
//! **The parent directory is included**, because whole directories are replaced too
//! (`mv ssl ssl.old; mkdir ssl`), and a rule does not apply to the new directory. A parent that other
//! software shares is not included: `/var/lib/ssl` does not make `/var/lib` readable. If a directory in such
//! a parent is replaced, the log explains why the process can't read the new one.
//!
//! Files and sockets that are already open, such as log outputs, stay usable. The process has full access to
//! the directories of rotated log files. It may also create and write files in the directory of the audit
//! log, so that it can recreate a removed audit log. That right is not granted for a directory that other
//! software shares, such as `/var/log`.
//!
//! The restriction is as strict as the kernel supports. If a rule for one of the member's own directories
//! can't be made, the process is not restricted at all, because losing access to that directory would look
//! like a lost disk.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

use data_dir::Storage;
use landlock::{
    ABI, Access, AccessFs, BitFlags, PathBeneath, PathFd, PathFdError, Ruleset, RulesetAttr,
    RulesetCreatedAttr, RulesetError, RulesetStatus, make_bitflags,
};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, setrlimit};
use settings::{Config, Discovery, Url};
use thiserror::Error;
use tls::{Identity, SecretCertificate, Settings, Trust};
use tracing::info;

/// The version of Landlock whose file access rights are restricted.
const VERSION: ABI = ABI::V5;

/// Access to certificates and files of the system.
const READ: BitFlags<AccessFs> = make_bitflags!(AccessFs::{ReadFile | ReadDir});

/// Access to data: regular files and directories.
const WRITE: BitFlags<AccessFs> = make_bitflags!(AccessFs::{
    ReadFile | ReadDir | WriteFile | Truncate | MakeReg | MakeDir | RemoveFile | RemoveDir | Refer
});

/// Access to the directory of the audit log, so that a removed file can be recreated.
const CREATE: BitFlags<AccessFs> = make_bitflags!(AccessFs::{MakeReg | WriteFile});

/// Files for name resolution, and the CA certificates that this machine trusts. If the [`RESOLVER_FILES`] are
/// symbolic links, the directories of their targets are allowed too.
const SYSTEM_PATHS: [&str; 6] = [
    "/etc",
    "/usr/share/ca-certificates",
    "/usr/local/share/ca-certificates",
    "/usr/share/pki",
    "/var/lib/ca-certificates",
    "/dev/urandom",
];

/// Kernel statistics about this process, for metrics. All of `/proc` is allowed, because a rule for only this
/// process's directory would be lost when the kernel frees memory. Other processes' private data in `/proc`,
/// such as their environment, stays unreadable without the capability `CAP_PERFMON`.
const KERNEL_STATISTICS: [&str; 2] = ["/proc", "/sys/fs/cgroup"];

/// Directories of shared libraries. Only the profiler needs them: the libraries are already loaded when the
/// process is confined, and crate `dialer` resolves names without loading any.
const LIBRARIES: [&str; 5] = ["/lib", "/lib64", "/usr/lib", "/usr/lib64", "/usr/local/lib"];

/// Files of the resolver, which are often links to directories of the software that manages the network.
const RESOLVER_FILES: [&str; 3] = ["/etc/resolv.conf", "/etc/hosts", "/etc/nsswitch.conf"];

/// Environment variables that name further paths of trusted CA certificates.
const TRUST_VARIABLES: [&str; 2] = ["SSL_CERT_FILE", "SSL_CERT_DIR"];

/// The direct subdirectories of these paths, such as `/var/lib`, `/usr/local` and `/home/alice`, are shared
/// with other software. `private_parent` never grants access to them.
const SHARED_PARENTS: [&str; 4] = ["/", "/home", "/usr", "/var"];

/// Added to error messages about files that the process can't read, although their permissions allow it.
const CONFINEMENT_HINT: &str = "this process can read only directories that existed when it started \
                                (--confine-files); if this directory was replaced, restart the member, or \
                                move the files into the old directory";

/// Added to error messages about files whose own permissions deny access.
const OWNER_HINT: &str = "make the file readable by the user that runs the member";

/// Maximum number of links that are followed in a path. The kernel has the same limit.
const LINKS_MAX: usize = 40;

/// The argument with which the server's binary runs [`probe_landlock`] and nothing else.
pub const PROBE_COMMAND: &str = "--internal-probe-landlock";

/// The exit status of the probe process if Landlock is unavailable or returns an error.
const PROBE_REFUSED: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confined {
    Fully,
    /// The process is restricted as far as this kernel supports it.
    Partly,
    /// This kernel has no Landlock, or it is disabled.
    NotAtAll,
}

#[derive(Debug, Error)]
pub(crate) enum ConfineError {
    #[error("cannot create directory {}: {cause}", directory.display())]
    CreateDirectory { directory: PathBuf, cause: io::Error },
    /// One of the required directories can't be opened.
    #[error(transparent)]
    Path(#[from] PathFdError),
    /// The kernel rejects the rules.
    #[error(transparent)]
    Rules(#[from] RulesetError),
}

/// Restricts this thread, and the threads that it starts afterwards, to the files that `config` needs.
/// Creates the member's directories first, because rules need existing directories. Call this after the ports
/// are bound and before other threads start.
pub(crate) fn confine(config: &Config) -> Result<Confined, ConfineError> {
    create_directories(config)?;
    let confined = AllowedPaths::of(config).confine(archiver::open_directory(config))?;
    if confined != Confined::NotAtAll {
        tls::set_permission_hint(permission_hint);
    }
    Ok(confined)
}

/// Landlock does not apply to the call `access`, so that call tells the two causes of a denial apart.
fn permission_hint(file: &Path) -> &'static str {
    match rustix::fs::access(file, rustix::fs::Access::READ_OK) {
        Err(Errno::ACCESS) => OWNER_HINT,
        _ => CONFINEMENT_HINT,
    }
}

/// Restricts the process if `--confine-files` is enabled, and logs the result. If this fails, the member runs
/// without the restriction.
pub(crate) fn confine_if_enabled(config: &Config) {
    if !config.confine_files {
        return info!("file access is not restricted: --confine-files is false");
    }
    // A seccomp filter that blocks Landlock is common in containers, so this is logged as info, like a kernel
    // without Landlock.
    if let Err(reason) = probe_under_filter() {
        return info!("file access is not restricted: {reason}");
    }
    match confine(config) {
        Ok(Confined::Fully) => {
            info!("file access is restricted to the member's files (--confine-files)");
        }
        Ok(Confined::Partly) => {
            info!("file access is restricted as far as this kernel supports it (--confine-files)");
        }
        Ok(Confined::NotAtAll) => {
            info!("file access is not restricted: this kernel has no Landlock")
        }
        Err(error) => tracing::warn!(%error, "file access is not restricted"),
    }
}

/// Tries Landlock in a child process if a seccomp filter is active, because the filter may kill a process
/// that calls Landlock.
fn probe_under_filter() -> Result<(), String> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    if status.lines().any(|line| line.split_whitespace().eq(["Seccomp:", "0"])) {
        return Ok(());
    }
    let child = env::current_exe().and_then(|program| Command::new(program).arg(PROBE_COMMAND).status());
    match child {
        Ok(status) if status.success() => Ok(()),
        Ok(status) if status.code() == Some(PROBE_REFUSED.into()) => {
            Err("a system call filter refuses Landlock, or this kernel has none".into())
        }
        Ok(status) => Err(format!("a system call filter ends a process that uses Landlock ({status})")),
        Err(error) => Err(format!("cannot try Landlock in a child process: {error}")),
    }
}

/// Makes all three Landlock system calls, to test whether they are allowed. A process started with
/// [`PROBE_COMMAND`] runs only this function.
pub fn probe_landlock() -> ExitCode {
    // The seccomp filter may kill this process. That is expected, and should leave no core file.
    let no_core = Rlimit { current: Some(0), maximum: Some(0) };
    let _ = setrlimit(Resource::Core, no_core);
    let paths = AllowedPaths { read: [PathBuf::from("/")].into(), ..AllowedPaths::default() };
    match paths.confine(None) {
        Ok(Confined::Fully | Confined::Partly) => ExitCode::SUCCESS,
        Ok(Confined::NotAtAll) | Err(_) => ExitCode::from(PROBE_REFUSED),
    }
}

fn create_directories(config: &Config) -> Result<(), ConfineError> {
    let log_directory = disk::parent(&config.wal_path()).to_owned();
    for directory in [config.member_dir(), log_directory] {
        disk::create_dir(&disk::RealDisk, &directory)
            .map_err(|cause| ConfineError::CreateDirectory { directory, cause })?;
    }
    Ok(())
}

/// The paths that the process may access, by kind of access.
#[derive(Debug, Default, PartialEq, Eq)]
struct AllowedPaths {
    /// The directories of data and of rotated logs, with full access.
    write: BTreeSet<PathBuf>,
    read: BTreeSet<PathBuf>,
    /// The directory of the audit log.
    create: BTreeSet<PathBuf>,
    /// The directories of Unix sockets. The server may remove files there, because it removes its sockets
    /// when it stops.
    remove: BTreeSet<PathBuf>,
    /// Files of the system, for reading. Paths that do not exist are skipped.
    system: BTreeSet<PathBuf>,
}

impl AllowedPaths {
    fn of(config: &Config) -> Self {
        let mut paths = AllowedPaths::default();
        paths.data(config);
        paths.write.extend(config.rotated_log_files.iter().map(|file| directory_of(file)));
        if let Some(logging::Destination::File(file)) = &config.audit_log
            && Path::new(file).is_file()
        {
            paths.create.extend(private_parent(Path::new(file)));
        }
        for tls in [&config.client_tls, &config.peer_tls] {
            paths.certificates(&tls.settings);
            paths.file(tls.derived.as_ref().and_then(SecretCertificate::file));
        }
        if let Some(Discovery::Service(register)) = &config.discovery
            && let Some(tls) = &register.tls
        {
            paths.pair(tls.identity.as_ref());
            paths.trust(&tls.trust);
        }
        let urls = [&config.listen_peer_urls, &config.listen_client_urls, &config.listen_client_http_urls];
        let sockets = urls
            .into_iter()
            .flatten()
            .chain(&config.listen_metrics_urls)
            .filter(|url| url.scheme().is_unix())
            .map(Url::address);
        paths.remove.extend(sockets.map(|path| directory_of(Path::new(path))));
        paths.system.extend(SYSTEM_PATHS.iter().chain(&KERNEL_STATISTICS).map(PathBuf::from));
        for file in RESOLVER_FILES {
            paths.system.extend(directories_of_resolver_file(Path::new(file)));
        }
        if let Some(archive) = &config.archive {
            // Add these paths to `system`, where missing paths are skipped. A missing file should break only
            // the archive, not the member.
            let files = archive.key_file.iter().cloned().chain(bucket::credential_files());
            paths.system.extend(files.flat_map(|file| directories_of_file(&file)));
        }
        if config.enable_pprof {
            // Profiles read the names of functions from the binary and its libraries.
            paths.system.extend(LIBRARIES.iter().map(PathBuf::from));
            let program = env::current_exe();
            paths.system.extend(program.iter().map(|program| directory_of(program)));
        }
        paths
    }

    /// Adds the data directory, its subdirectories and the log's directory. Each needs its own rule, because
    /// each may be a link to another disk.
    fn data(&mut self, config: &Config) {
        let member = config.member_dir();
        let below = ["snap", "kv"].map(|name| member.join(name));
        self.write.extend([config.data_dir.clone(), member]);
        self.write.extend(below.into_iter().filter(|directory| directory.exists()));
        let log = config.wal_path();
        // An error is reported later, when the storage is opened.
        if !Storage::is_initialized(&disk::RealDisk, &replica::data_dir_of(config)).unwrap_or(true) {
            // A new log's directory is created under a temporary name and then renamed, so its parent has to
            // be writable. The parent stays writable until the next start.
            self.write.insert(disk::parent(&log).to_owned());
        }
        self.write.extend(log.exists().then_some(log));
    }

    fn certificates(&mut self, settings: &Settings) {
        self.pair(settings.identity.as_ref());
        self.pair(settings.client_identity.as_ref());
        self.trust(&settings.trust);
        self.file(settings.revoked.as_deref());
    }

    fn pair(&mut self, identity: Option<&Identity>) {
        self.file(identity.map(|identity| identity.cert.as_path()));
        self.file(identity.map(|identity| identity.key.as_path()));
    }

    fn trust(&mut self, trust: &Trust) {
        match trust {
            Trust::Authorities(file) => self.file(Some(file)),
            Trust::System => {
                let named = TRUST_VARIABLES.iter().filter_map(env::var_os);
                self.system.extend(named.flat_map(|name| {
                    let named = PathBuf::from(name);
                    [directory_of(&named), named]
                }));
            }
            Trust::Anyone => {}
        }
    }

    fn file(&mut self, file: Option<&Path>) {
        self.read.extend(file.into_iter().flat_map(directories_of_file));
    }

    /// Applies the rules. `archive` is the archive's directory, passed already open because a system call on
    /// its path may hang.
    fn confine(&self, archive: Option<fs::File>) -> Result<Confined, ConfineError> {
        let mut rules = Ruleset::default().handle_access(AccessFs::from_all(VERSION))?.create()?;
        let needed =
            [(&self.write, WRITE), (&self.create, CREATE), (&self.remove, AccessFs::RemoveFile.into())];
        for (path, access) in
            needed.iter().flat_map(|(paths, access)| paths.iter().map(move |path| (path, *access)))
        {
            rules = rules.add_rule(rule(PathFd::new(path)?, path, access))?;
        }
        if let Some(directory) = archive {
            rules = rules.add_rule(PathBeneath::new(directory, WRITE))?;
        }
        // Skip paths that can't be opened. If a URL needed a missing certificate, startup would already have
        // failed.
        for path in self.read.iter().chain(&self.system) {
            if let Ok(open) = PathFd::new(path) {
                rules = rules.add_rule(rule(open, path, READ))?;
            }
        }
        Ok(match rules.restrict_self()?.ruleset {
            RulesetStatus::FullyEnforced => Confined::Fully,
            RulesetStatus::PartiallyEnforced => Confined::Partly,
            RulesetStatus::NotEnforced => Confined::NotAtAll,
        })
    }
}

/// Creates a rule. Access rights for directories are left out if the path is a file, because Landlock rejects
/// them.
fn rule(open: PathFd, path: &Path, access: BitFlags<AccessFs>) -> PathBeneath<PathFd> {
    let access = if path.is_dir() { access } else { access & AccessFs::from_file(VERSION) };
    PathBeneath::new(open, access)
}

/// Returns the directories that must be readable for `file` to stay readable after it is replaced: its own
/// directory, those of the targets of links in its path, and the `private_parent` of each.
fn directories_of_file(file: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::from([directory_of(file)]);
    let mut rest: Vec<_> = parts(file);
    let (mut at, mut links) = (PathBuf::new(), 0);
    while let Some(part) = rest.pop() {
        let next = at.join(&part);
        match fs::read_link(&next) {
            Ok(target) if links < LINKS_MAX => {
                links += 1;
                found.insert(directory_of(&at.join(&target)));
                rest.extend(parts(&target));
            }
            _ => at = next,
        }
    }
    let parents: Vec<_> = found.iter().filter_map(|directory| private_parent(directory)).collect();
    found.extend(parents);
    found
}

/// Like [`directories_of_file`], but a link may point into a directory that the network manager creates only
/// after this process has started. A rule needs an existing directory, so the nearest existing ancestor is
/// used, unless it is the root.
fn directories_of_resolver_file(file: &Path) -> BTreeSet<PathBuf> {
    let existing = |path: PathBuf| path.ancestors().find_map(|above| above.canonicalize().ok());
    directories_of_file(file)
        .into_iter()
        .filter_map(existing)
        .filter(|directory| directory.parent().is_some())
        .collect()
}

/// The parent of a directory or a file, unless other software has directories there.
fn private_parent(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    let parent = path.parent()?;
    let is_shared =
        parent.parent().is_none_or(|above| SHARED_PARENTS.iter().any(|shared| Path::new(shared) == above));
    (!is_shared).then(|| parent.to_owned())
}

/// The components of a path in reverse order.
fn parts(path: &Path) -> Vec<PathBuf> {
    path.components().rev().map(|part| PathBuf::from(part.as_os_str())).collect()
}

/// Returns the directory that contains `path`. For a file in `/`, returns the file itself, because a rule for
/// `/` would allow everything.
fn directory_of(path: &Path) -> PathBuf {
    match path.parent() {
        Some(directory) if directory.as_os_str().is_empty() => ".".into(),
        Some(directory) if directory.canonicalize().is_ok_and(|directory| directory.parent().is_some()) => {
            directory.into()
        }
        _ => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::symlink;

    use super::*;

    fn create_file(directory: &Path, name: &str) -> PathBuf {
        let path = directory.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, name).unwrap();
        path
    }

    #[test]
    fn file_access_includes_directories_of_link_targets() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let relative = |name: &str| {
            let found = directories_of_file(&root.join(name));
            let inside = found.iter().map(|directory| directory.strip_prefix(&root).unwrap());
            inside.map(|directory| directory.to_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        create_file(&root, "plain/tls.crt");
        // The empty path is the parent directory of `plain`.
        assert_eq!(relative("plain/tls.crt"), ["", "plain"]);
        assert_eq!(relative("plain/not-yet.crt"), ["", "plain"]);
        // The layout of a secret that Kubernetes has mounted.
        create_file(&root, "secret/..1/tls.crt");
        symlink("..1", root.join("secret/..data")).unwrap();
        symlink("..data/tls.crt", root.join("secret/tls.crt")).unwrap();
        assert_eq!(relative("secret/tls.crt"), ["", "secret", "secret/..data"]);
        // The layout of certbot's certificates.
        create_file(&root, "archive/a/cert1.pem");
        fs::create_dir_all(root.join("live/a")).unwrap();
        symlink("../../archive/a/cert1.pem", root.join("live/a/cert.pem")).unwrap();
        let expected = ["archive", "live", "live/a", "live/a/../../archive/a"];
        assert_eq!(relative("live/a/cert.pem"), expected);
        // A directory per release, and a link to the newest.
        create_file(&root, "releases/1/tls.crt");
        symlink(root.join("releases/1"), root.join("current")).unwrap();
        assert_eq!(relative("current/tls.crt"), ["", "current", "releases"]);
        // A link to itself.
        symlink("loop", root.join("loop")).unwrap();
        assert!(!relative("loop").is_empty());
    }

    #[test]
    fn file_access_includes_resolver_directory_that_appears_later() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        create_file(&root, "a/etc/hosts");
        create_file(&root, "run/systemd/other");
        let link = root.join("a/etc/resolv.conf");
        symlink("../../run/systemd/resolve/stub-resolv.conf", &link).unwrap();
        let found = directories_of_resolver_file(&link);
        assert_eq!(found, ["a", "a/etc", "run/systemd"].map(|name| root.join(name)).into());
        let link = root.join("a/etc/elsewhere");
        symlink("/no-such-directory/resolv.conf", &link).unwrap();
        assert!(!directories_of_resolver_file(&link).contains(Path::new("/")));
    }

    #[test]
    fn file_access_includes_parent_directory_unless_shared() {
        for directory in ["/", "/usr", "/usr/lib", "/var/lib"] {
            assert_eq!(private_parent(Path::new(directory)), None, "{directory}");
        }
        let own = tempfile::tempdir().unwrap();
        let root = own.path().canonicalize().unwrap();
        create_file(&root, "etcd/ssl/tls.crt");
        assert_eq!(private_parent(&root.join("etcd/ssl")), Some(root.join("etcd")));
    }

    #[test]
    fn file_access_never_includes_the_root_directory() {
        assert_eq!(directory_of(Path::new("/tls.crt")), Path::new("/tls.crt"));
        assert_eq!(directory_of(Path::new("tls.crt")), Path::new("."));
        assert_eq!(
            directory_of(Path::new("/proc/self/../../tls.crt")),
            Path::new("/proc/self/../../tls.crt")
        );
    }

    /// Landlock restricts threads, so the test needs no process of its own.
    #[test]
    fn file_access_is_limited_to_allowed_paths() {
        let dir = tempfile::tempdir().unwrap();
        let [data, certs, other, sockets] = ["data", "certs", "other", "sockets"].map(|name| {
            create_file(dir.path(), &format!("{name}/file"));
            dir.path().join(name)
        });
        let paths = AllowedPaths {
            create: BTreeSet::new(),
            write: [data.clone()].into(),
            read: [certs.clone(), dir.path().join("missing")].into(),
            remove: [sockets.clone()].into(),
            system: SYSTEM_PATHS.iter().chain(&KERNEL_STATISTICS).map(PathBuf::from).collect(),
        };
        let thread = std::thread::spawn(move || match paths.confine(None).unwrap() {
            Confined::NotAtAll => eprintln!("this kernel has no Landlock"),
            _ => std::thread::spawn(move || check(&data, &certs, &other, &sockets)).join().unwrap(),
        });
        thread.join().unwrap();
    }

    #[track_caller]
    fn denied(result: io::Result<()>) {
        let error = result.expect_err("it is allowed").kind();
        // If nothing may be created in the target directory, a rename fails as if it were on another disk.
        assert_matches!(error, io::ErrorKind::PermissionDenied | io::ErrorKind::CrossesDevices, "{error}");
    }

    fn check(data: &Path, certs: &Path, other: &Path, sockets: &Path) {
        let read = |file: PathBuf| fs::read(file).map(|_| ());
        fs::create_dir(data.join("a")).unwrap();
        fs::write(data.join("a/file"), "1").unwrap();
        fs::rename(data.join("a/file"), data.join("b")).unwrap();
        fs::remove_dir(data.join("a")).unwrap();
        read(data.join("b")).unwrap();
        denied(std::os::unix::fs::symlink("/", data.join("link")));
        denied(fs::rename(data.join("b"), other.join("b")));

        read(certs.join("file")).unwrap();
        fs::read_dir(certs).unwrap();
        denied(fs::write(certs.join("file"), ""));
        denied(fs::remove_file(certs.join("file")));

        fs::remove_file(sockets.join("file")).unwrap();
        denied(fs::write(sockets.join("file"), ""));

        denied(read(other.join("file")));
        assert_eq!(permission_hint(&other.join("file")), CONFINEMENT_HINT);
        // Not even root may read this file.
        assert_eq!(permission_hint(Path::new("/proc/sys/vm/drop_caches")), OWNER_HINT);
        denied(fs::write(other.join("new"), ""));
        denied(fs::create_dir(other.join("a")));
        denied(fs::remove_file(other.join("file")));
        denied(fs::read_dir("/").map(|_| ()));
        denied(std::process::Command::new("/bin/true").status().map(|_| ()));

        read("/etc/hosts".into()).unwrap();
        read("/proc/self/stat".into()).unwrap();
    }
}
