//! Wraps certain transactions in an outer transaction. Unwrapped, they would be applied by some etcd members
//! up to 3.6 although all other members refuse them.
//!
//! There are two such cases. First, a member up to 3.6 drops the ranges of a transaction that it did not
//! propose, because no caller needs their results. It does so before checking whether the transaction may
//! run. So if a range has a compacted revision, or the user may not read it, the proposing member refuses the
//! transaction while the others apply its writes.
//!
//! Second, while the alarm NOSPACE is active, 3.5 members accept a transaction whose puts are all in nested
//! transactions.
//!
//! Both etcd behaviors look only at the outermost transaction. So an affected transaction goes into the log
//! as the only operation of a wrapper transaction, which also has a put in the branch that never runs.

use auth::Principal;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use proto::raw::{TxnResponse, response_op::Response};

use crate::check::ops;

/// Whether some members could treat this user's transaction differently, so that it has to be wrapped.
pub fn is_needed(request: &TxnRequest, identity: &Principal) -> bool {
    let may_be_refused = |op: &RequestOp| {
        let revision_or_user = |revision| revision != 0 || identity.revision != 0;
        matches!(&op.request, Some(Op::RequestRange(range)) if revision_or_user(range.revision))
    };
    let is_put = |op: &RequestOp| matches!(op.request, Some(Op::RequestPut(_)));
    ops(request).any(may_be_refused) || (!ops(request).any(is_put) && first_put(request).is_some())
}

/// Returns a transaction whose only operation is `request`.
pub fn wrap(request: TxnRequest) -> TxnRequest {
    // The put uses a key that the transaction writes anyway, so that no further permission is needed.
    let never = first_put(&request).map(|put| PutRequest { key: put.key.clone(), ..PutRequest::default() });
    let operation = |request| vec![RequestOp { request: Some(request) }];
    TxnRequest {
        compare: vec![],
        success: operation(Op::RequestTxn(request)),
        failure: never.map(Op::RequestPut).map(operation).unwrap_or_default(),
    }
}

/// Extracts the response to the inner transaction.
pub fn unwrap(mut response: TxnResponse) -> TxnResponse {
    match response.responses.pop().and_then(|op| op.response) {
        Some(Response::ResponseTxn(inner)) => TxnResponse { header: response.header, ..inner },
        other => unreachable!("a wrapped transaction is the only operation, not {other:?}"),
    }
}

fn first_put(request: &TxnRequest) -> Option<&PutRequest> {
    ops(request).find_map(|op| match &op.request {
        Some(Op::RequestPut(put)) => Some(put),
        Some(Op::RequestTxn(nested)) => first_put(nested),
        _ => None,
    })
}
