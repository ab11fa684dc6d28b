//! Serves keys and values to users who have logged in. Each user sees only the keys that their roles permit.

use std::sync::Arc;

use auth::Principal;
use call_middleware::access::Access;
use connections::response::HttpResponse;
use console_page::{
    Accounts, Changes, KeyHistory, Listing, Query, VERSIONS_MAX, Value, Version, granted, ranges_under,
};
use http::request::Parts;
use mvcc::{Cursor, KvRef, Mvcc, RangeError, View, Wait};
use prost::Message;
use proto::authpb::permission::Type;
use proto::mvccpb::KeyValue;
use types::{ErrorKind, KeyRange, Revision};

use super::{Console, author};
use crate::response::{json, refused_with};
use crate::routes::KeysRoute;

/// Number of keys that a search reads per batch.
const SEARCH_BATCH_KEYS: usize = 1000;
/// Maximum bytes of a batch with values, unless it has only one key.
const SEARCH_BATCH_BYTES: u64 = 1 << 20;
/// Maximum bytes of MVCC history that one request to `/console/changes` reads.
const HISTORY_BYTES_MAX: usize = 4 << 20;

pub(crate) async fn respond(
    console: &Console,
    route: KeysRoute,
    request: &Parts,
    identity: Principal,
) -> HttpResponse {
    let respond = match route {
        KeysRoute::List => list,
        KeysRoute::Value => value,
        KeysRoute::History => history,
        KeysRoute::Changes => changes,
        KeysRoute::Users => users,
        KeysRoute::Author => return author::respond(console, request, &identity).await,
    };
    let query = Query::of(&request.uri);
    let reader = console.access.clone();
    // Values and history may have to be read from the disk.
    let response = tasks::run_blocking(move || {
        let response = respond(&reader, &identity, &query)?;
        // The roles may have changed while the keys were read.
        reader.check_auth_revision(&identity)?;
        Ok(response)
    });
    response.await.unwrap_or(Err(ErrorKind::Stopped)).unwrap_or_else(refused_with)
}

fn list(access: &Access, identity: &Principal, query: &Query) -> Result<HttpResponse, ErrorKind> {
    let view = access.replica.mvcc.view();
    let mut listing = Listing::new(query, &access.replica.status.auth().readable(identity))?;
    let count = listing
        .ranges()
        .iter()
        .map(|range| view.count(range, Wait::Yes))
        .sum::<Result<i64, _>>()
        .map_err(kind)?;
    let keys_only = !listing.needs_values();
    while let Some(range) = listing.wanted() {
        let mut cursor = Cursor::default();
        let mut limit = if listing.is_search() { SEARCH_BATCH_KEYS } else { 1 };
        if !keys_only {
            limit = view.chunk_limit(&range, false, &cursor, limit, SEARCH_BATCH_BYTES).map_err(kind)?;
        }
        let found = view.chunk(&range, keys_only, &mut cursor, limit, Wait::Yes).map_err(kind)?;
        let pairs: Vec<_> =
            found.iter().map(KvRef::parse).collect::<Result<_, _>>().map_err(|_| ErrorKind::Corrupt)?;
        listing.add(pairs.iter().map(|kv| (kv.key(), kv.value())));
    }
    Ok(json(&listing.into_page(count, view.revision(), &writable(access, identity))))
}

fn writable(access: &Access, identity: &Principal) -> Vec<KeyRange> {
    let auth = access.replica.status.auth();
    match auth.require_root(identity) {
        Ok(()) => vec![KeyRange::All],
        Err(_) => granted(auth.granted_to(&identity.user), Type::Write),
    }
}

fn users(access: &Access, identity: &Principal, query: &Query) -> Result<HttpResponse, ErrorKind> {
    let auth = access.replica.status.auth();
    auth.require_root(identity)?;
    let mut accounts = Accounts::new(auth.is_enabled(), query.bytes("key")?);
    auth.users().for_each(|(name, roles)| accounts.add_user(name, roles));
    auth.roles().for_each(|(name, permissions)| accounts.add_role(name, permissions));
    Ok(json(&accounts))
}

/// Maps a read error to its `ErrorKind`. An error without a kind means damaged data.
fn kind(error: RangeError) -> ErrorKind {
    error.kind().unwrap_or(ErrorKind::Corrupt)
}

/// Returns a view of the store at `revision`, or at the current revision if `revision` is 0 or negative.
fn view(mvcc: &Arc<Mvcc>, revision: i64) -> Result<View, ErrorKind> {
    match revision {
        ..=0 => Ok(mvcc.view()),
        revision => mvcc.view_at(revision),
    }
}

fn permitted_key(access: &Access, identity: &Principal, query: &Query) -> Result<Vec<u8>, ErrorKind> {
    let key = query.bytes("key")?;
    access.may_read(identity, &KeyRange::One(key.clone().into()))?;
    Ok(key)
}

fn value(access: &Access, identity: &Principal, query: &Query) -> Result<HttpResponse, ErrorKind> {
    let key = permitted_key(access, identity, query)?;
    let view = view(&access.replica.mvcc, query.number("revision"))?;
    let kv = view.value(&key, Wait::Yes).map_err(kind)?.ok_or(ErrorKind::KeyNotFound)?;
    let pair = KeyValue::decode(kv).map_err(|_| ErrorKind::Corrupt)?;
    Ok(json(&Value::from(pair)))
}

fn history(access: &Access, identity: &Principal, query: &Query) -> Result<HttpResponse, ErrorKind> {
    let key = permitted_key(access, identity, query)?;
    let (mut versions, mut at) = (Vec::new(), query.number("revision"));
    if at <= 0 {
        at = access.replica.mvcc.current();
    }
    while versions.len() < VERSIONS_MAX
        && let Ok(view) = access.replica.mvcc.view_at(at)
        && let Ok(Some(meta)) = view.get(&key)
    {
        let revision = meta.mod_rev.main;
        versions.push(Version { revision, version: meta.version });
        at = revision - 1;
    }
    let can_write = writable(access, identity).iter().any(|range| range.contains(&key));
    Ok(json(&KeyHistory { versions, can_write }))
}

fn changes(access: &Access, identity: &Principal, query: &Query) -> Result<HttpResponse, ErrorKind> {
    let (prefix, since) = (query.bytes("prefix")?, query.number("since"));
    let readable = ranges_under(&prefix, &access.replica.status.auth().readable(identity));
    let mut response = Changes::up_to(access.replica.mvcc.current(), &readable);
    if since <= 0 || since >= response.revision {
        return Ok(json(&response));
    }
    let from = Revision::new(since + 1, 0);
    let history = match access.replica.mvcc.history(from, response.revision, HISTORY_BYTES_MAX) {
        Err(RangeError::Compacted) => {
            response.is_partial = true;
            return Ok(json(&response));
        }
        history => history.map_err(kind)?,
    };
    if let Some(next) = history.next {
        // The read stopped at the size limit, so report only complete revisions. If even the first
        // transaction did not fit, leave out its remaining changes and mark the response as partial.
        response.is_partial = next.main == from.main;
        response.revision = (next.main - 1).max(from.main);
    }
    let last = response.revision;
    for change in history.changes.into_iter().filter(|change| change.rev.main <= last) {
        let kv = KvRef::parse(&change.kv).map_err(|_| ErrorKind::Corrupt)?;
        let is_visible = || access.may_read(identity, &KeyRange::One(kv.key_bytes())).is_ok();
        if kv.key().starts_with(&prefix) && is_visible() {
            response.add(kv.key(), change.rev.main, change.tombstone);
        }
    }
    Ok(json(&response))
}
