//! Requests and ranges that several modules use.

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp};
use proto::mvccpb::KeyValue;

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

/// Returns the `key` and the `range_end` that select all keys with `prefix`.
pub(crate) fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    // Servers refuse an empty key, and `\0` is the first possible one.
    let first = if prefix.is_empty() { b"\0" } else { prefix };
    (copied(first), prefix_end(prefix))
}

pub(crate) fn copied(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

/// Copies a key out of its response, whose whole buffer it would otherwise keep in memory.
pub(crate) fn detached(kv: KeyValue) -> KeyValue {
    KeyValue { key: copied(&kv.key), value: copied(&kv.value), ..kv }
}

pub(crate) fn get(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..RangeRequest::default() }
}

pub(crate) fn put(key: Bytes, value: Bytes, lease: i64) -> PutRequest {
    PutRequest { key, value, lease, ..PutRequest::default() }
}

pub(crate) fn delete(key: Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest { key, ..DeleteRangeRequest::default() }
}

pub(crate) fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}
