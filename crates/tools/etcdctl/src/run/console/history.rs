//! The changes of selected keys over time, and the differences between two moments.
//!
//! | path | response |
//! |---|---|
//! | `past?kind=&text=&since=&until=` | the newest changes in a period |
//! | `diff?kind=&text=&since=&until=` | the keys that differ between its start and its end |
//!
//! `text`, in Base64, is a prefix, a key, a pattern or a namespace, as `kind` says. A moment is a revision or a time.

use std::time::SystemTime;

use client::Client;
use console_page::{Query, base64};
use past::kubernetes::{Namespace, object_name};
use past::{Change, Diff, Difference, Moment, Period, Selection, Source, State, unified_diff};
use serde_json::{Value, json};

use crate::failure::Failure;

/// Changes in a response. The page requests older ones with an earlier end.
const CHANGES_MAX: usize = 500;
/// Differences in a response. Further ones are only counted.
const DIFFERENCES_MAX: usize = 100;
/// Lines of one difference. Further ones are only counted.
const LINES_MAX: usize = 1000;
/// The start of a period that has none, because a longer one may have to be read from the archive.
const DEFAULT_SINCE: &str = "1h ago";

pub fn selection(query: &Query, kubernetes_prefix: &str) -> Result<Selection, Failure> {
    let text = query
        .bytes("text")
        .map_err(|_| Failure::arguments("the selection is not in Base64"))?;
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

/// `None` for an empty text.
pub fn parse_moment(text: &str) -> Result<Option<Moment>, Failure> {
    Ok(match text.trim() {
        "" => None,
        text => Some(match text.parse::<i64>() {
            Ok(revision @ 1..) => Moment::Revision(revision),
            Ok(_) => return Err(Failure::arguments("the first revision is 1")),
            Err(_) => Moment::Time(moment::parse(text, SystemTime::now()).map_err(Failure::arguments)?),
        }),
    })
}

pub async fn changes(client: &Client, selection: &Selection, query: &Query) -> Result<Value, Failure> {
    let source = Source::Cluster(client.clone());
    let until = parse_moment(&query.text("until"))?.unwrap_or_default();
    let read = |since| past::history(&source, selection, Period { since, until }, CHANGES_MAX);
    let history = match parse_moment(&query.text("since"))? {
        None if until == Moment::Latest => match read(parse_moment(DEFAULT_SINCE)?).await {
            Err(past::Error::ClusterWithoutTimes) => read(None).await,
            history => history,
        },
        since => read(since).await,
    }?;
    Ok(json!({
        "changes": Vec::from_iter(history.changes.iter().map(change)),
        "has_more": history.has_more,
        "compacted": history.compacted,
        "warning": history.warning,
    }))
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
        "object": object_name(&change.kv.key, &change.kv.value),
    })
}

pub async fn differences(client: &Client, selection: &Selection, query: &Query) -> Result<Value, Failure> {
    let source = Source::Cluster(client.clone());
    let since = parse_moment(&query.text("since"))?;
    let since =
        since.ok_or_else(|| Failure::arguments("a comparison needs a time or a revision to start from"))?;
    let until = parse_moment(&query.text("until"))?.unwrap_or_default();
    let before = State::open(&source, selection, since).await?;
    let after = State::open(&source, selection, until).await?;
    let mut diff = Diff::new(&before, &after).await?;
    let (mut differences, mut count) = (Vec::new(), 0_u64);
    while let Some(found) = diff.next().await? {
        count += 1;
        if differences.len() < DIFFERENCES_MAX {
            differences.push(difference(&found));
        }
    }
    Ok(json!({"differences": differences, "count": count, "since": before.revision, "until": after.revision}))
}

fn difference(difference: &Difference) -> Value {
    let Difference { key, before, after } = difference;
    let kind = match (before, after) {
        (None, _) => "added",
        (_, None) => "deleted",
        _ => "changed",
    };
    let [old, new] = [before, after].map(|side| side.as_ref().map_or(&[][..], |pair| &pair.value));
    let text = unified_diff(key, old, new);
    let mut lines = text.lines();
    json!({
        "key": base64(key),
        "kind": kind,
        "object": object_name(key, difference.value()),
        "lines": Vec::from_iter(lines.by_ref().take(LINES_MAX)),
        "more_lines": lines.count(),
    })
}
