//! The queue between the hub and one client's stream.
//!
//! ```text
//!   hub ── push ──▶ [ Frame | Frame | Frame ] ── poll_next ──▶ gRPC stream
//!    ▲                                                             │
//!    └── collect ◀── Signals ◀── "below half again" / "gone" ──────┘
//! ```
//!
//! The queue is bounded. [`push`](Outbox::push) never waits: it is refused when the queue is full, and the
//! hub records the watcher's position. The hub is notified once when the queue has drained to half. The hub
//! is also notified when the reader goes away, so dropping its [`Frames`] is all the clean-up that a stream
//! needs.
//!
//! New events may exceed these limits in a *burst*, as long as the bursts of all streams stay within a shared
//! limit. Otherwise a few large values would make a fast client catch up, and get several revisions in one
//! response, where etcd sends each in its own.
//!
//! Responses to client requests are never refused. Their number stays bounded, because the task that reads
//! the client's requests waits for [room](Outbox::room) before each request.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use types::ErrorKind;

use crate::frame::PackedFrame;
use crate::limits::{BURST_BYTES, BURST_FRAMES};
use crate::memory::Counter;
use crate::{Frame, Limits, RuntimeWaker, lock};

/// The capacity, in responses, that an empty queue keeps. A queue that was once long releases the rest,
/// because most streams are idle most of the time.
const IDLE_FRAMES: usize = 4;

/// Identifies a client's stream. Ids are never reused in the life of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(u64);

impl StreamId {
    pub(crate) const MIN: StreamId = StreamId(0);
    pub(crate) const MAX: StreamId = StreamId(u64::MAX);
}

/// Creates outboxes for one hub. A handler opens a stream itself, passes the [`Outbox`] to the hub's loop,
/// and responds with the [`Frames`] without waiting for the loop.
#[derive(Clone, Debug)]
pub struct Opener {
    limits: Limits,
    signals: Arc<Signals>,
    runtime_waker: Option<RuntimeWaker>,
}

impl Opener {
    pub(crate) fn new(limits: Limits, waker: Waker) -> Self {
        let signals = Signals {
            live: Arc::default(),
            large: Arc::new(Counter::waking(waker.clone())),
            waker,
            changed: Mutex::default(),
            next_id: AtomicU64::new(0),
            pending_events: AtomicU64::new(0),
            sent_events: AtomicU64::new(0),
        };
        Opener { limits, signals: Arc::new(signals), runtime_waker: None }
    }

    /// An opener for streams that are read on the runtime of `runtime_waker`.
    pub fn on(self, runtime_waker: RuntimeWaker) -> Self {
        Opener { runtime_waker: Some(runtime_waker), ..self }
    }

    /// The two ends of a new stream.
    pub fn open(&self) -> (Outbox, Frames) {
        let id = StreamId(self.signals.next_id.fetch_add(1, Relaxed));
        let Opener { limits, signals, runtime_waker } = self.clone();
        let outbox = Outbox(Arc::new(Shared {
            id,
            limits,
            signals,
            runtime_waker,
            weight: AtomicUsize::new(1),
            disconnect: OnceLock::new(),
            queue: Mutex::default(),
        }));
        (outbox.clone(), Frames(outbox))
    }

    pub(crate) fn signals(&self) -> &Signals {
        &self.signals
    }
}

/// Notifications from the streams to their hub.
#[derive(Debug)]
pub(crate) struct Signals {
    /// Wakes the hub's loop.
    waker: Waker,
    /// Streams that are at most half full again after being full, and streams whose reader is gone. A
    /// stream is added at most once for each refused push, and once at its end.
    changed: Mutex<Vec<StreamId>>,
    next_id: AtomicU64,
    pending_events: AtomicU64,
    sent_events: AtomicU64,
    /// The events of the responses to synced watchers.
    pub live: Arc<Counter>,
    /// The events of large responses. The hub is woken when some are dropped.
    pub large: Arc<Counter>,
}

impl Signals {
    fn notify(&self, stream: StreamId) {
        let mut changed = lock(&self.changed);
        changed.push(stream);
        let is_first = changed.len() == 1;
        drop(changed);
        if is_first {
            self.waker.wake_by_ref();
        }
    }

    /// Takes the streams that have drained or lost their reader since the last call.
    pub(crate) fn take(&self) -> Vec<StreamId> {
        mem::take(&mut lock(&self.changed))
    }

