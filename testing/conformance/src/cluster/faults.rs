//! A cluster of three members under load, with one fault after the other.
//!
//! Clients have to make progress while a fault affects only a minority. After each fault, the cluster
//! has to be complete again. In the end, the load is checked (see [`crate::load`]), and all members
//! must have the same hash.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use testkit::command::etcdctl;
use testkit::tools::Tools;
use testkit::{Cluster, Network, eventually};

use crate::cluster::kept_data::KeptData;
use crate::load::{Load, Report};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Kills a follower with SIGKILL, and starts it again.
    KillFollower,
    /// Kills the leader with SIGKILL, and starts it again.
    KillLeader,
    /// Kills all followers until a write has timed out in the leader's log. It is committed when they are
    /// back.
    LoseQuorum,
    /// Stops the leader with SIGTERM, and starts it again.
    RestartLeader,
    /// Freezes a follower for a while.
    FreezeFollower,
    /// Freezes the leader for a while. When it continues, it still believes that it leads.
    FreezeLeader,
    /// Disconnects a follower from the other members.
    IsolateFollower,
    /// Disconnects the leader from the other members, but not from clients.
    IsolateLeader,
    /// Disconnects a follower from members and clients.
    UnplugFollower,
    /// Disconnects the leader from members and clients.
    UnplugLeader,
    /// A follower can receive, but not send.
    MuteFollower,
    /// A follower can send, but not receive. It must not disturb the others.
    DeafFollower,
    /// The leader can receive, but not send.
    MuteLeader,
    /// The leader can send, but not receive. It has to notice this itself.
    DeafLeader,
    /// Delays everything that a follower sends and receives.
    SlowFollower,
    /// Transfers leadership to each member.
    MoveLeader,
    /// Stops a follower for so long that the others no longer have the entries it needs. It has to receive a
    /// snapshot.
    Snapshot,
    /// Removes a member with its data, and adds it again.
    Replace,
    /// Adds a learner, promotes it, and removes another member.
    Learner,
    /// Deletes the data of each member in turn. Ours get themselves replaced, others by `etcdctl member
    /// replace`.
    LostDisks,
}

pub const ALL_FAULTS: [Fault; 20] = [
    Fault::KillFollower,
    Fault::KillLeader,
    Fault::LoseQuorum,
    Fault::RestartLeader,
    Fault::FreezeFollower,
    Fault::FreezeLeader,
    Fault::IsolateFollower,
    Fault::IsolateLeader,
    Fault::UnplugFollower,
    Fault::UnplugLeader,
    Fault::MuteFollower,
    Fault::DeafFollower,
    Fault::MuteLeader,
    Fault::DeafLeader,
    Fault::SlowFollower,
    Fault::MoveLeader,
    Fault::Snapshot,
    Fault::Replace,
    Fault::Learner,
    Fault::LostDisks,
];

/// One fault of each kind.
pub const SOME_FAULTS: [Fault; 5] = [
    Fault::KillLeader,
    Fault::FreezeFollower,
    Fault::IsolateLeader,
    Fault::DeafFollower,
    Fault::RestartLeader,
];

/// The kind of network between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkKind {
    /// See [`testkit::network::relays`].
    Relays,
    /// See [`testkit::network::namespaces`].
    Namespaces,
}

impl NetworkKind {
    /// Whether the network supports a fault.
    pub fn allow(self, fault: Fault) -> bool {
        match fault {
            Fault::UnplugFollower | Fault::UnplugLeader => self == NetworkKind::Namespaces,
            Fault::SlowFollower => self == NetworkKind::Relays,
            _ => true,
        }
    }
}

/// The number of entries between two snapshots, and of those that the log keeps before a snapshot. Both are
/// small, so that a member needs a snapshot after a short time.
const SNAPSHOT_COUNT: u64 = 200;
const CATCH_UP_ENTRIES: u64 = 50;

/// After this number of writes, a stopped member needs a snapshot.
const WRITES_UNTIL_SNAPSHOT: usize = 2 * (SNAPSHOT_COUNT + CATCH_UP_ENTRIES) as usize;

