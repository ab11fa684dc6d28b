//! The metrics, the span and the audit record of one call.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use connections::direct::CallProgress;
use http::{Extensions, HeaderMap, Request};
use metrics::grpc::Method;
use proto::otlp::any_value::Value;
use tonic::Status;
use types::{CODE_NAMES, Code};

use crate::audit::AuditRecord;
use crate::traces::{ActiveSpan, Tracer};

/// A call in progress. If it is dropped before it has ended, it counts as canceled.
pub(crate) struct Call {
    pub method: &'static Method,
    started: Option<Instant>,
    span: Option<Box<ActiveSpan>>,
    record: Option<AuditRecord>,
    ended: bool,
}

/// Status codes that traces show as errors, because the server is the cause.
const SERVER_ERROR_CODES: [&str; 6] =
    ["UNKNOWN", "DEADLINE_EXCEEDED", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS"];

/// Names of the status codes in traces.
const TRACED_CODES: [&str; CODE_NAMES.len()] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

impl Call {
    pub(crate) fn start(method: &'static Method) -> Self {
        method.counts.local().started.fetch_add(1, Relaxed);
        let is_timed = method.is_unary() || method.seconds.is_some();
        let started = is_timed.then(Instant::now);
        Call { method, started, span: None, record: None, ended: false }
    }

    /// Starts a span for the call if it is sampled, and passes the context to the handler. The attributes
    /// follow version 1.40 of OpenTelemetry's semantic conventions, as in etcd 3.7.
    pub(crate) fn trace<B>(
        &mut self,
        tracer: &Arc<Tracer>,
        request: &mut Request<B>,
        local_address: Option<SocketAddr>,
    ) {
        if !self.method.is_known() {
            return;
        }
        let path = request.uri().path().trim_start_matches('/');
        let Some(mut span) = tracer.begin_call(request.headers(), path) else {
            return;
        };
        let text = |text: &str| Value::StringValue(text.to_owned());
        span.attribute("rpc.method", text(path));
        span.attribute("rpc.system.name", text("grpc"));
        if let Some(local_address) = local_address {
            span.attribute("server.address", text(&local_address.ip().to_canonical().to_string()));
            span.attribute("server.port", Value::IntValue(local_address.port().into()));
        }
        request.extensions_mut().insert(span.context());
        self.span = Some(Box::new(span));
    }

    /// Adds `record` to the request's extensions for the handler, and keeps a clone to record the final
    /// status.
    pub(crate) fn audit(&mut self, record: Option<AuditRecord>, request: &mut Extensions) {
        if let Some(record) = &record {
            request.insert(record.clone());
        }
        self.record = record;
    }

    /// Ends the call with the status in these headers or trailers.
    pub(crate) fn end_with_status(&mut self, headers: &HeaderMap) {
        let code = status(headers).unwrap_or(Code::Unknown as usize);
        if let Some(span) = &mut self.span
            && SERVER_ERROR_CODES.contains(&TRACED_CODES[code])
        {
            let status = Status::from_header_map(headers);
            span.fail(status.as_ref().map_or("", Status::message));
        }
        if let Some(record) = &self.record
            && let Some(status) = Status::from_header_map(headers)
        {
            record.end(&status);
        }
        self.end(code);
    }

    /// Records the end of the call. Only the first `code` counts.
    pub(crate) fn end(&mut self, code: usize) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        self.method.counts.local().handled[code].fetch_add(1, Relaxed);
        if let Some(took) = self.started.map(|started| started.elapsed()) {
            if self.method.is_unary() {
                self.method.latencies.observe(took);
            }
            if let Some(seconds) = &self.method.seconds {
                seconds.observe_duration(took);
            }
        }
        if let Some(record) = self.record.take() {
            record.end(&Status::new(tonic::Code::from(code as i32), ""));
        }
        if let Some(mut span) = self.span.take() {
            let code = TRACED_CODES[code].to_owned();
            span.attribute("rpc.response.status_code", Value::StringValue(code));
        }
    }
}

impl CallProgress for Call {
    fn received(&self, bytes: usize) {
        let counts = self.method.counts.local();
        counts.received.fetch_add(1, Relaxed);
        counts.received_bytes.fetch_add(bytes as u64, Relaxed);
    }

    fn sent(&self, bytes: usize) {
        let counts = self.method.counts.local();
        counts.sent.fetch_add(1, Relaxed);
        counts.sent_bytes.fetch_add(bytes as u64, Relaxed);
    }

    fn succeeded(&mut self) {
        self.end(tonic::Code::Ok as usize);
    }

    fn failed(&mut self, error: &Status) {
        if let Some(record) = self.record.take() {
            record.end(error);
        }
        self.end(error.code() as usize);
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.end(Code::Canceled as usize);
    }
}

fn status(headers: &HeaderMap) -> Option<usize> {
    let code = headers.get("grpc-status")?.to_str().ok()?.parse::<usize>().ok();
    Some(code.filter(|code| *code < CODE_NAMES.len()).unwrap_or(Code::Unknown as usize))
}
