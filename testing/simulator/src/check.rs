//! The checkers. They see all members from the outside, and share no code with what they check.
//!
//! A violation is a panic with a message, like a violated invariant inside a crate. The run catches both.

pub mod history;
pub mod lease;
pub mod log;
pub mod model;
pub(crate) mod storage;
pub mod watch;