/// How often to stop a member until it needs a snapshot. An etcd leader keeps its log for half a minute after
/// it has sent a snapshot, and each attempt takes some seconds.
const STOPS_MAX: usize = 20;

/// Writes that clients have to complete during a fault.
const WRITES_DURING_FAULT: usize = 50;

/// Writes that clients have to complete after a fault.
const WRITES_AFTER_FAULT: usize = 20;

/// Flags for all members. Both servers have them.
pub fn flags() -> Vec<String> {
    vec![
        format!("--snapshot-count={SNAPSHOT_COUNT}"),
        format!("--experimental-snapshot-catchup-entries={CATCH_UP_ENTRIES}"),
        // All clients log in at once after a restart. At the default cost, a busy machine would need longer
        // for their passwords than `etcdctl` waits.
        "--bcrypt-cost=4".to_owned(),
    ]
}

#[derive(Clone, Copy, Debug)]
pub struct Members {
    /// The number of members that are Keelson's. The others are etcd's.
    pub ours: usize,
    /// Whether authentication is enabled.
    pub has_auth: bool,
}

/// Starts a cluster with a load, and injects `faults`.
pub async fn run(
    tools: &Tools,
    network: Network,
    members: Members,
    faults: &[Fault],
    seed: u64,
) -> Result<Report, String> {
    let binaries = tools.member_binaries(members.ours);
    let cluster = Cluster::start_in(network, &binaries, &flags()).await?;
    cluster.leader().await?;
    let kept_data = if members.has_auth { Some(KeptData::create(tools, &cluster).await?) } else { None };
    let load = Load::start(&cluster.addresses(), seed);
    let mut run = Run {
        tools,
        binaries: binaries.map(Path::to_owned).to_vec(),
        cluster,
        kept_data,
        load,
        random: StdRng::seed_from_u64(seed),
    };
    for (number, fault) in faults.iter().enumerate() {
        let passed = run.inject(*fault).await;
        passed.map_err(|error| format!("seed {seed}, the last of {:?}: {error}", &faults[..=number]))?;
    }
    let Run { cluster, load, .. } = run;
    let report = load.finish().await?;
    cluster.wait_for_equal_hashes().await?;
    Ok(report)
}

/// All faults that the network supports, once per round, in random order.
pub fn shuffled(network: NetworkKind, rounds: usize, seed: u64) -> Vec<Fault> {
    let mut random = StdRng::seed_from_u64(seed);
    let rounds = (0..rounds).flat_map(|_| {
        let mut round = ALL_FAULTS;
        round.shuffle(&mut random);
        round
    });
    rounds.filter(|fault| network.allow(*fault)).collect()
}

struct Run<'a> {
    tools: &'a Tools,
    /// The binary of each member, including removed ones.
    binaries: Vec<PathBuf>,
    cluster: Cluster,
    /// Data that has to survive all faults.
    kept_data: Option<KeptData>,
    load: Load,
    random: StdRng,
}

