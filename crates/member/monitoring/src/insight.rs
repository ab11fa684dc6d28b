//! Load statistics for operators: requests by method, slow requests, callers, prefixes, and the last hour.
//!
//! `/keelson/insight` returns the current [`Report`], for `etcdctl top` and for scripts. The console shows the same.
//!
//! Requests only update counters. [`collect`] reads these every few seconds, and `Samples` turns them into rates,
//! percentiles and charts.
//!
//! Names of prefixes, keys and users, addresses, paths and flags are *details*. [`crate::http::decide`] says who sees
//! them.

mod addresses;
mod callers;
mod disks;
mod events;
mod findings;
mod history;
pub mod host;
mod members;
pub mod metrics;
mod report;
mod samples;
mod slow;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::StatusCode;
use parking_lot::Mutex;

use crate::http::{HttpResponse, typed};
use crate::listen::{ClientLoad, ClientLoads};
use crate::node::Node;
use addresses::Addresses;
use callers::Callers;
use events::Events;
use history::History;
use members::MemberReports;
use samples::{SAMPLE_INTERVAL_MS, Sample, Samples};
use slow::SlowRequests;

pub use events::{Event, current_events};
pub use findings::{FindingReport, find};
pub use history::Point;
pub use members::{REPORT_PATH, member_reports};
pub use report::{MemberReport, Report};

/// The collected statistics.
#[derive(Default)]
pub struct Insight {
    samples: Mutex<Samples>,
    callers: Mutex<Callers>,
    slow: Mutex<SlowRequests>,
    history: Mutex<History>,
    events: Mutex<Events>,
    member_reports: MemberReports,
    addresses: Addresses,
    /// The connections of clients.
    pub client_loads: ClientLoads,
}

impl Insight {
    /// Records a request that took long. `key` is its first one.
    pub fn add_slow(&self, method: &'static str, key: &[u8], took: Duration, client: Option<&ClientLoad>) {
        self.slow.lock().add(SystemTime::now(), method, key, took, client);
    }

    /// The points of the charts after this time, in seconds since 1970.
    pub fn history_since(&self, unix_secs: u64) -> Vec<Point> {
        self.history.lock().since(unix_secs)
    }

    /// Adds up what the connections have counted. Returns the number of open ones.
    fn collect_callers(&self, now_ms: u64) -> usize {
        let mut callers = self.callers.lock();
        callers.begin(now_ms);
        self.client_loads
            .visit(|load| callers.add((load.user(), load.certificate.clone(), load.address), load.take()))
    }
}

/// Reads all counters at regular intervals, and never returns.
pub async fn collect(node: Node) {
    let mut interval = tokio::time::interval(Duration::from_millis(SAMPLE_INTERVAL_MS));
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let now_ms = node.now_ms();
        node.prefix_counts.collect(now_ms);
        events::observe(&node);
        let sample = Sample {
            at_ms: now_ms,
            connections: node.insight.collect_callers(now_ms),
            methods: node.metrics.grpc.totals(),
            log_syncs: node.metrics.log_syncs.counts(),
            db_size: node.store.size(),
            db_size_in_use: node.store.size_in_use(),
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let unix_secs = now.map_or(0, |now| now.as_secs());
        node.insight.history.lock().push(unix_secs, &sample);
        node.insight.samples.lock().push(sample);
    }
}

pub(crate) fn json(value: &impl serde::Serialize) -> HttpResponse {
    let body = serde_json::to_vec(value).expect("texts and numbers are JSON");
    typed(StatusCode::OK, "application/json", body)
}

/// A name as text. Bytes that are not valid UTF-8 become `\xNN`. So does a backslash before an `x`, because different
/// names must not have the same text.
pub(crate) fn text(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        text.push_str(&chunk.valid().replace("\\x", "\\x5cx"));
        chunk
            .invalid()
            .iter()
            .for_each(|byte| text.push_str(&format!("\\x{byte:02x}")));
    }
    text
}
