//! Tests of the log and of snapshot files, on simulated disks.

mod common;
mod crash;
mod damage;
mod log;
mod replaced;
mod snap;