impl Run<'_> {
    async fn inject(&mut self, fault: Fault) -> Result<(), String> {
        let leader = self.cluster.leader().await?;
        let follower = self.random_follower(leader)?;
        match fault {
            Fault::KillFollower => self.kill(follower).await?,
            Fault::KillLeader => self.kill(leader).await?,
            Fault::LoseQuorum => {
                let followers = self.others(leader);
                followers.iter().for_each(|number| self.cluster[*number].kill());
                self.load.wait_for_timeout().await?;
                // One after the other, so that only the member with the longest log can be elected.
                for number in followers {
                    self.cluster[number].launch().await?;
                }
            }
            Fault::RestartLeader => {
                self.cluster[leader].stop().await?;
                self.check_progress(leader).await?;
                self.cluster[leader].launch().await?;
            }
            Fault::FreezeFollower => self.freeze(follower).await?,
            Fault::FreezeLeader => self.freeze(leader).await?,
            Fault::IsolateFollower => self.cut(follower, true, true).await?,
            Fault::IsolateLeader => self.cut(leader, true, true).await?,
            Fault::UnplugFollower => self.unplug(follower).await?,
            Fault::UnplugLeader => self.unplug(leader).await?,
            Fault::MuteFollower => self.cut(follower, true, false).await?,
            Fault::DeafFollower => self.cut(follower, false, true).await?,
            Fault::MuteLeader => self.cut(leader, true, false).await?,
            Fault::DeafLeader => self.cut(leader, false, true).await?,
            Fault::SlowFollower => {
                let delay = Duration::from_millis(self.random.random_range(1..50));
                for other in self.others(follower) {
                    self.cluster.delay(follower, other, delay)?;
                    self.cluster.delay(other, follower, delay)?;
                }
                self.load.wait_for_writes(WRITES_DURING_FAULT).await?;
                self.cluster.heal()?;
            }
            Fault::MoveLeader => {
                for number in self.cluster.running() {
                    self.cluster.move_leader(number).await?;
                    self.load.wait_for_writes(WRITES_AFTER_FAULT).await?;
                }
            }
            Fault::Snapshot => self.snapshot(follower).await?,
            Fault::Replace => {
                let mut numbers = vec![leader, follower];
                numbers.retain(|number| !self.is_last_etcd_member(*number));
                let number = *numbers.choose(&mut self.random).unwrap_or(&leader);
                self.cluster.replace_member(number).await?;
            }
            Fault::Learner => self.learner(leader, follower).await?,
            Fault::LostDisks => {
                for number in self.cluster.running() {
                    if !self.is_last_etcd_member(number) {
                        self.lose_disk(number).await?;
                    }
                }
            }
        }
        self.load.wait_for_writes(WRITES_AFTER_FAULT).await?;
        self.cluster.wait_for_equal_hashes_under_load().await?;
        match &mut self.kept_data {
            Some(kept_data) => kept_data.check(self.tools, &self.cluster, follower).await,
            None => Ok(()),
        }
    }

    fn random_follower(&mut self, leader: usize) -> Result<usize, String> {
        let others = self.others(leader);
        others.choose(&mut self.random).copied().ok_or_else(|| "nobody follows".into())
    }

    /// Whether this is the last etcd member. Without one, the cluster version rises, and etcd members can no
    /// longer join.
    fn is_last_etcd_member(&self, number: usize) -> bool {
        let mut real = self.cluster.running();
        real.retain(|member| self.binaries[*member] == self.tools.reference);
        real == [number]
    }

    fn others(&self, number: usize) -> Vec<usize> {
        let running = self.cluster.running().into_iter();
        running.filter(|other| *other != number).collect()
    }

    /// Waits until the members except `without` have a leader, and clients make progress.
    async fn check_progress(&self, without: usize) -> Result<(), String> {
        self.cluster.leader_of(&self.others(without)).await?;
        self.load.wait_for_writes(WRITES_DURING_FAULT).await
    }

    async fn kill(&mut self, number: usize) -> Result<(), String> {
        self.cluster[number].kill();
        self.check_progress(number).await?;
        self.cluster[number].launch().await
    }

    async fn freeze(&mut self, number: usize) -> Result<(), String> {
        self.cluster[number].freeze()?;
        self.check_progress(number).await?;
        self.cluster[number].thaw()
    }

    /// Cuts what a member sends, what it receives, or both.
    async fn cut(&mut self, number: usize, sent: bool, got: bool) -> Result<(), String> {
        for other in self.others(number) {
            if sent {
                self.cluster.cut(number, other)?;
            }
            if got {
                self.cluster.cut(other, number)?;
            }
        }
        self.check_progress(number).await?;
        self.cluster.heal()
    }

    async fn unplug(&mut self, number: usize) -> Result<(), String> {
        self.cluster.unplug(number)?;
        self.check_progress(number).await?;
        self.cluster.heal()
    }

    /// Stops a member until it needs a snapshot. This may take several attempts, because an etcd leader keeps
    /// its log after it has sent one.
    async fn snapshot(&mut self, number: usize) -> Result<(), String> {
        for _ in 0..STOPS_MAX {
            self.cluster[number].kill();
            self.load.wait_for_writes(WRITES_UNTIL_SNAPSHOT).await?;
            self.cluster[number].launch().await?;
            self.cluster.wait_for_equal_hashes_under_load().await?;
            if self.cluster[number].snapshots_received().await? > 0 {
                return Ok(());
            }
        }
        Err(format!("away {STOPS_MAX} times, and no snapshot is received"))
    }

    /// Deletes the data of a member, and checks that a new member with another ID takes its place.
    async fn lose_disk(&mut self, number: usize) -> Result<(), String> {
        let lost_id = self.cluster[number].id();
        self.cluster[number].wipe()?;
        self.check_progress(number).await?;
        if self.binaries[number] == self.tools.ours {
            self.cluster[number].enable_immediate_replacement();

            // Earlier faults may have removed every other member that its flags list.
            let listed = self.cluster[number].member.initial_cluster.clone();
            let is_listed = |other: &usize| listed.contains(&self.cluster[*other].peer_url());
            if self.others(number).iter().any(is_listed) {
                self.cluster[number].launch().await?;
            } else {
                self.cluster.launch_joined(number).await?;
            }
        } else {
            self.replace_by_command(number).await?
        }
        let voters = eventually("all members vote", async || {
            let mut members = self.cluster.member_list().await?;
            members.retain(|member| !member.is_learner);
            if members.len() == self.cluster.running().len() {
                Ok(members)
            } else {
                Err(format!("the voters are {members:?}"))
            }
        });
        let ids: Vec<u64> = voters.await?.iter().map(|member| member.id).collect();
        if ids.contains(&self.cluster[number].id()) && !ids.contains(&lost_id) {
            self.load.wait_for_writes(WRITES_AFTER_FAULT).await
        } else {
            Err(format!("{lost_id:x} lost its data, and the voters are {ids:x?}"))
        }
    }

    /// Has a member replaced by `etcdctl member replace`, and starts it when the command says so.
    async fn replace_by_command(&mut self, number: usize) -> Result<(), String> {
        let other = self.others(number)[0];
        let endpoint = self.cluster[other].address();
        let (tools, name) = (self.tools.with_our_tools(), self.cluster[number].name().to_owned());
        // The command cannot be repeated halfway, so its calls must outlast the pauses of a busy machine.
        let mut replace = tokio::spawn(async move {
            let words = ["--dial-timeout=3m", "--command-timeout=3m", "member", "replace", &name];
            etcdctl(&tools, endpoint, &words).await
        });
        let added = eventually("a learner is added", async || {
            let members = self.cluster.member_list().await?;
            if members.iter().any(|member| member.is_learner) {
                Ok(())
            } else {
                Err(format!("the members are {members:?}"))
            }
        });
        tokio::select! {
            added = added => added?,
            ended = &mut replace => return Err(format!("the command has ended without a learner: {ended:?}")),
        }
        self.cluster.launch_joined(number).await?;
        replace.await.map_err(|error| error.to_string())?.map(drop)
    }

    /// Adds a learner, promotes it, and removes a member with the same binary.
    async fn learner(&mut self, leader: usize, follower: usize) -> Result<(), String> {
        let old = *[leader, follower].choose(&mut self.random).unwrap_or(&leader);
        let binary = self.binaries[old].clone();
        let new = self.cluster.add_learner(&binary).await?;
        self.binaries.push(binary);
        self.load.wait_for_writes(WRITES_DURING_FAULT).await?;
        self.cluster.promote(new).await?;
        self.load.add_member(self.cluster[new].address());
        self.load.remove_member(self.cluster[old].address());
        self.load.wait_for_writes(WRITES_DURING_FAULT).await?;
        self.cluster.remove_member(old).await
    }
}
