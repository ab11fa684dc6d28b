//! Lets hyper serve HTTP/2 clients whose `:authority` is empty or no host name.
//!
//! etcd accepts any authority, and its client 3.5.0 sends `#initially=[ENDPOINT]`. Hyper resets such a stream before a
//! handler sees it. The proxy does not use the authority, so this socket removes it. Header blocks refer to earlier ones,
//! so all blocks of the connection are then decoded and encoded again.
//!
//! A client has one authority for each connection. If that of the first request is valid, all bytes pass unchanged. So
//! do all bytes from the first violation of the protocol or of a limit on, which hyper then rejects.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use http::uri::Authority;
use http2::frame::{HEAD_BYTES, Head, PAYLOAD_MAX, flag, kind, without_padding};
use http2::{Decoder, Encoder, Field, PREFACE};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::HEADERS_BYTES_MAX;

/// Maximum number of frames of a header block. The largest headers need four.
const BLOCK_FRAMES_MAX: usize = 8;

/// Size of the obsolete priority in a HEADERS frame.
const PRIORITY_BYTES: usize = 5;

/// A socket that removes invalid authorities from what is read.
pub struct AnyAuthority<S> {
    socket: S,
    /// `None` once all bytes pass unchanged.
    filter: Option<Filter>,
    input: BytesMut,
    output: BytesMut,
}

impl<S> AnyAuthority<S> {
    pub fn new(socket: S) -> Self {
        AnyAuthority {
            socket,
            filter: Some(Filter::default()),
            input: BytesMut::new(),
            output: BytesMut::new(),
        }
    }
}

#[derive(Default)]
struct Filter {
    has_preface: bool,
    is_rewriting: bool,
    decoder: Decoder,
}

/// Why the filter returns no bytes.
enum Stop {
    NeedsInput,
    /// The rest of the connection passes unchanged.
    Finished,
}

impl Filter {
    /// Takes the preface, a frame or a header block from the input, and returns what takes its place.
    fn next(&mut self, input: &mut BytesMut) -> Result<BytesMut, Stop> {
        if !self.has_preface {
            self.has_preface = input.starts_with(PREFACE);
            return match self.has_preface {
                true => Ok(input.split_to(PREFACE.len())),
                false if PREFACE.starts_with(input) => Err(Stop::NeedsInput),
                false => Err(Stop::Finished),
            };
        }
        let (head, _) = frame(input)?;
        if head.kind != kind::HEADERS {
            return Ok(input.split_to(HEAD_BYTES + head.length));
        }
        let (block, length) = header_block(input)?;
        let (mut fields, mut size) = (Vec::new(), 0);
        let decoded = self.decoder.decode(&block, |field| {
            size += field.size();
            if size <= HEADERS_BYTES_MAX as usize {
                fields.push(field);
            }
        });
        let is_invalid =
            |field: &Field| field.name == ":authority" && Authority::try_from(&field.value[..]).is_err();
        self.is_rewriting |= fields.iter().any(is_invalid);
        if !self.is_rewriting || decoded.is_err() || size > HEADERS_BYTES_MAX as usize {
            return Err(Stop::Finished);
        }
        fields.retain(|field| !is_invalid(field));
        input.advance(length);
        Ok(encode(head, &fields))
    }
}

/// Returns the first frame of the input with its payload.
fn frame(input: &[u8]) -> Result<(Head, &[u8]), Stop> {
    let (head, rest) = input.split_first_chunk().ok_or(Stop::NeedsInput)?;
    let head = Head::parse(head);
    match head.length <= PAYLOAD_MAX {
        true => Ok((head, rest.get(..head.length).ok_or(Stop::NeedsInput)?)),
        false => Err(Stop::Finished),
    }
}

/// Joins the HEADERS frame at the beginning of the input with its continuations. Also returns the size of the frames.
fn header_block(input: &[u8]) -> Result<(Vec<u8>, usize), Stop> {
    let (first, payload) = frame(input)?;
    let payload = without_padding(first, payload).map_err(|_| Stop::Finished)?;
    let priority = if first.has(flag::PRIORITY) {
        PRIORITY_BYTES
    } else {
        0
    };
    let mut parts = vec![payload.get(priority..).ok_or(Stop::Finished)?];
    let (mut last, mut length) = (first, HEAD_BYTES + first.length);
    while !last.has(flag::END_HEADERS) {
        let (next, payload) = frame(&input[length..])?;
        if (next.kind, next.stream) != (kind::CONTINUATION, first.stream) || parts.len() == BLOCK_FRAMES_MAX {
            return Err(Stop::Finished);
        }
        parts.push(payload);
        (last, length) = (next, length + HEAD_BYTES + next.length);
    }
    Ok((parts.concat(), length))
}

/// Returns the frames of a header block that refers to no other.
fn encode(original: Head, fields: &[Field]) -> BytesMut {
    let (mut encoder, mut bytes) = (Encoder::default(), Vec::new());
    let mut block = encoder.block(&mut bytes);
    for field in fields {
        block.field(&field.name, &field.value);
    }
    let (mut frames, mut rest) = (BytesMut::new(), &bytes[..]);
    let (mut kind, mut flags) = (kind::HEADERS, original.flags & flag::END_STREAM);
    loop {
        let payload;
        (payload, rest) = rest.split_at(rest.len().min(PAYLOAD_MAX));
        let end = if rest.is_empty() { flag::END_HEADERS } else { 0 };
        frames.extend_from_slice(&Head::bytes(payload.len(), kind, flags | end, original.stream));
        frames.extend_from_slice(payload);
        if rest.is_empty() {
            return frames;
        }
        (kind, flags) = (kind::CONTINUATION, 0);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AnyAuthority<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.output.is_empty() {
            let Some(filter) = &mut this.filter else {
                return Pin::new(&mut this.socket).poll_read(context, buffer);
            };
            match filter.next(&mut this.input) {
                Ok(output) => this.output = output,
                Err(Stop::Finished) => (this.filter, this.output) = (None, std::mem::take(&mut this.input)),
                Err(Stop::NeedsInput) => {
                    let start = buffer.filled().len();
                    ready!(Pin::new(&mut this.socket).poll_read(context, buffer))?;
                    if buffer.filled().len() == start {
                        return Poll::Ready(Ok(()));
                    }
                    this.input.extend_from_slice(&buffer.filled()[start..]);
                    buffer.set_filled(start);
                }
            }
        }
        let count = this.output.len().min(buffer.remaining());
        buffer.put_slice(&this.output.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<S> {
    tasks::forward_writes!(socket);
}
