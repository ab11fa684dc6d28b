//! Runs a real member inside this process.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let member = keelson::embed::Member::start()?;
//! let client = keelson::Client::connect(keelson::Config::new([member.endpoint()])).await?;
//! # client.reached().await?;
//! // Use the client here.
//! member.stop()?;
//! # Ok(())
//! # }
//! ```
//!
//! The member is a cluster of its own. It serves gRPC and JSON on a free port of 127.0.0.1, without TLS, to
//! any etcd client and to every user of the machine. It has no peer port.
//!
//! The process remains yours. The member installs no allocator, logger, signal handler, panic hook or
//! Landlock rules, changes no limit, reads no `ETCD_*` variable, and never exits the process. It logs to your
//! global `tracing` subscriber, if you have one.

use std::fmt::{self, Display};
use std::path::{self, Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::thread::{Builder, JoinHandle};

use server::Embedded;
use tempfile::TempDir;
use tokio::sync::oneshot;

/// The usual stack of a main thread, on which the server binary runs the same code.
const STACK_BYTES: usize = 8 << 20;

/// A running member. Dropping it stops the member like [`stop`](Self::stop), and ignores the result.
///
/// The member has its own threads, so it works with any async runtime or none. Starting and stopping block
/// the calling thread.
#[derive(Debug)]
#[must_use = "the member stops when it is dropped"]
pub struct Member {
    endpoint: String,
    data_dir: PathBuf,
    /// Dropped to stop the member.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), server::RunError>>>,
    /// Removes the directory, after `drop` has stopped the member.
    _temporary: Option<TempDir>,
}

impl Member {
    /// Starts an empty member in a temporary directory, and waits until it serves clients.
    ///
    /// The directory is removed when the member stops. So writes are not synced to disk, and passwords get
    /// the cheapest hash.
    ///
    /// # Errors
    /// If the system has no directory, port or thread for the member.
    pub fn start() -> Result<Member, Error> {
        let temporary = TempDir::with_prefix("keelson-").map_err(|cause| {
            Error(format!("cannot create a temporary directory: {cause}; set TMPDIR to a writable one"))
        })?;
        Member::launch(temporary.path().join("data"), Some(temporary))
    }

    /// Starts a member with the data in `data_dir`, and waits until it serves clients.
    ///
    /// The directory is created if necessary, and stays when the member stops. Each write is on disk before
    /// it is acknowledged. Keelson's `etcd --data-dir` opens the same directory.
    ///
    /// # Errors
    /// If the directory is in use, is damaged, can't be written, or belongs to a cluster with other members.
    pub fn start_in(data_dir: impl AsRef<Path>) -> Result<Member, Error> {
        // The program may change its working directory while the member runs.
        let given = data_dir.as_ref();
        let absolute = path::absolute(given).map_err(|cause| Error::of_member(given, cause))?;
        Member::launch(absolute, None)
    }

    /// The URL for clients, such as `http://127.0.0.1:41327`. Each start chooses a new port.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Stops the member, and waits until its port, files and locks are free. Calls in progress fail.
    ///
    /// # Errors
    /// If the member had stopped by itself, because it could not write its files or one of its threads
    /// panicked. Its clients lost their connections at that time.
    pub fn stop(mut self) -> Result<(), Error> {
        self.stop_and_wait()
    }

    fn launch(data_dir: PathBuf, temporary: Option<TempDir>) -> Result<Member, Error> {
        let embedded = Embedded { data_dir: data_dir.clone(), is_temporary: temporary.is_some() };
        let (stop, stopped) = oneshot::channel();
        let (announce, announced) = sync_channel(1);
        let ready = move |endpoint: String| drop(announce.send(endpoint));

        let thread = Builder::new()
            .name("keelson".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || embedded.run(Box::new(ready), stopped))
            .map_err(|cause| Error::of_member(&data_dir, format!("cannot start a thread: {cause}")))?;
        let mut member = Member {
            endpoint: String::new(),
            data_dir,
            stop: Some(stop),
            thread: Some(thread),
            _temporary: temporary,
        };

        // A member that fails to start drops `ready` without calling it.
        let Ok(endpoint) = announced.recv() else {
            member.stop_and_wait()?;
            return Err(Error::of_member(&member.data_dir, "it was removed from its cluster"));
        };
        member.endpoint = endpoint;
        Ok(member)
    }

    fn stop_and_wait(&mut self) -> Result<(), Error> {
        drop(self.stop.take());
        match self.thread.take().map(JoinHandle::join) {
            None | Some(Ok(Ok(()))) => Ok(()),
            Some(Ok(Err(cause))) => Err(Error::of_member(&self.data_dir, cause)),
            Some(Err(_)) => Err(Error::of_member(&self.data_dir, "its main thread has panicked")),
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.stop_and_wait();
    }
}

/// Why a member could not start, or has stopped by itself. The text is for people, and may change.
#[derive(Debug)]
pub struct Error(String);

impl Error {
    fn of_member(data_dir: &Path, cause: impl Display) -> Self {
        Error(format!("the embedded member in '{}' has failed: {cause}", data_dir.display()))
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}
