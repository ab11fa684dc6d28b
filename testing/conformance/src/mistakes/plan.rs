//! Turns a seed into the steps of a sequence. Nothing here depends on what the members do.
//!
//! A mistake hits some members, its *victims*: they are stopped, something happens to their data or flags,
//! and they are started. Meanwhile other members may be down, or lack the latest writes.
//!
//! Members in Go can't tell lineages apart. So beside them, all mistakes hit the same minority, or a single
//! member, and a victim runs Keelson from its first mistake on. A cluster that is migrated as a whole has no
//! such limit.
//!
//! Some seeds have a single mistake of another kind: the operator resizes the cluster by editing flags, or
//! interrupts the first start of a member.

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::step::{Arrival, ClusterState, Member, Restore, Step};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The number of machines.
    pub size: usize,
    /// The number of machines that are added to the cluster. They come first, and the others were only given
    /// flags that list them.
    pub cluster_size: usize,
    /// The members that begin with Go's etcd.
    pub in_go: Vec<Member>,
    /// Whether members keep so few log entries that one that lags needs a snapshot.
    pub has_short_log: bool,
    /// Whether members have a JWT key and a Unix socket, which a confined process can't open again.
    pub has_outside_files: bool,
    pub steps: Vec<Step>,
    /// The number of the first step after those that build the cluster.
    pub first_mistake: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    Wipe,
    CopyToAnother,
    OldCopy,
    LateMount,
    WrongDirectory,
    Twin,
    PartialRestore,
    NewForExisting,
    ForceNewCluster,
    GoInBetween,
    DamagedLog,
    FoundAgain,
    RemovedReturn,
    FirstBootsEmpty,
    Rollout,
}

/// The mistakes that have more variants are listed twice.
const MISTAKES: [Mistake; 19] = [
    Mistake::Wipe,
    Mistake::Wipe,
    Mistake::CopyToAnother,
    Mistake::OldCopy,
    Mistake::LateMount,
    Mistake::LateMount,
    Mistake::WrongDirectory,
    Mistake::Twin,
    Mistake::PartialRestore,
    Mistake::PartialRestore,
    Mistake::NewForExisting,
    Mistake::ForceNewCluster,
    Mistake::GoInBetween,
    Mistake::DamagedLog,
    Mistake::FoundAgain,
    Mistake::FoundAgain,
    Mistake::RemovedReturn,
    Mistake::FirstBootsEmpty,
    Mistake::Rollout,
];

const SIZES: [usize; 8] = [1, 2, 3, 3, 3, 3, 4, 5];

/// The last of each run of so many seeds resizes the cluster by editing flags.
const RESIZE_PERIOD: u64 = 8;

/// The seeds with this remainder in each period interrupt a first start.
const INTERRUPTION_REMAINDER: u64 = 13;
const INTERRUPTION_PERIOD: u64 = 16;

impl Plan {
    /// `with_go` permits steps that need Go's etcd.
    pub(crate) fn new(seed: u64, with_go: bool) -> Self {
        let mut planner = Planner::new(seed, with_go);
        if seed % RESIZE_PERIOD == RESIZE_PERIOD - 1 && planner.all.len() > 1 {
            return planner.resize_by_flags();
        }
        if seed % INTERRUPTION_PERIOD == INTERRUPTION_REMAINDER && planner.all.len() > 2 {
            return planner.interrupt_first_start();
        }

        let in_go = planner.in_go.clone();
        let has_short_log = planner.random.random_bool(0.4);
        let has_outside_files = planner.random.random_bool(0.3);
        let is_migrated = !in_go.is_empty() && planner.exposed == planner.all && planner.all.len() > 1;
        let mut mistakes = Vec::new();
        if is_migrated && planner.all.len() > 2 && planner.random.random_bool(0.25) {
            planner.migrate_members_that_differ();
        } else {
            if is_migrated {
                planner.migrate_all();
            }
            for number in 0..planner.random.random_range(2..=3) {
                planner.add_mistake(number == 0);
            }
            mistakes = std::mem::take(&mut planner.steps);
            planner.set_up(&mistakes, &in_go);
        }
        Plan {
            size: planner.all.len(),
            cluster_size: planner.all.len(),
            in_go,
            has_short_log,
            has_outside_files,
            first_mistake: planner.steps.len(),
            steps: [planner.steps, mistakes].concat(),
        }
    }
}

