//! Serves the console's requests for the changes of selected keys over time, and for the differences between
//! two moments (times or revisions).
//!
//! | path | response |
//! |---|---|
//! | `past?kind=&text=&since=&until=&only=&not_keys=&not_users=` | the newest changes in a period; `only` is `deletions`, `all`, or empty for all but [rewrites](super::rewrites) and Kubernetes' routine |
//! | `diff?kind=&text=&since=&until=&secrets=` | the keys that differ between its start and its end |
//!
//! `text` is encoded in Base64. Depending on `kind`, it is a prefix, a key, a pattern or a namespace. A
//! moment is a revision or a time. The page shows all times with the same offset from UTC, which it sends as
//! `offset`, in seconds. `not_keys` and `not_users` are the prefixes and users to leave out, each in Base64,
//! with commas between them.

use std::cell::Cell;
use std::time::SystemTime;

use bytes::Bytes;
use client::Client;
use console_page::{ChangeAuthor, Origin, Query, base64};
use futures_util::{StreamExt, stream};
use human_time::Zone;
use proto::keelson::v1::AuthorsRequest;
use serde_json::{Value, json};
use types::ErrorKind;
use undo::kubernetes::{self, Namespace, object_name};
use undo::{
    Author, Authors, Change, ChangeFilter, Diff, Exclusions, Form, History, KeyState, Moment, Newest, Period,
    Secrets, Selection, Source, unified_diff,
};

use super::rewrites::{Rewrites, Verdict, is_rewrite};
use super::{CALLS_MAX, permissions};
use crate::failure::Failure;
use crate::run::moments::present;

/// The maximum number of changes in a response. The page gets older ones by requesting an earlier `until`.
const CHANGES_MAX: usize = 500;
/// The maximum number of differing keys in a response. Further keys are only counted.
const DIFFERENCES_MAX: usize = 100;
/// The maximum number of lines in the diff of one key. Further lines are only counted.
const LINES_MAX: usize = 1000;
/// The maximum length of a line in a list of diffs. The page requests a diff with longer lines separately.
const LINE_CHARACTERS_MAX: usize = 2000;
/// The length of the period if the request specifies none. A longer period may have to be read from the
/// archive, so the default is short.
const DEFAULT_PERIOD_SECS: i64 = 3600;

pub fn selection(query: &Query, kubernetes_prefix: &str) -> Result<Selection, Failure> {
    let text = query.bytes("text").map_err(|_| Failure::arguments("the selection is not in Base64"))?;
    Ok(match query.text("kind").as_str() {
        "key" => Selection::range(text, ""),
        "pattern" => Selection::matching(&text),
        "namespace" => {
            let namespace = Namespace::new(kubernetes_prefix, &String::from_utf8_lossy(&text));
            let rule = "the name of a namespace consists of lower-case letters, digits and hyphens";
            Selection::kubernetes(namespace.ok_or_else(|| Failure::arguments(rule))?)
        }
        "prefix" => Selection::prefix(&text),
        kind => return Err(Failure::arguments(format!("unknown kind of selection {kind:?}"))),
    })
}

/// Splits a prefix or a pattern into the ranges that the user may read, of which there is at least one. Other
/// kinds of selection are returned unchanged.
pub async fn readable_parts(
    client: &Client,
    user: Option<&str>,
    selection: Selection,
) -> Result<Vec<Selection>, Failure> {
    match selection.form() {
        Form::Prefix(_) | Form::Pattern(_) => permissions::readable_parts(client, user, &selection).await,
        _ => Ok(vec![selection]),
    }
}

pub fn zone(query: &Query) -> Result<Zone, Failure> {
    i32::try_from(query.number("offset"))
        .ok()
        .and_then(Zone::east_of_utc)
        .ok_or_else(|| Failure::arguments("no time zone has this offset"))
}

/// Parses the query parameter `name` as a revision or a time. Returns `None` if the parameter is empty. A
/// number is a revision, unless it exceeds the cluster's current revision.
pub async fn moment_in(
    client: &Client,
    selection: &Selection,
    query: &Query,
    name: &str,
) -> Result<Option<Moment>, Failure> {
    let text = query.text(name);
    if let Some(moment) = present(&text) {
        return Ok(Some(moment));
    }
    let time = zone(query)?.parse(&text, human_time::secs(SystemTime::now()));
    Ok(Some(match text.trim().parse::<i64>() {
        _ if text.trim().is_empty() => return Ok(None),
        Ok(..=0) => return Err(Failure::arguments("the first revision is 1")),
        Ok(number) => {
            let newest =
                KeyState::open(&Source::Cluster(client.clone()), selection, Moment::Latest).await?.revision;
            match time {
                _ if number <= newest => Moment::Revision(number),
                Ok(secs) => Moment::Time(secs),
                Err(_) => return Err(Failure::arguments(format!("the newest revision is {newest}"))),
            }
        }
        Err(_) => Moment::Time(time.map_err(Failure::arguments)?),
    }))
}

