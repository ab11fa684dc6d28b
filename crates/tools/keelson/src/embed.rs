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
use std::path::{self, Path};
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
#[must_use = "the member stops when it is dropped"]
pub struct Member {
    endpoint: String,
    settings: Embedded,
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
        Member::new(Embedded { is_temporary: true, ..Embedded::default() })
    }

    /// Starts a member with the data in `data_dir`, and waits until it serves clients.
    ///
    /// The directory is created if necessary, and stays when the member stops. Each write is on disk before
    /// it is acknowledged. Keelson's `etcd --data-dir` opens the same directory.
    ///
    /// # Errors
    /// If the directory is in use, is damaged, can't be written, or belongs to a cluster with other members.
    pub fn start_in(data_dir: impl AsRef<Path>) -> Result<Member, Error> {
        Member::new(Embedded { data_dir: data_dir.as_ref().to_owned(), ..Embedded::default() })
    }

    /// Starts a member with some of etcd's flags, such as `["--auth-token-ttl=1", "--max-txn-ops=512"]`. With
    /// `--data-dir` it is like [`start_in`](Self::start_in), and otherwise like [`start`](Self::start).
    ///
    /// # Errors
    /// Also if a value is invalid, or a flag is not for embedded members. The error lists those that are.
    pub fn start_with(flags: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Member, Error> {
        let flags: Vec<_> = flags.into_iter().map(|flag| flag.as_ref().to_owned()).collect();
        Member::new(Embedded::from_arguments(&flags).map_err(Error)?)
    }

    /// Stops the member, and starts it again with the same data, flags and port. Its clients lose their
    /// connections and login tokens.
    ///
    /// # Errors
    /// Like [`stop`](Self::stop) and a start, or if another program took the port in between. The member is
    /// then stopped, and you may call this again.
    pub fn restart(&mut self) -> Result<(), Error> {
        self.stop_and_wait()?;
        self.launch()
    }

    /// The URL for clients, such as `http://127.0.0.1:41327`. Each new member chooses a free port.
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

    fn new(mut settings: Embedded) -> Result<Member, Error> {
        let mut temporary = None;
        if settings.is_temporary {
            let directory = TempDir::with_prefix("keelson-").map_err(|cause| {
                Error(format!("cannot create a temporary directory: {cause}; set TMPDIR to a writable one"))
            })?;
            settings.data_dir = directory.path().join("data");
            temporary = Some(directory);
        }

        // The program may change its working directory while the member runs.
        let given = &settings.data_dir;
        settings.data_dir = path::absolute(given).map_err(|cause| Error::of_member(given, cause))?;

        let mut member =
            Member { endpoint: String::new(), settings, stop: None, thread: None, _temporary: temporary };
        member.launch()?;
        Ok(member)
    }

    fn launch(&mut self) -> Result<(), Error> {
        let embedded = self.settings.clone();
        let (stop, stopped) = oneshot::channel();
        let (announce, announced) = sync_channel(1);
        let ready = move |url| drop(announce.send(url));

        let thread = Builder::new()
            .name("keelson".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || embedded.run(Box::new(ready), stopped))
            .map_err(|cause| self.error(format!("cannot start a thread: {cause}")))?;
        self.stop = Some(stop);
        self.thread = Some(thread);

        // A member that fails to start drops `ready` without calling it.
        let Ok(url) = announced.recv() else {
            self.stop_and_wait()?;
            return Err(self.error("it was removed from its cluster"));
        };
        self.endpoint = url.to_string();
        self.settings.port = url.port().unwrap_or_default();
        Ok(())
    }

    fn error(&self, cause: impl Display) -> Error {
        Error::of_member(&self.settings.data_dir, cause)
    }

    fn stop_and_wait(&mut self) -> Result<(), Error> {
        drop(self.stop.take());
        match self.thread.take().map(JoinHandle::join) {
            None | Some(Ok(Ok(()))) => Ok(()),
            Some(Ok(Err(cause))) => Err(self.error(cause)),
            Some(Err(_)) => Err(self.error("its main thread has panicked")),
        }
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member")
            .field("endpoint", &self.endpoint)
            .field("data_dir", &self.settings.data_dir)
            .finish_non_exhaustive()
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
