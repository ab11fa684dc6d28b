//! Decides from a data directory whether a peer must confirm the member's ID.

use super::LocalData;
use crate::lineage::Origin;

/// The state of the data directory at a start, compared with the flags.
#[derive(Clone, Copy, Debug)]
pub struct DirectoryFacts {
    /// The flag `--force-new-cluster`.
    pub is_forced: bool,
    /// The bootstrap that the log has begun, unless it is finished.
    pub bootstrap: Option<UnfinishedBootstrap>,
    /// The number of members that the directory lists.
    pub member_count: usize,
    /// Whether the directory lists its own member with other peer URLs than the flags give.
    pub has_other_urls: bool,
}

/// See [`BootstrapRecord`](crate::lineage::BootstrapRecord) for the fields.
#[derive(Clone, Copy, Debug)]
pub struct UnfinishedBootstrap {
    pub origin: Origin,
    pub member_count: u64,
}

impl DirectoryFacts {
    /// Returns the kind of data in the directory if a peer must confirm the member's ID, and `None`
    /// otherwise.
    pub fn unconfirmed_data(&self) -> Option<LocalData> {
        if self.is_forced {
            return None;
        }

        // A member that is still bootstrapping or joining looks the same as one that has lost its data. Only
        // its peers know whether its ID was used before, and a cluster of one has no peers to ask.
        if let Some(bootstrap) = self.bootstrap {
            return match (bootstrap.member_count, bootstrap.origin) {
                (0, _) => Some(LocalData::Empty),
                (1, _) => None,
                (_, Origin::Backup { .. }) => Some(LocalData::Restored),
                _ => Some(LocalData::New),
            };
        }

        // Peer URLs that differ from the recorded ones may mean that this is a copy of another member's
        // directory.
        (self.has_other_urls && self.member_count > 1).then_some(LocalData::Used)
    }
}
