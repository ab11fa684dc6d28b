//! Guards the data directory of a member that has started without data.
//!
//! Such a member may wait for a long time, and meanwhile an operator may mount, move or copy the real data
//! into the directory. The member then exits and leaves the data alone. It does not start from that data,
//! because a copy may not be complete yet.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cluster_policy::lineage::Origin;
use cluster_policy::rejoin::Affiliation;
use data_dir::{BOOTSTRAP_TERM, Storage, removal};
use disk::{Disk, RealDisk};
use replica::{Replica, StartError, data_dir_of};
use settings::Config;

use crate::affiliation;
use crate::bootstrap::BootstrapError;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns an error if the directory has data.
pub fn check(config: &Config) -> Result<(), StartError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    Ok(Storage::check_no_data(&disk, &data_dir_of(config))?)
}

/// Waits until data appears in the directory, and returns the error with which the member exits.
pub async fn wait_for_data(config: &Config) -> StartError {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Err(error) = check(config) {
            return error;
        }
    }
}

/// Empties the directory of a stopped member whose cluster was never written to, so that the member can join
/// the cluster in `affiliation`.
///
/// # Errors
/// If the directory has any other data.
pub fn leave(replica: &Replica, affiliation: &Affiliation) -> Result<(), BootstrapError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let config = &*replica.config;
    let dir = data_dir_of(config);
    let now = SystemTime::now();
    let identity = replica.lineages.identity();

    // After an election, the log may have an entry that only other members have applied. Data that may have
    // been used is moved aside instead of removed.
    let may_be_used =
        replica.status.raft().term > BOOTSTRAP_TERM || identity.origin() != Some(Origin::Nothing);

    // The check comes before the affiliation is saved, so that nothing is written into data that has appeared
    // in the meantime.
    let checked = if may_be_used {
        removal::check_room_aside(&*disk, &dir)
            .and_then(|()| removal::check_unwritten(&disk, &dir, identity.lineage()))
    } else {
        removal::check_unused(&disk, &dir)
    };
    checked.map_err(StartError::from)?;

    // The affiliation is saved before the directory is emptied, so that a start after a crash does not
    // bootstrap again.
    affiliation::save(config, affiliation)?;
    let emptied = if may_be_used {
        removal::give_up(&disk, &dir, identity.lineage(), now)
    } else {
        removal::discard_unused(&disk, &dir, now)
    };
    Ok(emptied.map_err(StartError::from)?)
}
