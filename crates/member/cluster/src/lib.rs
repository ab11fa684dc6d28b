//! Requests between the members of a cluster, apart from raft messages.
//!
//! * [`member_client`] sends a request to another member's peer port.
//! * [`leader_requests`] has operations that only the leader can carry out. Other members send them to the
//!   leader.
//! * [`id_check`] checks with other members whether this one may use its ID, before it takes part in raft.
//! * [`lineage`] learns the identity of the cluster's lineage, and reports members that have another one.
//! * [`replacement`] has this member replaced by a new one if it has lost its data.
//! * [`versions`] maintains the cluster version, and lowers it for a downgrade.
//! * [`corruption`] compares hashes of the members, and raises alarm CORRUPT. [`comparison`] compares their whole
//!   contents, and has this member fetch the state if it differs.
//! * [`damage`] reports a damaged store, [`repair`] repairs it while the member runs, and [`refetch`] replaces files from
//!   which it cannot start. [`donor`] serves both on the other members.
//! * [`learners`] promotes learners that have caught up, if that was requested when they were added.
//! * [`full_disk`] raises alarm NOSPACE before full disks stop a quorum.
//! * [`nospace`] clears alarm NOSPACE when all members have room again.
//!
//! The other end of these requests is `PeerEndpoints` in crate `server`.

// This crate uses clocks and sockets.
#![allow(clippy::disallowed_methods)]

pub mod bootstrap;
pub mod comparison;
pub mod corruption;
pub mod damage;
pub mod donor;
pub mod empty_data_dir;
pub mod full_disk;
pub mod id_check;
pub mod leader_requests;
pub mod learners;
pub mod lineage;
pub mod member_client;
pub mod nospace;
pub mod refetch;
pub mod repair;
pub mod replacement;
pub mod response;
pub mod versions;
pub mod waiting;

/// The texts about another lineage and about damage, for `/health` and `endpoint status`.
pub fn notices(replica: &replica::Replica) -> Vec<String> {
    lineage::notice(replica)
        .into_iter()
        .chain(damage::notice(replica))
        .collect()
}
