//! gRPC calls with any headers, and with messages as bytes. They do what a usual client can't.

use std::net::SocketAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpStream;

#[derive(Debug)]
pub struct Response {
    /// The HTTP status.
    pub status: StatusCode,
    pub headers: HeaderMap,
    /// Each message has a flag, which is 1 if the message is compressed.
    pub messages: Vec<(u8, Bytes)>,
    pub trailers: HeaderMap,
}

impl Response {
    /// The code and the message of the gRPC status.
    pub fn grpc_status(&self) -> (String, String) {
        let named = |name: &str| self.trailers.get(name).or_else(|| self.headers.get(name));
        let text = |name: &str| {
            let value = named(name).map_or(&[][..], |value| value.as_bytes());
            String::from_utf8_lossy(&percent_decoded(value)).into_owned()
        };
        (text("grpc-status"), text("grpc-message"))
    }
}

/// Decodes the value of `grpc-message`, in which some bytes are written as `%` and two hexadecimal digits.
fn percent_decoded(text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    let mut rest = text;
    while let Some((first, others)) = rest.split_first() {
        let code = match rest {
            [b'%', high, low, ..] => std::str::from_utf8(&[*high, *low])
                .ok()
                .and_then(|digits| u8::from_str_radix(digits, 16).ok()),
            _ => None,
        };
        plain.push(code.unwrap_or(*first));
        rest = if code.is_some() { &rest[3..] } else { others };
    }
    plain
}

/// Frames a message: a flag, which is 1 if the message is compressed, and the length come before it.
pub fn framed(flag: u8, message: &[u8]) -> Bytes {
    let mut framed = BytesMut::new();
    framed.put_u8(flag);
    framed.put_u32(message.len() as u32);
    framed.put_slice(message);
    framed.freeze()
}

/// Encodes and frames a message without compression.
pub fn uncompressed(message: &impl Message) -> Bytes {
    framed(0, &message.encode_to_vec())
}

/// Makes a call on a new connection. Reads the response to its end, or until it has `messages_max` messages.
/// With `stays_open`, the stream of requests does not end.
pub async fn call(
    at: SocketAddr,
    path: &str,
    headers: &[(&str, &str)],
    messages: &[Bytes],
    stays_open: bool,
    messages_max: usize,
) -> Result<Response, String> {
    let text = |error: hyper::Error| error.to_string();
    let socket = TcpStream::connect(at).await.map_err(|error| error.to_string())?;
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await.map_err(text)?;
    tokio::spawn(connection);
    let frames: Vec<_> = messages.iter().cloned().map(Frame::data).map(Ok::<_, hyper::Error>).collect();
    let end = if stays_open {
        futures_util::stream::pending().left_stream()
    } else {
        futures_util::stream::empty().right_stream()
    };
    let body = StreamBody::new(futures_util::stream::iter(frames).chain(end));
    let mut request = Request::post(format!("http://{at}{path}"))
        .header("te", "trailers")
        .body(body)
        .map_err(|error| error.to_string())?;
    for (name, value) in headers {
        let value = HeaderValue::from_str(value).map_err(|error| error.to_string())?;
        let name = HeaderName::try_from(*name).map_err(|error| error.to_string())?;
        request.headers_mut().append(name, value);
    }
    let content_type = request.headers_mut().entry("content-type");
    content_type.or_insert(HeaderValue::from_static("application/grpc"));
    let (head, mut body) = sender.send_request(request).await.map_err(text)?.into_parts();
    let (mut bytes, mut messages, mut trailers) = (BytesMut::new(), Vec::new(), HeaderMap::new());
    while messages.len() < messages_max
        && let Some(frame) = body.frame().await
    {
        match frame.map_err(text)?.into_data() {
            Ok(data) => bytes.extend_from_slice(&data),
            Err(frame) => trailers.extend(frame.into_trailers().unwrap_or_default()),
        }
        messages.extend(std::iter::from_fn(|| next_message(&mut bytes)));
    }
    Ok(Response { status: head.status, headers: head.headers, messages, trailers })
}

fn next_message(bytes: &mut BytesMut) -> Option<(u8, Bytes)> {
    /// A flag and a length of four bytes.
    const HEAD: usize = 5;
    let &[flag, a, b, c, d] = bytes.first_chunk::<HEAD>()?;
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    if bytes.len() < HEAD + length {
        return None;
    }
    bytes.advance(HEAD);
    Some((flag, bytes.split_to(length).freeze()))
}
