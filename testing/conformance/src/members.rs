//! The members of a cluster as plain servers, for trials that change their flags or their files.

use std::path::Path;

use testkit::eventually;
use testkit::ports::Ports;
use testkit::server::{MemberConfig, Server};
use testkit::tools::Tools;

use crate::command::{etcdctl, run};

/// The last of three members.
pub const LAST: usize = 2;

/// Members without relays between them.
pub struct Members(pub Vec<Server>);

impl Members {
    pub async fn start<const N: usize>(binaries: [&Path; N]) -> Result<Self, String> {
        Self::start_with_flags(binaries, &[]).await
    }

    pub async fn start_with_flags<const N: usize>(
        binaries: [&Path; N],
        flags: &[String],
    ) -> Result<Self, String> {
        let mut members = Self::new(binaries, flags)?;
        members.launch().await?;
        Ok(members)
    }

    /// The bootstrap members of a cluster, which are not started yet.
    pub fn new<const N: usize>(binaries: [&Path; N], flags: &[String]) -> Result<Self, String> {
        let ports = binaries.map(|_| Ports::free());
        let named = ports.iter().enumerate();
        let all: Vec<String> =
            named.map(|(number, ports)| format!("m{}={}", number + 1, ports.peer_url())).collect();
        let mut members = Self(Vec::new());
        for (number, (binary, ports)) in binaries.into_iter().zip(ports).enumerate() {
            let member = MemberConfig {
                initial_cluster: all.join(","),
                ..MemberConfig::discovered(&format!("m{}", number + 1), ports)
            };
            members.0.push(Server::new(binary, flags, ports, member)?);
        }
        Ok(members)
    }

    /// Grows a cluster of three as kubeadm does: each member's flags list only itself and those before it.
    pub async fn grow(tools: &Tools, binary: &Path, flags: &[String]) -> Result<Self, String> {
        let (mut members, mut listed) = (Members(Vec::new()), Vec::new());
        for number in 0..=LAST {
            let (name, ports) = (format!("m{}", number + 1), Ports::free());
            listed.push(format!("{name}={}", ports.peer_url()));
            let member = MemberConfig {
                initial_cluster: listed.join(","),
                joins: number > 0,
                ..MemberConfig::discovered(&name, ports)
            };
            if number > 0 {
                let urls = format!("--peer-urls={}", ports.peer_url());
                let add = async || members.etcdctl(tools, 0, &["member", "add", &name, &urls]).await;
                eventually("a member is added", add).await?;
            }
            members.0.push(Server::new(binary, flags, ports, member)?);
            members.0[number].launch().await?;
        }
        Ok(members)
    }

    /// Starts all members, and waits until they are ready.
    pub async fn launch(&mut self) -> Result<(), String> {
        self.0.iter_mut().try_for_each(Server::spawn)?;
        for server in &mut self.0 {
            server.ready().await?;
        }
        Ok(())
    }

    pub fn initial_cluster(&self) -> String {
        let all = self.0.iter();
        let all = all.map(|server| format!("{}={}", server.name(), server.peer_url()));
        all.collect::<Vec<_>>().join(",")
    }

    /// Changes the flags of a member for its next start, so that it joins an existing cluster.
    pub fn join_existing_as(&mut self, number: usize) {
        let member = MemberConfig {
            initial_cluster: self.initial_cluster(),
            joins: true,
            ..MemberConfig::discovered(self.0[number].name(), self.0[number].ports)
        };
        self.0[number].set_member(member);
    }

    pub async fn etcdctl(&self, tools: &Tools, number: usize, words: &[&str]) -> Result<String, String> {
        etcdctl(tools, self.0[number].address(), words).await
    }

    pub fn restore(&self, tools: &Tools, number: usize, backup: &str, more: &[&str]) -> Result<(), String> {
        let server = &self.0[number];
        let flags = [
            format!("--data-dir={}", server.data_dir().display()),
            format!("--name={}", server.name()),
            format!("--initial-cluster={}", self.initial_cluster()),
            format!("--initial-advertise-peer-urls={}", server.peer_url()),
        ];
        let mut words = vec!["snapshot", "restore", backup];
        words.extend(flags.iter().map(String::as_str));
        words.extend(more);
        run(&tools.etcdutl, &words).map(drop)
    }

    /// The ID that the cluster has for a member.
    pub async fn id_of(&self, tools: &Tools, number: usize) -> Result<String, String> {
        let url = self.0[number].peer_url();
        let list = self.etcdctl(tools, 0, &["member", "list"]).await?;
        let line = list.lines().find(|line| line.contains(&url));
        let id = line.and_then(|line| line.split(", ").next());
        id.map(str::to_owned).ok_or(format!("no {url} in {list}"))
    }

    /// Removes the last member, and adds it again without data.
    pub async fn replace_last(&mut self, tools: &Tools) -> Result<(), String> {
        let (name, url) = (self.0[LAST].name().to_owned(), self.0[LAST].peer_url());
        let id = self.id_of(tools, LAST).await?;
        // Until a new connection is some seconds old, the cluster refuses to remove members.
        eventually("the last member is removed", async || {
            self.etcdctl(tools, 0, &["member", "remove", &id]).await
        })
        .await?;
        let urls = format!("--peer-urls={url}");
        eventually("the last member is added again", async || {
            self.etcdctl(tools, 0, &["member", "add", &name, &urls]).await
        })
        .await?;
        if self.0[LAST].data_dir().exists() {
            self.0[LAST].remove_data()?;
        }
        self.join_existing_as(LAST);
        self.0[LAST].launch().await
    }
}

/// The server binaries of three members. The last `ours` of them are Keelson's.
pub fn binaries(tools: &Tools, ours: usize) -> [&Path; 3] {
    let mut binaries = tools.member_binaries(ours);
    binaries.reverse();
    binaries
}

/// Fails unless a member has exactly these keys and values, as `etcdctl get` prints them.
pub async fn has_keys(tools: &Tools, members: &Members, number: usize, expected: &str) -> Result<(), String> {
    match members.etcdctl(tools, number, &["get", "", "--prefix"]).await? {
        keys if keys == expected => Ok(()),
        keys => Err(format!("member {number} has {keys:?}")),
    }
}

/// Kills a member, and removes its data.
pub fn wipe(server: &mut Server) -> Result<(), String> {
    server.kill();
    server.remove_data()
}
