//! The order in which a member appends, syncs, sends and applies.
//!
//! A write is acknowledged only when a quorum has it on disk, and every later read sees it. Both guarantees
//! depend on the order of a few steps in two loops:
//!
//! * [`write_group`] is a turn of the log loop. It appends and syncs, and only then acknowledges.
//! * [`complete_batch`] ends a turn of the apply loop. It makes a batch visible, and only then responds.
//!
//! The server (crate `replica`) and the simulator both call these functions, so the simulator checks the
//! order that the server uses. Each of them supplies a driver for what differs: queues, sockets, metrics and
//! clocks. A step whose position matters for the guarantees belongs here, and not in a driver.

mod apply;
mod log;

pub use apply::{ApplyDriver, complete_batch};
pub use log::{LogDriver, LogError, LogWrite, write_group};
