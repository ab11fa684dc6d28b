//! Requests and compares that several modules use.

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp};

pub(crate) use lock_queue::is_created_at;

/// Returns the `range_end` that selects all keys with `prefix`: the first key after them. If there is no such
/// key, returns `\0`, which stands for the end of all keys.
///
/// ```
/// assert_eq!(client::prefix_end(b"app/"), "app0");
/// assert_eq!(client::prefix_end(b"\xff"), "\0");
/// ```
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|byte| *byte != 0xff) {
        None => Bytes::from_static(b"\0"),
        Some(last) => {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end.into()
        }
    }
}

pub(crate) fn get(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..RangeRequest::default() }
}

pub(crate) fn put(key: Bytes, value: Bytes, lease: i64) -> PutRequest {
    PutRequest { key, value, lease, ..PutRequest::default() }
}

/// Compares the revision of a key's last change with `revision`.
pub(crate) fn compare_mod_revision(key: Bytes, result: CompareResult, revision: i64) -> Compare {
    Compare {
        key,
        result: result.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    }
}

pub(crate) fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}
