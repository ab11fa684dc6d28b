//! The command `history`: the changes of keys, with their times.

use std::ops::RangeInclusive;

use past::{Change, Period, kubernetes};
use proto::etcdserverpb::WatchResponse;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use terminal::{display_width, pad};

use super::context::{self, Context};
use super::document::Buffered;
use super::interrupt::interruptible;
use super::moments::{self, OTHER_SOURCES, label};
use crate::arguments::History;
use crate::failure::{Failure, Status};
use crate::output::{Format, Output, Value, hex, quoted};

/// The times of lines up to this width are aligned.
const ALIGNED_WIDTH_MAX: usize = 88;

pub async fn run(context: &Context, arguments: &History) -> Result<(), Failure> {
    let (selection, past) = (moments::selection("history", &arguments.keys)?, &arguments.past);
    moments::check_archive_flags(past, None)?;
    let since = arguments
        .since
        .as_deref()
        .map(|text| moments::time("since", text));
    let period = Period {
        since: since.transpose()?,
        until: moments::moment("", past.at.as_deref(), arguments.rev)?.unwrap_or_default(),
    };
    let source = moments::source(context, past.from.as_deref(), past).await?;
    let limit = arguments.limit.max(0) as usize;
    let history = interruptible(past::history(&source, &selection, period, limit)).await?;
    moments::warn(history.warning.as_deref());
    match (history.compacted, history.changes.is_empty()) {
        (Some(revision), true) => {
            let text = format!("no changes after revision {revision}, and those up to it are compacted");
            return Err(Failure::new(Status::Error, text).advice(OTHER_SOURCES));
        }
        (Some(revision), false) => eprintln!(
            "Changes up to revision {revision} are compacted, except for the values at that revision."
        ),
        (None, _) => {}
    }
    match context.style.format {
        Format::Simple => print_lines(&history.changes, !selection.is_single_key(), context.style.hex),
        Format::Json | Format::Yaml => {
            let mut tree = context.style.tree(&as_watch(&history));
            add_details(&mut tree, &history.changes);
            context::print(&context.style.render_tree(&tree)?)
        }
        _ => context.show(&as_watch(&history)),
    }
}

/// The time is last, where it does not move the columns that scripts read.
fn print_lines(changes: &[Change], with_keys: bool, in_hex: bool) -> Result<(), Failure> {
    let lines = || changes.iter().map(|change| line(change, with_keys, in_hex));
    let widths = lines().map(|line| display_width(&line));
    let width = widths
        .filter(|width| *width <= ALIGNED_WIDTH_MAX)
        .max()
        .unwrap_or(0);
    let has_times = changes.iter().any(|change| change.time.is_some());
    let mut out = Buffered::default();
    for (line, change) in lines().zip(changes) {
        out.write(match has_times {
            false => format!("{line}\n"),
            true if display_width(&line) > width => format!("{line}  {}\n", time(&change.time)),
            true => format!("{}  {}\n", pad(&line, width), time(&change.time)),
        })?;
    }
    out.flush()?;
    if !has_times && !changes.is_empty() {
        eprintln!("The times of these changes are not known.");
    }
    Ok(())
}

/// Revision, event type, version, key and value. An object of Kubernetes has its name in place of both.
fn line(change: &Change, with_key: bool, in_hex: bool) -> String {
    let kv = &change.kv;
    let object = change.object.as_deref().filter(|_| !in_hex);
    let is_named = object.is_some() && (with_key || kv.value.starts_with(b"k8s"));
    let value = match (change.is_deletion, is_named, in_hex) {
        (false, true, _) if kubernetes::is_being_deleted(&kv.value) => "(being deleted)".to_owned(),
        (true, _, _) | (_, true, _) => String::new(),
        (_, _, true) => hex(&kv.value),
        (_, _, false) => quoted(&kv.value),
    };
    let key = match with_key || is_named {
        true => label(&kv.key, object, in_hex) + " ",
        false => String::new(),
    };
    let version = match kv.version {
        0 => String::new(),
        version => format!("v{version}"),
    };
    let kind = event_type(change).as_str_name();
    let line = format!("{:>10} {kind:<6} {version:<6} {key}{value}", kv.mod_revision);
    line.trim_end().to_owned()
}

fn time(seconds: &Option<RangeInclusive<i64>>) -> String {
    match seconds.clone().map(RangeInclusive::into_inner) {
        None => "time unknown".to_owned(),
        Some((first, last)) if first == last => moment::format(first),
        Some((first, last)) => format!("between {} and {}", moment::format(first), moment::format(last)),
    }
}

fn event_type(change: &Change) -> EventType {
    match change.is_deletion {
        true => EventType::Delete,
        false => EventType::Put,
    }
}

fn as_watch(history: &past::History) -> Output {
    let event = |change: &Change| Event {
        r#type: event_type(change).into(),
        kv: Some(change.kv.clone()),
        prev_kv: None,
    };
    Output::Watch(WatchResponse {
        header: Some(history.header),
        events: history.changes.iter().map(event).collect(),
        ..Default::default()
    })
}

/// Adds times and the names of objects to the events of a watch response.
fn add_details(response: &mut Value, changes: &[Change]) {
    let Value::Map(fields) = response else { return };
    let Some((_, Value::List(events))) = fields.iter_mut().find(|(name, _)| name == "Events") else {
        return;
    };
    for (event, change) in events.iter_mut().zip(changes) {
        let Value::Map(fields) = event else { continue };
        let mut details = match change.time.clone().map(RangeInclusive::into_inner) {
            None => vec![],
            Some((first, last)) if first == last => vec![("time", moment::format(first))],
            Some((first, last)) => vec![
                ("earliest", moment::format(first)),
                ("latest", moment::format(last)),
            ],
        };
        details.extend(change.object.clone().map(|name| ("object", name)));
        fields.extend(
            details
                .into_iter()
                .map(|(name, text)| (name.to_owned(), Value::Text(text))),
        );
    }
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn history_has_a_line_for_each_change() {
        let change = |mod_revision, version, value: &'static str| Change {
            kv: KeyValue {
                key: "k\n".into(),
                mod_revision,
                version,
                value: value.into(),
                ..Default::default()
            },
            is_deletion: version == 0,
            time: None,
            object: None,
        };
        assert_eq!(
            line(&change(12, 3, "a\nb"), false, false),
            r#"        12 PUT    v3     "a\nb""#
        );
        assert_eq!(line(&change(13, 0, ""), false, false), "        13 DELETE");
        assert_eq!(
            line(&change(13, 0, ""), true, false),
            r#"        13 DELETE        "k\n""#
        );
    }

    #[test]
    fn history_does_not_guess_times() {
        assert_eq!(time(&None), "time unknown");
        assert_eq!(time(&Some(60..=60)), moment::format(60));
        let [first, last] = [60, 90].map(moment::format);
        assert_eq!(time(&Some(60..=90)), format!("between {first} and {last}"));
    }
}
