//! The gateway over websockets, for browsers, which can't stream in both directions over plain HTTP.
//!
//! Each message from the client is a piece of the request body, and each line of the response is a message to
//! the client. Browsers can't set the header `Authorization` here, so the token comes as the second
//! subprotocol, after `Bearer`, or in the cookie `token`.

use std::future::Future;
use std::pin::pin;

use base64::Engine;
use bytes::Bytes;
use connections::response::text;
use connections::{ConnectionGuard, ResponseBody};
use futures_util::{FutureExt, Sink, SinkExt, Stream, StreamExt};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT,
    SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::request::Parts;
use http::{Response, StatusCode};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use json_gateway::Method;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes};

use crate::{BodyChunks, Caller, Gateway, JSON_REQUEST};

/// Maximum number of client messages that are queued for the call. `read_messages` holds one more while it
/// waits for room.
const MESSAGES_MAX: usize = 1;

/// The buffer that each websocket keeps for reading, even while it is idle. It grows for a larger message.
const READ_BUFFER_BYTES: usize = 4 << 10;

/// Whether the request is a websocket upgrade.
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    has_token(headers, &CONNECTION, "upgrade") && has_token(headers, &UPGRADE, "websocket")
}

fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    headers
        .get_all(name)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .any(|word| word.trim().eq_ignore_ascii_case(token))
}

