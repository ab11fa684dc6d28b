//! Keeps the statistics of the last hour for the console's charts.

use std::collections::VecDeque;

use metrics::LatencyCounts;
use serde::Serialize;

use super::samples::Sample;

/// Time between two points.
const POINT_INTERVAL_MS: u64 = 6000;
/// Number of points in an hour.
const POINTS_MAX: usize = 600;

/// The methods that count as writes in the latency chart. Only `Range` counts as a read.
const WRITES: [&str; 3] = ["Put", "DeleteRange", "Txn"];

/// The statistics of one interval.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Point {
    /// The end of the interval, in Unix seconds.
    pub time: u64,
    requests_per_sec: f64,
    errors_per_sec: f64,
    /// `None` if the interval had no reads.
    read_p99_secs: Option<f64>,
    write_p99_secs: Option<f64>,
    sync_p99_secs: Option<f64>,
    db_size: u64,
    db_size_in_use: u64,
}

/// The points of the last hour, the oldest first.
#[derive(Default)]
pub(crate) struct Charts {
    last: Option<Sample>,
    points: VecDeque<Point>,
}

impl Charts {
    /// Adds a point if enough time has passed since the last one.
    pub(crate) fn push(&mut self, unix_secs: u64, sample: &Sample) {
        let Some(last) = &self.last else {
            self.last = Some(sample.clone());
            return;
        };
        if sample.at_ms < last.at_ms + POINT_INTERVAL_MS {
            return;
        }
        let secs = (sample.at_ms - last.at_ms) as f64 / 1e3;
        let point = Point {
            time: unix_secs,
            requests_per_sec: (sample.requests() - last.requests()) as f64 / secs,
            errors_per_sec: (sample.errors() - last.errors()) as f64 / secs,
            read_p99_secs: p99(last, sample, &["Range"]),
            write_p99_secs: p99(last, sample, &WRITES),
            sync_p99_secs: sample.log_syncs.since(&last.log_syncs).quantile_secs(0.99),
            db_size: sample.db_size,
            db_size_in_use: sample.db_size_in_use,
        };
        if self.points.len() == POINTS_MAX {
            self.points.pop_front();
        }
        self.points.push_back(point);
        self.last = Some(sample.clone());
    }

    /// Returns the points after the Unix time `unix_secs`.
    pub(crate) fn since(&self, unix_secs: u64) -> Vec<Point> {
        self.points.iter().filter(|point| point.time > unix_secs).cloned().collect()
    }
}

fn p99(before: &Sample, now: &Sample, methods: &[&str]) -> Option<f64> {
    let counts = |sample: &Sample| {
        let mut sum = LatencyCounts::default();
        sample
            .methods
            .iter()
            .filter(|method| methods.contains(&method.name))
            .for_each(|method| sum.add(&method.latencies));
        sum
    };
    counts(now).since(&counts(before)).quantile_secs(0.99)
}

#[cfg(test)]
mod tests {
    use metrics::grpc::MethodTotals;

    use super::*;

    #[test]
    fn history_has_the_rates_of_the_last_hour() {
        let mut charts = Charts::default();
        for second in (0..7200).step_by(2) {
            let range = MethodTotals {
                name: "Range",
                requests: 100 * second,
                errors: second,
                ..MethodTotals::default()
            };
            let sample =
                Sample { at_ms: second * 1000, methods: vec![range], db_size: second, ..Sample::default() };
            charts.push(1_000_000 + second, &sample);
        }
        let points = charts.since(0);
        assert_eq!(points.len(), POINTS_MAX);
        assert!(points.windows(2).all(|pair| pair[0].time + 6 == pair[1].time));
        let last = points.last().unwrap();
        assert_eq!((last.requests_per_sec, last.errors_per_sec), (100.0, 1.0));
        assert_eq!((last.time, last.db_size, last.read_p99_secs), (1_007_194, 7194, None));
        assert_eq!(charts.since(last.time - 6), std::slice::from_ref(last));
    }
}
