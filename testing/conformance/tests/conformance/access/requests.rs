//! Short forms for the requests in the table.

use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::*;

pub(crate) fn range(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() }
}

pub(crate) fn serializable(request: RangeRequest) -> RangeRequest {
    RangeRequest { serializable: true, ..request }
}

pub(crate) fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), ..Default::default() }
}

pub(crate) fn with_prev_kv(request: PutRequest) -> PutRequest {
    PutRequest { prev_kv: true, ..request }
}

pub(crate) fn with_lease(request: PutRequest, lease: i64) -> PutRequest {
    PutRequest { lease, ..request }
}

pub(crate) fn delete(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() }
}

pub(crate) fn with_prev_kvs(request: DeleteRangeRequest) -> DeleteRangeRequest {
    DeleteRangeRequest { prev_kv: true, ..request }
}

pub(crate) fn watch(key: &'static str, range_end: &'static str) -> WatchRequest {
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..Default::default()
        })),
    }
}

pub(crate) fn txn<const C: usize, const S: usize>(
    compare: [&'static str; C],
    success: [Op; S],
) -> TxnRequest {
    let compare = compare.map(|key| Compare { key: key.into(), ..Default::default() });
    TxnRequest {
        compare: compare.into(),
        success: success.map(|op| RequestOp { request: Some(op) }).into(),
        failure: vec![],
    }
}

/// Nests an operation in `depth` transactions, each time in the success branch (0) or the failure branch (1).
pub(crate) fn nested(op: Op, branch: usize, depth: usize) -> [Op; 1] {
    let inner = match depth {
        1 => op,
        _ => {
            let [inner] = nested(op, branch, depth - 1);
            inner
        }
    };
    let ops = vec![RequestOp { request: Some(inner) }];
    let (success, failure) = if branch == 0 { (ops, vec![]) } else { (vec![], ops) };
    [Op::RequestTxn(TxnRequest { compare: vec![], success, failure })]
}
