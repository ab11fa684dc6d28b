//! What the streams of a connection learn about the connection as a whole. Hyper does not show it to them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};

use http2::frame::INITIAL_WINDOW;

/// Whether all responses of an HTTP/2 connection have to wait, and whether they advance.
#[derive(Clone, Default)]
pub struct Congestion(Arc<State>);

#[derive(Default)]
struct State {
    is_socket_blocked: AtomicBool,
    /// Data that was sent, minus the increments of the connection's window.
    window_used: AtomicI64,
    sent_bytes: AtomicU64,
}

impl Congestion {
    pub fn is_socket_blocked(&self) -> bool {
        self.0.is_socket_blocked.load(Relaxed)
    }

    /// Whether the flow-control window that all streams share is used up.
    pub fn is_window_closed(&self) -> bool {
        self.0.window_used.load(Relaxed) >= INITIAL_WINDOW
    }

    /// The data of all responses so far.
    pub fn sent_bytes(&self) -> u64 {
        self.0.sent_bytes.load(Relaxed)
    }

    pub(crate) fn set_socket_blocked(&self, is_blocked: bool) {
        self.0.is_socket_blocked.store(is_blocked, Relaxed);
    }

    pub(crate) fn count_data(&self, bytes: usize) {
        self.0.window_used.fetch_add(bytes as i64, Relaxed);
        self.0.sent_bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub(crate) fn count_window_update(&self, increment: u32) {
        self.0.window_used.fetch_sub(increment.into(), Relaxed);
    }
}
