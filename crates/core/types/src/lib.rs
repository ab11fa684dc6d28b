//! Basic types of etcd's API: keys, ranges, revisions, IDs and errors.
//!
//! Bare integers and byte strings from the wire are converted to these types once, when a request arrives.
//! Then a lease id cannot be mistaken for a revision, and authorization and execution use the same parsed key
//! range.

pub mod advice;
mod arena;
mod error;
pub mod go;
pub mod go_sort;
mod growth;
mod key_range;
mod parts;
pub mod print;
pub mod random;
pub mod shell;
pub mod text;

pub use arena::Arena;
pub use error::{CODE_NAMES, Code, ErrorKind};
pub use growth::extend_towards;
pub use key_range::KeyRange;
pub use parts::Parts;

use std::fmt;

use bytes::Bytes;

/// The etcd release whose behaviour Keelson implements. Clients use this version to decide which features to
/// enable.
pub const VERSION: &str = "3.7.5";

/// The argument with which `etcdutl --member-settings` makes the server print its settings.
pub const MEMBER_SETTINGS_COMMAND: &str = "--internal-member-settings";

/// The quota of a store if `--quota-backend-bytes` is 0, as in etcd.
pub const QUOTA_DEFAULT_BYTES: u64 = 2 << 30;

/// The number of votes that a quorum needs in a cluster of `voters` voting members: more than half of them.
pub const fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// A key. The empty key is not valid, and requests that contain it are refused.
pub type Key = Bytes;

/// The position of a change in the history of the store.
///
/// `main` counts modifying transactions, and is 1 for the empty store. `sub` counts the changes inside one
/// transaction, in execution order. Clients only see `main`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    pub main: i64,
    pub sub: u32,
}

impl Revision {
    /// The revision of an empty store.
    pub const FIRST: i64 = 1;
    /// The default bump of a restore or a forced start. No cluster writes that many revisions between a
    /// backup and its restore.
    pub const BUMP_DEFAULT: u64 = 1_000_000_000;
    /// The largest bump of a restore or a forced start. It leaves room for all later revisions.
    pub const BUMP_MAX: u64 = 1_000_000_000_000_000;

    pub fn new(main: i64, sub: u32) -> Self {
        Revision { main, sub }
    }

    /// Encodes the revision as a key of etcd's bbolt bucket `key`: `main`, `_` and `sub`, with each number as
    /// eight big-endian bytes.
    pub fn to_bolt_key(self) -> [u8; 17] {
        let mut key = [b'_'; 17];
        key[..8].copy_from_slice(&self.main.to_be_bytes());
        key[9..].copy_from_slice(&u64::from(self.sub).to_be_bytes());
        key
    }

    /// Parses the output of [`to_bolt_key`](Self::to_bolt_key), and ignores the trailing `t` of a tombstone.
    pub fn from_bolt_key(key: &[u8]) -> Option<Self> {
        if !(17..=18).contains(&key.len()) || key[8] != b'_' {
            return None;
        }
        let main = i64::from_be_bytes(key[..8].try_into().ok()?);
        let sub = u64::from_be_bytes(key[9..17].try_into().ok()?);
        Some(Revision::new(main, u32::try_from(sub).ok()?))
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.main, self.sub)
    }
}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        /// Lower-case hex without padding, as etcd prints ids.
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::LowerHex::fmt(&self.0, f)
            }
        }
    };
}

id!(
    /// The ID of a lease. Any number but 0 is valid, including negative ones. On the wire 0 means no lease.
    LeaseId(i64)
);
id!(
    /// The ID of a cluster member, which is also its raft node ID.
    MemberId(u64)
);
id!(
    /// The ID of a cluster. It is fixed when the cluster is created.
    ClusterId(u64)
);

/// The position of an entry in the raft log, starting at 1.
pub type Index = u64;

pub type Term = u64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bolt_keys_round_trip_and_sort_like_revisions() {
        let revisions = [(1, 0), (1, 1), (2, 0), (255, 256), (256, 0), (i64::MAX, u32::MAX)];
        let keys: Vec<_> = revisions.map(|(m, s)| Revision::new(m, s).to_bolt_key()).into();
        assert!(keys.is_sorted());
        for ((main, sub), key) in revisions.into_iter().zip(&keys) {
            assert_eq!(Revision::from_bolt_key(key), Some(Revision::new(main, sub)));
        }
        assert_eq!(Revision::from_bolt_key(b"short"), None);
    }

    #[test]
    fn quorum_is_the_smallest_majority() {
        assert_eq!([0, 1, 2, 3, 4, 5, 6, 7].map(quorum), [1, 1, 2, 2, 3, 3, 4, 4]);
    }

    #[test]
    fn ids_print_as_go_prints_them() {
        assert_eq!(MemberId(0x8e9e05c52164694d).to_string(), "8e9e05c52164694d");
        assert_eq!(LeaseId(-1).to_string(), "ffffffffffffffff");
    }
}
