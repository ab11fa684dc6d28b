//! Finds the server or proxy of this container in `/proc`.
//!
//! The server is process 1 or, if an init program or a script started it, the only server in the health
//! check's cgroup. Outside a container, services run in different cgroups from the user's shell, so an
//! unrelated server is not picked by mistake.

use std::fs;
use std::path::{Path, PathBuf};

use crate::proxies;

pub struct Process {
    /// The command line, which begins with the binary.
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    pub directory: PathBuf,
}

/// Finds the server or proxy to check. `own_env` is the environment of the health check itself.
pub fn find_server(proc: &Path, own_env: &[(String, String)]) -> Option<Process> {
    if let Some(first) = read_server(&proc.join("1"), own_env) {
        return Some(first);
    }
    let own_group = fs::read(proc.join("self/cgroup")).ok()?;
    let neighbours = fs::read_dir(proc)
        .ok()?
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| fs::read(path.join("cgroup")).is_ok_and(|group| group == own_group));
    let mut servers = neighbours.filter_map(|path| read_server(&path, own_env));
    let only = servers.next().filter(|_| servers.next().is_none())?;
    // If the health check's own variables name different listeners or a different configuration file, the
    // user wants to check another server.
    let is_meant = own_env
        .iter()
        .filter(|(name, _)| name.starts_with("ETCD_LISTEN_") || name == "ETCD_CONFIG_FILE")
        .all(|variable| only.env.contains(variable));
    is_meant.then_some(only)
}

/// Whether the container's command is a tool such as `etcdctl make-mirror`, which has no port to check.
pub fn runs_only_a_tool(proc: &Path) -> bool {
    let args = read_words(&proc.join("1/cmdline")).unwrap_or_default();
    let mut names = args.iter().filter_map(|word| word.rsplit('/').next());
    // With Docker's `--init`, the command follows `docker-init --`.
    let program = names.find(|name| !["docker-init", "--"].contains(name));
    matches!(program, Some("etcdctl" | "etcdutl"))
}

/// Reads the process whose `/proc` directory is `path`. Returns `None` unless the process is an etcd server
/// or proxy.
fn read_server(path: &Path, own_env: &[(String, String)]) -> Option<Process> {
    let args = read_words(&path.join("cmdline"))?;
    let is_etcd = args.first()?.rsplit('/').next() == Some("etcd");
    let is_server = args.get(1).is_none_or(|word| word.starts_with('-') && word != server::PROBE_COMMAND);
    if !is_etcd || !(is_server || proxies::are_requested(&args)) {
        return None;
    }
    // The environment of another user's process can't be read. Fall back to the health check's environment,
    // since a container gives both processes the same variables.
    let env = match read_words(&path.join("environ")) {
        Some(words) => words
            .iter()
            .filter_map(|word| word.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        None => own_env.to_vec(),
    };
    Some(Process { args, env, directory: path.join("cwd") })
}

fn read_words(path: &Path) -> Option<Vec<String>> {
    let bytes = fs::read(path).ok()?;
    Some(String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The command line that is found among processes with an ID, a cgroup and a command line.
    fn found(processes: &[(&str, &str, &str)], own_env: &[(String, String)]) -> Option<String> {
        let proc = tempfile::tempdir().unwrap();
        for (id, group, line) in [("self", "here", "etcd healthcheck")].iter().chain(processes) {
            let path = proc.path().join(id);
            fs::create_dir(&path).unwrap();
            fs::write(path.join("cgroup"), group).unwrap();
            fs::write(path.join("cmdline"), line.replace(' ', "\0") + "\0").unwrap();
            fs::write(path.join("environ"), "ETCD_LISTEN_CLIENT_URLS=http://a:1\0").unwrap();
        }
        let server = find_server(proc.path(), own_env)?;
        assert_eq!(server.env, listening_at("http://a:1"));
        Some(server.args.join(" "))
    }

    fn listening_at(url: &str) -> [(String, String); 1] {
        [("ETCD_LISTEN_CLIENT_URLS".to_owned(), url.to_owned())]
    }

    #[test]
    fn healthcheck_finds_the_server_of_its_container() {
        let init = ("1", "here", "/sbin/docker-init -- etcd");
        for line in ["etcd", "/usr/local/bin/etcd --name=a", "etcd gateway start"] {
            assert_eq!(found(&[("1", "other", line)], &[]).as_deref(), Some(line));
            assert_eq!(found(&[init, ("7", "here", line)], &[]).as_deref(), Some(line));
        }
    }

    #[test]
    fn healthcheck_recognizes_a_container_that_runs_a_tool() {
        let proc = tempfile::tempdir().unwrap();
        fs::create_dir(proc.path().join("1")).unwrap();
        for (line, is_tool) in [
            ("/usr/local/bin/etcdctl watch key", true),
            ("/sbin/docker-init -- etcdutl defrag", true),
            ("/sbin/docker-init -- etcd", false),
            ("sh start.sh etcdctl", false),
        ] {
            fs::write(proc.path().join("1/cmdline"), line.replace(' ', "\0")).unwrap();
            assert_eq!(runs_only_a_tool(proc.path()), is_tool, "{line}");
        }
    }

    #[test]
    fn healthcheck_takes_no_other_server_for_its_own() {
        let server = ("7", "here", "etcd");
        assert_eq!(found(&[("7", "other", "etcd")], &[]), None);
        assert_eq!(found(&[server, ("8", "here", "etcd")], &[]), None);
        assert_eq!(found(&[server], &listening_at("http://b:1")), None);
        assert!(found(&[server], &listening_at("http://a:1")).is_some());
    }
}
