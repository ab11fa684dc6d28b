//! The format of log lines. It is the format in which zap writes etcd's log, because tools parse it.

pub mod fields;
mod line;

pub use line::{Line, source_location, timestamp};
