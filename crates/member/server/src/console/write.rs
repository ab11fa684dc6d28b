//! Changes of keys in the console, which only `--console-writes` allows.
//!
//! `PUT /console/key?key=&revision=` writes the body as the new value, and `DELETE` deletes the key. Both have an effect
//! only if the key is still at the revision that the user has seen; 0 stands for a key that does not exist.
//!
//! The request becomes a transaction of the user, so roles, quota and alarms count as for any other client.

use grpc::encoded::etcdserverpb::kv_server::Kv as _;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Method, StatusCode};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use serde_json::json;
use tonic::Request;
use tonic::metadata::MetadataMap;
use types::ErrorKind;

use super::keys::Query;
use super::refuse_other_pages;
use crate::http::{HttpResponse, refused, refused_with, text};
use crate::insight::json;
use crate::listen::{ClientAddress, ReceivedValue};
use crate::node::Node;
use crate::rpc::Kv;

const DISABLED: &str = "keys can be changed here only if the member runs with --console-writes\n";

pub async fn respond(node: &Node, request: &Parts) -> HttpResponse {
    if !node.config.console_writes {
        return text(StatusCode::FORBIDDEN, DISABLED);
    }
    if let Some(refusal) = refuse_other_pages(request) {
        return refusal;
    }
    let query = Query(request.uri.query().unwrap_or_default().to_owned());
    let Ok(key) = query.bytes("key") else {
        return refused_with(ErrorKind::EmptyKey);
    };
    let value = request.extensions.get::<ReceivedValue>();
    let value = value
        .map(|ReceivedValue(value)| value.clone())
        .unwrap_or_default();
    let is_deletion = request.method == Method::DELETE;
    let write = write(key, query.number("revision"), (!is_deletion).then_some(value));
    match Kv::new(node).txn(as_user(request, write)).await {
        Ok(response) => json(&json!({ "is_written": response.get_ref().succeeded })),
        Err(status) => refused(&status),
    }
}

/// A transaction that writes a value, or deletes the key if there is none.
fn write(key: Vec<u8>, seen_revision: i64, value: Option<bytes::Bytes>) -> TxnRequest {
    let key = bytes::Bytes::from(key);
    let unchanged = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(seen_revision)),
        ..Compare::default()
    };
    let operation = match value {
        Some(value) => Operation::RequestPut(PutRequest {
            key,
            value,
            // A new key has no lease to keep.
            ignore_lease: seen_revision != 0,
            ..PutRequest::default()
        }),
        None => Operation::RequestDeleteRange(DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        }),
    };
    TxnRequest {
        compare: vec![unchanged],
        success: vec![RequestOp {
            request: Some(operation),
        }],
        failure: Vec::new(),
    }
}

/// A call with the token and the address of an HTTP request.
fn as_user(request: &Parts, message: TxnRequest) -> Request<TxnRequest> {
    let mut headers = http::HeaderMap::new();
    if let Some(token) = request.headers.get(AUTHORIZATION) {
        headers.insert(AUTHORIZATION, token.clone());
    }
    let metadata = MetadataMap::from_headers(headers);
    let mut call = Request::from_parts(metadata, tonic::Extensions::default(), message);
    if let Some(address) = request.extensions.get::<ClientAddress>() {
        call.extensions_mut().insert(*address);
    }
    call
}
