//! Turns a seed into the steps of a sequence. Nothing here depends on what the members do.
//!
//! A mistake hits some members, its *victims*: they are stopped, something happens to their data or flags, and
//! they are started. Meanwhile other members may be down, or lack the latest writes.
//!
//! Members in Go can't tell histories apart. So beside them, all mistakes hit the same minority, or a single
//! member, and a victim runs Keelson from its first mistake on.

use std::fmt;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};

/// A member by its position. The first one is named `a`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member(pub usize);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub size: usize,
    /// The members that begin with Go's etcd.
    pub in_go: Vec<Member>,
    /// Whether members keep so few log entries that one that lags needs a snapshot.
    pub has_short_log: bool,
    pub steps: Vec<Step>,
}

/// The flag `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    New,
    Existing,
}

/// The treatment of a data directory's files when others are copied there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    Replacing,
    /// As with `cp -a`: files with other names stay.
    Merging,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Starts these members as a new cluster, and waits until they serve.
    Found(Vec<Member>),
    /// Adds a member, whose flags list those before it, and waits until it serves.
    Add(Member),
    SaveBackup,
    /// Copies the data directory of a running member, as a snapshot of its disk does.
    KeepCopy(Member),
    Stop(Vec<Member>),
    Kill(Vec<Member>),
    /// Starts those that are not running.
    Start(Vec<Member>),
    /// Lets clients write and read.
    Pause,
    /// Lets clients write and read for so long that all histories meet, and checks members and disks.
    Observe,
    SetState(Member, ClusterState),
    UseKeelson(Member),
    UseGo(Member),
    Wipe(Member),
    CopyDirectory {
        from: Member,
        to: Member,
        arrival: Arrival,
    },
    PutBackCopy(Member, Arrival),
    Unmount(Member),
    /// The member may be running if the data replaces what it has.
    Mount(Member, Arrival),
    UseWrongDirectory(Member),
    UseRightDirectory(Member),
    /// Starts a second process with a member's flags and an empty disk. Nothing is sent to its ports.
    StartTwin(Member),
    StopTwin,
    /// Restores the backup on a member, for a cluster of all members.
    Restore(Member),
    /// Restores the backup on a member, for a cluster of one.
    RestoreAlone(Member),
    /// Sets `--force-new-cluster` for the next start.
    ForceNewCluster(Member),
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
}

/// The mistakes that have more variants are listed twice.
const MISTAKES: [Mistake; 13] = [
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
];

const SIZES: [usize; 8] = [1, 2, 3, 3, 3, 3, 4, 5];

impl Plan {
    /// `with_go` permits steps that need Go's etcd.
    pub fn new(seed: u64, with_go: bool) -> Self {
        let mut planner = Planner::new(seed, with_go);
        let in_go = planner.in_go.clone();
        let has_short_log = planner.random.random_bool(0.4);
        for _ in 0..planner.random.random_range(2..=3) {
            planner.add_mistake();
        }
        let mistakes = std::mem::take(&mut planner.steps);
        let mut steps = planner.set_up(&mistakes, &in_go);
        steps.extend(mistakes);
        Plan {
            size: planner.all.len(),
            in_go,
            has_short_log,
            steps,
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
        if with_go && planner.random.random_bool(0.8) {
            let count = planner.random.random_range(1..=size);
            planner.in_go = planner.pick(&all, count);
            planner.exposed = planner.pick(&all, ((size - 1) / 2).max(1));
        }
        planner
    }

    /// Builds the cluster, and saves the copies that the mistakes use.
    fn set_up(&mut self, mistakes: &[Step], in_go: &[Member]) -> Vec<Step> {
        let is_put_back = |member: &Member| {
            let mut steps = mistakes.iter();
            steps.any(|step| matches!(step, Step::PutBackCopy(of, _) if of == member))
        };
        let mut copied: Vec<_> = self.all.iter().copied().filter(is_put_back).collect();
        let mut steps = Vec::new();
        // The reference is too old to join a cluster that has the version of ours.
        let can_grow = in_go.is_empty() || in_go.contains(&Member(0));
        if self.all.len() > 1 && self.random.random_bool(0.45) && can_grow {
            steps.push(Step::Found(vec![Member(0)]));
            if copied.first() == Some(&Member(0)) && self.random.random_bool(0.5) {
                steps.push(Step::KeepCopy(copied.remove(0)));
            }
            steps.extend(self.all[1..].iter().copied().map(Step::Add));
        } else {
            steps.push(Step::Found(self.all.clone()));
            if self.all.len() > 1 && self.random.random_bool(0.3) {
                let existing = |member: &Member| Step::SetState(*member, ClusterState::Existing);
                steps.extend(self.all.iter().map(existing));
            }
        }
        steps.push(Step::Pause);
        let restores = |step: &Step| matches!(step, Step::Restore(_) | Step::RestoreAlone(_));
        if mistakes.iter().any(restores) {
            steps.push(Step::SaveBackup);
        }
        steps.extend(copied.into_iter().map(Step::KeepCopy));
        steps.push(Step::Pause);
        steps
    }

    fn add_mistake(&mut self) {
        let mistake = loop {
            match MISTAKES[self.random.random_range(0..MISTAKES.len())] {
                Mistake::GoInBetween if !self.with_go => {}
                Mistake::CopyToAnother if self.all.len() == 1 => {}
                mistake => break mistake,
            }
        };
        let count = match mistake {
            Mistake::CopyToAnother | Mistake::Twin | Mistake::ForceNewCluster => 1,
            _ if self.random.random_bool(0.4) => 1,
            _ => self.random.random_range(1..=self.exposed.len()),
        };
        let victims = self.pick(&self.exposed.clone(), count);
        let others: Vec<_> = self
            .all
            .iter()
            .copied()
            .filter(|it| !victims.contains(it))
            .collect();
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
        }
        self.steps.extend([Step::Start(self.all.clone()), Step::Observe]);
        if mistake == Mistake::Twin {
            self.steps.push(Step::StopTwin);
        }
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
        self.steps
            .extend([Step::StartTwin(member), Step::Pause, Step::Pause]);
        self.stop(&[member]);
        self.steps.extend([Step::Pause, Step::Pause]);
    }

