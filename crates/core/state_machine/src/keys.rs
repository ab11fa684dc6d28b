//! Finds the key under which a request appears in the list of slow requests.

use bytes::Bytes;
use proto::etcdserverpb::TxnRequest;
use proto::etcdserverpb::request_op::Request as Op;

use crate::request::Request;

/// The key of a transaction's first comparison, or else of its first operation.
pub fn first_of_txn(request: &TxnRequest) -> Bytes {
    let compared = request.compare.first().map(|compare| compare.key.clone());
    let operated_on = || match request.success.first()?.request.as_ref()? {
        Op::RequestRange(range) => Some(range.key.clone()),
        Op::RequestPut(put) => Some(put.key.clone()),
        Op::RequestDeleteRange(deletion) => Some(deletion.key.clone()),
        Op::RequestTxn(nested) => Some(first_of_txn(nested)),
    };
    compared.or_else(operated_on).unwrap_or_default()
}

/// Returns the first key of the request in a log entry, or an empty key if the request has none.
pub fn first_of_entry(data: &Bytes) -> Bytes {
    match Request::decode(data).map(|decoded| decoded.request) {
        Ok(Request::Put(put)) => put.key,
        Ok(Request::DeleteRange(deletion)) => deletion.key,
        Ok(Request::Txn(txn)) => first_of_txn(&txn),
        _ => Bytes::new(),
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{
        Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RequestHeader, RequestOp,
    };
    use types::Arena;

    use super::*;
    use crate::{Proposable, wrapped};

    fn put(key: &'static str) -> PutRequest {
        PutRequest { key: key.into(), value: "value".into(), ..Default::default() }
    }

    fn txn() -> TxnRequest {
        let op = |key| RequestOp { request: Some(Op::RequestPut(put(key))) };
        TxnRequest {
            compare: vec![Compare { key: "compared".into(), ..Default::default() }],
            success: vec![op("a"), op("b")],
            failure: vec![op("c")],
        }
    }

    fn entry(request: impl Proposable) -> Bytes {
        request.into_entry_data(RequestHeader::default(), &mut Arena::default())
    }

    #[test]
    fn the_first_key_of_an_entry_is_that_of_its_request() {
        let deletion = InternalRaftRequest {
            delete_range: Some(DeleteRangeRequest { key: "deleted".into(), ..Default::default() }),
            ..Default::default()
        };
        let unconditional = TxnRequest { compare: vec![], ..txn() };
        assert_eq!(first_of_entry(&entry(put("key"))), "key");
        assert_eq!(first_of_entry(&entry(deletion)), "deleted");
        assert_eq!(first_of_entry(&entry(txn())), "compared");
        assert_eq!(first_of_entry(&entry(wrapped::wrap(txn()))), "compared");
        assert_eq!(first_of_entry(&entry(unconditional)), "a");
        assert_eq!(first_of_entry(&Bytes::from_static(b"\xff")), "");
    }
}
