//! The errors of reading past keys and of undoing changes.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use human_time::timeline::{Mark, Nearest};
use thiserror::Error;
use types::print::quoted;
use types::{ErrorKind, go};

use crate::{Alternative, temporary};

#[derive(Debug, Error)]
pub enum Error {
    #[error(transparent)]
    Client(#[from] client::Error),
    /// The cluster has compacted the requested revision, and no reachable member has an archive.
    #[error("{}", ErrorKind::Compacted.text())]
    Compacted,
    #[error("the cluster does not record the times of revisions")]
    ClusterWithoutTimes,
    /// Changes were to be left out by their authors, but the source has no names for this caller.
    #[error("users cannot be left out, because the authors of the changes are not available")]
    AuthorsUnavailable,
    #[error("{} has no times of revisions", .0.display())]
    PathWithoutTimes(PathBuf),
    #[error("the revision at {} is not known{}", human_time::format(*secs), nearest_text(nearest))]
    UnknownTime { secs: i64, nearest: Nearest },
    #[error("{} has the revisions from {first} to {last}, but not {revision}", path.display())]
    NotInPath { path: PathBuf, revision: i64, first: i64, last: i64 },
    /// A backup or a data directory can't be read. The message includes the path.
    #[error("{0}")]
    Path(String),
    /// The archive can't be read, or does not have the requested time or revision.
    #[error("{0}")]
    Archive(String),
    #[error("cannot read the keys: {0}")]
    Read(String),
    #[error("cannot use temporary files in {}: {}", temporary::directory().display(), .0)]
    Temporary(#[from] io::Error),
    #[error(
        "no deletion of the namespace {namespace} was found{}",
        warning.as_ref().map(|warning| format!("; {warning}")).unwrap_or_default()
    )]
    NoDeletion { namespace: String, warning: Option<String> },
    #[error(
        "the namespace {0} is stored encrypted or in an unknown format, so the start of its deletion is not \
         known"
    )]
    OpaqueNamespace(String),
    #[error("the cluster has not reported within {} that it has sent all changes", go::duration(*.0))]
    SilentWatch(Duration),
    /// The caller's `sink` has stopped the reading of changes.
    #[error("the changes were not read to their end")]
    Stopped,
    /// A source or a plan may belong to another cluster. The message names the source or plan, and gives the
    /// evidence.
    #[error("{0}")]
    OtherCluster(String),
    #[error("{0} has none of the selected keys, so the undo would only delete")]
    OnlyDeletes(String),
    #[error("the file has no keys, so --prune would only delete")]
    FileWithoutKeys,
    /// The user gave no time or revision to go back to, and several are plausible. `readings` lists them.
    #[error("the moment is not clear: {why}")]
    Rivals { why: String, readings: Vec<Alternative> },
    /// The command's two arguments select a range, which the user may not have meant. The plan for that range
    /// would write `key`, which neither argument names.
    #[error("two arguments select a range, so the undo would also write {}", quoted(key))]
    UnclearRange { key: Bytes, readings: Vec<Alternative> },
    #[error("{}: the user may not write {}", ErrorKind::PermissionDenied.text(), quoted(.0))]
    Denied(Bytes),
    #[error("{}", ErrorKind::NoSpace.text())]
    NoSpace,
    /// A prefix quota has refused a write of a plan whose own deletions might make room.
    #[error(transparent)]
    FullBeforeDeletions(client::Error),
    #[error("the cluster does not accept all changes in one transaction")]
    NotAtomic,
    #[error("the changes and the checks for concurrent changes do not fit into one transaction")]
    TooManyGuards,
    #[error("other clients keep writing under the prefix, so a concurrent change cannot be ruled out")]
    BusyPrefix,
    #[error("{} is a key file from `etcdctl export`, not a backup", .0.display())]
    KeyFileAsSource(PathBuf),
    #[error("cannot read the plan {}: {error}", path.display())]
    ReadPlan { path: PathBuf, error: io::Error },
    #[error("cannot write the plan to {}: {error}", path.display())]
    WritePlan { path: PathBuf, error: io::Error },
}

fn nearest_text(nearest: &Nearest) -> String {
    let text = |mark: &Mark| format!("{} (revision {})", human_time::format(mark.secs), mark.revision);
    match (&nearest.before, &nearest.after) {
        (Some(before), Some(after)) => {
            format!("; the nearest known times are {} and {}", text(before), text(after))
        }
        (Some(last), None) => format!("; the last known time is {}", text(last)),
        (None, Some(first)) => format!("; the first known time is {}", text(first)),
        (None, None) => String::new(),
    }
}

macro_rules! from_errors {
    ($($cause:ty => $variant:ident),*) => {$(
        impl From<$cause> for Error {
            fn from(cause: $cause) -> Self {
                Error::$variant(cause.to_string())
            }
        }
    )*};
}

from_errors!(
    archive::Error => Archive, mvcc::RangeError => Read, prost::DecodeError => Read, tasks::Stopped => Read
);

pub(crate) fn is_kind(error: &client::Error, kind: ErrorKind) -> bool {
    error.kind() == Some(kind)
}
