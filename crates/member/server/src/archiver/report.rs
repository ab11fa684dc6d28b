//! The state of the archive for `etcdctl archive status`, `doctor`, the console and the metrics.

use archive::{Error, Summary};
use metrics::Text;
use proto::keelson::v1::{ArchiveSpan, ArchiveStatusResponse, Mark};

use super::{Archiver, State};
use crate::node::Node;

impl Archiver {
    pub(super) fn lag_secs(&self) -> i64 {
        self.state
            .lock()
            .behind_since
            .map_or(0, |since| since.elapsed().as_secs() as i64)
    }

    /// Makes no request, so its spans are those of the last upkeep.
    pub fn facts(&self) -> doctor::Archive {
        let lag_secs = self.lag_secs();
        let state = self.state.lock();
        let Summary {
            spans,
            bytes,
            last_check,
            ..
        } = &state.summary;
        let first = spans.first().map(|span| span.first).unwrap_or_default();
        let last = spans.last().map(|span| span.last).unwrap_or_default();
        // If the last span reached the end of the archive, later uploads have extended it.
        let later = state
            .archived
            .as_ref()
            .filter(|_| !spans.is_empty() && last.revision == state.summary.revision);
        let failure = last_check
            .as_ref()
            .map(|check| check.failure.clone())
            .filter(|it| !it.is_empty());
        doctor::Archive {
            first_secs: first.secs,
            first_revision: first.revision,
            last_secs: later.map_or(0, |it| it.secs).max(last.secs),
            last_revision: later.map_or(0, |it| it.revision).max(last.revision),
            gaps: spans.len().saturating_sub(1),
            lag_secs,
            bytes: *bytes,
            checked_secs: last_check.as_ref().map_or(0, |check| check.secs),
            is_check_failed: failure.is_some(),
            error: state.errors().next(),
            damage: failure.or_else(|| state.summary.problems.first().map(Error::to_string)),
        }
    }

    /// Lists the archive, which blocks.
    pub fn status(&self, node: &Node) -> ArchiveStatusResponse {
        let history = self.history();
        let listed = history.clone().and_then(|history| history.summary());
        let lag_secs = self.lag_secs();
        let mut state = self.state.lock();
        let mut problems: Vec<String> = state.errors().collect();
        match listed {
            Ok(summary) => state.summary = summary,
            Err(error) if problems.is_empty() => problems.push(error.to_string()),
            Err(_) => {}
        }
        let summary = state.summary.clone();
        problems.extend(summary.problems.iter().map(Error::to_string));
        let mark = |it: timeline::Mark| {
            Some(Mark {
                secs: it.secs,
                revision: it.revision,
            })
        };
        let archived = state
            .archived
            .as_ref()
            .map_or(0, |it| it.revision)
            .max(summary.revision);
        ArchiveStatusResponse {
            url: self.config.url.clone(),
            history: history
                .map(|history| history.name.to_string())
                .unwrap_or_default(),
            spans: summary
                .spans
                .iter()
                .map(|span| ArchiveSpan {
                    first: mark(span.first),
                    last: mark(span.last),
                })
                .collect(),
            bytes: summary.bytes,
            objects: summary.objects,
            uploader: summary.uploader,
            lag_revisions: (node.mvcc.current() - archived).max(0),
            lag_secs,
            last_check: summary.last_check,
            problems,
            ..Default::default()
        }
    }
}

impl State {
    fn errors(&self) -> impl Iterator<Item = String> {
        self.upload_error
            .iter()
            .chain(&self.upkeep_error)
            .take(1)
            .map(Error::to_string)
    }
}

pub fn write_metrics(archive: &doctor::Archive, out: &mut Text) {
    let flag = |is_set: bool| i64::from(is_set);
    for (name, help, value) in [
        (
            "keelson_archive_first_time_seconds",
            "Unix time of the earliest moment that can be restored.",
            archive.first_secs,
        ),
        (
            "keelson_archive_last_time_seconds",
            "Unix time of the latest moment that can be restored.",
            archive.last_secs,
        ),
        (
            "keelson_archive_last_revision",
            "The latest revision that can be restored.",
            archive.last_revision,
        ),
        (
            "keelson_archive_gaps",
            "Gaps between these moments.",
            archive.gaps as i64,
        ),
        (
            "keelson_archive_lag_seconds",
            "Time for which uploads have failed or not ended.",
            archive.lag_secs,
        ),
        (
            "keelson_archive_size_bytes",
            "Size of this cluster's objects in the archive.",
            archive.bytes as i64,
        ),
        (
            "keelson_archive_failing",
            "Whether this member cannot write the archive.",
            flag(archive.error.is_some()),
        ),
        (
            "keelson_archive_check_time_seconds",
            "Unix time of the last check of the archive.",
            archive.checked_secs,
        ),
        (
            "keelson_archive_check_failed",
            "Whether that check has failed.",
            flag(archive.is_check_failed),
        ),
    ] {
        out.family(name, "gauge", help);
        out.sample(value as f64);
    }
}
