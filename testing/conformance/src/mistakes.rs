//! Sequences of operators' mistakes, on clusters of processes under writes.
//!
//! Module [`single`] tries each single mistake once. This module combines several at random.
//!
//! A seed determines the plan of a sequence, but not the timing of its processes. These are the checks:
//!
//! | check | module |
//! |---|---|
//! | no linearizable read lacks an acknowledged write while a member that has it can be reached | `ledger` |
//! | no member removes an acknowledged write from its disk | `checks` |
//! | every member serves, or says why not, and none serves once it knows of its removal | `checks` |
//! | beside a healthy quorum, puts and watches work at every member that clients would choose | `checks` |
//! | where Go's etcd or an earlier release serves with all acknowledged writes, so does Keelson | `yardstick` |
//! | an interrupted first start costs a member its ID only if it is wiped | `first_start` |
//! | following the printed advice ends in a healthy cluster | `repair` |

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, io};

use testkit::ports::Ports;
use testkit::tools::Tools;
use tokio::task::LocalSet;

use crate::mistakes::plan::Plan;
use crate::mistakes::site::{Site, SitePorts};
use crate::mistakes::step::names;
use crate::mistakes::yardstick::{Served, WORSE_THAN_YARDSTICK, Yardstick};
use crate::trial;

mod advice;
mod checks;
mod client;
mod combination;
mod disks;
mod first_start;
mod habits;
mod ledger;
mod logs;
mod machine;
mod plan;
mod repair;
mod restore;
pub mod single;
mod site;
mod step;
mod wrong_flag;
mod yardstick;

/// The number of log lines of each member in the report of a failure.
const REPORTED_LINES: usize = 12;

/// If etcd has done better, it runs the sequence this many more times, to show whether that was luck.
const FURTHER_MEASUREMENTS: usize = 6;

/// How much was checked, and how often each excuse has applied.
type Counts = BTreeMap<String, usize>;

/// Runs the sequences of these seeds, `parallel` at a time. Prints the report of each one that fails.
pub fn run(tools: &Tools, seeds: &[u64], with_go: bool, parallel: usize) -> Result<(), String> {
    run_each(seeds, with_go, parallel, |plan, ports| {
        let served = if with_go { measure(tools, plan, ports, true)? } else { Served::new() };
        match run_sequence(tools, plan, &served, ports) {
            Err(report) if report.starts_with(WORSE_THAN_YARDSTICK) => {
                let reliable = measure_again(tools, plan, ports, served.clone())?;
                if reliable == served { Err(report) } else { run_sequence(tools, plan, &reliable, ports) }
            }
            result => result,
        }
    })
}

/// Keeps only the members that serve on etcd in every run. After some mistakes, the result depends on who
/// wins an election, as when an old copy and a lagging member are a quorum.
fn measure_again(tools: &Tools, plan: &Plan, ports: SitePorts, mut served: Served) -> Result<Served, String> {
    for _ in 0..FURTHER_MEASUREMENTS {
        let again = measure(tools, plan, ports, true)?;
        for (step, first) in &mut served {
            let again = again.get(step);
            first.members.retain(|member| again.is_some_and(|it| it.members.contains(member)));
            // A run that had no writes at risk does not show that etcd would have kept them.
            first.had_writes_at_risk &= again.is_some_and(|it| it.had_writes_at_risk);
        }
    }
    Ok(served)
}

/// Like [`run`], with an earlier release as the yardstick. A report says whether that release does better.
pub fn run_beside_release(old: &Tools, new: &Tools, seeds: &[u64], parallel: usize) -> Result<(), String> {
    run_each(seeds, false, parallel, |plan, ports| {
        let served = measure(old, plan, ports, false)?;
        run_sequence(new, plan, &served, ports).map_err(|report| {
            match run_sequence(old, plan, &served, ports) {
                Ok(_) => format!("worse than the earlier release: {report}"),
                Err(of_old) => {
                    let fault = of_old.lines().next().unwrap_or_default();
                    format!("{report}\n  the earlier release fails too: {fault}")
                }
            }
        })
    })
}

