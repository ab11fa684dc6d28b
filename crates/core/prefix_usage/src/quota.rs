//! Quotas for the live data below prefixes: `--prefix-quota`.
//!
//! [`Rules`] assign each key to at most one prefix with a quota. A rule with `*` can match millions of
//! prefixes, so a member does not keep the size of each. It finds out in three steps whether one is full:
//!
//! 1. [`Bounds`] has an upper bound for every prefix, in a table of fixed size. Nearly all puts pass here.
//! 2. [`Counts`] has the last count of the fullest prefixes. Together with the bytes written since, a count
//!    often settles the question.
//! 3. Otherwise the caller counts the prefix's keys.
//!
//! Bounds only grow with writes, because subtracting would need the size of each replaced value. So now and
//! then a [`Survey`] counts all prefixes, and lowers the bounds.
//!
//! Invariant: a bound can only let a put pass. A prefix is full only if a count of its own keys says so.

mod bounds;
mod counts;
mod rules;
mod survey;

pub use bounds::Bounds;
pub use counts::{Count, Counts};
pub use rules::{Quota, Rules};
pub use survey::Survey;

/// The beginning of the error for a new key below a full prefix. Such a request has had no effect.
pub const EXCEEDED: &str = "etcdserver: prefix quota exceeded";
