//! Samples what the members use, and decides whether it keeps growing.
//!
//! The first quarter of a run warms up. The median of the last quarter is compared with that of the second,
//! so that the peaks of compactions and uploads do not count. Figures are sums over the members, because
//! the leader and the uploader may change.

use std::fs;
use std::time::Duration;

use conformance::trial::TrialResult;
use testkit::Server;

const SAMPLES: u32 = 400;

/// A figure may rise by this percentage, plus its slack.
const RISE_PERCENT_MAX: usize = 10;

struct Figure {
    name: &'static str,
    slack: usize,
    read: fn(&Server) -> TrialResult<usize>,
}

const FIGURES: [Figure; 4] = [
    Figure { name: "anonymous memory, KiB", slack: 16 << 10, read: memory_kib },
    Figure { name: "threads", slack: 6, read: |member| Ok(member.count("task")?) },
    Figure { name: "open files", slack: 15, read: |member| Ok(member.count("fd")?) },
    Figure { name: "store, KiB", slack: 8 << 10, read: store_kib },
];

/// The values of each figure over time.
pub(super) type Samples = [Vec<usize>; FIGURES.len()];

pub(super) async fn sample(members: &[Server], length: Duration) -> TrialResult<Samples> {
    let mut samples = Samples::default();
    for _ in 0..SAMPLES {
        tokio::time::sleep(length / SAMPLES).await;
        for (figure, values) in FIGURES.iter().zip(&mut samples) {
            values.push(members.iter().map(figure.read).sum::<TrialResult<usize>>()?);
        }
    }
    Ok(samples)
}

fn memory_kib(member: &Server) -> TrialResult<usize> {
    let pid = member.pid().ok_or("the member is not running")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
    let kib = kib.ok_or_else(|| format!("{} has ended:\n{}", member.name(), member.log_end()))?;
    Ok(kib.trim().parse()?)
}

fn store_kib(member: &Server) -> TrialResult<usize> {
    let files = fs::read_dir(member.data_dir().join("member/kv"))?;
    // A file may be removed after it was listed.
    let bytes: u64 = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum();
    Ok((bytes >> 10) as usize)
}

/// Prints the median of each quarter, and fails for the figures that grow.
pub(super) fn check(samples: &Samples) -> TrialResult {
    let mut growing = Vec::new();
    for (figure, values) in FIGURES.iter().zip(samples) {
        println!("{} in each quarter: {:?}", figure.name, quarters(values));
        if grows(values, figure.slack) {
            growing.push(figure.name);
        }
    }
    assert!(growing.is_empty(), "these keep growing: {growing:?}");
    Ok(())
}

fn grows(values: &[usize], slack: usize) -> bool {
    let [_, second, _, last] = quarters(values);
    last > second + second * RISE_PERCENT_MAX / 100 + slack
}

fn quarters(values: &[usize]) -> [usize; 4] {
    let len = values.len() / 4;
    std::array::from_fn(|number| {
        let mut quarter = values[number * len..][..len].to_vec();
        *quarter.select_nth_unstable(len / 2).1
    })
}

pub(super) fn check_examples() -> TrialResult {
    let is_growth = |value_at: fn(usize) -> usize| grows(&Vec::from_iter((0..400).map(value_at)), 6);
    assert!(is_growth(|time| 100 + time / 8), "a slow leak");
    assert!(!is_growth(|time| time.min(100)), "a cache that fills up");
    assert!(!is_growth(|time| 100 + time % 20 * 10), "compactions");
    assert!(!is_growth(|time| if time > 380 { 900 } else { 100 }), "a late peak");
    Ok(())
}