struct Planner {
    random: StdRng,
    with_go: bool,
    all: Vec<Member>,
    /// The members that mistakes may hit.
    exposed: Vec<Member>,
    in_go: Vec<Member>,
    steps: Vec<Step>,
}

impl Planner {
    fn new(seed: u64, with_go: bool) -> Self {
        // The two kinds of sequences differ from the first step on.
        let mut random = StdRng::seed_from_u64(if with_go { !seed } else { seed });
        let size = SIZES[random.random_range(0..SIZES.len())];
        let all: Vec<_> = (0..size).map(Member).collect();
        let mut planner = Planner {
            random,
            with_go,
            exposed: all.clone(),
            all: all.clone(),
            in_go: Vec::new(),
            steps: Vec::new(),
        };
        match planner.random.random_range(0..5) {
            0 | 1 if with_go => {
                let count = planner.random.random_range(1..=size);
                planner.in_go = planner.pick(&all, count);
                planner.exposed = planner.pick(&all, ((size - 1) / 2).max(1));
            }
            2 | 3 if with_go => planner.in_go = all,
            _ => {}
        }
        planner
    }

    /// Builds the cluster, gives it a past, and saves the copies that the mistakes use.
    fn set_up(&mut self, mistakes: &[Step], in_go: &[Member]) {
        let is_put_back = |member: &Member| {
            let mut steps = mistakes.iter();
            steps.any(|step| matches!(step, Step::PutBackCopy(of, _) if of == member))
        };
        let (all, size) = (self.all.clone(), self.all.len());
        let mut copied: Vec<_> = all.iter().copied().filter(is_put_back).collect();
        // The reference is too old to join a cluster that has the version of ours, or to start from its
        // backup.
        let is_uniform = in_go.is_empty() || in_go == all;
        let is_restored = is_uniform && self.random.random_bool(0.4);
        let first_size = if is_restored { self.random.random_range(1..=size) } else { size };
        let bootstrap_members = match self.random.random_range(0..5) {
            _ if !in_go.is_empty() && !in_go.contains(&Member(0)) => first_size,
            0 | 1 => 1,
            2 => (first_size - 1).max(1),
            _ => first_size,
        };
        self.steps.push(Step::Bootstrap(all[..bootstrap_members].to_vec()));
        if bootstrap_members == 1
            && !is_restored
            && copied.first() == Some(&Member(0))
            && self.random.random_bool(0.5)
        {
            self.steps.push(Step::KeepCopy(copied.remove(0)));
        }
        self.steps.extend(all[bootstrap_members..first_size].iter().copied().map(Step::Add));
        if is_restored {
            let how = Restore {
                is_by_go: !in_go.is_empty() && self.random.random_bool(0.7),
                has_new_token: self.random.random_bool(0.3),
                // Wiped members whose flags name another cluster bootstrap that one, as in etcd.
                updates_flags: self.random.random_bool(0.5)
                    || mistakes.iter().any(|it| matches!(it, Step::RollOutWithoutVolumes)),
            };
            let restore = [Step::SaveBackup, Step::Kill(all.clone()), Step::RestoreAll(how)];
            self.steps.extend(restore);
            self.steps.extend([Step::Start(all.clone()), Step::AwaitServing(all.clone())]);
        } else if bootstrap_members == size && size > 1 && self.random.random_bool(0.3) {
            let existing = |member: &Member| Step::SetState(*member, ClusterState::Existing);
            self.steps.extend(all.iter().map(existing));
        }
        self.steps.push(Step::Pause);
        let restores = |step: &Step| matches!(step, Step::Restore(_) | Step::RestoreAlone(_));
        if mistakes.iter().any(restores) {
            self.steps.push(Step::SaveBackup);
        }
        self.steps.extend(copied.into_iter().map(Step::KeepCopy));
        self.steps.push(Step::Pause);
    }

