//! A response that is too large to be encoded at once under a memory limit.
//!
//! The response is encoded in parts while the client reads: as fragments if the watcher has enabled them, and
//! otherwise as whole revisions. Meanwhile the stream's outbox (its send queue) accepts no other response,
//! because clients expect fragments to be consecutive.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::{ResponseHeader, WatchResponse};

use crate::request::EventOptions;
use crate::{Event, Frame, Limits, Lookup, Outbox, Unreadable};

#[derive(Debug)]
pub(crate) struct Deferred {
    pub outbox: Outbox,
    /// The watcher's key in the hub's slab; `None` once the watcher is removed.
    pub watcher: Option<usize>,
    pub watch_id: i64,
    pub options: EventOptions,
    /// The header of the last part.
    pub header: ResponseHeader,
    pub events: Arc<[Event]>,
    /// Indexes into `events` of the events that are not queued yet.
    pub rest: VecDeque<usize>,
    /// The next part, if it is already measured but has to wait for memory.
    pub next: Option<Part>,
}

/// The size of the next part: how many events it takes from the front of `Deferred::rest`, and their encoded
/// bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Part {
    events: usize,
    bytes: usize,
}

pub(crate) enum DeferredProgress {
    /// The response has to wait for room in the outbox or for memory. The hub is woken when the response can
    /// continue.
    Waiting,
    Done,
    /// The events of this revision exceed the memory limit and can't be sent. All earlier events are queued.
    TooLarge(i64),
}

impl Deferred {
    /// Queues as many parts as the outbox and the memory allow.
    pub(crate) fn advance(
        &mut self,
        limits: &Limits,
        prev: Lookup<'_>,
    ) -> Result<DeferredProgress, Unreadable> {
        let bytes_max = limits.revision_bytes / self.outbox.weight();
        let target = limits.response_bytes.min(limits.memory_bytes / self.outbox.weight());

        while !self.rest.is_empty() && self.outbox.is_in_parts() {
            if !self.outbox.has_room_for_part() {
                return Ok(DeferredProgress::Waiting);
            }
            let part = match self.next.take() {
                Some(part) => part,
                None => self.measure(target, bytes_max, prev)?,
            };

            // Fragments and small parts are exempt from the shared memory limit, so another client that stops
            // reading can't hold them up.
            let is_counted = !self.options.fragment && part.bytes > target;
            if is_counted && part.bytes > bytes_max {
                return Ok(DeferredProgress::TooLarge(self.revision(0)));
            }
            if is_counted && !self.outbox.has_memory_for(part.bytes, limits.revision_bytes) {
                self.next = Some(part);
                return Ok(DeferredProgress::Waiting);
            }

            let mut events = Vec::with_capacity(part.bytes);
            for nth in 0..part.events {
                events.extend_from_slice(&self.encode(nth, prev)?);
            }
            self.rest.drain(..part.events);
            let events = if is_counted { self.outbox.count(events) } else { Bytes::from(events) };
            self.outbox.push_part(Frame::new(self.head(), events, part.events as u32));
        }
        Ok(DeferredProgress::Done)
    }

    /// Sizes the next part: as many events as fit into `target` bytes, but at least one indivisible unit.
    /// That unit is one event if fragments are enabled, and otherwise one revision. Measuring stops once the
    /// unit exceeds `bytes_max`.
    fn measure(&self, target: usize, bytes_max: usize, prev: Lookup<'_>) -> Result<Part, Unreadable> {
        let (mut part, mut bytes) = (Part::default(), 0);
        for nth in 0..self.rest.len() {
            bytes += self.encode(nth, prev)?.len();
            if part.events > 0 && bytes > target {
                break;
            }

            let events = nth + 1;
            let may_end = self.options.fragment
                || events == self.rest.len()
                || self.revision(events) > self.revision(nth);
            if may_end || bytes > bytes_max {
                part = Part { events, bytes };
                if bytes > target {
                    break;
                }
            }
        }
        Ok(part)
    }

    fn revision(&self, nth: usize) -> i64 {
        self.events[self.rest[nth]].revision
    }

    fn encode(&self, nth: usize, prev: Lookup<'_>) -> Result<Bytes, Unreadable> {
        let event = &self.events[self.rest[nth]];
        Ok(event.encode(event.previous(self.options.prev_kv, prev)?.as_deref()))
    }

    /// Builds the response, without events, for the part that was just taken from `rest`. Its header revision
    /// is below all remaining events, because clients resume after that revision.
    fn head(&self) -> WatchResponse {
        let next = self.rest.front().map(|&event| self.events[event].revision);
        let revision = next.map_or(self.header.revision, |next| next - 1);
        WatchResponse {
            header: Some(ResponseHeader { revision, ..self.header }),
            watch_id: self.watch_id,
            fragment: self.options.fragment && next.is_some(),
            ..Default::default()
        }
    }
}
