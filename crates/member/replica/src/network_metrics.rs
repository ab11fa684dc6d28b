//! The `etcd_network_*` metrics about the traffic between members.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use peer::{PeerMetrics, SnapshotOutcome};
use types::MemberId;

use metrics::{Counter, Family, Metric, Metrics};

/// The label for all peers that are not members.
const UNKNOWN_PEER: &str = "unknown";

pub(crate) struct NetworkMetrics {
    metrics: Arc<Metrics>,
    local: String,
}

impl NetworkMetrics {
    pub(crate) fn new(metrics: Arc<Metrics>, local: MemberId) -> Self {
        NetworkMetrics { metrics, local: local.to_string() }
    }
}

impl peer::Metrics for NetworkMetrics {
    fn peer(&self, id: Option<MemberId>) -> Arc<dyn PeerMetrics> {
        Arc::new(Peer {
            metrics: self.metrics.clone(),
            local: self.local.clone(),
            remote: id.map_or_else(|| UNKNOWN_PEER.to_owned(), |id| id.to_string()),
            is_member: id.is_some(),
            sent: OnceLock::new(),
            received: OnceLock::new(),
        })
    }
}

/// The metrics of one peer. Each of them appears in the output when it is first used.
struct Peer {
    metrics: Arc<Metrics>,
    local: String,
    remote: String,
    is_member: bool,
    /// The `sent` and `received` counters are cached, because every message updates one of them.
    sent: OnceLock<Arc<Counter>>,
    received: OnceLock<Arc<Counter>>,
}

impl Peer {
    /// This peer's metric in a family that has only the other member as a label.
    fn by_remote<M: Metric>(&self, family: &Family<M>) -> Arc<M> {
        family.with(&[&self.remote])
    }

    /// This peer's metric in a family that has both members as labels.
    fn by_both_members<M: Metric>(&self, family: &Family<M>) -> Arc<M> {
        family.with(&[&self.local, &self.remote])
    }

    /// Adds `change` to the gauge of active peers, if this peer is a cluster member.
    fn count_active(&self, change: i64) {
        if self.is_member {
            self.by_both_members(&self.metrics.network_active_peers).add(change);
        }
    }
}

impl PeerMetrics for Peer {
    fn sent(&self, bytes: usize) {
        let sent = || self.by_remote(&self.metrics.network_peer_sent_bytes_total);
        self.sent.get_or_init(sent).add(bytes as u64);
    }

    fn received(&self, bytes: usize) {
        let received = || self.by_remote(&self.metrics.network_peer_received_bytes_total);
        self.received.get_or_init(received).add(bytes as u64);
    }

    fn send_failed(&self) {
        self.by_remote(&self.metrics.network_peer_sent_failures_total).inc();
    }

    fn receive_failed(&self) {
        self.by_remote(&self.metrics.network_peer_received_failures_total).inc();
    }

    fn connected(&self) {
        self.count_active(1);
    }

    fn disconnected(&self) {
        self.count_active(-1);
        self.by_both_members(&self.metrics.network_disconnected_peers_total).inc();
    }

    fn round_trip(&self, took: Duration) {
        self.by_remote(&self.metrics.network_peer_round_trip_time_seconds).observe_duration(took);
    }

    fn snapshot_send_began(&self) {
        self.by_remote(&self.metrics.network_snapshot_send_inflights_total).add(1);
    }

    fn snapshot_send_ended(&self, outcome: SnapshotOutcome) {
        let metrics = &self.metrics;
        self.by_remote(&metrics.network_snapshot_send_inflights_total).add(-1);
        match outcome {
            SnapshotOutcome::Done(took) => {
                self.by_remote(&metrics.network_snapshot_send_success).inc();
                self.by_remote(&metrics.network_snapshot_send_total_duration_seconds).observe_duration(took);
            }
            SnapshotOutcome::Failed => self.by_remote(&metrics.network_snapshot_send_failures).inc(),
        }
    }

    fn snapshot_receive_began(&self) {
        self.by_remote(&self.metrics.network_snapshot_receive_inflights_total).add(1);
    }

    fn snapshot_receive_ended(&self, outcome: SnapshotOutcome) {
        let metrics = &self.metrics;
        self.by_remote(&metrics.network_snapshot_receive_inflights_total).add(-1);
        match outcome {
            SnapshotOutcome::Done(took) => {
                self.by_remote(&metrics.network_snapshot_receive_success).inc();
                self.by_remote(&metrics.network_snapshot_receive_total_duration_seconds)
                    .observe_duration(took);
            }
            SnapshotOutcome::Failed => self.by_remote(&metrics.network_snapshot_receive_failures).inc(),
        }
    }

    fn snapshot_request_failed(&self) {
        self.by_remote(&self.metrics.network_snapshot_receive_failures).inc();
    }

    fn database_synced(&self, took: Duration) {
        self.metrics.snap_db_fsync_duration_seconds.observe_duration(took);
    }

    fn database_saved(&self, took: Duration) {
        self.metrics.snap_db_save_total_duration_seconds.observe_duration(took);
    }
}

#[cfg(test)]
mod tests {
    use peer::Metrics as _;

    use super::*;
    use settings::Config;

    #[test]
    fn network_metrics_appear_when_used_and_count_only_members_as_active() {
        let metrics = Arc::new(Metrics::new(&Config::default()));
        let network = NetworkMetrics::new(metrics.clone(), MemberId(1));
        let (unknown, member) = (network.peer(None), network.peer(Some(MemberId(2))));
        let shown = || {
            let text = metrics.encode();
            let lines = text.lines().filter(|line| line.starts_with("etcd_network_") && line.contains('{'));
            lines.map(str::to_owned).collect::<Vec<_>>()
        };
        assert!(shown().is_empty());
        unknown.connected();
        unknown.received(7);
        member.connected();
        assert_eq!(
            shown(),
            [
                "etcd_network_active_peers{Local=\"1\",Remote=\"2\"} 1",
                "etcd_network_peer_received_bytes_total{From=\"unknown\"} 7",
            ]
        );
    }
}