    /// The memory of all queued responses to synced watchers. The heads are estimated: one for each event.
    fn live_bytes(&self) -> usize {
        self.live.bytes() + self.pending_events() as usize * size_of::<PackedFrame>()
    }

    /// The number of events in all outboxes.
    pub(crate) fn pending_events(&self) -> u64 {
        self.pending_events.load(Relaxed)
    }

    /// The number of events taken out of the outboxes so far.
    pub(crate) fn sent_events(&self) -> u64 {
        self.sent_events.load(Relaxed)
    }
}

/// The hub's end of a stream. The task that reads the client's requests holds a clone, to wait for
/// [`room`](Self::room).
#[derive(Clone, Debug)]
pub struct Outbox(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    id: StreamId,
    limits: Limits,
    signals: Arc<Signals>,
    runtime_waker: Option<RuntimeWaker>,
    weight: AtomicUsize,
    disconnect: OnceLock<Waker>,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<PackedFrame>,
    /// The most frames that the queue has held since it was last empty.
    peak: usize,
    /// The `peak` before that. A busy stream's queue regains this capacity in one step.
    last_peak: usize,
    /// The sum of the [`cost`] of all frames.
    bytes: usize,
    /// Whether a push was refused since the queue was last at most half full.
    refused: bool,
    /// `Some` while a large response is being queued in parts. Collects the responses to client requests,
    /// which must wait until the last part is queued.
    after_parts: Option<Vec<Frame>>,
    /// The events that the reader is converting to another format, such as JSON. Holding them here keeps them
    /// counted against the memory limit until the reader polls again.
    converting: Option<Bytes>,
    end: Option<End>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Clone, Copy, Debug)]
enum End {
    /// The reader was dropped.
    Gone,
    /// The reader gets this error next, and then the end of the stream.
    Error(ErrorKind),
    /// The reader gets the end of the stream after the queued responses.
    Done,
}

/// Size of a frame in memory, as if its events were not shared.
fn cost(frame: &Frame) -> usize {
    size_of::<PackedFrame>() + frame.events().len()
}

impl Queue {
    fn is_full(&self, limits: &Limits) -> bool {
        self.after_parts.is_some() || self.is_at_limit(limits)
    }

    fn is_at_limit(&self, limits: &Limits) -> bool {
        self.frames.len() >= limits.outbox_frames || self.bytes >= limits.outbox_bytes
    }

    fn has_room_for_burst(&self, limits: &Limits, signals: &Signals) -> bool {
        self.after_parts.is_none()
            && self.frames.len() < BURST_FRAMES
            && self.bytes < BURST_BYTES
            && signals.live_bytes() < limits.all_bursts_bytes()
    }

    fn is_below_half(&self, limits: &Limits) -> bool {
        self.frames.len() <= limits.outbox_frames / 2 && self.bytes <= limits.outbox_bytes / 2
    }

    fn add(&mut self, frame: Frame, signals: &Signals) {
        signals.pending_events.fetch_add(frame.event_count().into(), Relaxed);
        self.bytes += cost(&frame);
        if self.frames.len() == self.frames.capacity() {
            self.frames.reserve(self.last_peak.saturating_sub(self.frames.len()));
        }
        self.frames.push_back(frame.into());
        self.peak = self.peak.max(self.frames.len());
    }

    fn take(&mut self) -> Option<Frame> {
        let frame = Frame::from(self.frames.pop_front()?);
        self.bytes -= cost(&frame);
        if self.frames.is_empty() {
            self.last_peak = mem::take(&mut self.peak);
            self.frames.shrink_to(IDLE_FRAMES);
        }
        Some(frame)
    }

    fn clear(&mut self, signals: &Signals) {
        let events: u64 =
            self.frames.drain(..).map(|frame| u64::from(Frame::from(frame).event_count())).sum();
        signals.pending_events.fetch_sub(events, Relaxed);
        self.frames = VecDeque::new();
        self.bytes = 0;
        self.after_parts = None;
        self.converting = None;
    }
}

impl Outbox {
    /// Identifies the stream in calls to the hub.
    pub fn id(&self) -> StreamId {
        self.0.id
    }

    /// Queues a response, unless the queue is full.
    #[must_use]
    pub(crate) fn push(&self, frame: Frame) -> bool {
        self.push_unless([frame], |queue| queue.is_full(&self.0.limits))
    }

