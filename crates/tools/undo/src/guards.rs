//! Fits more comparisons into a transaction than `--max-txn-ops` allows in one list.
//!
//! The limit applies to each path through nested transactions, so a tree of them can hold thousands of
//! comparisons. A failed comparison only selects the failure branch of its own nested transaction. To stop
//! the writes too, that branch reads a future revision. Servers validate all selected branches before they
//! write anything, so the whole request then fails with `FutureRev`.
//!
//! Two rules keep this safe on older etcd releases:
//!
//! * The failing read is always nested. Members other than the called one drop top-level reads without
//!   validating them, and would make the writes.
//! * The writes are never nested, because nested writes escape the checks of permissions and of the quota.

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest};

use crate::execution::Limits;

/// The number of comparisons and of children in each nested transaction. Each level of the tree uses this
/// much of `--max-txn-ops`, so a narrow tree leaves the most room for writes. Seven levels hold 21,844
/// comparisons.
const FAN_OUT: usize = 4;

/// Builds a transaction that makes `writes` only if all `compares` hold. Otherwise the server responds with
/// `succeeded: false`, or with the error `FutureRev`.
pub fn guarded_transaction(mut compares: Vec<Compare>, mut writes: Vec<RequestOp>) -> TxnRequest {
    if compares.len() > writes.len().max(Limits::DEFAULT.steps) {
        let nested = compares.split_off(writes.len());
        writes.push(assertion(&nested));
    }
    TxnRequest { compare: compares, success: writes, failure: Vec::new() }
}

/// Builds an operation that fails the whole request unless all `compares` hold. There must be at least one.
fn assertion(compares: &[Compare]) -> RequestOp {
    let (own, rest) = compares.split_at(compares.len().min(FAN_OUT));
    let child_len = rest.len().div_ceil(FAN_OUT).max(FAN_OUT);
    let future_read = RangeRequest { key: own[0].key.clone(), revision: i64::MAX, ..RangeRequest::default() };
    let nested = TxnRequest {
        compare: own.to_vec(),
        success: rest.chunks(child_len).map(assertion).collect(),
        failure: vec![RequestOp { request: Some(Request::RequestRange(future_read)) }],
    };
    RequestOp { request: Some(Request::RequestTxn(nested)) }
}
