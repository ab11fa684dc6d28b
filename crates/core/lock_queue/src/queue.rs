//! The keys of a lock or an election, and the requests about them.

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

/// The queue of a lock or an election: the keys `name/<lease in hexadecimal digits>`, the oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    prefix: Bytes,
}

impl Queue {
    pub fn of(name: &[u8]) -> Self {
        Queue { prefix: [name, b"/"].concat().into() }
    }

    pub fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// The `range_end` of the queue: the first key after all of its keys.
    pub fn end(&self) -> Bytes {
        let (_slash, name) = self.prefix.split_last().unwrap_or((&b'/', &[]));
        [name, b"0"].concat().into()
    }

    /// Returns the queue key of a lease. A negative lease ID has a minus sign, as Go prints it.
    pub fn key(&self, lease: i64) -> Bytes {
        let sign = if lease < 0 { "-" } else { "" };
        let suffix = format!("{sign}{:x}", lease.unsigned_abs());
        [&*self.prefix, suffix.as_bytes()].concat().into()
    }

    /// Returns a request for the oldest key, which belongs to the lock's holder or to the leader.
    pub fn first(&self) -> RangeRequest {
        self.one(SortOrder::Ascend)
    }

    /// Returns a request for the newest key that was created before `revision`.
    pub(crate) fn last_before(&self, revision: i64) -> RangeRequest {
        RangeRequest { max_create_revision: revision - 1, ..self.one(SortOrder::Descend) }
    }

    fn one(&self, order: SortOrder) -> RangeRequest {
        RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end(),
            limit: 1,
            sort_order: order.into(),
            sort_target: SortTarget::Create.into(),
            ..Default::default()
        }
    }
}

/// Returns a compare that holds if the key's create revision is `revision`. With 0, it holds if the key does
/// not exist.
pub fn is_created_at(key: Bytes, revision: i64) -> Compare {
    equals(key, CompareTarget::Create, TargetUnion::CreateRevision(revision))
}

/// A compare that holds while the key was last written at `revision`.
pub(crate) fn is_written_at(key: Bytes, revision: i64) -> Compare {
    equals(key, CompareTarget::Mod, TargetUnion::ModRevision(revision))
}

fn equals(key: Bytes, target: CompareTarget, operand: TargetUnion) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key,
        target_union: Some(operand),
        ..Default::default()
    }
}

/// Returns a transaction that changes the value of a leader's key, if the key's create revision is still
/// `created`.
pub fn proclaim(key: Bytes, created: i64, lease: i64, value: Bytes) -> TxnRequest {
    TxnRequest {
        compare: vec![is_created_at(key.clone(), created)],
        success: vec![put(key, value, lease)],
        ..Default::default()
    }
}

/// Returns a transaction that deletes the key of a lock holder or a leader, if the key's create revision is
/// still `created`.
pub fn resign(key: Bytes, created: i64) -> TxnRequest {
    TxnRequest {
        compare: vec![is_created_at(key.clone(), created)],
        success: vec![delete(key)],
        ..Default::default()
    }
}

pub(crate) fn get(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..Default::default() }
}

pub(crate) fn put(key: Bytes, value: Bytes, lease: i64) -> RequestOp {
    op(Request::RequestPut(PutRequest { key, value, lease, ..Default::default() }))
}

/// Writes a key without changing its value and its lease.
pub(crate) fn touch(key: Bytes) -> RequestOp {
    op(Request::RequestPut(PutRequest { key, ignore_value: true, ignore_lease: true, ..Default::default() }))
}

pub(crate) fn delete(key: Bytes) -> RequestOp {
    op(Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }))
}

pub(crate) fn range(range: RangeRequest) -> RequestOp {
    op(Request::RequestRange(range))
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_key_has_the_name_and_the_lease_in_hexadecimal() {
        let queue = Queue::of(b"jobs");
        assert_eq!(queue.key(0x1f), "jobs/1f");
        assert_eq!(queue.key(-31), "jobs/-1f");
        assert_eq!((&queue.prefix()[..], &queue.end()[..]), (&b"jobs/"[..], &b"jobs0"[..]));
    }
}
