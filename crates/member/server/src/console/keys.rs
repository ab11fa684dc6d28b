//! Keys and values, for users who have logged in. Each sees what the roles permit.
//!
//! | path | response |
//! |---|---|
//! | `/console/keys?prefix=&after=` | directories and keys with a prefix, by pages |
//! | `/console/key?key=&revision=` | a key with its value, now or at a revision |
//! | `/console/history?key=` | the revisions of a key since it was created or the last compaction |
//! | `/console/changes?prefix=&since=` | what has changed after a revision |
//!
//! Keys and values may have any bytes, so they are in Base64, also in the query.

use std::collections::VecDeque;
use std::sync::Arc;

use auth::Identity;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::request::Parts;
use mvcc::{Cursor, KvRef, Mvcc, RangeError, View, Wait};
use serde::Serialize;
use types::{ErrorKind, KeyRange, Revision};

use crate::http::{HttpResponse, KeysRoute, refused_with};
use crate::insight::json;
use crate::node::Node;

/// Entries of a page.
const ENTRIES_MAX: usize = 200;
/// Revisions in the history of a key.
const VERSIONS_MAX: usize = 50;
/// Changes in a response. Of more, it has the newest ones.
const CHANGES_MAX: usize = 200;
/// Bytes of the store's history that one request for changes reads.
const HISTORY_BYTES_MAX: usize = 4 << 20;

/// A key, or all keys of a directory.
#[derive(Debug, PartialEq, Serialize)]
pub struct Entry {
    /// In Base64.
    name: String,
    is_directory: bool,
}

#[derive(Debug, PartialEq, Serialize)]
pub struct Page {
    entries: Vec<Entry>,
    /// The first key of the next page, in Base64. `None` if this is the last one.
    next: Option<String>,
    revision: i64,
}

#[derive(Serialize)]
struct Value {
    key: String,
    value: String,
    create_revision: i64,
    mod_revision: i64,
    version: i64,
    lease: String,
}

#[derive(Serialize)]
struct Version {
    revision: i64,
    version: i64,
}

#[derive(Serialize)]
struct Changes {
    changes: VecDeque<Change>,
    /// The next request continues after this revision.
    revision: i64,
    /// Whether changes up to that revision may be missing.
    is_partial: bool,
}

#[derive(Serialize)]
struct Change {
    key: String,
    revision: i64,
    is_deletion: bool,
}

pub async fn respond(node: &Node, route: KeysRoute, request: &Parts, identity: Identity) -> HttpResponse {
    let respond = match route {
        KeysRoute::List => list,
        KeysRoute::Value => value,
        KeysRoute::History => history,
        KeysRoute::Changes => changes,
    };
    let query = request.uri.query().unwrap_or_default().to_owned();
    let asked = node.clone();
    // Values and history may have to be read from the disk.
    let response = tasks::run_blocking(move || {
        let response = respond(&asked, &identity, &Query(query))?;
        // The roles may have changed while the keys were read.
        asked.check_auth_revision(&identity)?;
        Ok(response)
    });
    let response = response.await.unwrap_or(Err(ErrorKind::Stopped));
    response.unwrap_or_else(refused_with)
}

pub struct Query(pub String);

impl Query {
    fn get(&self, name: &str) -> Option<String> {
        let mut pairs = form_urlencoded::parse(self.0.as_bytes());
        pairs.find_map(|(found, value)| (found == name).then(|| value.into_owned()))
    }

    pub fn bytes(&self, name: &str) -> Result<Vec<u8>, ErrorKind> {
        let text = self.get(name).unwrap_or_default();
        STANDARD.decode(text).map_err(|_| ErrorKind::KeyNotFound)
    }

    pub fn number(&self, name: &str) -> i64 {
        self.get(name).and_then(|text| text.parse().ok()).unwrap_or(0)
    }
}

fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

fn list(node: &Node, identity: &Identity, query: &Query) -> Result<HttpResponse, ErrorKind> {
    let ranges = node.status.auth().readable(identity);
    let (prefix, after) = (query.bytes("prefix")?, query.bytes("after")?);
    let page = page(&node.mvcc.view(), &ranges, &prefix, after).map_err(kind)?;
    Ok(json(&page))
}

/// The error to return for a failed read.
fn kind(error: RangeError) -> ErrorKind {
    error.kind().unwrap_or(ErrorKind::Corrupt)
}

/// Lists what is directly below a prefix, in the order of the names. A directory takes one step, however many keys it
/// has.
fn page(view: &View, ranges: &[KeyRange], prefix: &[u8], after: Vec<u8>) -> Result<Page, RangeError> {
    let mut page = Page {
        entries: Vec::new(),
        next: None,
        revision: view.revision(),
    };
    let mut from = after.max(prefix.to_vec());
    while let Some(key) = first_key(view, ranges, &from)?
        && let Some(rest) = key.strip_prefix(prefix)
    {
        if page.entries.len() == ENTRIES_MAX {
            page.next = Some(base64(&from));
            break;
        }
        // A slash at the beginning of a key belongs to the name of the first directory.
        let begin = usize::from(prefix.is_empty() && rest.first() == Some(&b'/'));
        let slash = rest[begin..].iter().position(|byte| *byte == b'/');
        let name = match slash {
            Some(at) => &key[..prefix.len() + begin + at + 1],
            None => &key,
        };
        page.entries.push(Entry {
            name: base64(name),
            is_directory: slash.is_some(),
        });
        from = name.to_vec();
        match (slash, from.last_mut()) {
            // The first key after those that begin with `a/` is `a0`.
            (Some(_), Some(last)) => *last = b'/' + 1,
            _ => from.push(0),
        }
    }
    Ok(page)
}

