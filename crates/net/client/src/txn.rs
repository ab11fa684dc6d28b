//! Constructors for the compares and operations of [`Client::txn`](crate::Client::txn).
//!
//! Use them instead of filling in a [`Compare`]. That message names the compared field twice, and a server
//! tests the wrong one if the two differ.
//!
//! The revisions, the version and the lease of a missing key count as 0.

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RequestOp};

pub use proto::etcdserverpb::compare::CompareResult::{Equal, Greater, Less, NotEqual};

use crate::keys::{self, copied, op};

/// Compares the revision of a key's last change with `revision`.
pub fn mod_revision(key: impl AsRef<[u8]>, is: CompareResult, revision: i64) -> Compare {
    compare(copied(key), is, TargetUnion::ModRevision(revision))
}

/// Compares the revision of a key's creation with `revision`.
pub fn create_revision(key: impl AsRef<[u8]>, is: CompareResult, revision: i64) -> Compare {
    compare(copied(key), is, TargetUnion::CreateRevision(revision))
}

/// Compares a key's version, which is 1 at its creation and grows with each write, with `version`.
pub fn version(key: impl AsRef<[u8]>, is: CompareResult, version: i64) -> Compare {
    compare(copied(key), is, TargetUnion::Version(version))
}

/// Compares a key's value with `value`. This never holds for a missing key, not even with [`NotEqual`].
pub fn value(key: impl AsRef<[u8]>, is: CompareResult, value: impl AsRef<[u8]>) -> Compare {
    compare(copied(key), is, TargetUnion::Value(copied(value)))
}

/// Compares the ID of a key's lease with `lease`.
pub fn lease(key: impl AsRef<[u8]>, is: CompareResult, lease: i64) -> Compare {
    compare(copied(key), is, TargetUnion::Lease(lease))
}

/// Reads a key.
pub fn get(key: impl AsRef<[u8]>) -> RequestOp {
    op(Request::RequestRange(keys::get(copied(key))))
}

/// Writes a key.
pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> RequestOp {
    put_with_lease(key, value, 0)
}

/// Writes a key, and attaches it to a lease.
pub fn put_with_lease(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) -> RequestOp {
    op(Request::RequestPut(keys::put(copied(key), copied(value), lease)))
}

/// Deletes a key.
pub fn delete(key: impl AsRef<[u8]>) -> RequestOp {
    op(Request::RequestDeleteRange(keys::delete(copied(key))))
}

fn compare(key: Bytes, result: CompareResult, operand: TargetUnion) -> Compare {
    let target = match operand {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    Compare {
        key,
        result: result.into(),
        target: target.into(),
        target_union: Some(operand),
        ..Compare::default()
    }
}