    /// Stops the last member of a new or restored cluster in the first election, or while it catches up.
    fn interrupt_first_start(mut self) -> Plan {
        let all = self.all.clone();
        let (&victim, others) = all.split_last().expect("a cluster has members");
        let in_go = if self.in_go.is_empty() { Vec::new() } else { others.to_vec() };

        if in_go.is_empty() && self.random.random_bool(0.4) {
            let how = Restore { is_by_go: false, has_new_token: false, updates_flags: true };
            self.steps.extend([Step::Bootstrap(all.clone()), Step::SaveBackup]);
            self.steps.extend([Step::Kill(all.clone()), Step::RestoreAll(how)]);
        } else {
            self.set_initial_cluster(&all, &all);
        }
        let first_mistake = self.steps.len();

        let is_late = !in_go.is_empty() || self.random.random_bool(0.6);
        if is_late {
            self.steps.extend([Step::Start(others.to_vec()), Step::AwaitServing(others.to_vec())]);
            self.steps.extend([Step::Pause, Step::Pause, Step::Pause]);
            self.steps.extend([Step::SetWrongPeerPort(victim, true), Step::Start(vec![victim])]);
            self.steps.extend([Step::AwaitPublication(victim), Step::SetWrongPeerPort(victim, false)]);
        } else {
            let linger = Step::Linger(self.random.random_range(0..5));
            self.steps.extend([Step::Start(all.clone()), Step::AwaitFirstVote, linger]);
        }

        let stopped = if self.random.random_bool(0.3) { all.clone() } else { vec![victim] };
        self.stop(&stopped);
        self.steps.extend([Step::Start(others.to_vec()), Step::AwaitServing(others.to_vec())]);

        // Only a late victim is known to have taken part, so only that one must get a new ID.
        let is_wiped = is_late && self.random.random_bool(0.3);
        self.steps.extend(is_wiped.then_some(Step::Wipe(victim)));
        self.steps.extend([Step::Start(vec![victim]), Step::AwaitServing(all.clone()), Step::Observe]);
        self.steps.push(Step::CheckId { member: victim, is_kept: !is_wiped });

        Plan {
            size: all.len(),
            cluster_size: all.len(),
            in_go,
            has_short_log: true,
            has_outside_files: false,
            steps: self.steps,
            first_mistake,
        }
    }

    /// Whatever the other machines do, the members that have kept their data must serve in the end.
    fn resize_by_flags(mut self) -> Plan {
        let all = self.all.clone();
        let count = if self.random.random_bool(0.5) { 1 } else { self.random.random_range(1..all.len()) };
        let (staying, others) = all.split_at(count);
        let grows = self.random.random_bool(0.5);

        let bootstrap_members = if grows { staying } else { &all };
        self.steps.extend([Step::Bootstrap(bootstrap_members.to_vec()), Step::Pause, Step::SaveBackup]);
        let first_mistake = self.steps.len();

        if grows {
            self.grow_by_flags(staying, others);
        } else {
            self.shrink_by_flags(staying, others);
        }

        // Members without data may bootstrap a cluster before they meet those with data.
        if self.random.random_bool(0.4) {
            self.stop(staying);
            self.steps.extend([Step::Start(others.to_vec()), Step::Pause, Step::Pause, Step::Pause]);
        }
        self.steps.extend([Step::Start(all.clone()), Step::Observe, Step::Observe]);
        self.steps.push(Step::AwaitServing(staying.to_vec()));

        Plan {
            size: all.len(),
            cluster_size: bootstrap_members.len(),
            in_go: Vec::new(),
            has_short_log: false,
            has_outside_files: false,
            steps: self.steps,
            first_mistake,
        }
    }

    /// The new members list all members, and `member add` is forgotten.
    fn grow_by_flags(&mut self, old: &[Member], new: &[Member]) {
        let all = self.all.clone();
        self.set_initial_cluster(new, &all);
        if self.random.random_bool(0.2) {
            self.steps.extend(new.iter().map(|member| Step::SetState(*member, ClusterState::Existing)));
        }
        if self.random.random_bool(0.5) {
            self.stop(old);
            self.set_initial_cluster(old, &all);
        }
    }

