//! The whole state of a member as one bbolt file.
//!
//! No other program reads the store's own files. When its content leaves or enters a member, it is a bbolt
//! file like Go etcd's `member/snap/db`: a backup, the snapshot for a lagging follower, or the data directory
//! of a Go member.
//!
//! ```text
//!   store ── Snapshot ──► Export ──► backup (+ SHA-256), raft snapshot, member/snap/db
//!   store ◄── Loaded ◄─── load  ◄── raft snapshot, member/snap/db
//! ```
//!
//! In both directions the file is written or read sequentially, without a temporary copy, and memory does not
//! grow with its size.
//!
//! [`v2store`] is the other part of a raft snapshot: the membership in the format that members up to 3.5
//! read.

mod conf_state;
mod database;
mod export;
mod hash;
mod import;
mod received;
mod rewrite;
mod status;
pub mod v2store;

pub use database::{Database, auth_revision, is_blank};
pub use export::{Export, backup, hash};
pub use hash::{HashError, hash_kv, open_keys};
pub use import::{ImportError, LogPosition, Report, import, load, log_position, tables};
pub use mvcc::HashKv;
pub use received::{UnfitError, received, received_position, remove_incomplete, remove_received};
pub use rewrite::{Change, NewCluster, rewrite};
pub use status::{Status, status, storage_version};

/// The bucket of the keys. All others are small tables.
const KEY_BUCKET: &str = "key";

/// Rows of table `meta` that the store has in its commit records.
const CONSISTENT_INDEX: &str = "consistent_index";
const TERM: &str = "term";
const CONF_STATE: &str = "confState";

/// The row of table `auth` that counts changes of users and roles.
const AUTH_REVISION: &str = "authRevision";

/// Rows of table `meta` with the compact revision: of the last requested compaction, and of the last finished
/// one.
const SCHEDULED_COMPACT: &str = "scheduledCompactRev";
const FINISHED_COMPACT: &str = "finishedCompactRev";

/// The revision in a row of table `meta`, if the row is about a compaction. A member is at least at that revision, even
/// if no change has it.
fn compact_revision(key: &[u8], value: &[u8]) -> Option<i64> {
    let is_compaction = key == SCHEDULED_COMPACT.as_bytes() || key == FINISHED_COMPACT.as_bytes();
    Some(
        types::Revision::from_bolt_key(value)
            .filter(|_| is_compaction)?
            .main,
    )
}
