//! Builds the responses that deliver events to watchers.
//!
//! A *body* is the encoded events of one response, and watchers with the same body share its bytes. Two
//! watchers of a range have different bodies only if their filters, `prev_kv` or start revisions differ.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use proto::etcdserverpb::{ResponseHeader, WatchResponse};
use slab::Slab;

use crate::deferred::Deferred;
use crate::index::Index;
use crate::stream::Watcher;
use crate::{Event, Frame, Limits, Lookup, StreamId};

pub(crate) struct FannedOut {
    /// Number of responses that were queued.
    pub responses: usize,
    /// Watchers whose outbox is full, or that need an unreadable value. They were removed from the index, and
    /// their `next_revision` is the first revision that they missed.
    pub refused: Vec<usize>,
    /// The streams of the watchers that need an unreadable value.
    pub unreadable: Vec<StreamId>,
    /// Responses that count as queued, but are not encoded yet.
    pub deferred: Vec<Deferred>,
}

/// Delivers `events` to the watchers in `index`. `events` must be complete up to the revision in `header`.
///
/// The revision in each response's header is below the events of the next response, because clients resume
/// after that revision.
pub(crate) fn fan_out(
    index: &mut Index,
    watchers: &mut Slab<Watcher>,
    events: &[Event],
    header: ResponseHeader,
    limits: &Limits,
    prev: Lookup<'_>,
) -> FannedOut {
    let (mut queued, mut refused, mut unreadable) = (0, Vec::new(), Vec::new());
    let mut deferred = Vec::new();

    for range in responses(events, limits.response_bytes) {
        let revision = events.get(range.end).map_or(header.revision, |next| next.revision - 1);
        let header = ResponseHeader { revision, ..header };
        let mut bodies = Bodies::new(&events[range], limits.fan_out_bytes(), prev);
        let first_refused = refused.len();

        for hits in bodies.hits(index).chunk_by(|a, b| a.group == b.group) {
            let mut memo = Memo::default();
            for &key in index.members(hits[0].group) {
                let watcher = &mut watchers[key];
                let Some(body) = memo.body(&mut bodies, hits, watcher) else {
                    continue;
                };

                let (first_revision, last_revision) = (body.first_revision, body.last_revision);
                let weight = watcher.outbox.weight();
                let is_queued = match body.events {
                    Ok(events) if events.len() * weight <= limits.fan_out_bytes() => {
                        watcher.send(header, events, body.count, limits)
                    }
                    Ok(_) | Err(NotEncoded::TooLarge) => {
                        let has_begun = watcher.outbox.begin_parts();
                        if has_begun {
                            deferred.push(bodies.defer(hits, key, watcher, header));
                        }
                        has_begun
                    }
                    Err(NotEncoded::Unreadable) => {
                        unreadable.push(watcher.stream());
                        false
                    }
                };

                if is_queued {
                    watcher.is_quiet = false;
                    watcher.resume_revision = last_revision + 1;
                    queued += 1;
                } else {
                    watcher.next_revision = first_revision;
                    refused.push(key);
                }
            }
        }

        // Remove refused watchers before building the next response, or they could get a later revision after
        // missing an earlier one.
        for &key in &refused[first_refused..] {
            remove_from_index(index, watchers, key);
        }
    }
    FannedOut { responses: queued, refused, unreadable, deferred }
}

/// Removes the watcher `key` from `index`, and updates the position of the watcher that takes its slot.
pub(crate) fn remove_from_index(index: &mut Index, watchers: &mut Slab<Watcher>, key: usize) {
    let Watcher { range, place, .. } = &watchers[key];
    let place = *place;
    if let Some(moved) = index.remove(range, place) {
        watchers[moved].place = place;
    }
}

impl Watcher {
    /// Queues one response, split into fragments if it is large and the watcher has enabled them. Returns
    /// `false` if the outbox is full.
    fn send(&self, header: ResponseHeader, events: Bytes, count: u32, limits: &Limits) -> bool {
        let head = WatchResponse { header: Some(header), watch_id: self.id, ..Default::default() };
        let frame = Frame::new(head, events, count);
        if self.options.fragment {
            self.outbox.push(frame.fragments(limits.fragment_bytes))
        } else {
            self.outbox.push([frame])
        }
    }
}

/// Splits `events` into responses of about `max_bytes` each, without splitting a revision.
fn responses(events: &[Event], max_bytes: usize) -> impl Iterator<Item = Range<usize>> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let (mut end, mut bytes) = (start, 0);
        for revision in events[start..].chunk_by(|a, b| a.revision == b.revision) {
            bytes += revision.iter().map(Event::size).sum::<usize>();
            if end > start && bytes > max_bytes {
                break;
            }
            end += revision.len();
        }
        let response = std::mem::replace(&mut start, end)..end;
        (!response.is_empty()).then_some(response)
    })
}

/// The `count` encoded events of one response. Watchers that get the same events share the bytes.
#[derive(Clone)]
struct Body {
    events: Result<Bytes, NotEncoded>,
    count: u32,
    first_revision: i64,
    last_revision: i64,
}

#[derive(Clone, Copy)]
enum NotEncoded {
    Unreadable,
    /// The bodies would exceed [`Limits::fan_out_bytes`].
    TooLarge,
}

/// An event that matches the key range of a group of watchers. Hits sort by group, then by event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Hit {
    group: usize,
    event: usize,
}

