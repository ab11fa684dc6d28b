//! Gives clusters random faults, asks for each member whether it may stop, and stops it after each yes.
//!
//! Even seeds have three voters, odd ones five.

use std::time::Duration;

use conformance::trial::TrialResult;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use testkit::tools::Tools;
use testkit::{eventually, seeds};

use super::members::{Members, SECRETS};

/// These have a learner, a frozen member, a cut link and a wrong secret.
const SEEDS: [u64; 2] = [2, 15];
/// One delay is harmless, one is near the election timeout, and one is beyond it.
const DELAYS_MS: [u64; 3] = [100, 700, 3000];

#[derive(Clone, Copy, Debug)]
enum Fault {
    Stopped,
    Frozen,
    /// Everything arrives late at the member.
    Lagging(Duration),
    /// Nothing that the member sends arrives at this other one.
    CutFrom(usize),
    Partitioned,
    /// The member has a secret of its own, but keeps the streams from before TLS was turned on.
    WrongSecret,
}

#[derive(Debug)]
struct Plan {
    voters: usize,
    has_learner: bool,
    /// The faults, each of another voter.
    faults: Vec<(usize, Fault)>,
    /// The members in the order in which they are to stop, each with whether it is killed.
    stops: Vec<(usize, bool)>,
}

impl Plan {
    fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let voters = if seed.is_multiple_of(2) { 3 } else { 5 };
        let has_learner = random.random_bool(0.5);

        let mut faulty = Vec::from_iter(0..voters);
        faulty.shuffle(&mut random);
        faulty.truncate(random.random_range(1..=2));
        let faults = faulty.into_iter().map(|number| {
            let fault = match random.random_range(0..6) {
                0 => Fault::Stopped,
                1 => Fault::Frozen,
                2 => {
                    Fault::Lagging(Duration::from_millis(DELAYS_MS[random.random_range(0..DELAYS_MS.len())]))
                }
                3 => Fault::CutFrom((number + random.random_range(1..voters)) % voters),
                4 => Fault::Partitioned,
                _ => Fault::WrongSecret,
            };
            (number, fault)
        });
        let faults = faults.collect();

        let members = 0..voters + usize::from(has_learner);
        let mut stops = Vec::from_iter(members.map(|number| (number, random.random_bool(0.5))));
        stops.shuffle(&mut random);
        Plan { voters, has_learner, faults, stops }
    }

    fn fault_of(&self, number: usize) -> Option<Fault> {
        self.faults.iter().find(|(faulty, _)| *faulty == number).map(|(_, fault)| *fault)
    }

    fn quorum(&self) -> usize {
        self.voters / 2 + 1
    }

    /// The voters that no fault touches.
    fn sound(&self) -> Vec<usize> {
        let is_touched = |number: usize| {
            let is_cut_off = |fault: &Fault| matches!(fault, Fault::CutFrom(other) if *other == number);
            self.faults.iter().any(|(faulty, fault)| *faulty == number || is_cut_off(fault))
        };
        (0..self.voters).filter(|number| !is_touched(*number)).collect()
    }

    /// Whether the other voters have a quorum without any fault, so that the answer has to become yes.
    fn can_spare(&self, stopping: usize) -> bool {
        self.sound().into_iter().filter(|number| *number != stopping).count() >= self.quorum()
    }

    /// Whether a yes may rely on member `number` as a part of `group`. Writes alone would not show a wrong
    /// secret, because they use the old streams.
    fn may_rely_on(&self, number: usize, group: &[usize]) -> bool {
        match self.fault_of(number) {
            None => number < self.voters,
            Some(Fault::Lagging(_)) => true,
            Some(Fault::CutFrom(other)) => !group.contains(&other),
            Some(Fault::Stopped | Fault::Frozen | Fault::Partitioned | Fault::WrongSecret) => false,
        }
    }
}

