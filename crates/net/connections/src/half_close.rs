//! Detects that an HTTP/1 client has closed its side of the connection while it waits for a response.
//!
//! A half-close is ambiguous: either the client has no more requests but still reads, as `nc -N` does, or the
//! client is gone. A client that still reads wants its response, so a half-close alone does not end a
//! request. Only operations that make no sense without a client, such as a stream or waiting for a lock, end
//! when [`HalfClose::happened`] returns. HTTP/2 needs no such detection, because its clients reset their
//! streams.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::Notify;

/// Returns when the client has closed its side. Never returns if `client` is `None`.
pub async fn half_closed(client: Option<&HalfClose>) {
    match client {
        Some(client) => client.happened().await,
        None => pending().await,
    }
}

/// Whether the client of a connection has closed its side.
#[derive(Clone, Default)]
pub struct HalfClose(Arc<State>);

#[derive(Default)]
struct State {
    /// Whether an operation is waiting in `happened`. Only then is the socket checked for a half-close while
    /// the response is produced.
    is_watched: AtomicBool,
    has_happened: AtomicBool,
    notify: Notify,
}

impl HalfClose {
    /// Returns when the client has closed its side. Must be called from the code that produces the response,
    /// in the connection's task.
    pub async fn happened(&self) {
        self.0.is_watched.store(true, SeqCst);
        loop {
            let notified = self.0.notify.notified();
            if self.0.has_happened.load(SeqCst) {
                return;
            }
            notified.await;
        }
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.0.is_watched.load(SeqCst)
    }

    pub(crate) fn has_happened(&self) -> bool {
        self.0.has_happened.load(SeqCst)
    }

    pub(crate) fn set_happened(&self) {
        self.0.has_happened.store(true, SeqCst);
        self.0.notify.notify_waiters();
    }
}