fn run_each(
    seeds: &[u64],
    with_go: bool,
    parallel: usize,
    run_plan: impl Fn(&Plan, SitePorts) -> Result<Counts, String> + Sync,
) -> Result<(), String> {
    let (next, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let counts = Mutex::new(Counts::new());
    let work = || {
        // The sequences of a thread use the same ports, because tests have too few for all.
        let ports: SitePorts = std::array::from_fn(|_| Ports::free());
        while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
            let result = run_plan(&Plan::new(*seed, with_go), ports);
            for (name, count) in result.iter().flatten() {
                let mut counts = counts.lock().expect("no thread panics with the lock");
                *counts.entry(name.clone()).or_default() += count;
            }
            if let Err(report) = result {
                let report = format!("seed {seed}{}: {report}", if with_go { " with Go" } else { "" });
                println!("\n{report}");
                failed.lock().expect("no thread panics with the lock").push((*seed, report));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..parallel.clamp(1, seeds.len().max(1)) {
            scope.spawn(work);
        }
    });
    for (name, count) in counts.into_inner().expect("no thread panics with the lock") {
        println!("{count:7} {name}");
    }
    let mut failed = failed.into_inner().expect("no thread panics with the lock");
    failed.sort_unstable();
    let Some((seed, first)) = failed.first() else {
        return Ok(());
    };
    testkit::seeds::report_failed(*seed);
    // A shortened log has only the errors at its end.
    let failed: Vec<_> = failed.iter().map(|(seed, _)| seed.to_string()).collect();
    Err(format!(
        "{} of {} sequences fail, with the seeds {}. The first is {first}",
        failed.len(),
        seeds.len(),
        failed.join(",")
    ))
}

fn measure(tools: &Tools, plan: &Plan, ports: SitePorts, is_go_only: bool) -> Result<Served, String> {
    LocalSet::new().block_on(&trial::runtime()?, async {
        Ok(yardstick::measure(Site::new(tools, plan, ports, is_go_only)?, plan).await)
    })
}

fn run_sequence(tools: &Tools, plan: &Plan, served: &Served, ports: SitePorts) -> Result<Counts, String> {
    LocalSet::new().block_on(&trial::runtime()?, async {
        let mut site = Site::new(tools, plan, ports, false)?;
        let ended = make_mistakes_and_repair(&mut site, plan, served).await;
        site.faults.extend(ended.err());
        let ledger = site.ledger.borrow();
        if ledger.checked_reads == 0 {
            site.faults.push("no read after the first mistake had an earlier write".into());
        }
        if !site.faults.is_empty() {
            return Err(report(plan, &site));
        }
        let checked = [
            ("sequences passed", 1),
            ("reads had earlier writes", ledger.checked_reads),
            ("endpoints were checked beside a healthy quorum", site.client_checks),
            ("observations were compared with the yardstick", served.len()),
        ];
        let mut counts = Counts::from(checked.map(|(name, count)| (name.to_owned(), count)));
        for excuse in ledger.excuses() {
            *counts.entry(format!("reads lacked writes, with the excuse {excuse:?}")).or_default() += 1;
        }
        Ok(counts)
    })
}

async fn make_mistakes_and_repair(site: &mut Site, plan: &Plan, served: &Served) -> Result<(), String> {
    let mut yardstick = Yardstick::new(plan);
    for (number, step) in plan.steps.iter().enumerate() {
        if number == plan.first_mistake {
            site.ledger.borrow_mut().checked_reads = 0;
        }
        yardstick.follow(site, step);
        site.carry_out(step).await?;
        site.ledger.borrow().check_reads()?;
        if let Some(observation) = served.get(&number) {
            yardstick.check(site, observation).await?;
        }
    }
    let repaired = repair::repair(site).await;
    site.ledger.borrow().check_reads().and(repaired)
}

fn report(plan: &Plan, site: &Site) -> String {
    let mut report = site.faults.join("\n  also: ");
    if !plan.in_go.is_empty() {
        report += &format!("\n  members that begin in Go: {}", names(&plan.in_go));
    }
    if plan.has_short_log {
        report += "\n  members keep few log entries";
    }
    if plan.has_outside_files {
        report += "\n  members have a JWT key and a Unix socket";
    }
    for line in &site.journal {
        report += &format!("\n  {line}");
    }
    let members = site.machines.iter().map(|machine| ("", machine));
    for (role, machine) in members.chain(site.twin.iter().map(|twin| ("the twin of ", twin))) {
        let log = machine.all_logs();
        let problems = logs::problems(&log);
        report += &format!("\n  problems in the log of {role}{}:", machine.member);
        for line in &problems[problems.len().saturating_sub(REPORTED_LINES)..] {
            report += &format!("\n    {line}");
        }
    }
    match save_logs(site) {
        Ok(directory) => format!("{report}\n  whole logs: {}", directory.display()),
        Err(error) => format!("{report}\n  the whole logs cannot be saved: {error}"),
    }
}

fn save_logs(site: &Site) -> io::Result<PathBuf> {
    let directory = tempfile::Builder::new().prefix("keelson-mistakes-").tempdir()?.keep();
    for machine in &site.machines {
        fs::write(directory.join(format!("{}.log", machine.member)), machine.all_logs().join("\n"))?;
    }
    Ok(directory)
}

pub fn parallel_sequences() -> usize {
    trial::number("KEELSON_MISTAKE_PARALLEL", 3)
}

pub fn selected_seeds(usual: &str) -> Result<Vec<u64>, String> {
    parse_seeds(usual).map(testkit::seeds::selected).ok_or(format!("not a list of seeds: {usual:?}"))
}

/// Parses numbers and ranges, which exclude their end. `None` if there is no seed.
pub fn parse_seeds(text: &str) -> Option<Vec<u64>> {
    let mut seeds = Vec::new();
    for part in text.split(',') {
        match part.split_once("..") {
            Some((first, end)) => seeds.extend(first.parse::<u64>().ok()?..end.parse().ok()?),
            None => seeds.push(part.parse().ok()?),
        }
    }
    (!seeds.is_empty()).then_some(seeds)
}
