//! Go's etcd as the yardstick: where it serves with all acknowledged writes after a mistake, Keelson has to.
//! An earlier release of Keelson can take the place of etcd.
//!
//! Only *intact* members count, which have had their own data all the time, and only while they are a
//! majority. etcd can serve with fewer, by letting a member vote that has lost its data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::ledger::Writes;
use super::plan::Plan;
use super::site::{POLL_INTERVAL, Site, TIMEOUT};
use super::step::{Member, Step, names};

/// Further time that etcd gets at each observation. If it needs more, that observation is not compared.
const GRACE_FOR_GO: Duration = Duration::from_secs(2);

/// A field of the log line about differing contents.
const OUTVOTED: &str = r#""refuses-clients":true"#;

/// The beginning of the report if etcd has done better.
pub(crate) const WORSE_THAN_YARDSTICK: &str = "on the yardstick";

/// The observations on etcd, by the number of the step.
pub(crate) type Served = BTreeMap<usize, Observation>;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Observation {
    /// The members that served correctly.
    pub members: Vec<Member>,
    /// See [`Yardstick::has_writes_at_risk`].
    pub had_writes_at_risk: bool,
}

/// Follows the steps of one run.
pub(crate) struct Yardstick {
    size: usize,
    intact: BTreeSet<Member>,
    /// The writes that a majority of intact members has returned, and that the operator has not given up.
    kept: Writes,
}

impl Yardstick {
    pub(crate) fn new(plan: &Plan) -> Self {
        // Machines that were never added may form a cluster of their own, whose writes must not count.
        let size = plan.cluster_size;
        Yardstick { size, intact: (0..size).map(Member).collect(), kept: Writes::new() }
    }

    fn is_majority(&self, count: usize) -> bool {
        count > self.size / 2
    }

    fn note_step(&mut self, step: &Step) {
        match step {
            Step::GiveUp { .. } | Step::RollOutWithoutVolumes => {
                (self.intact, self.kept) = Default::default()
            }
            Step::Refound(member, _) => drop(self.intact.insert(*member)),
            Step::RestoreAll(_) => self.kept.clear(),
            _ => self.intact.retain(|member| Some(*member) != step.victim()),
        }
    }

    /// Has to be called before each step is carried out.
    pub(crate) fn follow(&mut self, site: &Site, step: &Step) {
        let correct = self.correct(site);
        if self.is_majority(correct.len()) {
            let reads = correct.iter().map(|member| site[*member].last_read());
            self.kept = reads.reduce(|all, read| &all & &read).unwrap_or_default();
        }
        self.note_step(step);
    }

    fn correct(&self, site: &Site) -> Vec<Member> {
        let intact = self.intact.iter().copied();
        intact.filter(|member| site[*member].serves_with(&self.kept)).collect()
    }

    /// Whether a quorum of old copies and lagging members lacks one of the writes.
    fn has_writes_at_risk(&self, site: &Site) -> bool {
        self.kept.iter().any(|number| site.ledger.borrow().may_be_outvoted(*number))
    }

    /// Waits until these members serve correctly, and returns those that do.
    async fn wait_for(&self, site: &Site, members: &[Member], time: Duration) -> Vec<Member> {
        let deadline = Instant::now() + time;
        loop {
            let correct = self.correct(site);
            if members.iter().all(|member| correct.contains(member)) || Instant::now() > deadline {
                return correct;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that these members, which served correctly on etcd, do so here. Each has to acknowledge a new
    /// write, but on a busy machine they need not do that at the same time.
    pub(crate) async fn check(&self, site: &Site, on_etcd: &Observation) -> Result<(), String> {
        // Keelson fails over faster, and may have acknowledged writes while etcd had no leader to lose any.
        if self.has_writes_at_risk(site) && !on_etcd.had_writes_at_risk {
            return Ok(());
        }

        let began = Instant::now();
        let is_correct = |member: Member| {
            site[member].serving_since(began).is_some() && self.kept.is_subset(&site[member].last_read())
        };
        // A member whose contents differ from those of a quorum refuses clients on purpose.
        let is_outvoted = |member: Member| site[member].log().iter().any(|line| line.contains(OUTVOTED));
        let fails =
            |member: &Member| !is_correct(*member) && !is_outvoted(*member) && !site.has_halted(*member);
        while on_etcd.members.iter().any(fails) && began.elapsed() < TIMEOUT / 2 {
            sleep(POLL_INTERVAL).await;
        }

        let failing = Vec::from_iter(on_etcd.members.iter().copied().filter(fails));
        if failing.is_empty() {
            return Ok(());
        }

        let mut report = format!(
            "{WORSE_THAN_YARDSTICK}, {} serve with all acknowledged writes, but here they do not",
            names(&failing)
        );
        for member in failing {
            let has_written = site[member].serving_since(began).is_some();
            let missing = &self.kept - &site[member].last_read();
            report +=
                &format!("\n  {member} took a new write: {has_written}; its last read lacks {missing:?}");
        }
        Err(report)
    }
}

/// The number of steps after which there is nothing left to compare.
fn comparable_steps(plan: &Plan) -> usize {
    let mut yardstick = Yardstick::new(plan);
    let mut count = 0;
    for (number, step) in plan.steps.iter().enumerate() {
        yardstick.note_step(step);
        if *step == Step::Observe && yardstick.is_majority(yardstick.intact.len()) {
            count = number + 1;
        }
    }
    count
}

/// Runs a plan on a site with etcd alone, as far as etcd gets.
pub(crate) async fn measure(mut site: Site, plan: &Plan) -> Served {
    let (mut yardstick, mut served) = (Yardstick::new(plan), Served::new());
    for (number, step) in plan.steps[..comparable_steps(plan)].iter().enumerate() {
        yardstick.follow(&site, step);
        if site.carry_out(step).await.is_err() {
            break;
        }
        if *step == Step::Observe {
            let intact = Vec::from_iter(yardstick.intact.iter().copied());
            let correct = yardstick.wait_for(&site, &intact, GRACE_FOR_GO).await;
            if yardstick.is_majority(correct.len()) {
                let had_writes_at_risk = yardstick.has_writes_at_risk(&site);
                served.insert(number, Observation { members: correct, had_writes_at_risk });
            }
        }
    }
    served
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_that_were_never_added_are_not_intact() {
        // This plan grows a single member to three by editing flags, without `member add`.
        let plan = Plan::new(7, false);
        assert_eq!((plan.size, &plan.steps[0]), (3, &Step::Bootstrap(vec![Member(0)])));

        let yardstick = Yardstick::new(&plan);
        assert_eq!(yardstick.intact, BTreeSet::from([Member(0)]));
        assert!(yardstick.is_majority(1));
    }
}