    /// The staying members list only themselves, and `member remove` is forgotten. A single one then has no
    /// quorum, so the operator makes it a cluster of one and wipes the others, which keep their flags.
    fn shrink_by_flags(&mut self, staying: &[Member], dropped: &[Member]) {
        self.stop(&self.all.clone());
        self.set_initial_cluster(staying, staying);
        self.steps.extend([Step::Start(staying.to_vec()), Step::Pause, Step::Pause]);

        if let [single] = *staying {
            self.stop(staying);
            let recover =
                if self.random.random_bool(0.5) { Step::ForceNewCluster } else { Step::RestoreAlone };
            self.steps.extend([recover(single), Step::Start(vec![single]), Step::AwaitServing(vec![single])]);
            self.steps.extend(dropped.iter().copied().map(Step::Wipe));
        }
    }

    fn set_initial_cluster(&mut self, members: &[Member], listed: &[Member]) {
        self.steps.extend(members.iter().map(|member| Step::SetInitialCluster(*member, listed.to_vec())));
    }

    fn migrate_all(&mut self) {
        for member in std::mem::take(&mut self.in_go) {
            let one = || vec![member];
            self.steps.extend([Step::Stop(one()), Step::UseKeelson(member), Step::Start(one())]);
            self.steps.push(Step::AwaitServing(self.all.clone()));
        }
        self.steps.push(Step::Observe);
    }

    /// No mistake follows, because what a member copies from another one would then depend on chance.
    fn migrate_members_that_differ(&mut self) {
        let (all, differing) = (self.all.clone(), self.pick(&self.all.clone(), 1)[0]);
        let how = Restore { is_by_go: true, has_new_token: false, updates_flags: true };
        self.steps.extend([
            Step::Bootstrap(all.clone()),
            Step::SaveBackup,
            Step::Pause,
            Step::SaveLaterBackup,
            Step::Kill(all.clone()),
            Step::RestoreAll(how),
            Step::RestoreLater(differing),
            Step::Start(all.clone()),
            Step::AwaitServing(all),
        ]);
        self.migrate_all();
        self.steps.extend([Step::Observe, Step::Observe]);
    }