    /// Queues all `frames` of a response with new events, or none if the queue is too full even for a burst.
    #[must_use]
    pub(crate) fn push_live(&self, frames: impl IntoIterator<Item = Frame>) -> bool {
        let Shared { limits, signals, .. } = &*self.0;
        self.push_unless(frames, |queue| queue.is_full(limits) && !queue.has_room_for_burst(limits, signals))
    }

    /// Whether the queue is below its limits. If not, the hub is notified once there is room.
    pub(crate) fn has_room(&self) -> bool {
        let mut queue = lock(&self.0.queue);
        let is_full = queue.end.is_none() && queue.is_full(&self.0.limits);
        queue.refused |= is_full;
        !is_full
    }

    /// The frames may take the queue beyond its limit, because a response that is larger than the whole queue
    /// must still get through.
    fn push_unless(&self, frames: impl IntoIterator<Item = Frame>, is_full: impl Fn(&Queue) -> bool) -> bool {
        let mut queue = lock(&self.0.queue);
        if queue.end.is_some() {
            return true;
        }
        if is_full(&queue) {
            queue.refused = true;
            return false;
        }
        for frame in frames {
            queue.add(frame, &self.0.signals);
        }
        let reader = queue.reader.take();
        drop(queue);
        self.wake(reader);
        true
    }

    /// Queues a response that must not be lost, such as the response to a request.
    pub(crate) fn push_unbounded(&self, frame: Frame) {
        let mut queue = lock(&self.0.queue);
        if queue.end.is_some() {
            return;
        }
        if let Some(later) = &mut queue.after_parts {
            return later.push(frame);
        }
        queue.add(frame, &self.0.signals);
        let reader = queue.reader.take();
        drop(queue);
        self.wake(reader);
    }

    /// Makes each byte of a response count `weight` times against the memory limit. For readers that need
    /// extra memory to convert responses to another format.
    pub fn set_weight(&self, weight: usize) {
        self.0.weight.store(weight.max(1), Relaxed);
    }

    /// Sets the waker that closes the client's connection. The hub calls it if the client does not read a
    /// large response whose memory other clients need.
    pub fn set_disconnect(&self, waker: Waker) {
        self.0.disconnect.get_or_init(|| waker);
    }

    pub(crate) fn disconnect(&self) {
        self.0.disconnect.get().into_iter().for_each(Waker::wake_by_ref);
    }

    pub(crate) fn weight(&self) -> usize {
        self.0.weight.load(Relaxed)
    }

    /// Whether all counted events would stay within `bytes_max` after a [`count`](Self::count) of `bytes`
    /// more.
    pub(crate) fn has_memory_for(&self, bytes: usize, bytes_max: usize) -> bool {
        self.0.signals.large.bytes() + bytes * self.weight() <= bytes_max
    }

    /// Counts events against the memory limit. The hub is woken when they are dropped.
    pub(crate) fn count(&self, events: Bytes) -> Bytes {
        self.0.signals.large.count(events, self.weight())
    }

    /// Begins a response that is queued in parts. Like [`push`](Self::push), returns `false` if the queue is
    /// full. The queue then counts as full until [`end_parts`](Self::end_parts).
    #[must_use]
    pub(crate) fn begin_parts(&self) -> bool {
        let mut queue = lock(&self.0.queue);
        if queue.end.is_some() {
            return true;
        }
        if queue.is_full(&self.0.limits) {
            queue.refused = true;
            return false;
        }
        queue.after_parts = Some(Vec::new());
        true
    }

    /// Whether the reader still expects parts.
    pub(crate) fn is_in_parts(&self) -> bool {
        lock(&self.0.queue).after_parts.is_some()
    }

    /// Whether the queue has room for another part. If not, the hub is notified once there is room.
    pub(crate) fn has_room_for_part(&self) -> bool {
        let mut queue = lock(&self.0.queue);
        let is_at_limit = queue.is_at_limit(&self.0.limits);
        queue.refused |= is_at_limit;
        !is_at_limit
    }

    pub(crate) fn push_part(&self, frame: Frame) {
        let mut queue = lock(&self.0.queue);
        if queue.after_parts.is_some() {
            queue.add(frame, &self.0.signals);
            let reader = queue.reader.take();
            drop(queue);
            self.wake(reader);
        }
    }

