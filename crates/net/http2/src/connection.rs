//! The state of a connection and of its streams.

mod responses;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;

use crate::frame::{
    ConnectionError, ErrorCode, FrameHead, HEAD_BYTES, INITIAL_WINDOW, PAYLOAD_MAX, flag, goaway, kind,
    window_increment, without_padding,
};
use crate::hpack::Encoder;
use crate::limits::{Budget, FrameLimits};
use crate::output::Output;
use crate::request::{HeadersDecoder, RequestHead};
use crate::stall::Stall;
use crate::{PREFACE, StreamId};
use responses::Pending;
pub use responses::{BodyParts, Trailers};

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Maximum number of open streams.
    pub streams_max: u32,
    /// Flow-control window for the requests on one stream, in bytes.
    pub stream_window: u32,
    /// Flow-control window for the requests on all streams, in bytes.
    pub connection_window: u32,
    /// Maximum size of a request's header fields.
    pub header_bytes_max: usize,
    pub frame_limits: FrameLimits,
}

const WINDOW_MAX: i64 = i32::MAX as i64;

/// The maximum number of CONTINUATION frames in a header block. The largest valid block needs four.
const CONTINUATIONS_MAX: u32 = 8;

/// Headers above the size limit get an error response. Headers above this multiple of the limit close the
/// connection, because they indicate a decompression attack: a small HPACK block that refers to a large field
/// many times.
const ABUSIVE_HEADERS_FACTOR: usize = 4;

/// The number of streams that are remembered after the server has reset them. The client may still send
/// frames on such a stream until it receives the reset.
const REMEMBERED_RESETS: usize = 1024;

/// Maximum payload of a DATA frame, even if the client accepts larger ones, because no other stream can
/// interrupt a frame.
const SENT_PAYLOAD_MAX: usize = 64 << 10;

/// A SETTINGS frame that changes the initial window size updates every stream. It is therefore charged as one
/// extra frame to the `Budget` per `STREAMS_PER_IDLE_FRAME` open streams.
const STREAMS_PER_IDLE_FRAME: usize = 64;

/// Payload of the ping that follows the first GOAWAY of a shutdown. Its acknowledgment triggers the final
/// GOAWAY.
const SHUTDOWN_PING: [u8; 8] = *b"shutdown";
const KEEPALIVE_PING: [u8; 8] = [0; 8];

/// Input from the client.
#[derive(Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A request begins. The driver (the code that does the I/O) identifies the stream in later events by the
    /// tag that it sets with [`Connection::set_tag`].
    Request { stream: StreamId, head: Arc<RequestHead>, is_end: bool },
    /// A part of a request body; the last part may be empty. The caller must call [`Connection::release`]
    /// when it has consumed the data.
    Data { stream: StreamId, tag: usize, data: &'a [u8], is_end: bool },
    /// The client has canceled the request, or has violated the protocol on its stream.
    Reset { tag: usize },
}

struct Stream {
    /// The number by which the driver (the code that does the I/O) identifies the stream. `None` if the
    /// driver wants no more events for it.
    tag: Option<usize>,
    /// Whether the client may still send.
    is_receiving: bool,
    /// Whether the server may still send, that is, the response has not ended.
    is_sending: bool,
    /// Whether the rest of the request is discarded.
    is_discarding: bool,
    send_window: i64,
    receive_window: i64,
    /// Bytes that were passed to `release`, but that no WINDOW_UPDATE has returned to the client yet.
    unreleased: u32,
    /// The bytes of the request body that are still to come according to `content-length`. `None` without
    /// that header.
    expected: Option<u64>,
    pending: VecDeque<Pending>,
    /// Whether to report the stream in `take_drained` once `pending` is empty.
    is_watched: bool,
    /// Tracks whether the response has stalled. `None` if the client may leave it unread indefinitely.
    stall: Option<Stall>,
    /// The fields of a response head that waits for the first data or the end of the response.
    deferred_head: Option<Vec<crate::Field>>,
}

/// Progress of a graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shutdown {
    No,
    /// The first GOAWAY was sent. Streams that the client opens before it receives that frame are still
    /// served.
    Announced,
    /// The final GOAWAY was sent, with the ID of the last stream that is served.
    Final(StreamId),
}