    fn add_mistake(&mut self, is_first: bool) {
        let may_hit_all = self.exposed == self.all && self.in_go.is_empty();
        let mistake = loop {
            match MISTAKES[self.random.random_range(0..MISTAKES.len())] {
                Mistake::GoInBetween if !self.with_go => {}
                Mistake::CopyToAnother if self.all.len() == 1 => {}
                Mistake::DamagedLog if self.all.len() < 3 => {}
                Mistake::FoundAgain if !may_hit_all => {}
                Mistake::RemovedReturn | Mistake::FirstBootsEmpty if !may_hit_all || self.all.len() < 3 => {}
                // Only a healthy cluster is known to stop it.
                Mistake::Rollout if !may_hit_all || !is_first || self.all.len() == 1 => {}
                mistake => break mistake,
            }
        };
        let count = match mistake {
            Mistake::CopyToAnother | Mistake::Twin | Mistake::ForceNewCluster | Mistake::DamagedLog => 1,
            Mistake::Rollout => self.all.len(),
            _ if self.random.random_bool(0.4) => 1,
            _ => self.random.random_range(1..=self.exposed.len()),
        };
        let victims = self.pick(&self.exposed.clone(), count);
        let others: Vec<_> = self.all.iter().copied().filter(|it| !victims.contains(it)).collect();
        if self.random.random_bool(0.1) {
            let hours = [-48, 48][self.random.random_range(0..2)];
            self.steps.extend(victims.iter().map(|it| Step::SetClock(*it, hours)));
        }
        if !others.is_empty() && self.random.random_bool(0.5) {
            let count = self.random.random_range(1..=others.len());
            let down = self.pick(&others, count);
            self.stop(&down[..1]);
            self.steps.push(Step::Pause);
            self.stop(&down[1..]);
        }
        match mistake {
            Mistake::Wipe => self.restart(&victims, Step::Wipe),
            Mistake::CopyToAnother => self.copy_to_another(victims[0], &others),
            Mistake::OldCopy => {
                let arrival = self.arrival();
                self.restart(&victims, |member| Step::PutBackCopy(member, arrival));
            }
            Mistake::LateMount => self.late_mount(&victims),
            Mistake::WrongDirectory => self.wrong_directory(&victims),
            Mistake::Twin => self.twin(victims[0]),
            Mistake::PartialRestore => self.partial_restore(&victims),
            Mistake::NewForExisting => {
                let new = |member: &Member| Step::SetState(*member, ClusterState::New);
                self.steps.extend(victims.iter().map(new));
                self.restart(&victims, Step::Wipe);
            }
            Mistake::ForceNewCluster => self.restart(&victims, Step::ForceNewCluster),
            Mistake::GoInBetween => {
                self.restart(&victims, Step::UseGo);
                self.restart(&victims, Step::UseKeelson);
            }
            Mistake::DamagedLog => self.restart(&victims, Step::DamageLog),
            Mistake::FoundAgain => self.bootstrap_again(),
            Mistake::RemovedReturn => self.start_alone(victims[0], Step::ForceNewCluster),
            Mistake::FirstBootsEmpty => self.start_alone(Member(0), Step::Wipe),
            Mistake::Rollout => self.steps.extend([Step::RollOutWithoutVolumes, Step::Stop(victims)]),
        }
        self.steps.extend([Step::Start(self.all.clone()), Step::Observe]);
        if mistake == Mistake::Twin {
            self.steps.push(Step::StopTwin);
        }
    }

    /// After a power failure, one member is changed and starts first. The others return together.
    fn start_alone(&mut self, member: Member, change: impl Fn(Member) -> Step) {
        self.steps.extend([Step::Kill(self.all.clone()), change(member), Step::Start(vec![member])]);
        self.steps.extend([Step::Pause, Step::Pause, Step::Pause]);
    }

    fn copy_to_another(&mut self, to: Member, others: &[Member]) {
        let (from, arrival) = (self.pick(others, 1)[0], self.arrival());
        self.restart(&[to], |to| Step::CopyDirectory { from, to, arrival });
    }

    fn late_mount(&mut self, victims: &[Member]) {
        self.restart(victims, Step::Unmount);
        if self.random.random_bool(0.4) {
            let mount = |member: &Member| Step::Mount(*member, Arrival::Replacing);
            self.steps.extend(victims.iter().map(mount));
            return;
        }
        self.perhaps_start_others();
        let arrival = self.arrival();
        self.restart(victims, |member| Step::Mount(member, arrival));
    }

    /// Rolls the flag out member by member, and reverts it on all at once.
    fn wrong_directory(&mut self, victims: &[Member]) {
        for victim in victims {
            self.restart(&[*victim], Step::UseWrongDirectory);
        }
        self.perhaps_start_others();
        self.restart(victims, Step::UseRightDirectory);
    }

    /// The member is down for a while, and its twin could take its place.
    fn twin(&mut self, member: Member) {
        self.migrate(&[member]);
        self.steps.extend([Step::StartTwin(member), Step::Pause, Step::Pause]);
        self.stop(&[member]);
        self.steps.extend([Step::Pause, Step::Pause]);
    }

    /// Some victims get the backup, and the others start empty.
    fn partial_restore(&mut self, victims: &[Member]) {
        if victims.len() == 1 && self.random.random_bool(0.4) {
            return self.restart(victims, Step::RestoreAlone);
        }
        let count = self.random.random_range(victims.len().div_ceil(2)..=victims.len());
        let restored = self.pick(victims, count);
        let state = [ClusterState::New, ClusterState::Existing][self.random.random_range(0..2)];
        let emptied = victims.iter().filter(|it| !restored.contains(it));
        self.steps.extend(emptied.map(|it| Step::SetState(*it, state)));
        self.restart(victims, |member| {
            if restored.contains(&member) { Step::Restore(member) } else { Step::Wipe(member) }
        });
    }

