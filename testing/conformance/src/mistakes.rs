//! Sequences of operators' mistakes, on clusters of processes under writes.
//!
//! A seed determines the [`plan`] of a sequence, but not the timing of its processes. These are the checks:
//!
//! | check | module |
//! |---|---|
//! | no linearizable read lacks an acknowledged write while a member that has it can be reached | `ledger` |
//! | no member removes an acknowledged write from its disk | `checks` |
//! | every member serves, or says why not | `checks` |
//! | following the printed advice ends in a healthy cluster | `repair` |

use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, io};

use testkit::ports::Ports;
use testkit::tools::Tools;
use tokio::task::LocalSet;

use crate::mistakes::plan::{Plan, names};
use crate::mistakes::site::{Site, SitePorts};
use crate::trial;

mod advice;
mod checks;
mod client;
mod disks;
mod ledger;
mod logs;
mod machine;
pub mod plan;
mod repair;
mod site;

/// The number of log lines of each member in the report of a failure.
const REPORTED_LINES: usize = 12;

/// Runs the sequences of these seeds, `parallel` at a time. Prints the report of each one that fails.
pub fn run(tools: &Tools, seeds: &[u64], with_go: bool, parallel: usize) -> Result<(), String> {
    let (next, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let work = || {
        // The sequences of a thread use the same ports, because tests have too few for all.
        let ports: SitePorts = std::array::from_fn(|_| Ports::free());
        while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Err(report) = run_sequence(tools, &Plan::new(*seed, with_go), ports) {
                let report = format!("seed {seed}{}: {report}", if with_go { " with Go" } else { "" });
                println!("\n{report}");
                failed
                    .lock()
                    .expect("no thread panics with the lock")
                    .push((*seed, report));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..parallel.clamp(1, seeds.len().max(1)) {
            scope.spawn(work);
        }
    });
    let mut failed = failed.into_inner().expect("no thread panics with the lock");
    failed.sort_unstable();
    let Some((_, first)) = failed.first() else {
        return Ok(());
    };
    // A shortened log has only the errors at its end.
    let failed: Vec<_> = failed.iter().map(|(seed, _)| seed.to_string()).collect();
    Err(format!(
        "{} of {} sequences fail; to repeat them, set KEELSON_MISTAKE_SEEDS={}. The first is {first}",
        failed.len(),
        seeds.len(),
        failed.join(",")
    ))
}

fn run_sequence(tools: &Tools, plan: &Plan, ports: SitePorts) -> Result<(), String> {
    LocalSet::new().block_on(&trial::runtime()?, async {
        let mut site = Site::new(tools, plan, ports)?;
        let ended = make_mistakes_and_repair(&mut site, plan).await;
        site.faults.extend(ended.err());
        match site.faults.is_empty() {
            true => Ok(()),
            false => Err(report(plan, &site)),
        }
    })
}

async fn make_mistakes_and_repair(site: &mut Site, plan: &Plan) -> Result<(), String> {
    for step in &plan.steps {
        site.carry_out(step).await?;
        site.ledger.borrow().check_reads()?;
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
    let directory = tempfile::Builder::new()
        .prefix("keelson-mistakes-")
        .tempdir()?
        .keep();
    for machine in &site.machines {
        fs::write(
            directory.join(format!("{}.log", machine.member)),
            machine.all_logs().join("\n"),
        )?;
    }
    Ok(directory)
}
