//! Frames. Each has a head of nine bytes and a payload.

pub const HEAD_BYTES: usize = 9;

/// The largest payload that both sides accept by default. The settings of this server do not raise it.
pub const PAYLOAD_MAX: usize = 16_384;

/// The initial size of all flow-control windows, as the protocol defines it.
pub(crate) const INITIAL_WINDOW: i64 = 65_535;

pub mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub(crate) const PRIORITY: u8 = 2;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub(crate) const PUSH_PROMISE: u8 = 5;
    pub(crate) const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub(crate) const WINDOW_UPDATE: u8 = 8;
    pub const CONTINUATION: u8 = 9;
}

pub mod flag {
    pub(crate) const ACK: u8 = 1;
    pub const END_STREAM: u8 = 1;
    pub const END_HEADERS: u8 = 4;
    pub(crate) const PADDED: u8 = 8;
    pub(crate) const PRIORITY: u8 = 32;
}

/// The error codes of RST_STREAM and GOAWAY frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum ErrorCode {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Cancel = 8,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// The client has broken the protocol or a limit, and the connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionError {
    pub code: ErrorCode,
    /// The debug text for the GOAWAY frame. Some clients react to it: after `too_many_pings`, gRPC clients
    /// ping less often.
    pub reason: &'static str,
}

impl ConnectionError {
    pub const fn new(code: ErrorCode, reason: &'static str) -> Self {
        ConnectionError { code, reason }
    }

    pub(crate) const fn protocol(reason: &'static str) -> Self {
        ConnectionError::new(ErrorCode::Protocol, reason)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHead {
    pub length: usize,
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
}

impl FrameHead {
    pub fn parse(bytes: &[u8; HEAD_BYTES]) -> Self {
        let [a, b, c, kind, flags, stream @ ..] = *bytes;
        FrameHead {
            length: u32::from_be_bytes([0, a, b, c]) as usize,
            kind,
            flags,
            stream: u32::from_be_bytes(stream) & !(1 << 31),
        }
    }

    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Encodes a frame head. `length` must be below 2^24.
    pub fn bytes(length: usize, kind: u8, flags: u8, stream: u32) -> [u8; HEAD_BYTES] {
        let [_, a, b, c] = (length as u32).to_be_bytes();
        let [d, e, f, g] = stream.to_be_bytes();
        [a, b, c, kind, flags, d, e, f, g]
    }
}

/// The increment in the payload of a WINDOW_UPDATE frame.
pub(crate) fn window_increment(payload: [u8; 4]) -> u32 {
    u32::from_be_bytes(payload) & !(1 << 31)
}

/// Encodes a GOAWAY frame. `last` is the ID of the last stream that is still served.
pub(crate) fn goaway(last: u32, code: ErrorCode, reason: &str) -> Vec<u8> {
    let head = FrameHead::bytes(8 + reason.len(), kind::GOAWAY, 0, 0);
    let (last, code) = (last.to_be_bytes(), (code as u32).to_be_bytes());
    [&head[..], &last, &code, reason.as_bytes()].concat()
}

/// The payload of a DATA or HEADERS frame without its padding.
pub(crate) fn without_padding(head: FrameHead, payload: &[u8]) -> Result<&[u8], ConnectionError> {
    if !head.has(flag::PADDED) {
        return Ok(payload);
    }
    let (padding, rest) = payload
        .split_first()
        .ok_or(ConnectionError::new(ErrorCode::FrameSize, "a padded frame has no padding length"))?;
    let length = rest
        .len()
        .checked_sub(usize::from(*padding))
        .ok_or(ConnectionError::protocol("the padding exceeds the payload"))?;
    Ok(&rest[..length])
}
