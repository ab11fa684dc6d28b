//! Counts the calls of the proxy, their messages and their status codes.

use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use grpc_encoding::MessageCounter;
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame, SizeHint};
use metrics::grpc::Method;
use tonic::body::Body;
use tonic::{Code, Status};

/// Counts a call, and the messages of its request.
pub(crate) fn request(call: &'static Method, body: Body) -> Body {
    call.counts.local().started.fetch_add(1, Relaxed);
    Body::new(Counted { body, call, messages: MessageCounter::default(), side: Side::Request })
}

/// Counts the messages of a call's response, and the status code at its end.
pub(crate) fn response(call: &'static Method, response: http::Response<Body>) -> http::Response<Body> {
    let code = code(response.headers());
    response.map(|body| {
        Body::new(Counted { body, call, messages: MessageCounter::default(), side: Side::Response(code) })
    })
}

fn code(headers: &HeaderMap) -> Option<Code> {
    let status = headers.get("grpc-status")?;
    Some(Code::from_bytes(status.as_bytes()))
}

/// A body whose messages are counted. For a response, the status code is counted as well.
struct Counted {
    body: Body,
    call: &'static Method,
    messages: MessageCounter,
    side: Side,
}

enum Side {
    Request,
    /// The body of a response, with the call's final status code once that is known.
    Response(Option<Code>),
}

impl HttpBody for Counted {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame {
            if let Some(data) = frame.data_ref() {
                let counts = this.call.counts.local();
                let counter = match this.side {
                    Side::Request => &counts.received,
                    Side::Response(_) => &counts.sent,
                };
                let (messages, _) = this.messages.feed(data);
                counter.fetch_add(messages, Relaxed);
            }
            if let (Side::Response(ended), Some(trailers)) = (&mut this.side, frame.trailers_ref()) {
                *ended = code(trailers);
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        if let Side::Response(code) = self.side {
            // A response that is dropped before its end was canceled by the client.
            let code = code.unwrap_or(Code::Cancelled) as usize;
            self.call.counts.local().handled[code].fetch_add(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_metrics_show_only_known_calls_that_were_used() {
        let calls = metrics::grpc::Grpc::new(false);
        drop(request(calls.find("/etcdserverpb.KV/Nonsense"), Body::empty()));
        let call = calls.find("/etcdserverpb.Watch/Watch");
        drop(request(call, Body::empty()));
        drop(response(call, http::Response::new(Body::empty())));
        let mut text = metrics::Text::default();
        calls.write_for_proxy(&mut text);
        let text = text.finish();
        let labels = "grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"";
        let lines: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(
            lines,
            [
                format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{labels}}} 1"),
                format!("grpc_server_msg_received_total{{{labels}}} 0"),
                format!("grpc_server_msg_sent_total{{{labels}}} 0"),
                format!("grpc_server_started_total{{{labels}}} 1"),
            ]
        );
    }
}