/// A header block that continues in CONTINUATION frames.
struct Block {
    stream: StreamId,
    bytes: Vec<u8>,
    is_end: bool,
    continuations: u32,
}

pub struct Connection {
    settings: Settings,
    has_preface: bool,
    has_settings: bool,
    decoder: HeadersDecoder,
    encoder: Encoder,
    budget: Budget,
    output: Output,
    streams: BTreeMap<StreamId, Stream>,
    /// The highest stream ID that the client has opened.
    last_stream: StreamId,
    /// The streams that the server has reset most recently; at most `REMEMBERED_RESETS`.
    recent_resets: VecDeque<StreamId>,
    /// The time of the latest input.
    now: Duration,
    block: Option<Block>,
    send_window: i64,
    receive_window: i64,
    unreleased: u32,
    /// The initial send window of each stream, from the client's SETTINGS.
    client_window: i64,
    /// The maximum frame payload that the server sends: the client's MAX_FRAME_SIZE, capped at
    /// `SENT_PAYLOAD_MAX`.
    client_payload_max: usize,
    /// Streams that have data to send, but wait for the connection's window or for room in the output.
    blocked: BTreeSet<StreamId>,
    /// The stream in `blocked` that was served last. The round-robin continues after it.
    last_unblocked: StreamId,
    /// The total bytes of response data that are pending in all streams.
    pending_bytes: usize,
    /// The bytes of response data sent since the last check for stalled streams.
    sent_bytes: usize,
    /// Tags of the streams passed to `notify_when_drained` whose pending data has now been sent.
    drained: Vec<usize>,
    shutdown: Shutdown,
    /// Whether the client has sent GOAWAY, so that the connection ends after the open streams.
    is_client_leaving: bool,
}

impl Connection {
    pub fn new(settings: Settings) -> Self {
        let mut output = Output::default();
        output.append(|out| write_settings(out, &settings));
        Connection {
            settings,
            has_preface: false,
            has_settings: false,
            decoder: HeadersDecoder::default(),
            encoder: Encoder::default(),
            budget: Budget::new(settings.frame_limits),
            output,
            streams: BTreeMap::new(),
            last_stream: 0,
            recent_resets: VecDeque::new(),
            now: Duration::ZERO,
            block: None,
            send_window: INITIAL_WINDOW,
            receive_window: i64::from(settings.connection_window).max(INITIAL_WINDOW),
            unreleased: 0,
            client_window: INITIAL_WINDOW,
            client_payload_max: PAYLOAD_MAX,
            blocked: BTreeSet::new(),
            last_unblocked: 0,
            pending_bytes: 0,
            sent_bytes: 0,
            drained: Vec::new(),
            shutdown: Shutdown::No,
            is_client_leaving: false,
        }
    }

