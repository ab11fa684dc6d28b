//! A running member without its ports: raft, the log, the apply loop, watches and background work.
//!
//! [`start`] opens the data directory and starts the [`loops`]. Each loop owns a part of the state.
//! [`Replica`] is the handle for everything outside of the loops: it proposes requests, waits until a
//! linearizable read may run, and gives access to the store. All threads can read [`shared_status`]. The
//! results of proposals come back through [`pending`].
//!
//! * [`peers`] sends raft messages to other members, and [`peer_receiver`] receives theirs.
//!   [`snapshot_sender`] sends the missing changes, or the whole store, to a member that lags too far.
//!   [`outgoing_transfers`] reports the progress of that.
//! * [`background`] has the tasks that propose requests: they publish the client URLs, revoke expired
//!   leases, compact, and warn before the store is full.
//! * [`pacer`] makes backups and other long jobs pause while clients write. `disk_pace` decides how fast they
//!   may use the disk.
//! * [`prefix_counts`] counts keys, reads and writes by prefix, for operators.
//! * [`lineages`] keeps members with another lineage out.

pub mod background;
mod changes_sender;
pub mod compactions;
pub mod comparisons;
mod disk_pace;
mod gauges;
pub mod job_progress;
mod large_changes;
pub mod lineages;
pub mod loops;
mod network_metrics;
pub mod outgoing_transfers;
pub mod pacer;
pub mod peer_receiver;
pub mod peers;
pub mod pending;
pub mod prefix_counts;
pub mod queue;
mod replica;
pub mod request_ids;
pub mod request_time;
pub mod shared_status;
pub mod snapshot_sender;
pub mod snapshot_stream;
mod start;

pub use replica::{Leases, Proposals, Proposer, RaftGroup, Reads, Replica, Witness, alarm_request};
pub use start::{
    Running, StartError, StartOptions, data_dir_of, start, state_options_of, unconfirmed_member,
};
