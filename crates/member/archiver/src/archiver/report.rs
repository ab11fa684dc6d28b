//! The state of the archive for `etcdctl archive status`, `doctor`, the console and the metrics.

use std::sync::Arc;
use std::time::Duration;

use archive::{Error, Keys, Status};
use metrics::Text;
use proto::keelson::v1::{ArchiveSpan, ArchiveStatusResponse, Mark};
use replica::Replica;
use tokio::runtime::Handle;

use super::{Archiver, State};

/// The time for which a request waits for the comparison after a first start.
const COMPARISON_WAIT: Duration = Duration::from_secs(2);
/// While uploads fail or hang, a request waits only this long for the storage. `etcdctl` waits for 5 s.
const STORAGE_WAIT: Duration = Duration::from_secs(3);

impl Archiver {
    /// The time for which uploads have failed or not ended.
    pub(super) fn lag_secs(&self) -> i64 {
        let since = self.state.lock().behind_since;
        since.map_or(0, |since| since.elapsed().as_secs() as i64)
    }

    /// The last status, updated by this member's uploads and failures since. It makes no request.
    pub fn facts(&self) -> doctor::Archive {
        let (behind_secs, is_compared) = (self.lag_secs(), self.is_compared());
        let state = self.state.lock();
        let unknown = Status::default();
        let status = state.status.as_ref().map_or(&unknown, |(status, _)| status);
        let summary = &status.summary;
        let first = summary.spans.first().map(|span| span.first).unwrap_or_default();
        let last = summary.spans.last().map(|span| span.last).unwrap_or_default();
        let later = state
            .archived
            .as_ref()
            .filter(|_| state.status.is_some() && status.problem.is_none());
        let stuck = state
            .status
            .as_ref()
            .filter(|(it, _)| it.problem.is_some() && it.lag_secs > 0);
        let stuck_secs = stuck.map_or(0, |(it, at)| {
            it.lag_secs.saturating_add_unsigned(at.elapsed().as_secs())
        });
        let check = summary.last_check.as_ref();
        let failure = check.map(|it| it.failure.clone()).filter(|it| !it.is_empty());
        doctor::Archive {
            first_secs: first.secs,
            first_revision: first.revision,
            last_secs: later.map_or(0, |it| it.secs).max(last.secs),
            last_revision: later.map_or(0, |it| it.revision).max(last.revision),
            gaps: summary.spans.len().saturating_sub(1),
            lag_secs: behind_secs.max(stuck_secs),
            bytes: summary.bytes,
            checked_secs: check.map_or(0, |check| check.secs),
            is_check_failed: failure.is_some(),
            error: state.errors().next().as_ref().map(Error::to_string),
            problem: state.problem(is_compared).as_ref().map(Error::to_string),
            damage: failure.or_else(|| summary.problems.first().map(Error::to_string)),
        }
    }

    fn is_compared(&self) -> bool {
        self.record.get().is_some_and(|record| record.is_compared())
    }

    /// Lists the archive, which blocks.
    pub fn status(self: &Arc<Self>, replica: &Arc<Replica>, runtime: &Handle) -> ArchiveStatusResponse {
        let history = self.history();
        let status = match &history {
            Ok(_) => self.status_in_time(replica, runtime),
            Err(error) => self.state.lock().status_with(error.clone()),
        };
        let not_compared = (!self.is_compared()).then_some(Error::NotCompared);
        let problem = status.problem.or(not_compared);
        let mut problems: Vec<String> = self.state.lock().errors().map(|it| it.to_string()).collect();
        // A storage that fails would be named twice.
        let is_news = |it: &Error| problems.is_empty() || !matches!(it, Error::Bucket(_) | Error::NoResponse);
        problems.extend(problem.filter(is_news).map(|it| it.to_string()));
        problems.dedup();
        let summary = status.summary;
        let repeated = summary.repeated_secs.map(|secs| {
            let [first, last] = secs.map(moment::format);
            format!("a clock was set back from {last} to {first}; --at refuses the seconds that it has shown twice")
        });
        let in_data_dir = self.is_in_data_dir(replica);
        let mut notes: Vec<String> = summary
            .problems
            .iter()
            .map(Error::to_string)
            .chain(repeated)
            .collect();
        notes.extend(
            in_data_dir.then(|| "the archive is in the data directory, and would be lost with it".into()),
        );
        notes.retain(|note| !problems.contains(note));
        let mark = |it: moment::timeline::Mark| {
            Some(Mark {
                secs: it.secs,
                revision: it.revision,
            })
        };
        let keys = self
            .config
            .key_file
            .as_deref()
            .and_then(|file| Keys::read(file).ok());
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
            lag_revisions: status.lag_revisions,
            lag_secs: status.lag_secs,
            last_check: summary.last_check,
            problems,
            public_key: keys.map(|keys| keys.public_key()).unwrap_or_default(),
            notes,
        }
    }

    /// If the storage can't be listed, the lag is that against the last known end.
    fn status_in_time(self: &Arc<Self>, replica: &Arc<Replica>, runtime: &Handle) -> Status {
        let is_failing = self.lag_secs() > 0;
        let is_pending = |_: &mut State| !is_failing && !self.is_compared();
        self.upload_ended
            .wait_while_for(&mut self.state.lock(), is_pending, COMPARISON_WAIT);
        let ((sender, receiver), member, runtime) =
            (std::sync::mpsc::sync_channel(1), replica.clone(), runtime.clone());
        let archiver = self.clone();
        let compute = move || {
            let status = archiver.compute_status(&member, &runtime);
            let _ = sender.send(status);
        };
        // If the thread does not start or panics, the channel is closed.
        let _ = std::thread::Builder::new()
            .name("archive-status".to_owned())
            .spawn(compute);
        let status = match receiver.recv_timeout(if is_failing { STORAGE_WAIT } else { Duration::MAX }) {
            Ok(status) => status,
            Err(std::sync::mpsc::RecvTimeoutError::Timeout) => {
                self.state.lock().status_with(Error::NoResponse)
            }
            _ => self.state.lock().status_with(Error::Panicked),
        };
        if !matches!(status.problem, Some(Error::Bucket(_) | Error::NoResponse)) {
            return status;
        }
        let facts = self.facts();
        Status {
            lag_revisions: (replica.mvcc.current() - self.revision().max(facts.last_revision)).max(0),
            lag_secs: facts.lag_secs,
            ..status
        }
    }
}

impl State {
    /// Why a restore without flags is not known to give the data of the cluster.
    fn problem(&self, is_compared: bool) -> Option<Error> {
        match &self.status {
            _ if self.has_no_leader => Some(Error::Lagging),
            Some((status, _)) if is_compared || status.problem.is_some() => status.problem.clone(),
            _ => Some(Error::NotCompared),
        }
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
            "Age of the first change that a restore would lack, if uploads fail or hang.",
            archive.lag_secs,
        ),
        (
            "keelson_archive_size_bytes",
            "Size of this cluster's objects in the archive.",
            archive.bytes as i64,
        ),
        (
            "keelson_archive_failing",
            "Whether this member cannot write the archive, or cannot confirm that a restore gives the data of the cluster.",
            flag(archive.error.is_some() || archive.problem.is_some()),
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
