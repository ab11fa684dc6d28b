//! The keys of a prefix as YAML, which `etcdctl export` writes and `etcdctl apply` reads.
//! `docs/formats/key-file.md` describes the format.
//!
//! YAML can be cut at almost any place and still be valid. So a file closes with a required field, and is
//! read to that end before any of it is used.

mod read;
mod swallowed_key;
pub mod write;

pub use read::{BYTES_MAX, KEYS_MAX, KeyFile, Problem};

/// The version of the format.
const VERSION: &str = "1";

/// The value of the field `end` in a file with exclusions. It makes `exclude` a required field, so that a
/// file cannot lose its exclusions unnoticed.
const END_WITH_EXCLUSIONS: &str = "with-exclusions";

#[cfg(test)]
mod tests;
