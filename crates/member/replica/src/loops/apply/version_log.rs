//! Logs changes of the cluster version. Operators wait for these lines during an upgrade or downgrade.

use settings::VERSION;
use state_machine::ClusterVersion;
use tracing::info;

use crate::shared_status::Replicated;

pub(crate) fn log_change(before: &Replicated, now: &ClusterVersion) {
    let (old, new) = (before.versions.version(), now.version());
    match (old, new) {
        (None, Some(to)) => info!("cluster-version" = to.major_minor(), "set initial cluster version"),
        (Some(from), Some(to)) if from != to => {
            info!(from = from.major_minor(), to = to.major_minor(), "updated cluster version");
        }
        _ => {}
    }
    let (downgrade, lowered) = (now.downgrade(), now.storage() < before.versions.storage());
    if downgrade.enabled && lowered {
        info!(
            "target-version" = downgrade.target_version,
            "server-version" = VERSION,
            "The server is ready to downgrade"
        );
    }
}
