//! Distributed tracing: spans of calls, sent to a collector by OTLP over gRPC.
//!
//! Each traced call has a span from its start to its status. Most calls have another span inside it for the
//! operation (`put`, `range`), with events for when the proposal was sent to raft and when its result
//! arrived.
//!
//! Names, attributes and sampling rules are etcd's. If the client sends a `traceparent` header (W3C Trace
//! Context), its sampled flag decides whether the call is traced. Other calls are traced at the configured
//! sampling rate. As in etcd, spans contain keys, but never values or credentials.
//!
//! **Tracing never delays a request.** For a call that is not traced, only one header is read. A finished
//! span goes into a bounded queue, from which the task in `export` sends it. If the queue is full, the span
//! is dropped and counted. Spans that the collector does not accept, even after some
//! attempts, are dropped and counted too.

mod context;
mod export;
mod variables;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt;
use http::HeaderMap;
use proto::otlp::any_value::Value;
use proto::otlp::span::{Event, SpanKind};
use proto::otlp::status::StatusCode;
use proto::otlp::{AnyValue, KeyValue, Span, Status};
use settings::Tracing;
use tokio::sync::mpsc;

use crate::access::CallHead;
use context::Parent;
use variables::Variables;

pub use export::Exporter;
use export::Flush;

/// The capacity of the export queue, the same as in etcd's exporter. Further spans are dropped.
const SPANS_MAX: usize = 2048;
/// Texts longer than this are truncated, because keys may be large and the queue holds many spans.
const TEXT_BYTES_MAX: usize = 1024;

/// An item in the exporter's queue.
enum Item {
    Span(Box<Span>),
    /// Sends all spans that are in the queue now.
    Flush(Flush),
}

/// Decides which calls are traced, and queues their spans.
pub struct Tracer {
    /// A call without a parent is traced if a random number is less than this.
    threshold: u64,
    seed: u64,
    random_count: AtomicU64,
    queue: mpsc::Sender<Item>,
    dropped: Arc<AtomicU64>,
}

/// The sampling rate with which all calls are traced.
pub const ALL: u32 = 1_000_000;