/// Builds and caches the response bodies for a slice of events. Each body is encoded on first use.
struct Bodies<'a, 'p> {
    events: &'a [Event],
    prev: Lookup<'p>,
    /// Each event encoded without and with the previous value.
    single: [Vec<Option<Bytes>>; 2],
    /// Bodies with several events. The key is whether previous values are included, and the indexes of the
    /// events.
    joined: HashMap<(bool, Vec<usize>), Bytes>,
    /// Bytes that may still be encoded.
    room: usize,
    /// A copy of the events for deferred responses.
    kept: Option<Arc<[Event]>>,
}

impl<'a, 'p> Bodies<'a, 'p> {
    fn new(events: &'a [Event], room: usize, prev: Lookup<'p>) -> Self {
        Bodies {
            events,
            prev,
            single: [vec![None; events.len()], Vec::new()],
            joined: HashMap::new(),
            room,
            kept: None,
        }
    }

    /// Matches each event against `index`, and returns the hits sorted by group.
    fn hits(&self, index: &Index) -> Vec<Hit> {
        let mut hits = Vec::new();
        for (event, Event { key, .. }) in self.events.iter().enumerate() {
            index.matching(key, |group| hits.push(Hit { group, event }));
        }
        hits.sort_unstable();
        hits
    }

    /// Indexes of the events that `watcher` gets, out of the `hits` of its group.
    fn list(&self, hits: &[Hit], watcher: &Watcher) -> Vec<usize> {
        let concerns =
            |event: &Event| event.revision >= watcher.next_revision && watcher.options.wants(event.kind);
        hits.iter().map(|hit| hit.event).filter(|&event| concerns(&self.events[event])).collect()
    }

    fn defer(&mut self, hits: &[Hit], key: usize, watcher: &Watcher, header: ResponseHeader) -> Deferred {
        let events = self.events;
        Deferred {
            outbox: watcher.outbox.clone(),
            watcher: Some(key),
            watch_id: watcher.id,
            options: watcher.options,
            header,
            events: self.kept.get_or_insert_with(|| Arc::from(events)).clone(),
            rest: self.list(hits, watcher).into(),
            next: None,
        }
    }

    fn take_room(&mut self, bytes: usize) -> Result<(), NotEncoded> {
        self.room = self.room.checked_sub(bytes).ok_or(NotEncoded::TooLarge)?;
        Ok(())
    }

    /// Returns the body for `watcher`, or `None` if it gets none of the events.
    fn body(&mut self, hits: &[Hit], watcher: &Watcher) -> Option<Body> {
        let list = self.list(hits, watcher);
        let first_revision = self.events[*list.first()?].revision;
        let last_revision = self.events[*list.last()?].revision;
        let count = list.len() as u32;
        let with_prev = watcher.options.prev_kv;
        let events = match list[..] {
            [event] => self.encode(event, with_prev),
            _ => self.join(list, with_prev),
        };
        Some(Body { events, count, first_revision, last_revision })
    }

    fn join(&mut self, list: Vec<usize>, with_prev: bool) -> Result<Bytes, NotEncoded> {
        let id = (with_prev, list);
        if let Some(bytes) = self.joined.get(&id) {
            return Ok(bytes.clone());
        }
        let whole = if with_prev { self.join_with_prev(&id.1)? } else { self.join_without_prev(&id.1)? };
        Ok(self.joined.entry(id).or_insert(whole.freeze()).clone())
    }

    /// Encodes the events directly into the body, so that each value is copied only once.
    fn join_without_prev(&mut self, list: &[usize]) -> Result<BytesMut, NotEncoded> {
        let len = list.iter().map(|&event| self.events[event].encoded_len(None)).sum();
        self.take_room(len)?;
        let mut whole = BytesMut::with_capacity(len);
        for &event in list {
            self.events[event].encode_into(None, &mut whole);
        }
        Ok(whole)
    }

    /// Joins the cached single events, so that each previous value is looked up only once.
    fn join_with_prev(&mut self, list: &[usize]) -> Result<BytesMut, NotEncoded> {
        let mut parts = Vec::with_capacity(list.len());
        for &event in list {
            parts.push(self.encode(event, true)?);
        }
        let len = parts.iter().map(Bytes::len).sum();
        self.take_room(len)?;
        let mut whole = BytesMut::with_capacity(len);
        for part in &parts {
            whole.extend_from_slice(part);
        }
        Ok(whole)
    }

    fn encode(&mut self, event: usize, with_prev: bool) -> Result<Bytes, NotEncoded> {
        let cells = &mut self.single[usize::from(with_prev)];
        cells.resize(self.events.len(), None);
        if let Some(bytes) = &cells[event] {
            return Ok(bytes.clone());
        }
        let prev = self.events[event].previous(with_prev, &mut *self.prev);
        let prev = prev.map_err(|_| NotEncoded::Unreadable)?;
        let bytes = match prev {
            None if with_prev => self.encode(event, false)?,
            prev => self.events[event].encode(prev.as_deref()),
        };
        self.take_room(bytes.len())?;
        self.single[usize::from(with_prev)][event] = Some(bytes.clone());
        Ok(bytes)
    }
}

/// Caches the bodies for one group of watchers, one for each combination of `no_put`, `no_delete` and
/// `prev_kv`.
#[derive(Default)]
struct Memo([Option<Option<Body>>; 8]);

impl Memo {
    fn body(&mut self, bodies: &mut Bodies<'_, '_>, hits: &[Hit], watcher: &Watcher) -> Option<Body> {
        if watcher.next_revision > bodies.events[hits[0].event].revision {
            return bodies.body(hits, watcher);
        }
        self.0[watcher.options.body_kind()].get_or_insert_with(|| bodies.body(hits, watcher)).clone()
    }
}
