//! Serves the page's requests about keys. Crate [`console_page`] documents these requests.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use console_page::{
    Changes, KeyHistory, Listing, Page, Query, VERSIONS_MAX, Value, Version, Written, guarded_write,
    ranges_under,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb::{RangeRequest, RangeResponse, WatchCreateRequest};
use proto::mvccpb::event::EventType;
use types::{ErrorKind, KeyRange};
use undo::{KeyState, Selection};

use super::CALLS_MAX;
use super::permissions::{readable, writable};
use crate::failure::Failure;
use crate::ranges::{self, Range};

/// The number of keys per range request when listing a directory (a key prefix). Only the first key of each
/// subdirectory is needed, so a large batch would be mostly wasted.
const LIST_BATCH_KEYS: i64 = 201;
/// The number of keys per range request when searching.
const SEARCH_BATCH_KEYS: i64 = 10_000;
/// The maximum number of revisions whose changes one request reads. Older revisions are skipped.
const CHANGED_REVISIONS_MAX: i64 = 5000;
/// The interval between progress requests on a watch. The request must be repeated, because the server
/// ignores it while the watch is catching up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The time that a request waits for the changes of a key range. Changes that have not arrived by then are
/// omitted.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(5);

pub fn on_wire(range: &KeyRange) -> Range {
    let range_end = match range {
        KeyRange::One(_) => Vec::new(),
        KeyRange::Span(_, end) => end.to_vec(),
        KeyRange::From(_) | KeyRange::All => return ranges::from(range.start()),
    };
    let key = range.start().to_vec();
    Range { key, range_end }
}

fn revision_of(response: &RangeResponse) -> i64 {
    response.header.unwrap_or_default().revision
}

pub async fn list(client: &Client, user: Option<&str>, query: &Query) -> Result<Page, Failure> {
    let readable = readable(client, user, &query.bytes("prefix")?).await?;
    let mut listing = Listing::new(query, &readable)?;
    let (mut count, mut revision) = (0, 0);
    for range in listing.ranges() {
        let request = RangeRequest { count_only: true, revision, ..on_wire(range).into() };
        let response = client.range(request).await?;
        count += response.count;
        if revision == 0 {
            revision = revision_of(&response);
        }
    }
    while let Some(range) = listing.wanted() {
        if listing.needs_values() {
            search_values(client, &range, revision, &mut listing).await?;
            continue;
        }
        let request = RangeRequest {
            keys_only: true,
            limit: if listing.is_search() { SEARCH_BATCH_KEYS } else { LIST_BATCH_KEYS },
            revision,
            ..on_wire(&range).into()
        };
        listing.add(pairs(&client.range(request).await?));
    }
    Ok(listing.into_page(count, revision, &writable(client, user).await))
}

/// Passes the keys and values of `range` to `listing`, until the range ends or the listing's page is full.
async fn search_values(
    client: &Client,
    range: &KeyRange,
    revision: i64,
    listing: &mut Listing,
) -> Result<(), Failure> {
    let Range { key, range_end } = on_wire(range);
    // These pages adapt their length to the size of the values.
    let mut pages = KeyState::in_cluster(client, &Selection::range(key, range_end), revision).pages(false);
    while listing.wanted().is_some_and(|rest| range.contains(rest.start())) {
        match pages.next().await? {
            Some(page) if page.kvs.is_empty() => {}
            Some(page) => listing.add(pairs(&page)),
            None => listing.add([]),
        }
    }
    Ok(())
}

fn pairs(response: &RangeResponse) -> impl Iterator<Item = (&[u8], &[u8])> {
    response.kvs.iter().map(|pair| (&pair.key[..], &pair.value[..]))
}

fn read_key(query: &Query) -> Result<RangeRequest, Failure> {
    Ok(RangeRequest {
        key: query.bytes("key")?.into(),
        revision: query.number("revision"),
        ..RangeRequest::default()
    })
}