    /// Consumes frames from the start of `input` until one produces an event. Returns `None` if more bytes
    /// are needed. `now` is the time since an arbitrary fixed instant.
    pub fn receive<'a>(
        &mut self,
        input: &mut &'a [u8],
        now: Duration,
    ) -> Result<Option<Event<'a>>, ConnectionError> {
        self.now = now;
        if !self.has_preface {
            let Some(preface) = input.first_chunk() else {
                return if PREFACE.starts_with(input) {
                    Ok(None)
                } else {
                    Err(ConnectionError::protocol("missing HTTP/2 preface"))
                };
            };
            if preface != PREFACE {
                return Err(ConnectionError::protocol("missing HTTP/2 preface"));
            }
            *input = &input[PREFACE.len()..];
            self.has_preface = true;
        }
        while let Some(head) = input.first_chunk() {
            let head = FrameHead::parse(head);
            if head.length > PAYLOAD_MAX {
                return Err(ConnectionError::new(ErrorCode::FrameSize, "a frame is too large"));
            }
            let Some((frame, rest)) = input.split_at_checked(HEAD_BYTES + head.length) else {
                return Ok(None);
            };
            *input = rest;
            if let Some(event) = self.frame(head, &frame[HEAD_BYTES..])? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    fn frame<'a>(
        &mut self,
        head: FrameHead,
        payload: &'a [u8],
    ) -> Result<Option<Event<'a>>, ConnectionError> {
        if !self.has_settings && (head.kind != kind::SETTINGS || head.has(flag::ACK)) {
            return Err(ConnectionError::protocol("the first frame is not SETTINGS"));
        }
        if let Some(block) = &self.block
            && (head.kind != kind::CONTINUATION || head.stream != block.stream)
        {
            return Err(ConnectionError::protocol(
                "only CONTINUATION frames may follow an incomplete header block",
            ));
        }
        match head.kind {
            kind::DATA => return self.data(head, payload),
            kind::HEADERS => return self.headers(head, payload),
            kind::CONTINUATION => return self.continuation(head, payload),
            kind::RST_STREAM => return self.reset_by_client(head, payload),
            kind::WINDOW_UPDATE => return self.window_update(head, payload),
            kind::SETTINGS => self.client_settings(head, payload)?,
            kind::PING => self.ping_by_client(head, payload)?,
            kind::PRIORITY => {
                self.budget.spend(self.now)?;
                check_length(payload.len() == 5)?;
                check_stream(head.stream != 0)?;
                check_dependency(head.stream, payload)?;
            }
            kind::GOAWAY => {
                self.budget.spend(self.now)?;
                check_stream(head.stream == 0)?;
                check_length(payload.len() >= 8)?;
                self.is_client_leaving = true;
            }
            kind::PUSH_PROMISE => {
                return Err(ConnectionError::protocol("clients must not send PUSH_PROMISE"));
            }
            // Frames of unknown types are extensions, and must be ignored.
            _ => self.budget.spend(self.now)?,
        }
        Ok(None)
    }

    fn headers<'a>(&mut self, head: FrameHead, payload: &[u8]) -> Result<Option<Event<'a>>, ConnectionError> {
        check_stream(head.stream % 2 == 1)?;
        let mut payload = without_padding(head, payload)?;
        if head.has(flag::PRIORITY) {
            check_length(payload.len() >= 5)?;
            check_dependency(head.stream, payload)?;
            payload = &payload[5..];
        }
        let is_end = head.has(flag::END_STREAM);
        if head.has(flag::END_HEADERS) {
            return self.header_block(head.stream, payload, is_end);
        }
        self.block = Some(Block { stream: head.stream, bytes: payload.to_vec(), is_end, continuations: 0 });
        Ok(None)
    }

    fn continuation<'a>(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<Event<'a>>, ConnectionError> {
        self.budget.spend(self.now)?;
        let Some(mut block) = self.block.take() else {
            return Err(ConnectionError::protocol("unexpected CONTINUATION frame"));
        };
        // Limit the CONTINUATION frames, since an endless header block would use unbounded memory
        // (CVE-2024-27316).
        block.continuations += 1;
        if block.continuations > CONTINUATIONS_MAX {
            return Err(ConnectionError::new(ErrorCode::EnhanceYourCalm, "too_many_continuations"));
        }
        block.bytes.extend_from_slice(payload);
        if head.has(flag::END_HEADERS) {
            return self.header_block(block.stream, &block.bytes, block.is_end);
        }
        self.block = Some(block);
        Ok(None)
    }

    fn header_block<'a>(
        &mut self,
        id: StreamId,
        block: &[u8],
        is_end: bool,
    ) -> Result<Option<Event<'a>>, ConnectionError> {
        let bytes_max = self.settings.header_bytes_max;
        let fields = self
            .decoder
            .decode(block, bytes_max)
            .map_err(|_| ConnectionError::new(ErrorCode::Compression, "malformed header block"))?;
        if fields.size > ABUSIVE_HEADERS_FACTOR * bytes_max {
            return Err(ConnectionError::new(ErrorCode::EnhanceYourCalm, "header_list_way_too_large"));
        }
        if let Some(stream) = self.streams.get(&id) {
            return match (stream.is_receiving, is_end && fields.are_trailers) {
                (false, _) => self.reject(id, ErrorCode::StreamClosed),
                (true, false) => self.reject(id, ErrorCode::Protocol),
                (true, true) => self.received(id, &[], true),
            };
        }
        if id <= self.last_stream {
            return match (self.recent_resets.contains(&id), id == self.last_stream) {
                (true, _) => Ok(None),
                (false, true) => {
                    Err(ConnectionError::new(ErrorCode::StreamClosed, "headers on a closed stream"))
                }
                (false, false) => Err(ConnectionError::protocol("streams must be opened in ascending order")),
            };
        }
        self.last_stream = id;
        if self.is_beyond_shutdown(id) {
            // The final GOAWAY already excludes this stream, so the client knows that it can retry the
            // request on another server.
            return Ok(None);
        }
        let Some(head) = fields.request else {
            return self.reject(id, ErrorCode::Protocol);
        };
        if self.has_streams_max() {
            return self.reject(id, ErrorCode::RefusedStream);
        }
        let expected = head.content_length;
        if is_end && expected.is_some_and(|expected| expected > 0) {
            return self.reject(id, ErrorCode::Protocol);
        }
        let stream = Stream {
            tag: None,
            is_receiving: !is_end,
            is_sending: true,
            is_discarding: false,
            send_window: self.client_window,
            receive_window: self.settings.stream_window.into(),
            unreleased: 0,
            expected,
            pending: VecDeque::new(),
            is_watched: false,
            stall: Some(Stall::default()),
            deferred_head: None,
        };
        self.streams.insert(id, stream);
        Ok(Some(Event::Request { stream: id, head, is_end }))
    }

    fn data<'a>(&mut self, head: FrameHead, payload: &'a [u8]) -> Result<Option<Event<'a>>, ConnectionError> {
        let id = head.stream;
        check_stream(id % 2 == 1 && id <= self.last_stream)?;
        let data = without_padding(head, payload)?;
        let is_end = head.has(flag::END_STREAM);
        if data.is_empty() && !is_end {
            self.budget.spend(self.now)?;
        }
        let length = payload.len() as i64;
        self.receive_window -= length;
        if self.receive_window < 0 {
            return Err(ConnectionError::new(ErrorCode::FlowControl, "data exceeds the connection's window"));
        }
        let Some(stream) = self.streams.get_mut(&id) else {
            self.release(CONNECTION, payload.len());
            return self.received_on_closed(id);
        };
        stream.receive_window -= length;
        let is_within_length = match &mut stream.expected {
            Some(expected) => {
                let left = expected.checked_sub(data.len() as u64);
                *expected = left.unwrap_or(0);
                left.is_some_and(|left| !is_end || left == 0)
            }
            None => true,
        };
        let error = match stream {
            Stream { is_receiving: false, .. } => Some(ErrorCode::StreamClosed),
            Stream { receive_window: ..0, .. } => Some(ErrorCode::FlowControl),
            _ => (!is_within_length).then_some(ErrorCode::Protocol),
        };
        if let Some(error) = error {
            self.release(CONNECTION, payload.len());
            return self.reject(id, error);
        }
        self.release(id, payload.len() - data.len());
        self.received(id, data, is_end)
    }

    /// Returns the next part of a request body as an event, or discards it if the stream has no tag any more.
    fn received<'a>(
        &mut self,
        id: StreamId,
        data: &'a [u8],
        is_end: bool,
    ) -> Result<Option<Event<'a>>, ConnectionError> {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(None);
        };
        let tag = stream.tag;
        if is_end {
            stream.is_receiving = false;
            // Reject a body that is shorter than its `content-length`, which happens if trailers end the
            // request early.
            if stream.expected.is_some_and(|left| left > 0) {
                return self.reject(id, ErrorCode::Protocol);
            }
            self.close_if_done(id);
        }
        let Some(tag) = tag else {
            // Refill only the connection's window, not the stream's, so that the client can't send discarded
            // data forever.
            self.release(CONNECTION, data.len());
            return Ok(None);
        };
        Ok(Some(Event::Data { stream: id, tag, data, is_end }))
    }

    /// Handles DATA on a closed stream. The client may not know yet that the stream is closed.
    fn received_on_closed<'a>(&mut self, id: StreamId) -> Result<Option<Event<'a>>, ConnectionError> {
        if self.is_beyond_shutdown(id) || self.recent_resets.contains(&id) {
            Ok(None)
        } else {
            self.reject(id, ErrorCode::StreamClosed)
        }
    }

    fn is_beyond_shutdown(&self, id: StreamId) -> bool {
        matches!(self.shutdown, Shutdown::Final(last) if id > last)
    }

    fn reset_by_client<'a>(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<Event<'a>>, ConnectionError> {
        self.budget.spend(self.now)?;
        check_length(payload.len() == 4)?;
        check_stream(head.stream % 2 == 1 && head.stream <= self.last_stream)?;
        let stream = self.remove(head.stream);
        let tag = stream.and_then(|stream| stream.tag);
        Ok(tag.map(|tag| Event::Reset { tag }))
    }

    fn window_update<'a>(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<Event<'a>>, ConnectionError> {
        let increment = payload.try_into().map(window_increment);
        let increment = increment
            .map_err(|_| ConnectionError::new(ErrorCode::FrameSize, "a frame has the wrong length"))?;
        self.budget.window_update(increment, self.now)?;
        let increment = i64::from(increment);
        if head.stream == 0 {
            self.send_window += increment;
            if increment == 0 {
                return Err(ConnectionError::protocol("the window increment is 0"));
            }
            if self.send_window > WINDOW_MAX {
                return Err(ConnectionError::new(ErrorCode::FlowControl, "the window is too large"));
            }
            self.send_blocked();
            return Ok(None);
        }
        check_stream(head.stream <= self.last_stream)?;
        let Some(stream) = self.streams.get_mut(&head.stream) else {
            return Ok(None);
        };
        stream.send_window += increment;
        if increment == 0 {
            return self.reject(head.stream, ErrorCode::Protocol);
        }
        if stream.send_window > WINDOW_MAX {
            return self.reject(head.stream, ErrorCode::FlowControl);
        }
        self.send_pending(head.stream);
        Ok(None)
    }

    fn client_settings(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), ConnectionError> {
        self.budget.spend(self.now)?;
        self.has_settings = true;
        check_stream(head.stream == 0)?;
        if head.has(flag::ACK) {
            return check_length(payload.is_empty());
        }
        let (settings, rest) = payload.as_chunks::<6>();
        check_length(rest.is_empty())?;
        let mut window = self.client_window;
        for setting in settings {
            let mut setting = &setting[..];
            let (name, value) = (setting.get_u16(), setting.get_u32());
            match (name, value) {
                (1, size) => self.encoder.set_table_size(size as usize),
                (2, 2..) => return Err(ConnectionError::protocol("ENABLE_PUSH must be 0 or 1")),
                (4, value) => window = value.into(),
                (5, 16_384..=16_777_215) => {
                    self.client_payload_max = (value as usize).min(SENT_PAYLOAD_MAX);
                }
                (5, _) => return Err(ConnectionError::protocol("MAX_FRAME_SIZE is out of range")),
                _ => {}
            }
            if window > WINDOW_MAX {
                return Err(ConnectionError::new(ErrorCode::FlowControl, "INITIAL_WINDOW_SIZE is too large"));
            }
        }
        // Send the ACK before any data that relies on the new settings, because the client applies them when
        // it receives the ACK.
        self.output.append(|out| out.extend_from_slice(&FrameHead::bytes(0, kind::SETTINGS, flag::ACK, 0)));
        if window == self.client_window { Ok(()) } else { self.set_client_window(window) }
    }

    /// Applies a new initial window to all streams.
    fn set_client_window(&mut self, window: i64) -> Result<(), ConnectionError> {
        let groups = self.streams.len() / STREAMS_PER_IDLE_FRAME;
        self.budget.spend_many(groups as u32, self.now)?;
        let change = window - std::mem::replace(&mut self.client_window, window);
        let mut waiting = Vec::new();
        for (id, stream) in &mut self.streams {
            stream.send_window += change;
            if stream.send_window > WINDOW_MAX {
                return Err(ConnectionError::new(
                    ErrorCode::FlowControl,
                    "INITIAL_WINDOW_SIZE makes a window too large",
                ));
            }
            if !stream.pending.is_empty() {
                waiting.push(*id);
            }
        }
        waiting.into_iter().for_each(|id| self.send_pending(id));
        Ok(())
    }

    fn ping_by_client(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), ConnectionError> {
        check_stream(head.stream == 0)?;
        check_length(payload.len() == 8)?;
        if head.has(flag::ACK) {
            self.budget.spend(self.now)?;
            if self.shutdown == Shutdown::Announced && payload == SHUTDOWN_PING {
                self.shutdown = Shutdown::Final(self.last_stream);
                self.write_goaway(self.last_stream, ErrorCode::NoError, "");
            }
            return Ok(());
        }
        self.budget.ping(self.now)?;
        self.output.append(|out| {
            out.extend_from_slice(&FrameHead::bytes(payload.len(), kind::PING, flag::ACK, 0));
            out.extend_from_slice(payload);
        });
        Ok(())
    }
}

