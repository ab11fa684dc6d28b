//! Counts the keys, bytes and requests of each key prefix.
//!
//! Keys are seen as paths: the *directory* of `/registry/pods/default/web` is `/registry/pods/default/`. A
//! census ([`Census`]) adds up all keys by directory, in bounded memory. From it, [`Prefixes`] selects the
//! prefixes to report:
//!
//! * the first two levels, such as `/registry/` and `/registry/pods/`;
//! * deeper prefixes, as long as their parent directory holds more than half of the store.
//!
//! A prefix of the first two levels is also reported from its first write on, and for as long as it is
//! written to. Otherwise the writes before the next census, and those of short-lived keys, would be counted
//! under its parent.
//!
//! If there are too many such prefixes, they are picked in turn from three rankings: the largest, the most
//! written, and the largest of the first level. So idle directories can't crowd out a small, busy one.
//!
//! Each key is counted under the longest selected prefix that it begins with, so the statistics of all
//! prefixes add up to those of the store. [`Usage`] keeps the statistics of the last hour, and computes rates
//! and growth.
//!
//! Invariants:
//! * a census never loses keys or bytes: a small directory is merged into its parent;
//! * the number of directories, prefixes and stored samples is bounded, whatever the keys are.
//!
//! A census is too coarse for refusing writes, so module [`quota`] has counts of its own.
//!
//! This crate reads no clock: the caller passes the time in. The caller also counts reads and writes as they
//! happen, under the prefix numbers that [`Prefixes::find`] returns.

mod census;
mod prefixes;
pub mod quota;
mod usage;

pub use census::{Census, Size, directory};
pub use prefixes::{PREFIXES_MAX, Prefixes, top_levels};
pub use usage::{Activity, Growth, PrefixUsage, Usage};