/// Accepts a websocket upgrade for a call. A separate task serves the websocket until the call ends or the
/// connection closes.
pub(crate) fn open(
    gateway: Gateway,
    method: Option<&'static Method>,
    request: &Parts,
    upgrade: OnUpgrade,
    guard: Option<ConnectionGuard>,
) -> Response<ResponseBody> {
    let headers = &request.headers;
    let key = headers.get(SEC_WEBSOCKET_KEY).filter(|key| is_key(key));
    let (key, guard) = match (key, guard) {
        _ if request.method != http::Method::GET => return refuse(StatusCode::METHOD_NOT_ALLOWED),
        _ if !has_token(headers, &SEC_WEBSOCKET_VERSION, "13") => return refuse(StatusCode::BAD_REQUEST),
        (Some(key), Some(guard)) => (key, guard),
        // The key is missing or invalid, or the protocol (such as HTTP/2) does not support upgrades.
        _ => return refuse(StatusCode::BAD_REQUEST),
    };
    let mut response = Response::new(ResponseBody::http(Bytes::new()));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let accepted = HeaderValue::try_from(derive_accept_key(key.as_bytes()));
    let response_headers = response.headers_mut();
    response_headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    response_headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response_headers.extend(accepted.ok().map(|accepted| (SEC_WEBSOCKET_ACCEPT, accepted)));
    if protocols(headers).is_some_and(|protocols| protocols.starts_with(BEARER)) {
        response_headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    let caller = Caller {
        headers: authorization(headers),
        // Half-close detection is not needed, because a client can send a close frame.
        half_close: None,
        ..Caller::of(request)
    };
    let mut guard = guard;
    tasks::spawn(async move {
        let relaying = async {
            // The upgrade fails if the client disconnects before it is complete.
            let Ok(connection) = upgrade.await else {
                return;
            };
            let config = WebSocketConfig::default()
                .read_buffer_size(READ_BUFFER_BYTES)
                .max_message_size(Some(gateway.json_bytes_max))
                .max_frame_size(Some(gateway.json_bytes_max));
            let connection = TokioIo::new(connection);
            let socket = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
            let call = |chunks| async move {
                let response = gateway.call(method, &caller, chunks, None).await;
                if let Some(record) = &caller.record {
                    record.end_if_refused(response.status());
                }
                response
            };
            relay(call, socket).await;
        };
        let mut relaying = pin!(relaying);
        tokio::select! {
            () = &mut relaying => {}
            _ = guard.must_close() => {
                // The connection must close. Poll once more, so that the stream's last line is sent if the
                // socket accepts it without waiting.
                let _sent = relaying.now_or_never();
            }
        }
    });
    response
}

/// Whether the key is base64 of 16 bytes, as RFC 6455 requires.
fn is_key(key: &HeaderValue) -> bool {
    let bytes = base64::engine::general_purpose::STANDARD.decode(key);
    bytes.is_ok_and(|bytes| bytes.len() == 16)
}

const BEARER: &str = "Bearer";

fn protocols(headers: &HeaderMap) -> Option<&str> {
    headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()
}

/// Converts the token in a subprotocol or cookie to the header `Authorization`. The cookie has precedence.
pub(crate) fn authorization(headers: &HeaderMap) -> HeaderMap {
    let cookies = headers.get_all(COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
    let cookie = cookies
        .flat_map(|cookies| cookies.split(';'))
        .find_map(|cookie| cookie.trim().strip_prefix("token="));
    let token = cookie
        .or_else(|| protocols(headers)?.split_once("Bearer,").map(|(_, token)| token))
        .map(|token| token.trim_matches([' ', '"']));
    let value = token.and_then(|token| HeaderValue::try_from(format!("{BEARER} {token}")).ok());
    value.into_iter().map(|value| (AUTHORIZATION, value)).collect()
}

fn refuse(status: StatusCode) -> Response<ResponseBody> {
    let body = format!("{}\n", status.canonical_reason().unwrap_or_default());
    let mut response = text(status, body);
    response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    response.map(ResponseBody::http)
}

/// Passes messages in both directions until the call ends, or the connection does.
/// `call` makes the call with the client's messages. As in etcd, no close frame follows the last response.
async fn relay<F, S>(call: impl FnOnce(BodyChunks) -> F, socket: S)
where
    F: Future<Output = Response<ResponseBody>>,
    S: Stream<Item = Result<Message, Error>> + Sink<Message, Error = Error> + Send,
{
    let (mut out, incoming) = socket.split();
    let (requests, chunks) = mpsc::channel(MESSAGES_MAX);
    let chunks = ReceiverStream::new(chunks).map(Ok);
    let responding = async {
        let response = call(Box::pin(chunks)).await;
        let mut body = response.into_body();
        while let Some(Ok(frame)) = body.frame().await {
            let line = frame.into_data().unwrap_or_default();
            let line = line.strip_suffix(b"\n").map_or(line.clone(), |text| line.slice_ref(text));
            let Ok(text) = Utf8Bytes::try_from(line) else {
                return;
            };
            if !text.is_empty() && out.send(Message::Text(text)).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = responding => {}
        () = read_messages(incoming, requests) => {}
    }
}

/// Forwards the client's messages to `requests` until the websocket closes. Once the call accepts no more
/// requests, messages are dropped. The websocket stays open, because the response may still follow.
async fn read_messages(
    mut incoming: impl Stream<Item = Result<Message, Error>> + Unpin,
    requests: mpsc::Sender<Bytes>,
) {
    while let Some(message) = incoming.next().await {
        match message {
            Ok(message @ (Message::Text(_) | Message::Binary(_))) => {
                let _not_wanted = requests.send(message.into_data()).await;
            }
            Ok(_) => {}
            Err(Error::Capacity(_)) => return JSON_REQUEST.reached(None),
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs.iter();
        pairs.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn websocket_token_comes_from_subprotocol_or_cookie() {
        for (pairs, expected) in [
            (&[][..], None),
            (&[("sec-websocket-protocol", "Bearer, abc.1")], Some("Bearer abc.1")),
            (&[("sec-websocket-protocol", "chat")], None),
            (&[("cookie", "a=b; token=abc.2")], Some("Bearer abc.2")),
            (&[("sec-websocket-protocol", "Bearer, abc.1"), ("cookie", "token=abc.2")], Some("Bearer abc.2")),
        ] {
            let found = authorization(&headers(pairs));
            let found = found.get(AUTHORIZATION).map(|value| value.to_str().unwrap());
            assert_eq!(found, expected, "{pairs:?}");
        }
    }

    #[test]
    fn websocket_request_needs_connection_and_upgrade_headers() {
        assert!(is_requested(&headers(&[("connection", "keep-alive, Upgrade"), ("upgrade", "WebSocket")])));
        assert!(!is_requested(&headers(&[("connection", "upgrade"), ("upgrade", "h2c")])));
        assert!(!is_requested(&headers(&[("upgrade", "websocket")])));
    }
}
