//! Reads the past of keys, compares it with the present, and puts it back.
//!
//! ```text
//!   Source ─┬─ history() ──► History          the changes in a period, with their times
//!           └─ State::open ──► State          the keys of a Selection at a Moment
//!   State, State ──► Diff ──► Difference      in key order
//!   State, cluster ──► Plan ──► Execution     guarded writes that restore the state
//! ```
//!
//! A [`Source`] is a cluster, a backup, a data directory or an archive. What a cluster has compacted is read from the
//! archive of one of its members, with the caller's own permissions. Apart from times and the archive, only etcd's API is
//! used, so members may run etcd.
//!
//! States are read page by page, and a plan is kept in a temporary file, so memory does not grow with the number of keys.
//! The exceptions are the key index of a source that is read locally, and a [`History`] without a limit.
//!
//! ```no_run
//! use past::{Moment, Plan, Scope, Selection, Source, State};
//!
//! # async fn example(client: client::Client) -> Result<(), past::Error> {
//! let selection = Selection::matching(b"/app/*");
//! let then = State::open(&Source::Cluster(client.clone()), &selection, Moment::Revision(7)).await?;
//! let plan = Plan::new(&client, &then, Scope::All).await?;
//! let mut execution = plan.execute(&client);
//! while let Some(left_out) = execution.next().await? {
//!     println!("{} written, {} more left out", execution.progress().written, left_out.len());
//! }
//! # Ok(())
//! # }
//! ```

// This crate reads the clock and temporary files. Only the core has to do without them.
#![allow(clippy::disallowed_methods)]

mod archived;
mod cluster;
mod diff;
mod error;
mod execution;
mod history;
pub mod kubernetes;
mod local;
mod plan;
mod selection;
mod spool;
mod state;
mod unified;

use std::path::PathBuf;

use client::Client;

pub use diff::{Diff, Difference};
pub use error::Error;
pub use execution::{Execution, Progress};
pub use history::{Change, History, Period, history};
pub use plan::{Action, Plan, Reason, Scope, Step, Summary};
pub use selection::Selection;
pub use state::{Origin, Pages, State};
pub use unified::unified_diff;

/// A point in the history of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Moment {
    /// The newest revision of the source.
    #[default]
    Latest,
    Revision(i64),
    /// The start of this second since 1970.
    Time(i64),
}

/// The place to read from.
#[derive(Clone, Debug)]
pub enum Source {
    /// A running cluster, and its archive for what it has compacted.
    Cluster(Client),
    /// A backup, or a data directory that no server has open.
    Path(PathBuf),
    Archive(ArchiveLocation),
}

/// An archive that is read without a server.
#[derive(Clone, Debug)]
pub struct ArchiveLocation {
    pub url: String,
    /// The key, if the archive is encrypted.
    pub key_file: Option<PathBuf>,
    /// The name of the history, if the archive has several.
    pub history: Option<String>,
}