/// Returns the start and the end of the period that the query specifies.
pub async fn moments(
    client: &Client,
    selection: &Selection,
    query: &Query,
) -> Result<[Option<Moment>; 2], Failure> {
    let since = moment_in(client, selection, query, "since").await?;
    let until = moment_in(client, selection, query, "until").await?;
    let source = Source::Cluster(client.clone());
    let revision = async |moment| Some(KeyState::open(&source, selection, moment).await.ok()?.revision);
    let is_reversed = match (since, until) {
        (Some(Moment::Revision(start)), Some(Moment::Revision(end)))
        | (Some(Moment::Time(start)), Some(Moment::Time(end))) => start > end,
        (Some(start), Some(end)) => {
            revision(start).await.zip(revision(end).await).is_some_and(|(a, b)| a > b)
        }
        _ => false,
    };
    if is_reversed {
        return Err(Failure::arguments("the period begins after its end"));
    }
    Ok([since, until])
}

/// Calls `read` with the period between these [`moments`]. The default is the last hour, or the whole history
/// if the cluster does not record times.
pub async fn in_period<T>(
    [since, until]: [Option<Moment>; 2],
    mut read: impl AsyncFnMut(Period) -> Result<T, undo::Error>,
) -> Result<T, Failure> {
    if since.is_none() && until.is_none() {
        let since = Some(Moment::Time(human_time::secs(SystemTime::now()) - DEFAULT_PERIOD_SECS));
        match read(Period { since, until: Moment::Latest }).await {
            Err(undo::Error::ClusterWithoutTimes) => {}
            found => return Ok(found?),
        }
    }
    Ok(read(Period { since, until: until.unwrap_or_default() }).await?)
}

pub fn filter(query: &Query) -> Result<ChangeFilter, Failure> {
    let as_pattern = |prefix: Vec<u8>| {
        let escaped = prefix.into_iter().flat_map(|byte| [b'\\', byte]);
        escaped.chain(*b"*").collect()
    };
    Ok(ChangeFilter {
        keys: Exclusions::new(&Vec::from_iter(query.list("not_keys")?.into_iter().map(as_pattern))),
        users: query.list("not_users")?.into_iter().map(Bytes::from).collect(),
    })
}

pub async fn changes(
    client: &Client,
    parts: &[Selection],
    query: &Query,
    kubernetes_prefix: &str,
) -> Result<Value, Failure> {
    let (source, only, filter) = (Source::Cluster(client.clone()), query.text("only"), filter(query)?);
    let moments = moments(client, &parts[0], query).await?;
    let hides_routine = only != "all" && !matches!(parts, [part] if part.is_single_key());
    let hidden = Cell::new(0_u64);
    let read_part = async |part| {
        let mut rewrites = Rewrites::default();
        let mut keep = |found: Change| {
            let verdict = if hides_routine { rewrites.judge(&found.kv) } else { Verdict::Change };
            let is_hidden = verdict == Verdict::Rewrite
                || hides_routine && kubernetes::is_routine(kubernetes_prefix, &found.kv.key);
            hidden.set(hidden.get() + u64::from(is_hidden));
            let is_shown = !is_hidden && (found.is_deletion || only != "deletions");
            is_shown.then(|| (found.kv.mod_revision, change(&found), found.kv.key, verdict))
        };
        let read = async |period| {
            History::new(&source, part, period).without(&filter).newest(CHANGES_MAX, &mut keep).await
        };
        in_period(moments, read).await
    };

    let mut changes: Vec<(i64, Value, Bytes, Verdict)> = Vec::new();
    let (mut has_more, mut left_out) = (false, 0);
    let (mut compacted, mut warning) = (None, None);
    let mut reads = stream::iter(parts).map(read_part).buffered(CALLS_MAX);
    while let Some(newest) = reads.next().await {
        let Newest { changes: found, has_more: is_cut, coverage } = newest?;
        changes.extend(found);
        changes.sort_by_key(|(revision, ..)| *revision);
        let surplus = changes.len().saturating_sub(CHANGES_MAX);
        changes.drain(..surplus);
        has_more |= is_cut || surplus > 0;
        left_out += coverage.left_out;
        compacted = compacted.max(coverage.compacted);
        warning = warning.or(coverage.warning);
    }
    // The page continues before the oldest change that was read, even if that turns out to be a rewrite.
    let oldest = changes.first().map(|(revision, ..)| *revision);
    let judged = changes.into_iter().map(async |(revision, change, key, verdict)| {
        let is_hidden = verdict == Verdict::Unknown && is_rewrite(client, &key, revision).await;
        hidden.set(hidden.get() + u64::from(is_hidden));
        (!is_hidden).then_some((revision, change))
    });
    let judged: Vec<_> = stream::iter(judged).buffered(CALLS_MAX).collect().await;
    let mut changes = Vec::from_iter(judged.into_iter().flatten());

    let mut authors = Authors::new(client);
    authors.look_up(changes.iter().map(|(revision, _)| *revision).collect()).await;
    for (revision, change) in &mut changes {
        change["author"] = json!(author(&authors.of(*revision)));
    }
    Ok(json!({
        "changes": Vec::from_iter(changes.into_iter().map(|(_, change)| change)),
        "has_more": has_more,
        "oldest": oldest,
        "hidden": hidden.get(),
        "left_out": left_out,
        "compacted": compacted,
        "warning": warning,
        "needs_root": needs_root(client).await,
    }))
}