pub(super) async fn run_seeds(tools: &Tools) -> TrialResult {
    for seed in seeds::each(SEEDS) {
        let plan = Plan::new(seed);
        eprintln!("seed {seed}: {plan:?}");
        let mut members = start_with_faults(tools, &plan).await?;
        let consents = stop_each(&mut members, &plan).await?;
        eprintln!("seed {seed}: {consents} of {} members could stop", plan.stops.len());
    }
    Ok(())
}

async fn start_with_faults<'a>(tools: &'a Tools, plan: &Plan) -> TrialResult<Members<'a>> {
    let mut members = Members::new(tools, plan.voters, "http", &["--strict-reconfig-check=false"])?;
    for (&(number, fault), secret) in plan.faults.iter().zip(&SECRETS[1..]) {
        if matches!(fault, Fault::WrongSecret) {
            members.set_secrets(number, secret);
        }
    }
    members.servers.launch().await?;
    if plan.has_learner {
        members.add_learner(&[]).await?;
    }
    members.list_https().await?;

    for &(number, fault) in &plan.faults {
        let others = (0..members.servers.len()).filter(|other| *other != number);
        match fault {
            Fault::Stopped => members.servers[number].kill(),
            Fault::Frozen => members.servers[number].freeze()?,
            Fault::Lagging(delay) => {
                for other in others.filter(|other| plan.fault_of(*other).is_none()) {
                    members.servers.delay(other, number, delay)?;
                }
            }
            Fault::CutFrom(other) => members.servers.cut(number, other)?,
            Fault::Partitioned => members.servers.isolate(number)?,
            Fault::WrongSecret => {}
        }
    }
    Ok(members)
}

/// Returns the number of members that were allowed to stop.
async fn stop_each(members: &mut Members<'_>, plan: &Plan) -> TrialResult<usize> {
    let mut consents = 0;
    for &(number, is_killed) in &plan.stops {
        // The first answer comes while the previous member may still be starting.
        let mut verdict = members.verdict(number, &[]).await.unwrap_or_default();
        if verdict["ok"] != true && plan.can_spare(number) {
            verdict = wait_for_yes(members, plan, number).await?;
        }
        if verdict["ok"] != true {
            continue;
        }
        consents += 1;

        let is_remaining = |other: &usize| {
            verdict["remaining"].as_array().is_some_and(|names| names.contains(&format!("m{other}").into()))
        };
        let remaining = Vec::from_iter((0..members.servers.len()).filter(is_remaining));
        assert!(remaining.len() >= plan.quorum() && !remaining.contains(&number), "{verdict}");
        assert!(remaining.iter().all(|other| plan.may_rely_on(*other, &remaining)), "{verdict}");

        let is_running = !matches!(plan.fault_of(number), Some(Fault::Stopped | Fault::Frozen));
        if is_running && is_killed {
            members.servers[number].kill();
        } else if is_running {
            members.servers[number].stop().await?;
        }
        // One of them is enough, because a leader outside this group may reach only some of it.
        members.repeat(&remaining, &["put", "stopped", &number.to_string()]).await?;
        if is_running {
            members.servers[number].spawn()?;
        }
    }
    Ok(consents)
}

async fn wait_for_yes(members: &Members<'_>, plan: &Plan, number: usize) -> TrialResult<Value> {
    let attempt = async || {
        let verdict = members.verdict(number, &[]).await?;
        if verdict["ok"] == true {
            return Ok(verdict);
        }

        // A member with a wrong secret may lead through its old streams. A sound member that has restarted
        // then has no leader, and the refusal is right.
        for (faulty, _) in plan.faults.iter().filter(|(_, fault)| matches!(fault, Fault::WrongSecret)) {
            for successor in plan.sound() {
                members.run_on(*faulty, &["move-leader", &format!("m{successor}")]).await?;
            }
        }
        Err(verdict.to_string())
    };
    Ok(eventually("a quorum without faults gets a yes", attempt).await?)
}