    /// Some victims get the backup, and the others start empty.
    fn partial_restore(&mut self, victims: &[Member]) {
        if victims.len() == 1 && self.random.random_bool(0.4) {
            return self.restart(victims, Step::RestoreAlone);
        }
        let count = self
            .random
            .random_range(victims.len().div_ceil(2)..=victims.len());
        let restored = self.pick(victims, count);
        let state = [ClusterState::New, ClusterState::Existing][self.random.random_range(0..2)];
        let emptied = victims.iter().filter(|it| !restored.contains(it));
        self.steps.extend(emptied.map(|it| Step::SetState(*it, state)));
        self.restart(victims, |member| match restored.contains(&member) {
            true => Step::Restore(member),
            false => Step::Wipe(member),
        });
    }

    fn perhaps_start_others(&mut self) {
        if self.random.random_bool(0.5) {
            self.steps.extend([Step::Start(self.all.clone()), Step::Observe]);
        }
    }

    /// Stops members, changes each, and starts them.
    fn restart(&mut self, members: &[Member], change: impl Fn(Member) -> Step) {
        self.stop(members);
        self.migrate(members);
        self.steps.extend(members.iter().copied().map(change));
        self.steps
            .extend([Step::Start(members.to_vec()), Step::Pause, Step::Pause]);
    }

    fn migrate(&mut self, members: &[Member]) {
        let in_go = self.in_go.extract_if(.., |member| members.contains(member));
        self.steps.extend(in_go.map(Step::UseKeelson));
    }

    fn stop(&mut self, members: &[Member]) {
        if !members.is_empty() {
            let stop = if self.random.random_bool(0.5) {
                Step::Stop
            } else {
                Step::Kill
            };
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

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", char::from(b'a' + self.0 as u8))
    }
}

pub fn names(members: &[Member]) -> String {
    let names: Vec<_> = members.iter().map(Member::to_string).collect();
    names.join(", ")
}

impl fmt::Display for ClusterState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ClusterState::New => "new",
            ClusterState::Existing => "existing",
        })
    }
}

impl fmt::Display for Arrival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Arrival::Replacing => "in place of",
            Arrival::Merging => "over",
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Found(members) => write!(f, "found a cluster of {}", names(members)),
            Step::Add(member) => write!(f, "add {member}"),
            Step::SaveBackup => write!(f, "save a backup"),
            Step::KeepCopy(member) => write!(f, "keep a copy of the directory of {member}"),
            Step::Stop(members) => write!(f, "stop {}", names(members)),
            Step::Kill(members) => write!(f, "kill {}", names(members)),
            Step::Start(members) => write!(f, "start {}, unless running", names(members)),
            Step::Pause => write!(f, "wait"),
            Step::Observe => write!(f, "wait, and check members and disks"),
            Step::SetState(member, state) => write!(f, "set --initial-cluster-state={state} for {member}"),
            Step::UseKeelson(member) => write!(f, "install Keelson on {member}"),
            Step::UseGo(member) => write!(f, "install Go's etcd on {member}"),
            Step::Wipe(member) => write!(f, "wipe {member}"),
            Step::CopyDirectory { from, to, arrival } => {
                write!(f, "copy the directory of {from} {arrival} that of {to}")
            }
            Step::PutBackCopy(member, arrival) => {
                write!(f, "put the old copy {arrival} the directory of {member}")
            }
            Step::Unmount(member) => write!(f, "unmount the data of {member}"),
            Step::Mount(member, arrival) => write!(f, "put the unmounted data {arrival} that of {member}"),
            Step::UseWrongDirectory(member) => write!(f, "set a wrong --data-dir for {member}"),
            Step::UseRightDirectory(member) => write!(f, "set the right --data-dir for {member}"),
            Step::StartTwin(member) => write!(f, "start a twin of {member} with an empty disk"),
            Step::StopTwin => write!(f, "stop the twin"),
            Step::Restore(member) => write!(f, "restore the backup on {member}, for all members"),
            Step::RestoreAlone(member) => write!(f, "restore the backup on {member}, for a cluster of one"),
            Step::ForceNewCluster(member) => write!(f, "set --force-new-cluster for one start of {member}"),
        }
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
    fn mistakes_of_a_hundred_seeds_have_every_step_and_size() {
        let plans: Vec<_> = (0..100).map(|seed| Plan::new(seed, true)).collect();
        let steps = plans.iter().flat_map(|plan| &plan.steps);
        assert_eq!(
            steps.map(std::mem::discriminant).collect::<HashSet<_>>().len(),
            24
        );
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