pub async fn value(client: &Client, query: &Query) -> Result<Value, Failure> {
    let pair = client.range(read_key(query)?).await?.kvs.pop();
    Ok(pair.ok_or(ErrorKind::KeyNotFound)?.into())
}

pub async fn history(client: &Client, user: Option<&str>, query: &Query) -> Result<KeyHistory, Failure> {
    let mut request = RangeRequest { keys_only: true, ..read_key(query)? };
    let mut versions = Vec::new();
    while versions.len() < VERSIONS_MAX {
        let pair = match client.range(request.clone()).await {
            Err(error) if error.kind() == Some(ErrorKind::Compacted) => None,
            response => response?.kvs.pop(),
        };
        let Some(pair) = pair else { break };
        versions.push(Version { revision: pair.mod_revision, version: pair.version });
        request.revision = pair.mod_revision - 1;
    }
    let can_write = writable(client, user).await.iter().any(|range| range.contains(&request.key));
    Ok(KeyHistory { versions, can_write })
}

pub async fn changes(client: &Client, user: Option<&str>, query: &Query) -> Result<Changes, Failure> {
    let (prefix, since) = (query.bytes("prefix")?, query.number("since"));
    let ranges = ranges_under(&prefix, &readable(client, user, &prefix).await?);
    let Some(first) = ranges.first() else {
        return Ok(Changes::up_to(since, &ranges));
    };
    let request =
        RangeRequest { key: first.start().to_vec().into(), count_only: true, ..RangeRequest::default() };
    let now = revision_of(&client.range(request).await?);
    let mut changes = Changes::up_to(now, &ranges);
    if since <= 0 || since >= now {
        return Ok(changes);
    }
    let start = (since + 1).max(now - CHANGED_REVISIONS_MAX);
    changes.is_partial = start > since + 1;
    let changes = RefCell::new(changes);
    let add = async |range| {
        match tokio::time::timeout(CHANGES_TIMEOUT, add_changes(client, range, start, &changes)).await {
            Err(_) | Ok(Err(client::Error::Compacted { .. })) => changes.borrow_mut().is_partial = true,
            Ok(added) => added?,
        }
        Ok::<_, client::Error>(())
    };
    stream::iter(&ranges).map(add).buffer_unordered(CALLS_MAX).try_collect::<()>().await?;
    Ok(changes.into_inner())
}

/// Watches `range`, and adds its events from revision `start` up to `changes.revision` to `changes`.
async fn add_changes(
    client: &Client,
    range: &KeyRange,
    start: i64,
    changes: &RefCell<Changes>,
) -> Result<(), client::Error> {
    let last = changes.borrow().revision;
    let request = WatchCreateRequest { start_revision: start, fragment: true, ..on_wire(range).into() };
    let mut watcher = client.watch(request).await?;
    let mut progress_interval = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        let response = tokio::select! {
            response = watcher.next() => response.unwrap_or(Err(client::Error::Closed))?,
            _ = progress_interval.tick() => {
                // Ignore the error: it means that the watch has ended, and the watcher's next item gives the
                // reason.
                let _ = watcher.request_progress().await;
                continue;
            }
        };
        if response.events.is_empty() && response.header.is_some_and(|header| header.revision >= last) {
            return Ok(());
        }
        for event in &response.events {
            match &event.kv {
                Some(pair) if pair.mod_revision > last => return Ok(()),
                Some(pair) => changes.borrow_mut().add(
                    &pair.key,
                    pair.mod_revision,
                    event.r#type() == EventType::Delete,
                ),
                None => {}
            }
        }
    }
}

/// Writes `value` to the key, or deletes the key if `value` is `None`.
pub async fn write(client: &Client, query: &Query, value: Option<Bytes>) -> Result<Written, Failure> {
    let key = query.bytes("key")?;
    let response = client.txn(guarded_write(key, query.number("revision"), value)).await?;
    Ok(Written { is_written: response.succeeded })
}
