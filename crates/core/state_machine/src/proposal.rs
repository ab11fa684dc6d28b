//! Encodes requests for the log.

use bytes::Bytes;
use prost::Message;
use prost::encoding::message;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader, TxnRequest};
use types::Arena;

use crate::check;
use crate::request::kind;
use crate::wire::TXN;

// Field numbers of `InternalRaftRequest`.
const PUT: u32 = 4;
const HEADER: u32 = 100;

/// A request that becomes the data of a log entry.
///
/// An entry always holds an encoded `InternalRaftRequest`. That struct is large, with a field for each of
/// thirty kinds of requests, so the most frequent requests are encoded without building the struct.
pub trait Proposable {
    /// One of [`KINDS`](crate::KINDS).
    fn kind(&self) -> &'static str;

    /// Whether the request may add data, and so is refused while the store is full.
    fn adds_data(&self) -> bool;

    fn into_entry_data(self, header: RequestHeader, arena: &mut Arena) -> Bytes;
}

impl Proposable for InternalRaftRequest {
    fn kind(&self) -> &'static str {
        kind(self)
    }

    fn adds_data(&self) -> bool {
        self.put.is_some()
            || self.lease_grant.is_some()
            || self.txn.as_ref().is_some_and(TxnRequest::adds_data)
    }

    fn into_entry_data(mut self, header: RequestHeader, arena: &mut Arena) -> Bytes {
        self.header = Some(header);
        arena.write(self.encoded_len(), |data| self.encode_raw(data))
    }
}

impl Proposable for PutRequest {
    fn kind(&self) -> &'static str {
        "Put"
    }

    fn adds_data(&self) -> bool {
        true
    }

    fn into_entry_data(self, header: RequestHeader, arena: &mut Arena) -> Bytes {
        encode_with_header(PUT, &self, &header, arena)
    }
}

impl Proposable for TxnRequest {
    fn kind(&self) -> &'static str {
        "Txn"
    }

    fn adds_data(&self) -> bool {
        check::txn_cost(self) > 0
    }

    fn into_entry_data(self, header: RequestHeader, arena: &mut Arena) -> Bytes {
        encode_with_header(TXN, &self, &header, arena)
    }
}

fn encode_with_header(
    field: u32,
    request: &impl Message,
    header: &RequestHeader,
    arena: &mut Arena,
) -> Bytes {
    let length = message::encoded_len(field, request) + message::encoded_len(HEADER, header);
    arena.write(length, |data| {
        message::encode(field, request, data);
        message::encode(HEADER, header, data);
    })
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::RequestOp;
    use proto::etcdserverpb::request_op::Request as Op;

    use super::*;

    fn propose(request: impl Proposable) -> (&'static str, bool, Bytes) {
        let header = RequestHeader { id: u64::MAX, username: "root".into(), auth_revision: 7 };
        (request.kind(), request.adds_data(), request.into_entry_data(header, &mut Arena::default()))
    }

    #[test]
    fn puts_and_txns_are_proposed_like_an_internal_raft_request() {
        let put =
            PutRequest { key: "key".into(), value: vec![b'v'; 300].into(), lease: 5, ..Default::default() };
        let whole = InternalRaftRequest { put: Some(put.clone()), ..Default::default() };
        assert_eq!(propose(put.clone()), propose(whole));
        for request in [None, Some(Op::RequestPut(put))] {
            let txn = TxnRequest { failure: vec![RequestOp { request }], ..Default::default() };
            let whole = InternalRaftRequest { txn: Some(txn.clone()), ..Default::default() };
            assert_eq!(propose(txn), propose(whole));
        }
    }
}