/// The stream ID to pass to `release` to refill only the connection's window.
const CONNECTION: StreamId = 0;

/// Methods that control incoming requests.
impl Connection {
    /// Sets the `tag` that identifies the stream in its later events. It is any number that the caller
    /// chooses.
    pub fn set_tag(&mut self, id: StreamId, tag: usize) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.tag = Some(tag);
        }
    }

    /// Whether the client has not finished its request.
    pub fn is_receiving(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(|stream| stream.is_receiving)
    }

    /// Discards the rest of a request. There are no more events with the stream's tag. If the client is still
    /// sending when the response has ended, the stream is reset without an error (RFC 9113, 8.1).
    pub fn discard_rest(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            (stream.tag, stream.is_discarding) = (None, true);
            self.close_if_done(id);
        }
    }

    /// Reports that the caller has consumed `bytes` of a request body, so that the client may send that much
    /// more. A WINDOW_UPDATE is sent once half of a window has been released.
    pub fn release(&mut self, id: StreamId, bytes: usize) {
        let bytes = bytes as u32;
        if bytes == 0 {
            return;
        }
        let Connection { output, settings, .. } = self;
        let mut widen = |unreleased: &mut u32, window: &mut i64, size: u32, id: StreamId| {
            *unreleased += bytes;
            if *unreleased >= size / 2 {
                *window += i64::from(*unreleased);
                output.append(|out| {
                    out.extend_from_slice(&FrameHead::bytes(4, kind::WINDOW_UPDATE, 0, id));
                    out.extend_from_slice(&unreleased.to_be_bytes());
                });
                *unreleased = 0;
            }
        };
        let size = settings.connection_window.max(INITIAL_WINDOW as u32);
        widen(&mut self.unreleased, &mut self.receive_window, size, CONNECTION);
        if let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.is_receiving) {
            widen(&mut stream.unreleased, &mut stream.receive_window, settings.stream_window, id);
        }
    }

    /// Like [`release`](Self::release), but refills only the connection's window, not a stream's.
    pub fn release_connection(&mut self, bytes: usize) {
        self.release(CONNECTION, bytes);
    }

    /// Enlarges a stream's receive window by `bytes`, and sends the WINDOW_UPDATE immediately.
    pub fn widen(&mut self, id: StreamId, bytes: usize) {
        let increment = bytes.min(WINDOW_MAX as usize - self.settings.stream_window as usize) as u32;
        if let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.is_receiving)
            && increment > 0
        {
            stream.receive_window += i64::from(increment);
            self.output.append(|out| {
                out.extend_from_slice(&FrameHead::bytes(4, kind::WINDOW_UPDATE, 0, id));
                out.extend_from_slice(&increment.to_be_bytes());
            });
        }
    }

    /// Resets a stream because of a client error, and charges the reset to the frame budget.
    fn reject<'a>(&mut self, id: StreamId, code: ErrorCode) -> Result<Option<Event<'a>>, ConnectionError> {
        self.budget.spend(self.now)?;
        let tag = self.reset(id, code);
        Ok(tag.map(|tag| Event::Reset { tag }))
    }

    /// Resets a stream, and returns its tag.
    fn reset(&mut self, id: StreamId, code: ErrorCode) -> Option<usize> {
        let stream = self.remove(id);
        self.output.append(|out| {
            out.extend_from_slice(&FrameHead::bytes(4, kind::RST_STREAM, 0, id));
            out.extend_from_slice(&(code as u32).to_be_bytes());
        });
        if self.recent_resets.len() == REMEMBERED_RESETS {
            self.recent_resets.pop_front();
        }
        self.recent_resets.push_back(id);
        stream.and_then(|stream| stream.tag)
    }

    fn remove(&mut self, id: StreamId) -> Option<Stream> {
        self.blocked.remove(&id);
        let stream = self.streams.remove(&id)?;
        self.pending_bytes -= stream.pending.iter().map(Pending::data_len).sum::<usize>();
        Some(stream)
    }

    /// Closes a stream whose response has ended, unless its request is still arriving and being read.
    fn close_if_done(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id).filter(|stream| !stream.is_sending) else {
            return;
        };
        match (stream.is_receiving, stream.is_discarding) {
            (false, _) => {
                self.remove(id);
            }
            (true, true) => {
                self.reset(id, ErrorCode::NoError);
            }
            (true, false) => {}
        }
    }
}

