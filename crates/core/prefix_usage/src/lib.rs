//! Counts the keys, bytes and requests of each key prefix.
//!
//! Keys are seen as paths: the *directory* of `/registry/pods/default/web` is `/registry/pods/default/`. A census
//! ([`Census`]) adds up all keys by directory, in bounded memory. From it, [`Prefixes`] selects the prefixes to report:
//!
//! * the first two levels, such as `/registry/` and `/registry/pods/`;
//! * deeper ones while more than half of the store is in the directory above them.
//!
//! A prefix of the first two levels is also listed from its first write on, and for as long as it is written to. So
//! neither the writes before the next census nor those of short-lived keys are booked to the prefix above it.
//!
//! Each key belongs to the longest selected prefix that it begins with, so the figures of all prefixes add up to those
//! of the store. [`Usage`] keeps the figures of the last hour, and computes rates and growth.
//!
//! Invariants:
//! * a census never loses keys or bytes: a small directory is added to the one above it;
//! * the number of directories, prefixes and stored figures is bounded, whatever the keys are.
//!
//! Time is an argument, and the caller counts reads and writes where they happen ([`Prefixes::find`]).

mod census;
mod prefixes;
mod usage;

pub use census::{Census, Size, directory};
pub use prefixes::{PREFIXES_MAX, Prefixes};
pub use usage::{Activity, Growth, PrefixUsage, Usage};
