//! A cluster behind relays whose members have a TLS secret, and accept peers with and without TLS.

use std::net::SocketAddr;
use std::process::Command;

use conformance::trial::{TrialResult, relayed_network};
use serde_json::Value;
use testkit::tools::Tools;
use testkit::{Cluster, Server, eventually};
use tls::SECRET_VARIABLE;

/// Members have the first one unless a trial gives them another.
pub(super) const SECRETS: [&str; 3] = [
    "6f1c0e5b9a7d43c2b8e0f4a19d3c7b52",
    "d94b27e80c6f41a5937be1d0286ac4f3",
    "3a85f0c7e1b94d26a0c58e7f12d6b349",
];
/// The exit status of a refusal.
pub(super) const REFUSED: i32 = 10;
pub(super) const WAIT: &str = "--wait=2m";

/// Member number N has the name `mN`.
pub(super) struct Members<'a> {
    tools: &'a Tools,
    pub servers: Cluster,
}

#[derive(Debug)]
pub(super) struct Output {
    pub status: Option<i32>,
    /// Standard output, and then standard error.
    pub text: String,
}

/// Runs Keelson's etcdctl on another thread, so that the relays continue on this one.
pub(super) async fn run(tools: &Tools, endpoint: SocketAddr, arguments: &[&str]) -> Result<Output, String> {
    run_at(tools, &endpoint.to_string(), arguments).await
}

pub(super) async fn run_at(tools: &Tools, endpoints: &str, arguments: &[&str]) -> Result<Output, String> {
    let mut command = Command::new(tools.with_our_tools().etcdctl);
    command.arg(format!("--endpoints={endpoints}")).args(arguments);
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    let output = output.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Ok(Output { status: output.status.code(), text })
}

/// Makes a member accept peers with and without TLS, and names it after its number.
fn prepare(server: &mut Server, number: usize) {
    server.member.name = format!("m{number}");
    server.set_variable(SECRET_VARIABLE, SECRETS[0]);
    server.add_flag(format!("--listen-peer-urls=http://{0},https://{0}", server.ports.at(server.ports.peer)));
}

impl<'a> Members<'a> {
    /// Returns voters that have not started yet, and whose listed URLs have `scheme`.
    pub(super) fn new(tools: &'a Tools, count: usize, scheme: &str, flags: &[&str]) -> TrialResult<Self> {
        let network = relayed_network()?;
        let mut servers = Cluster::new_in(network, &vec![tools.ours.as_path(); count], flags)?;
        for (number, server) in servers.iter_mut().enumerate() {
            prepare(server, number);
            if scheme == "https" {
                server.use_tls_for_peers();
            }
        }
        servers.update_initial_cluster();
        Ok(Members { tools, servers })
    }

    pub(super) fn set_secrets(&mut self, number: usize, secrets: &str) {
        self.servers[number].set_variable(SECRET_VARIABLE, secrets);
    }

    /// Makes a member that has not started yet run the real etcd, without TLS.
    pub(super) fn use_etcd(&mut self, number: usize) {
        let server = &mut self.servers[number];
        server.set_binary(&self.tools.reference);
        server.remove_flag("--listen-peer-urls");
    }

    /// Adds a learner with these further flags to a cluster whose listed URLs have `http`, and starts it.
    pub(super) async fn add_learner(&mut self, flags: &[&str]) -> TrialResult {
        let number = self.servers.push_new(&self.tools.ours)?;
        prepare(&mut self.servers[number], number);
        self.servers[number].add_flags(flags);
        Ok(self.servers.join(number, true).await?)
    }

    pub(super) async fn list_url(&self, number: usize, url: &str) -> TrialResult {
        self.repeat(&[0], &["member", "update", &format!("m{number}"), &format!("--peer-urls={url}")]).await
    }

    /// Changes all listed URLs to `https`. The members keep their open streams, which have no TLS.
    pub(super) async fn list_https(&mut self) -> TrialResult {
        for number in 0..self.servers.len() {
            self.servers[number].use_tls_for_peers();
            self.list_url(number, &self.servers[number].peer_url()).await?;
        }
        Ok(())
    }

    /// Repeats a command until it succeeds at one of these members.
    pub(super) async fn repeat(&self, numbers: &[usize], arguments: &[&str]) -> TrialResult {
        let attempt = async || {
            let mut errors = String::new();
            for &number in numbers {
                match self.run_on(number, arguments).await? {
                    Output { status: Some(0), .. } => return Ok(()),
                    Output { text, .. } => errors += &text,
                }
            }
            Err(errors)
        };
        Ok(eventually(&format!("{} succeeds at one of {numbers:?}", arguments.join(" ")), attempt).await?)
    }

    /// Runs etcdctl with the endpoint of one member.
    pub(super) async fn run_on(&self, number: usize, arguments: &[&str]) -> Result<Output, String> {
        run(self.tools, self.servers[number].address(), arguments).await
    }

    /// Runs etcdctl with the endpoints of all members.
    pub(super) async fn run(&self, arguments: &[&str]) -> Result<Output, String> {
        run_at(self.tools, &self.servers.endpoints().join(","), arguments).await
    }

    /// Returns the JSON of `member ok-to-stop`, after checking that the exit status agrees with it.
    pub(super) async fn verdict(&self, number: usize, flags: &[&str]) -> Result<Value, String> {
        let name = format!("m{number}");
        let output = self.run(&[&["member", "ok-to-stop", &name, "-w", "json"], flags].concat()).await?;
        let json = output.text.lines().next().unwrap_or_default();
        let Ok(verdict @ Value::Object(_)) = serde_json::from_str(json) else {
            assert_ne!(output.status, Some(0), "{output:?}");
            return Err(output.text);
        };
        assert_eq!(output.status, Some(if verdict["ok"] == true { 0 } else { REFUSED }), "{output:?}");
        Ok(verdict)
    }

    /// Waits until the obstacles to stopping a member have all these texts. There must be no yes before.
    pub(super) async fn wait_for_refusal(&self, number: usize, texts: &[&str]) -> TrialResult {
        let is_named = async || {
            let verdict = self.verdict(number, &[]).await?;
            assert_eq!(verdict["ok"], false, "{verdict}");
            let obstacles = verdict["obstacles"].to_string();
            if texts.iter().all(|text| obstacles.contains(text)) { Ok(()) } else { Err(obstacles) }
        };
        Ok(eventually("the refusal names the cause", is_named).await?)
    }

    pub(super) async fn wait_for_finding(&self, id: &str) -> TrialResult {
        let is_found = async || {
            let Output { text, .. } = self.run(&["doctor", "-w", "json"]).await?;
            if text.contains(&format!("\"{id}\"")) { Ok(()) } else { Err(text) }
        };
        Ok(eventually(&format!("doctor finds {id}"), is_found).await?)
    }
}
