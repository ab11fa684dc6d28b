//! Opens the archive's bucket or directory. The work runs on detached threads, because any call on a
//! directory may hang forever.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use archive::{Archive, Bucket, Error};
use bucket::Location;
use settings::{ArchiveConfig, Config};

use super::record::RecordFile;

/// How long a starting member, or an upload, waits for the archive's bucket or directory to open.
pub(super) const OPEN_WAIT: Duration = Duration::from_secs(5);
/// The timeout of [`check`]. A single request to the bucket times out sooner, and gives a better error.
const CHECK_WAIT: Duration = Duration::from_secs(60);

type Pending<T> = Receiver<Result<T, Error>>;
/// Receives the opened bucket, and whether it lies within the data directory.
pub(super) type Opening = Pending<(Arc<dyn Bucket>, bool)>;

/// Checks the key, the bucket and its permissions. It leaves no object behind, unless the bucket forbids
/// removals.
pub fn check(config: &ArchiveConfig) -> Result<(), Error> {
    let config = config.clone();
    wait(&start(move || probe(&config)), CHECK_WAIT)
}

/// Opens the directory of a `file://` archive, if it responds in time. Other failures just return `None`,
/// because the uploader reports them later.
pub fn open_directory(config: &Config) -> Option<File> {
    let url = config.archive.as_ref()?.url.clone();
    let store = replica::data_dir_of(config).store();
    let open = move || Ok(directory(&url, store).and_then(|path| File::open(path.join(".")).ok()));
    let warn = |_: &Error| {
        tracing::warn!("the directory of the archive does not respond; restart the member once it does")
    };
    wait(&start(open), OPEN_WAIT).inspect_err(warn).ok()?
}

pub(super) fn open(url: String, config: &Config) -> Opening {
    let store = replica::data_dir_of(config).store();
    let data_dir = config.data_dir.clone();
    start(move || {
        let path = directory(&url, store).and_then(|it| it.canonicalize().ok());
        let is_in_data_dir =
            path.zip(data_dir.canonicalize().ok()).is_some_and(|(it, data)| it.starts_with(data));
        Ok((bucket::open(&url)?, is_in_data_dir))
    })
}

/// Runs a request's `work` on a thread of its own, so that a hanging bucket blocks no thread that other
/// requests need, and a panic becomes an error.
pub fn contained<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> impl Future<Output = Result<T, Error>> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    start(move || Ok(sender.send(work())));
    async { receiver.await.unwrap_or(Err(Error::Panicked)) }
}

pub(super) fn wait<T>(pending: &Pending<T>, limit: Duration) -> Result<T, Error> {
    pending.recv_timeout(limit).map_err(|error| match error {
        RecvTimeoutError::Timeout => Error::NoResponse,
        RecvTimeoutError::Disconnected => Error::Panicked,
    })?
}

/// Runs `work` on a new thread. If the thread can't be started, or panics, the receiver finds the channel
/// closed.
fn start<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Pending<T> {
    let (sender, receiver) = sync_channel(1);
    let _ = std::thread::Builder::new().name("archive-request".to_owned()).spawn(move || sender.send(work()));
    receiver
}

/// Returns the path of a `file://` URL. Creates a missing directory only if the member has never archived
/// there. Otherwise the volume is probably not mounted.
fn directory(url: &str, store: PathBuf) -> Option<PathBuf> {
    let Ok(Location::Directory(path)) = Location::parse(url) else {
        return None;
    };
    let recorded = RecordFile::read(&store).get().entry.seen_from(url);
    if !recorded.is_some_and(|it| it.is_here)
        && !path.exists()
        && disk::create_dir(&disk::RealDisk, &path).is_ok()
    {
        tracing::warn!(
            "created the directory of the archive; if it should have existed, mount its volume and restart"
        );
    }
    Some(path)
}

fn probe(config: &ArchiveConfig) -> Result<(), Error> {
    if let Some(key_file) = &config.key_file {
        archive::Keys::read(key_file)?;
    }
    if let Ok(Location::Directory(path)) = Location::parse(&config.url)
        && let Some(existing) = path.ancestors().find(|it| it.exists()).filter(|it| *it != path)
    {
        let access = rustix::fs::access(existing.join("."), rustix::fs::Access::WRITE_OK);
        return access.map_err(|error| Error::Bucket(format!("cannot create {}: {error}", path.display())));
    }
    let archive = Archive::new(bucket::open(&config.url)?, config.key_file.clone());
    archive.check_keys()?;
    archive.probe(replica::request_ids::random_seed())
}

#[cfg(test)]
mod tests {
    use archive::HistoryName;

    use super::super::record::Entry;
    use super::*;

    #[test]
    fn archive_directory_is_created_only_where_the_member_has_never_archived() {
        let dir = tempfile::tempdir().unwrap();
        let url = |name| format!("file://{}/{name}", dir.path().display());
        let history = HistoryName::parse("001-0000000000000001-0000000000000007").unwrap();
        RecordFile::read(dir.path()).change(|it| it.entry = Entry::new(history, &url("unmounted")));
        let exists = |name| directory(&url(name), dir.path().into()).unwrap().exists();
        assert_eq!(["unmounted", "new"].map(exists), [false, true]);
    }

    #[tokio::test]
    async fn archive_work_that_hangs_or_panics_is_only_an_error() {
        let (_release, hang) = sync_channel::<()>(1);
        let pending = start(move || Ok(hang.recv().is_ok()));
        assert_eq!(wait(&pending, Duration::ZERO), Err(Error::NoResponse));
        assert_eq!(contained::<()>(|| panic!("in a request")).await, Err(Error::Panicked));
    }
}