/// Pings, and the end of the connection.
impl Connection {
    /// Whether the client has ever opened a stream.
    pub fn is_used(&self) -> bool {
        self.last_stream > 0
    }

    /// Whether the client has to wait until a stream ends before it can open another.
    pub fn has_streams_max(&self) -> bool {
        self.streams.len() >= self.settings.streams_max as usize
    }

    /// Sends a keepalive PING, which every client must acknowledge.
    pub fn ping(&mut self) {
        self.write_ping(KEEPALIVE_PING);
    }

    fn write_ping(&mut self, payload: [u8; 8]) {
        self.output.append(|out| {
            out.extend_from_slice(&FrameHead::bytes(payload.len(), kind::PING, 0, 0));
            out.extend_from_slice(&payload);
        });
    }

    /// Begins a graceful shutdown by sending GOAWAY. Requests that are already in flight are still served.
    pub fn shut_down(&mut self) {
        if self.shutdown == Shutdown::No {
            self.shutdown = Shutdown::Announced;
            self.write_goaway(StreamId::MAX >> 1, ErrorCode::NoError, "");
            self.write_ping(SHUTDOWN_PING);
        }
    }

    /// Whether one side has shut down the connection, and all streams have ended.
    pub fn is_finished(&self) -> bool {
        let is_last = self.is_client_leaving || matches!(self.shutdown, Shutdown::Final(_));
        is_last && self.streams.is_empty()
    }

