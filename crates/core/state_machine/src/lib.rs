//! The replicated state machine: applies log entries and returns their effects.
//!
//! ```text
//!                     raftpb::Entry
//!                          | decode            request.rs: etcd's messages, old and new
//!                          v
//!                       Machine::apply
//!                          | admit             corrupt, no space, authorization
//!                          | execute           one match over the requests
//!            +-------------+-------------+
//!            v             v             v
//!      Head: changes   Lessor: leases   Applied: the response, and tasks for the apply loop
//! ```
//!
//! [`Machine::apply`] is a pure function of the state and the entry. It does not depend on which member
//! proposed the entry, on the disk, or on the clock (a time is passed on to the lessor, where it only moves
//! the leader's deadlines). So members that apply the same entries hold the same state, however the entries
//! are batched. etcd had bugs of each of these kinds.
//!
//! The outcome in [`Applied`], an error included, is the same on all members. [`Fatal`] means that *this*
//! member cannot continue, because it cannot read its own data or does not understand the entry. It must stop
//! before any effect of the entry becomes visible.
//!
//! The machine keeps the members, alarms, versions and users in memory. Each of these is also a table of the
//! store, in etcd's own encoding. A change is written through the head, in the batch of the entry that made
//! it, and [`Machine::restore`] reads the tables back.
//!
//! Some functions that do not need the log are here too, so that there is only one implementation of them:
//! checks of a request's form ([`check`]), permissions ([`authorize`]) and reads ([`read`]).
//!
//! # What is deliberately missing
//!
//! * The quota. The size of a member's store is a local fact. It is checked before a proposal, and an
//!   exceeded quota enters the log as an alarm. (etcd also checks it at apply, and adds an error to the
//!   response of a request that was carried out.)

mod alarms;
pub mod authorize;
pub mod check;
mod compare;
mod json;
pub mod keys;
mod leases;
mod machine;
pub mod membership;
mod proposal;
pub mod read;
mod request;
mod state;
mod txn;
mod version;
mod wire;
pub mod wrapped;

pub use alarms::Alarms;
pub use machine::{Applied, Config, Effect, Machine, Operations, Outcome, admits};
pub use membership::{Member, MemberChange, Membership};
pub use proposal::Proposable;
pub use request::{KINDS, may_create_data};
pub use txn::{attach, range_options};
pub use version::{BadTarget, ClusterVersion, Downgrade, NEWEST, OLDEST, Version};

use std::fmt::Display;

use mvcc::{RangeError, ReadError, Table};
use types::{ErrorKind, Index};

/// Why this member cannot apply an entry and must stop.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The entry is damaged, or was written by a newer or a much older etcd.
    #[error("log entry {index}: {reason}")]
    NotUnderstood { index: Index, reason: String },
    /// The member's own data cannot be read.
    #[error("cannot read stored data: {0}")]
    Read(#[from] RangeError),
}

impl From<ReadError> for Fatal {
    fn from(error: ReadError) -> Self {
        Fatal::Read(error.into())
    }
}

/// Why a table cannot be read back.
#[derive(Debug, thiserror::Error)]
#[error("table {}, row {}: {reason}", table.name(), key.escape_ascii())]
pub struct RestoreError {
    table: Table,
    key: Vec<u8>,
    reason: String,
}

impl RestoreError {
    fn new(table: Table, key: &[u8], reason: impl Display) -> Self {
        RestoreError { table, key: key.to_vec(), reason: reason.to_string() }
    }
}

/// Why an entry was not carried out: all members refuse it, or this member cannot continue.
enum Stop {
    Refuse(ErrorKind),
    Fatal(Fatal),
}

impl From<ErrorKind> for Stop {
    fn from(kind: ErrorKind) -> Self {
        Stop::Refuse(kind)
    }
}

impl From<Fatal> for Stop {
    fn from(fatal: Fatal) -> Self {
        Stop::Fatal(fatal)
    }
}

impl From<RangeError> for Stop {
    fn from(error: RangeError) -> Self {
        match error.kind() {
            Some(kind) => Stop::Refuse(kind),
            None => Stop::Fatal(error.into()),
        }
    }
}
