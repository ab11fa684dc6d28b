//! The data directory of a member that has started without data.
//!
//! Such a member may wait for long, and meanwhile an operator may mount, move or copy its real data into place. Then it
//! ends and leaves the data alone. It does not start from them by itself, because a copy may not be complete yet.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cluster_policy::lineage::Lineage;
use data_dir::{Storage, removal};
use disk::{Disk, RealDisk};
use replica::{StartError, data_dir_of};
use settings::Config;

/// Pause between two looks at the directory.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns an error if the directory has data.
pub fn check(config: &Config) -> Result<(), StartError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    Ok(Storage::check_no_data(&disk, &data_dir_of(config))?)
}

/// Returns when the directory has data.
pub async fn wait_for_data(config: &Config) -> StartError {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Err(error) = check(config) {
            return error;
        }
    }
}

/// Removes a log that has only the founding members, and its empty store. Returns an error if there is other data.
pub fn discard_unused(config: &Config) -> Result<(), StartError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    Ok(removal::discard_unused(
        &disk,
        &data_dir_of(config),
        SystemTime::now(),
    )?)
}

/// Moves the data of a lineage aside that was never written to. Returns an error if there is other data.
pub fn give_up(config: &Config, lineage: Option<Lineage>) -> Result<(), StartError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    Ok(removal::give_up(
        &disk,
        &data_dir_of(config),
        lineage,
        SystemTime::now(),
    )?)
}