    pub(crate) fn end_parts(&self) {
        let mut queue = lock(&self.0.queue);
        for frame in queue.after_parts.take().unwrap_or_default() {
            queue.add(frame, &self.0.signals);
        }
        // An empty queue must notify the hub here that there is room. With a non-empty queue, the reader does
        // so when it takes a frame.
        let was_refused = queue.frames.is_empty() && mem::take(&mut queue.refused);
        let wakers = [queue.reader.take(), queue.writer.take()];
        drop(queue);
        self.wake(wakers.into_iter().flatten());
        if was_refused {
            self.0.signals.notify(self.0.id);
        }
    }

    /// Ends the stream. Queued responses are dropped, and the client resumes on another stream.
    pub(crate) fn finish(&self, error: Option<ErrorKind>) {
        let mut queue = lock(&self.0.queue);
        if queue.end.is_none() {
            queue.end = Some(error.map_or(End::Done, End::Error));
            queue.clear(&self.0.signals);
            let wakers = [queue.reader.take(), queue.writer.take()];
            drop(queue);
            self.wake(wakers.into_iter().flatten());
        }
    }

    /// The responses that the reader has not taken yet. `None` if a response is only partly queued.
    pub(crate) fn queued(&self) -> Option<Vec<Frame>> {
        let queue = lock(&self.0.queue);
        queue.after_parts.is_none().then(|| queue.frames.iter().cloned().map(Frame::from).collect())
    }

    /// Ends the stream without an error, after the queued responses.
    pub(crate) fn close(&self) {
        let mut queue = lock(&self.0.queue);
        queue.end.get_or_insert(End::Done);
        let reader = queue.reader.take();
        drop(queue);
        self.wake(reader);
    }

    /// Wakes tasks of the stream's runtime, from the hub's thread.
    fn wake(&self, wakers: impl IntoIterator<Item = Waker>) {
        for waker in wakers {
            match &self.0.runtime_waker {
                Some(runtime_waker) => runtime_waker.wake(waker),
                None => waker.wake(),
            }
        }
    }

    /// Whether the reader was dropped.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(lock(&self.0.queue).end, Some(End::Gone))
    }

    /// Waits until the queue is below its limits. Returns `false` if the stream has ended.
    ///
    /// Call this before handling each client request, so that a client that sends requests but never reads
    /// cannot fill the memory with responses.
    pub async fn room(&self) -> bool {
        poll_fn(|cx| self.poll_room(cx)).await
    }

    /// The poll function of [`room`](Self::room). Only one task may use it at a time.
    pub fn poll_room(&self, cx: &mut Context<'_>) -> Poll<bool> {
        let mut queue = lock(&self.0.queue);
        if queue.end.is_some() {
            Poll::Ready(false)
        } else if queue.is_full(&self.0.limits) {
            queue.writer = Some(cx.waker().clone());
            Poll::Pending
        } else {
            Poll::Ready(true)
        }
    }
}

/// The client's end of a stream. Dropping it ends the stream and all its watchers.
#[derive(Debug)]
pub struct Frames(Outbox);

impl Frames {
    /// The next response. An error is always the last item.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame, ErrorKind>>> {
        let Shared { id, limits, signals, queue, .. } = &*self.0.0;
        let mut queue = lock(queue);
        queue.converting = None;
        let Some(frame) = queue.take() else {
            let end = queue.end.filter(|_| queue.after_parts.is_none());
            return match end {
                None => {
                    queue.reader = Some(cx.waker().clone());
                    Poll::Pending
                }
                Some(End::Error(error)) => {
                    queue.end = Some(End::Done);
                    Poll::Ready(Some(Err(error)))
                }
                Some(End::Done | End::Gone) => Poll::Ready(None),
            };
        };

        if self.0.weight() > 1 {
            queue.converting = Some(frame.events().clone());
        }

        let events = frame.event_count().into();
        signals.pending_events.fetch_sub(events, Relaxed);
        signals.sent_events.fetch_add(events, Relaxed);

        if queue.is_below_half(limits) {
            let was_refused = mem::take(&mut queue.refused);
            let writer = queue.writer.take();
            drop(queue);
            writer.into_iter().for_each(Waker::wake);
            if was_refused {
                signals.notify(*id);
            }
        }
        Poll::Ready(Some(Ok(frame)))
    }
}

impl futures_core::Stream for Frames {
    type Item = Result<Frame, ErrorKind>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_next(cx)
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        let Shared { id, signals, queue, .. } = &*self.0.0;
        let mut queue = lock(queue);
        queue.clear(signals);
        queue.end = Some(End::Gone);
        let writer = queue.writer.take();
        drop(queue);
        writer.into_iter().for_each(Waker::wake);
        signals.notify(*id);
    }
}