/// The first key at or after `from` that is in one of the ranges.
fn first_key(view: &View, ranges: &[KeyRange], from: &[u8]) -> Result<Option<Vec<u8>>, RangeError> {
    let mut first: Option<Vec<u8>> = None;
    for range in ranges {
        let start = from.max(range.start());
        if first.as_deref().is_some_and(|first| first <= start) || range.is_past_end(start) {
            continue;
        }
        let start = start.to_vec().into();
        let rest = match range {
            KeyRange::One(_) => KeyRange::One(start),
            KeyRange::Span(_, end) => KeyRange::Span(start, end.clone()),
            KeyRange::From(_) | KeyRange::All => KeyRange::From(start),
        };
        let found = view.chunk(&rest, true, &mut Cursor::default(), 1, Wait::Yes)?;
        let key = found
            .first()
            .and_then(|kv| KvRef::parse(kv).ok().map(|kv| kv.key().to_vec()));
        first = match (first, key) {
            (Some(first), Some(key)) => Some(first.min(key)),
            (first, key) => first.or(key),
        };
    }
    Ok(first)
}

/// A view of the revision in the query, or of the current one.
fn view(mvcc: &Arc<Mvcc>, revision: i64) -> Result<View, ErrorKind> {
    match revision {
        ..=0 => Ok(mvcc.view()),
        revision => mvcc.view_at(revision),
    }
}

fn permitted_key(node: &Node, identity: &Identity, query: &Query) -> Result<Vec<u8>, ErrorKind> {
    let key = query.bytes("key")?;
    node.may_read(identity, &KeyRange::One(key.clone().into()))?;
    Ok(key)
}

fn value(node: &Node, identity: &Identity, query: &Query) -> Result<HttpResponse, ErrorKind> {
    let key = permitted_key(node, identity, query)?;
    let view = view(&node.mvcc, query.number("revision"))?;
    let kv = view
        .value(&key, Wait::Yes)
        .map_err(kind)?
        .ok_or(ErrorKind::KeyNotFound)?;
    let kv = KvRef::parse(&kv).map_err(|_| ErrorKind::Corrupt)?;
    Ok(json(&Value {
        key: base64(kv.key()),
        value: base64(kv.value()),
        create_revision: kv.create_rev,
        mod_revision: kv.mod_rev(),
        version: kv.version,
        lease: format!("{:x}", kv.lease),
    }))
}

fn history(node: &Node, identity: &Identity, query: &Query) -> Result<HttpResponse, ErrorKind> {
    let key = permitted_key(node, identity, query)?;
    let (mut versions, mut at) = (Vec::new(), node.mvcc.current());
    while versions.len() < VERSIONS_MAX
        && let Ok(view) = node.mvcc.view_at(at)
        && let Ok(Some(meta)) = view.get(&key)
    {
        let revision = meta.mod_rev.main;
        versions.push(Version {
            revision,
            version: meta.version,
        });
        at = revision - 1;
    }
    Ok(json(&versions))
}

fn changes(node: &Node, identity: &Identity, query: &Query) -> Result<HttpResponse, ErrorKind> {
    let (prefix, since) = (query.bytes("prefix")?, query.number("since"));
    let mut response = Changes {
        changes: VecDeque::new(),
        revision: node.mvcc.current(),
        is_partial: false,
    };
    if since <= 0 || since >= response.revision {
        return Ok(json(&response));
    }
    let from = Revision::new(since + 1, 0);
    let history = match node.mvcc.history(from, response.revision, HISTORY_BYTES_MAX) {
        Err(RangeError::Compacted) => {
            response.is_partial = true;
            return Ok(json(&response));
        }
        history => history.map_err(kind)?,
    };
    if let Some(next) = history.next {
        // A transaction may be larger than the part that was read. Then its last changes are left out.
        response.is_partial = next.main == from.main;
        response.revision = (next.main - 1).max(from.main);
    }
    for change in history
        .changes
        .into_iter()
        .filter(|change| change.rev.main <= response.revision)
    {
        let kv = KvRef::parse(&change.kv).map_err(|_| ErrorKind::Corrupt)?;
        let is_visible = || node.may_read(identity, &KeyRange::One(kv.key_bytes())).is_ok();
        if !kv.key().starts_with(&prefix) || !is_visible() {
            continue;
        }
        if response.changes.len() == CHANGES_MAX {
            response.changes.pop_front();
            response.is_partial = true;
        }
        response.changes.push_back(Change {
            key: base64(kv.key()),
            revision: change.rev.main,
            is_deletion: change.tombstone,
        });
    }
    Ok(json(&response))
}