    /// The last member may be forgotten: it is not among the bootstrap members, and starts later with its old
    /// data.
    fn bootstrap_again(&mut self) {
        let has_forgotten = self.all.len() > 2 && self.random.random_bool(0.5);
        let bootstrap_members = self.all[..self.all.len() - usize::from(has_forgotten)].to_vec();
        let has_new_token = self.random.random_bool(0.5);
        // With the same token, etcd refuses a bootstrap member beside a member of the old cluster.
        let is_rolling = has_new_token && self.random.random_bool(0.7);
        let stopped = self.all[if is_rolling { bootstrap_members.len() } else { 0 }..].to_vec();
        self.stop(&stopped);
        self.steps.push(Step::GiveUp { has_new_token });
        for member in &bootstrap_members {
            self.stop(&[*member]);
            self.steps
                .extend([Step::Refound(*member, bootstrap_members.clone()), Step::Start(vec![*member])]);
            self.steps.extend(is_rolling.then_some(Step::Pause));
        }
        self.steps.push(Step::AwaitServing(bootstrap_members));
    }

    fn perhaps_start_others(&mut self) {
        if self.random.random_bool(0.5) {
            self.steps.extend([Step::Start(self.all.clone()), Step::Observe]);
        }
    }

    /// Stops members, changes each, and starts them. The power may fail while they wait for the others, and
    /// then they are the first to run again.
    fn restart(&mut self, members: &[Member], change: impl Fn(Member) -> Step) {
        self.stop(members);
        self.migrate(members);
        self.steps.extend(members.iter().copied().map(change));
        self.steps.push(Step::Start(members.to_vec()));
        if self.random.random_bool(0.25) {
            let linger = Step::Linger(self.random.random_range(100..1500));
            self.steps.extend([linger, Step::Kill(self.all.clone()), Step::Start(members.to_vec())]);
        }
        self.steps.extend([Step::Pause, Step::Pause]);
    }

    fn migrate(&mut self, members: &[Member]) {
        let in_go = self.in_go.extract_if(.., |member| members.contains(member));
        self.steps.extend(in_go.map(Step::UseKeelson));
    }

    fn stop(&mut self, members: &[Member]) {
        if !members.is_empty() {
            let stop = if self.random.random_bool(0.5) { Step::Stop } else { Step::Kill };
            self.steps.push(stop(members.to_vec()));
        }
    }

    fn arrival(&mut self) -> Arrival {
        [Arrival::Replacing, Arrival::Merging][self.random.random_range(0..2)]
    }

    fn pick(&mut self, from: &[Member], count: usize) -> Vec<Member> {
        let mut picked = from.to_vec();
        picked.shuffle(&mut self.random);
        picked.truncate(count);
        picked.sort();
        picked
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, HashSet};

    use super::*;

    #[test]
    fn mistakes_of_a_seed_are_always_the_same() {
        assert_eq!(Plan::new(7, true), Plan::new(7, true));
        assert_ne!(Plan::new(7, true), Plan::new(8, true));
    }

    #[test]
    fn mistakes_of_a_thousand_seeds_have_every_step_and_size() {
        let plans: Vec<_> = (0..1000).map(|seed| Plan::new(seed, true)).collect();
        let steps = plans.iter().flat_map(|plan| &plan.steps);
        assert_eq!(steps.map(std::mem::discriminant).collect::<HashSet<_>>().len(), 39);
        let sizes: BTreeSet<_> = plans.iter().map(|plan| plan.size).collect();
        assert_eq!(sizes, (1..=5).collect());
    }

    #[test]
    fn mistakes_without_go_do_not_need_it() {
        for plan in (0..100).map(|seed| Plan::new(seed, false)) {
            assert_eq!(plan.in_go, []);
            assert!(!plan.steps.iter().any(|step| matches!(step, Step::UseGo(_))));
        }
    }
}