impl Tracer {
    /// Creates a tracer that generates its IDs from `seed`, and the exporter for its spans.
    pub fn new(settings: &Tracing, seed: u64) -> (Arc<Self>, Exporter) {
        let (queue, items) = mpsc::channel(SPANS_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        let sampled = u128::from(settings.sampling_per_million.min(ALL));
        let tracer = Arc::new(Tracer {
            threshold: (sampled * u128::from(u64::MAX) / u128::from(ALL)) as u64,
            seed,
            random_count: AtomicU64::new(0),
            queue,
            dropped: dropped.clone(),
        });
        let variables = Variables::read(|name| std::env::var(name).ok());
        (tracer, Exporter::new(settings, variables, items, dropped))
    }

    /// Sends all finished spans to the collector. Returns when that is done or has failed.
    pub async fn flush(&self) {
        let (done, wait) = tokio::sync::oneshot::channel();
        if self.queue.send(Item::Flush(done)).await.is_ok() {
            // The wait fails if the exporter ends first.
            let _ = wait.await;
        }
    }

    /// Begins the span of a call with these headers. Returns `None` if the call is not traced.
    pub(crate) fn begin_call(self: &Arc<Self>, headers: &HeaderMap, name: &str) -> Option<ActiveSpan> {
        let (parent, trace_id) = match Parent::of(headers) {
            Some(parent) if !parent.is_sampled => return None,
            Some(parent) => {
                let trace_id = parent.trace_id;
                (Some(parent), trace_id)
            }
            None => {
                let low = self.next_random();
                if low >= self.threshold {
                    return None;
                }
                (None, u128::from(self.next_random()) << 64 | u128::from(low))
            }
        };
        let mut span = self.begin(trace_id, name, SpanKind::Server);
        if let Some(parent) = parent {
            span.span.parent_span_id = id(&parent.span_id.to_be_bytes());
            span.span.trace_state = parent.state;
        }
        Some(span)
    }

    fn begin(self: &Arc<Self>, trace_id: u128, name: &str, kind: SpanKind) -> ActiveSpan {
        let span_id = self.next_random().max(1);
        ActiveSpan {
            context: TraceContext { tracer: self.clone(), trace_id, span_id },
            started: Instant::now(),
            span: Box::new(Span {
                trace_id: id(&trace_id.to_be_bytes()),
                span_id: id(&span_id.to_be_bytes()),
                name: name.to_owned(),
                kind: kind.into(),
                start_time_unix_nano: tasks::unix_time().as_nanos() as u64,
                ..Default::default()
            }),
        }
    }

    /// The next pseudorandom number (splitmix64).
    fn next_random(&self) -> u64 {
        types::random::nth(self.seed, self.random_count.fetch_add(1, Relaxed))
    }

    fn export(&self, span: Box<Span>) {
        if self.queue.try_send(Item::Span(span)).is_err() {
            self.dropped.fetch_add(1, Relaxed);
        }
    }
}

fn id(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Identifies a traced call. It is an extension of the request, so that handlers can add spans to the trace.
#[derive(Clone)]
pub(crate) struct TraceContext {
    tracer: Arc<Tracer>,
    trace_id: u128,
    span_id: u64,
}

/// A span in progress. It ends when it is dropped.
pub struct ActiveSpan {
    context: TraceContext,
    started: Instant,
    span: Box<Span>,
}

impl ActiveSpan {
    /// The context for spans inside this one.
    pub(crate) fn context(&self) -> TraceContext {
        self.context.clone()
    }

    pub fn event(&mut self, name: &str) {
        self.span.events.push(Event { time_unix_nano: self.now(), name: name.to_owned() });
    }

    pub(crate) fn attribute(&mut self, name: &str, value: Value) {
        self.span.attributes.push(attribute(name, value));
    }

    pub fn fail(&mut self, message: &str) {
        self.span.status = Some(Status { message: message.to_owned(), code: StatusCode::Error.into() });
    }

    fn now(&self) -> u64 {
        self.span.start_time_unix_nano + self.started.elapsed().as_nanos() as u64
    }
}

impl Drop for ActiveSpan {
    fn drop(&mut self) {
        self.span.end_time_unix_nano = self.now();
        self.context.tracer.export(std::mem::take(&mut self.span));
    }
}

/// The span of a handler's operation. Does nothing if the call is not traced.
pub struct HandlerSpan(Option<Box<ActiveSpan>>);

impl HandlerSpan {
    #[inline]
    pub fn event(&mut self, name: &str) {
        if let Some(span) = &mut self.0 {
            span.event(name);
        }
    }

    /// Adds etcd's events for sending a proposal and receiving its result.
    ///
    /// Not an `async fn`, whose future would store `proposal` twice.
    pub fn record_proposal<T>(&mut self, proposal: impl Future<Output = T>) -> impl Future<Output = T> {
        self.event("Send raft proposal");
        proposal.inspect(|_| self.event("Receive raft result"))
    }
}

/// Begins the span of an operation. `attributes` is called only if the call is traced.
pub fn begin_span<const N: usize>(
    head: &CallHead,
    name: &str,
    attributes: impl FnOnce() -> [(&'static str, Value); N],
) -> HandlerSpan {
    HandlerSpan(head.extensions().get::<TraceContext>().map(|call| {
        let mut span = call.tracer.begin(call.trace_id, name, SpanKind::Internal);
        span.span.parent_span_id = id(&call.span_id.to_be_bytes());
        for (name, value) in attributes() {
            span.attribute(name, value);
        }
        Box::new(span)
    }))
}

/// Converts bytes to an attribute's value, truncated to `TEXT_BYTES_MAX`.
pub fn text(bytes: &[u8]) -> Value {
    let shown = &bytes[..bytes.len().min(TEXT_BYTES_MAX)];
    Value::StringValue(String::from_utf8_lossy(shown).into_owned())
}

fn attribute(name: &str, value: Value) -> KeyValue {
    KeyValue { key: name.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-";

    fn tracer(sampling_per_million: u32) -> Arc<Tracer> {
        let settings = Tracing { sampling_per_million, ..Tracing::default() };
        Tracer::new(&settings, 7).0
    }

    fn headers(flags: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert("traceparent", format!("{PARENT}{flags}").parse().unwrap());
        headers
    }

    #[test]
    fn sampling_follows_the_caller_or_the_configured_rate() {
        for rate in [0, 500_000, ALL] {
            let tracer = tracer(rate);
            assert!(tracer.begin_call(&headers("01"), "x").is_some());
            assert!(tracer.begin_call(&headers("00"), "x").is_none());
            let kept = (0..10_000).filter(|_| tracer.begin_call(&HeaderMap::new(), "x").is_some()).count();
            let expected = rate as usize / 100;
            assert!(kept.abs_diff(expected) < 300, "{kept} of 10000 at {rate}");
        }
    }

    #[test]
    fn span_has_trace_and_parent_of_its_call() {
        let tracer = tracer(0);
        let call = tracer.begin_call(&headers("01"), "etcdserverpb.KV/Put").unwrap();
        assert_eq!(call.span.parent_span_id[..], 0xb7ad_6b71_6920_3331_u64.to_be_bytes());
        let mut head = CallHead::new(());
        head.extensions_mut().insert(call.context());
        let HandlerSpan(Some(mut put)) = begin_span(&head, "put", || [("key", text(&[b'k'; 5000]))]) else {
            panic!("the call is traced");
        };
        put.event("Send raft proposal");
        assert_eq!(put.span.trace_id, call.span.trace_id);
        assert_eq!(put.span.parent_span_id, call.span.span_id);
        assert_ne!(put.span.span_id, call.span.span_id);
        let Some(Value::StringValue(key)) = put.span.attributes[0].value.clone().unwrap().value else {
            panic!("a key is text");
        };
        assert_eq!(key.len(), TEXT_BYTES_MAX);
        assert!(put.span.events[0].time_unix_nano >= put.span.start_time_unix_nano);
    }

    #[test]
    fn span_queue_drops_and_counts_when_full() {
        let (tracer, exporter) = Tracer::new(&Tracing::default(), 7);
        for _ in 0..SPANS_MAX + 3 {
            tracer.begin_call(&headers("01"), "x");
        }
        assert_eq!(exporter.dropped(), 3);
    }
}
