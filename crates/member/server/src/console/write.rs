//! Changes of keys in the console, which only `--console-writes` allows.
//!
//! `PUT /console/key?key=&revision=` writes the body as the new value, and `DELETE` deletes the key. Both have an effect
//! only if the key is still at the revision that the user has seen; 0 stands for a key that does not exist.
//!
//! The request becomes a transaction of the user, so roles, quota and alarms count as for any other client.

use grpc::encoded::etcdserverpb::kv_server::Kv as _;
use http::request::Parts;
use http::{Method, StatusCode};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use serde_json::json;
use types::ErrorKind;

use super::keys::Query;
use super::refuse_other_pages;
use crate::audit::{Record, TXN, Via};
use crate::http::{HttpResponse, as_call, refused, refused_with, text};
use crate::insight::json;
use crate::listen::ReceivedValue;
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
    let Some(write) = requested_write(request) else {
        return refused_with(ErrorKind::EmptyKey);
    };
    let written = Kv::new(node).txn(as_call(request, write)).await;
    if let Some(record) = request.extensions.get::<Record>() {
        record.end_with(&written);
    }
    match written {
        Ok(response) => json(&json!({ "is_written": response.get_ref().succeeded })),
        Err(status) => refused(&status),
    }
}

/// Begins the record of a change for the audit log.
pub fn audit(node: &Node, request: &Parts) -> Option<Record> {
    let record = Record::begin_http(node, TXN, Via::Console, request)?;
    if let Some(write) = requested_write(request) {
        record.describe(&write);
    }
    Some(record)
}

/// `None` if the key is invalid.
fn requested_write(request: &Parts) -> Option<TxnRequest> {
    let query = Query(request.uri.query().unwrap_or_default().to_owned());
    let key = query.bytes("key").ok()?;
    let value = request.extensions.get::<ReceivedValue>();
    let value = value
        .map(|ReceivedValue(value)| value.clone())
        .unwrap_or_default();
    let is_deletion = request.method == Method::DELETE;
    Some(write(
        key,
        query.number("revision"),
        (!is_deletion).then_some(value),
    ))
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