    /// Sends a GOAWAY with the error that ends the connection.
    pub fn fail(&mut self, error: ConnectionError) {
        self.write_goaway(self.last_stream, error.code, error.reason);
    }

    fn write_goaway(&mut self, last: StreamId, code: ErrorCode, reason: &str) {
        self.output.append(|out| out.extend(goaway(last, code, reason)));
    }
}

fn write_settings(out: &mut Vec<u8>, settings: &Settings) {
    let values =
        [(3u16, settings.streams_max), (4, settings.stream_window), (6, settings.header_bytes_max as u32)];
    out.extend_from_slice(&FrameHead::bytes(6 * values.len(), kind::SETTINGS, 0, 0));
    for (name, value) in values {
        out.extend_from_slice(&name.to_be_bytes());
        out.extend_from_slice(&value.to_be_bytes());
    }
    if let Some(more) = settings.connection_window.checked_sub(INITIAL_WINDOW as u32).filter(|more| *more > 0)
    {
        out.extend_from_slice(&FrameHead::bytes(4, kind::WINDOW_UPDATE, 0, 0));
        out.extend_from_slice(&more.to_be_bytes());
    }
}

fn check_length(is_right: bool) -> Result<(), ConnectionError> {
    if is_right {
        Ok(())
    } else {
        Err(ConnectionError::new(ErrorCode::FrameSize, "a frame has the wrong length"))
    }
}

fn check_stream(is_right: bool) -> Result<(), ConnectionError> {
    if is_right { Ok(()) } else { Err(ConnectionError::protocol("a frame on the wrong stream")) }
}

/// Rejects a stream that depends on itself. Priorities are otherwise ignored.
fn check_dependency(stream: StreamId, payload: &[u8]) -> Result<(), ConnectionError> {
    let dependency = payload.first_chunk().map(|bytes| u32::from_be_bytes(*bytes) & !(1 << 31));
    if dependency == Some(stream) {
        Err(ConnectionError::protocol("a stream depends on itself"))
    } else {
        Ok(())
    }
}
