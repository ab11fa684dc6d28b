//! Transactions can be nested as deeply as etcd's default `--max-txn-ops` permits. The servers of the tests
//! are unoptimized, so these trials also show that the largest stack frames fit.

use std::path::Path;

use conformance::trial::{Trial, TrialResult};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{RequestOp, TxnRequest, TxnResponse};
use testkit::raw_grpc::{self, uncompressed};
use testkit::server::put_request;
use testkit::tools::Tools;
use testkit::{Server, http};

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = vec![Trial::new("depth_is_limited_with_any_number_of_operations", raised_limit)];
    trials.extend(Trial::on_each("each_level_counts_as_an_operation", over_grpc));
    trials.extend(Trial::on_each("each_level_counts_as_an_operation_in_json", over_json));
    trials
}

const TXN: &str = "/etcdserverpb.KV/Txn";
const TOO_MANY: &str = "etcdserver: too many operations in txn request";

/// The depth, whether the innermost transaction has a put, and whether the server accepts the request.
const CASES: [(usize, bool, bool); 6] = [
    (60, true, true),
    (128, true, true),
    (129, false, true),
    (129, true, false),
    (130, false, false),
    (300, true, false),
];

fn nested(depth: usize, has_put: bool) -> TxnRequest {
    let around =
        |request| TxnRequest { success: vec![RequestOp { request: Some(request) }], ..TxnRequest::default() };
    let innermost =
        if has_put { around(Request::RequestPut(put_request("a", "1"))) } else { TxnRequest::default() };
    (1..depth).fold(innermost, |inner, _| around(Request::RequestTxn(inner)))
}

/// Returns the depth of a response, and whether its innermost transaction has the result of a put.
fn shape(response: &TxnResponse) -> (usize, bool) {
    match response.responses.first().and_then(|op| op.response.as_ref()) {
        Some(Response::ResponseTxn(inner)) => {
            let (depth, has_put) = shape(inner);
            (depth + 1, has_put)
        }
        other => (1, matches!(other, Some(Response::ResponsePut(_)))),
    }
}

async fn over_grpc(_: &Tools, binary: &Path) -> TrialResult {
    let server = Server::start(binary, &[]).await?;
    // With a subtype, the call takes tonic's path instead of the direct one.
    for kind in ["application/grpc", "application/grpc+other"] {
        for (depth, has_put, is_accepted) in CASES {
            let (headers, request) = ([("content-type", kind)], [uncompressed(&nested(depth, has_put))]);
            let response = raw_grpc::call(server.address(), TXN, &headers, &request, false, 2).await?;
            if is_accepted {
                assert_eq!(response.grpc_status().0, "0", "{kind}, depth {depth}");
                assert_eq!(shape(&proto::decode(response.messages[0].1.clone())?), (depth, has_put));
            } else {
                assert_eq!(response.grpc_status(), ("3".into(), TOO_MANY.into()), "{kind}, depth {depth}");
            }
        }
    }
    Ok(())
}

async fn over_json(_: &Tools, binary: &Path) -> TrialResult {
    let server = Server::start(binary, &[]).await?;
    for (depth, has_put, is_accepted) in CASES {
        let innermost = if has_put { r#"{"success":[{"request_put":{"key":"YQ=="}}]}"# } else { "{}" };
        let (open, close) = (r#"{"success":[{"request_txn":"#.repeat(depth - 1), "}]}".repeat(depth - 1));
        let request = format!("{open}{innermost}{close}");
        let text = http::request(server.address(), "POST", "/v3/kv/txn", &request).await?.text();
        if is_accepted {
            let shape = (text.matches("response_txn").count() + 1, text.contains("response_put"));
            assert_eq!(shape, (depth, has_put), "{text}");
        } else {
            assert!(text.contains(TOO_MANY), "depth {depth}: {text}");
        }
    }
    Ok(())
}

async fn raised_limit(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.ours, &["--max-txn-ops=10000"]).await?;
    for (depth, expected) in [(129, ("0", "")), (130, ("3", TOO_MANY))] {
        let request = [uncompressed(&nested(depth, true))];
        let (code, text) =
            raw_grpc::call(server.address(), TXN, &[], &request, false, 2).await?.grpc_status();
        assert_eq!((code.as_str(), text.as_str()), expected);
    }
    Ok(())
}
