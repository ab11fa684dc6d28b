//! Records the [`times`] of a member's revisions, and runs the [`Archiver`] that sends the revisions to
//! object storage. Crate [`archive`] has the format and the steps; this crate runs them for a [`replica`].

mod archiver;
pub mod times;

pub use archiver::{Archiver, RUNS_PATH, check, contained, limit_hold, open_directory, write_metrics};