/// Serves the request `author`.
pub async fn origin(client: &Client, query: &Query) -> Origin {
    let (stamp, needs_root) =
        tokio::join!(undo::stamp_of(client, query.number("revision")), needs_root(client));
    Origin {
        time: stamp.time.map(|time| time.into_inner().into()),
        author: author(&stamp.author),
        needs_root,
    }
}

/// Whether the cluster hides the authors of changes from this user.
async fn needs_root(client: &Client) -> bool {
    let response = client.authors_with_lineage(AuthorsRequest::default()).await;
    response.is_err_and(|error| error.kind() == Some(ErrorKind::PermissionDenied))
}

fn change(change: &Change) -> Value {
    let kind = match change.kv.version {
        _ if change.is_deletion => "deleted",
        1 => "added",
        _ => "changed",
    };
    json!({
        "key": base64(&change.kv.key),
        "kind": kind,
        "revision": change.kv.mod_revision,
        "time": change.time.as_ref().map(|time| [time.start(), time.end()]),
        "object": change.object,
    })
}

pub fn author(author: &Author) -> Option<ChangeAuthor> {
    let (user, lease_ended) = (author.user().map(|user| &user[..]), matches!(author, Author::LeaseEnd(_)));
    (*author != Author::Unnamed).then(|| ChangeAuthor::new(user, lease_ended))
}

pub async fn differences(client: &Client, parts: &[Selection], query: &Query) -> Result<Value, Failure> {
    let source = Source::Cluster(client.clone());
    let [since, until] = moments(client, &parts[0], query).await?;
    let since =
        since.ok_or_else(|| Failure::arguments("a comparison needs a time or a revision to start from"))?;
    let line_characters_max = if query.text("kind") == "key" { usize::MAX } else { LINE_CHARACTERS_MAX };

    let (mut differences, mut count) = (Vec::new(), 0_u64);
    // All parts are compared at the revisions of the first.
    let mut revisions: Option<[i64; 2]> = None;
    for part in parts {
        let [start, end] =
            revisions.map_or([since, until.unwrap_or_default()], |it| it.map(Moment::Revision));
        let before = KeyState::open(&source, part, start).await?;
        let after = KeyState::open(&source, part, end).await?;
        revisions = Some([before.revision, after.revision]);
        let mut diff = Diff::new(&before, &after);
        while let Some(found) = diff.next().await? {
            count += 1;
            if differences.len() < DIFFERENCES_MAX {
                let values = [&found.before, &found.after].map(|it| it.as_ref().map(|kv| &kv.value[..]));
                differences.push(difference(&found.key, values, query, line_characters_max));
            }
        }
    }
    let time = |moment| {
        if let Some(Moment::Time(secs)) = moment { Some(secs) } else { None }
    };
    let [first, last] = revisions.unwrap_or_default();
    Ok(json!({
        "differences": differences,
        "count": count,
        "since": first,
        "until": last,
        "since_time": time(Some(since)),
        "until_time": time(until),
    }))
}

/// Returns the JSON diff between a key's earlier and later value. A value is `None` if the key did not exist
/// at that moment.
pub fn difference(
    key: &[u8],
    values: [Option<&[u8]>; 2],
    query: &Query,
    line_characters_max: usize,
) -> Value {
    let kind = match values {
        [None, _] => "added",
        [_, None] => "deleted",
        _ => "changed",
    };
    let secrets = Secrets::shown_if(query.text("secrets") == "shown");
    let [old, new] = values.map(Option::unwrap_or_default);
    let text = unified_diff(key, old, new, secrets);
    let is_too_long = text.lines().any(|line| line.chars().count() > line_characters_max);
    let mut lines = text.lines().filter(|_| !is_too_long);
    json!({
        "key": base64(key),
        "kind": kind,
        "object": object_name(key, values[1].unwrap_or(old)),
        "is_masked": secrets == Secrets::Masked && [old, new].iter().any(|it| kubernetes::is_secret(key, it)),
        "lines": Vec::from_iter(lines.by_ref().take(LINES_MAX)),
        "is_too_long": is_too_long,
        "more_lines": lines.count(),
    })
}
