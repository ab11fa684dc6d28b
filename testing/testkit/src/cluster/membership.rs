//! Adds, promotes and removes members. After a fault, a cluster may refuse such a change for a while, so
//! each change is repeated until it succeeds.

use std::cell::Cell;
use std::path::Path;

use proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
};

use super::Cluster;
use crate::server::{Call, Server};
use crate::tools::Tools;
use crate::{Flags, eventually, text};

impl Cluster {
    /// Grows a cluster of three as kubeadm does: each member's flags list only itself and those before it.
    pub async fn grow(binary: &Path, flags: impl Flags) -> Result<Self, String> {
        let mut cluster = Self::start(&[binary], flags).await?;
        cluster.add_voter(binary).await?;
        cluster.add_voter(binary).await?;
        Ok(cluster)
    }

    /// Adds a voter, starts it, and returns its number.
    pub async fn add_voter(&mut self, binary: &Path) -> Result<usize, String> {
        let number = self.push_new(binary)?;
        self.join(number, false).await?;
        Ok(number)
    }

    /// Adds a learner, starts it, and returns its number.
    pub async fn add_learner(&mut self, binary: &Path) -> Result<usize, String> {
        let number = self.push_new(binary)?;
        self.join(number, true).await?;
        Ok(number)
    }

    /// Removes a member with its data and adds it again, as an operator does after a disk failure.
    pub async fn replace_member(&mut self, number: usize) -> Result<(), String> {
        self[number].kill();
        if self[number].data_dir().exists() {
            self[number].remove_data()?;
        }
        self.remove_member(number).await?;
        self.join(number, false).await
    }

    /// Adds a server to the member list, and starts it. The server comes from [`Cluster::push_new`], or has
    /// been removed and has no data.
    pub async fn join(&mut self, number: usize, is_learner: bool) -> Result<(), String> {
        let peer_ur_ls = vec![self[number].peer_url()];
        let request = MemberAddRequest { peer_ur_ls, is_learner, ..Default::default() };
        let add =
            self.change("a member is added", "Peer URLs already exists", |at| at.member_add(request.clone()));
        // If there is no response, an earlier attempt succeeded, but its response was lost.
        let members = match add.await? {
            Some(response) => response.members,
            None => self.member_list().await?,
        };
        self.launch_as_one_of(number, &members).await
    }

    /// Starts a member that was added to the cluster by other means.
    pub async fn launch_joined(&mut self, number: usize) -> Result<(), String> {
        let members = self.member_list().await?;
        self.launch_as_one_of(number, &members).await
    }

    /// Starts a member that joins these members.
    async fn launch_as_one_of(&mut self, number: usize, members: &[Member]) -> Result<(), String> {
        let is_listed = |server: &&Server| members.iter().any(|it| it.peer_ur_ls == [server.peer_url()]);
        let entries = Vec::from_iter(self.iter().filter(is_listed).map(Server::initial_cluster_entry));
        self[number].member.initial_cluster = entries.join(",");
        self[number].member.joins = true;
        self[number].launch().await
    }

    /// Changes the flags of a member for its next start, so that it joins all servers as an existing cluster.
    pub fn join_existing_as(&mut self, number: usize) {
        self[number].member.initial_cluster = self.initial_cluster();
        self[number].member.joins = true;
    }

    /// Removes a member from the member list. If its process runs, this waits until it ends by itself. The
    /// server keeps its number.
    pub async fn remove_member(&mut self, number: usize) -> Result<(), String> {
        let request = MemberRemoveRequest { id: self[number].id() };
        let was_serving = self[number].is_serving();
        self[number].set_serving(false);
        self.change("a member is removed", "member not found", |at| at.member_remove(request)).await?;
        if was_serving {
            self[number].wait_for_exit().await?;
        }
        Ok(())
    }

    /// Promotes a learner, once it has caught up.
    pub async fn promote(&mut self, number: usize) -> Result<(), String> {
        let request = MemberPromoteRequest { id: self[number].id() };
        let done = "can only promote a learner";
        self.change("a learner is promoted", done, |at| at.member_promote(request)).await.map(drop)
    }

    /// Requests a membership change from one member after the other until it succeeds. Followers forward the
    /// request. `done` is part of the error that is returned if an earlier attempt has already succeeded;
    /// then this returns `None`.
    async fn change<R>(
        &self,
        what: &str,
        done: &str,
        call: impl Fn(&Server) -> Call<'_, R>,
    ) -> Result<Option<R>, String> {
        let running = self.running();
        let turn = Cell::new(0);
        eventually(what, async || {
            let number = running[turn.replace(turn.get() + 1) % running.len()];
            match call(&self[number]).await {
                Ok(response) => Ok(Some(response)),
                Err(status) if status.message().contains(done) => Ok(None),
                Err(status) => Err(status.to_string()),
            }
        })
        .await
    }

    /// The members as the leader lists them.
    pub async fn member_list(&self) -> Result<Vec<Member>, String> {
        eventually("the members are listed", async || {
            let leader = self.leader().await?;
            let list = self[leader].member_list(MemberListRequest { linearizable: true }).await;
            Ok(list.map_err(text)?.members)
        })
        .await
    }

    /// The ID that the first member lists for a member's peer URL, as `etcdctl` prints it.
    pub async fn id_of(&self, tools: &Tools, number: usize) -> Result<String, String> {
        let url = self[number].peer_url();
        let list = self[0].etcdctl(tools, &["member", "list"]).await?;
        let line = list.lines().find(|line| line.contains(&url));
        let id = line.and_then(|line| line.split(", ").next());
        id.map(str::to_owned).ok_or(format!("no {url} in {list}"))
    }
}
