//! Trials: tests that start processes. `cargo test` runs them like other tests, with the same arguments.
//!
//! A trial is an async function that returns a [`TrialResult`]. It checks with assertions, and `?` takes any
//! error. Either failure shows its line, and keeps the logs of the trial's servers.
//!
//! ```text
//! Trial::new("put_is_acknowledged", async |tools| {
//!     let server = Server::start(&tools.ours, &[]).await?;
//!     assert_eq!(etcdctl(tools, server.address(), &["put", "a", "1"]).await?, "OK\n");
//!     Ok(())
//! })
//! ```
//!
//! Some trials need the real etcd, to compare with it or to run a cluster with it. These are ignored unless
//! they are requested: `cargo xtask compare` fetches the real etcd and runs only them.

use std::cell::Cell;
use std::fmt;
use std::panic::{self, AssertUnwindSafe, Location};
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};

use libtest_mimic::{Arguments, Completion, Failed};
use testkit::server;
use testkit::tools::{RECORDED_VERSION, Tools};
use tokio::runtime::Runtime;

/// Trials spend most of their time waiting for the timers of servers.
const TRIALS_PER_CORE: usize = 2;

pub type TrialResult<T = ()> = Result<T, TrialError>;

/// Why a trial did not finish.
#[derive(Debug)]
pub enum TrialError {
    Failed(String),
    /// This machine does not support the test, which then counts as ignored.
    Unsupported(String),
}

impl<E: fmt::Display> From<E> for TrialError {
    /// The caller is the `?` that converts the error.
    #[track_caller]
    fn from(error: E) -> Self {
        Self::Failed(format!("{}: {error}", Location::caller()))
    }
}

/// Makes a trial count as ignored unless the real etcd has the version with which the scripts are recorded.
pub fn require_recorded_version(tools: &Tools) -> Result<(), TrialError> {
    if tools.reference_version.as_deref() == Ok(RECORDED_VERSION) {
        Ok(())
    } else {
        Err(TrialError::Unsupported(format!("KEELSON_REFERENCE has to name etcd {RECORDED_VERSION}")))
    }
}

type Work = Box<dyn FnOnce(&Tools) -> Result<(), TrialError> + Send>;

pub struct Trial {
    name: String,
    needs_etcd: bool,
    work: Work,
}

impl Trial {
    /// A trial that needs only this workspace's binaries.
    pub fn new(
        name: impl Into<String>,
        work: impl AsyncFnOnce(&Tools) -> TrialResult + Send + 'static,
    ) -> Self {
        Self::old(name, |tools| runtime()?.block_on(work(tools)))
    }

    /// Like [`Trial::new`], for work that starts its own runtime.
    pub fn old<E: Into<TrialError>>(
        name: impl Into<String>,
        work: impl FnOnce(&Tools) -> Result<(), E> + Send + 'static,
    ) -> Self {
        Self { name: name.into(), needs_etcd: false, work: Box::new(|tools| work(tools).map_err(Into::into)) }
    }

    /// Adds a group as the first part of the name.
    pub fn in_group(self, group: &str) -> Self {
        Self { name: format!("{group}::{}", self.name), ..self }
    }

    /// Makes the trial one that needs the real etcd.
    pub fn with_etcd(self) -> Self {
        Self { needs_etcd: true, ..self }
    }

    /// Two trials with the same work: one for the server under test, the other for the real etcd.
    pub fn on_each(
        name: &str,
        work: impl AsyncFn(&Tools, &Path) -> TrialResult + Clone + Send + 'static,
    ) -> [Self; 2] {
        Self::on_both(name, move |tools, binary| runtime()?.block_on(work(tools, binary)))
    }

    /// Like [`Trial::on_each`], for work that starts its own runtime.
    pub fn on_both<E: Into<TrialError>>(
        name: &str,
        work: impl Fn(&Tools, &Path) -> Result<(), E> + Clone + Send + 'static,
    ) -> [Self; 2] {
        let theirs = work.clone();
        [
            Self::old(name, move |tools| work(tools, &tools.ours)),
            Self::old(format!("{name} (etcd)"), move |tools| theirs(tools, &tools.reference)).with_etcd(),
        ]
    }

    /// Sets whether the trial needs the real etcd.
    pub fn with_etcd_if(self, needs_etcd: bool) -> Self {
        Self { needs_etcd, ..self }
    }
}

impl fmt::Debug for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Trial({:?}, needs_etcd: {})", self.name, self.needs_etcd)
    }
}

pub fn run(trials: impl IntoIterator<Item = Trial>) -> ExitCode {
    record_panics();

    // The first trial that runs builds the binaries. Listing the trials builds nothing.
    let tools = Arc::new(LazyLock::new(Tools::find));
    let trials = trials.into_iter().map(|trial| {
        let tools = tools.clone();
        let run = move || {
            let tools = tools.as_ref().as_ref()?;
            if trial.needs_etcd {
                tools.reference_minor()?;
            }
            run_one(trial.work, tools)
        };
        let kind = if trial.needs_etcd { "needs the real etcd" } else { "" };
        libtest_mimic::Trial::ignorable_test(trial.name, run)
            .with_kind(kind)
            .with_ignored_flag(trial.needs_etcd)
    });
    let mut arguments = Arguments::from_args();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    arguments.test_threads.get_or_insert(TRIALS_PER_CORE * cores);
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}

fn run_one(work: Work, tools: &Tools) -> Result<Completion, Failed> {
    let logs = tempfile::Builder::new().prefix("keelson-logs-").tempdir()?;
    server::move_logs_to(logs.path());

    // Unwinding drops the trial's servers, which ends their processes.
    let failure = match panic::catch_unwind(AssertUnwindSafe(|| work(tools))) {
        Ok(Ok(())) => return Ok(Completion::Completed),
        Ok(Err(TrialError::Unsupported(reason))) => return Ok(Completion::ignored_with(reason)),
        Ok(Err(TrialError::Failed(error))) => error,
        Err(_) => LAST_PANIC.take().unwrap_or_else(|| "another thread has panicked".to_owned()),
    };
    Err(format!("{failure}\nThe servers' logs are in {}", logs.keep().display()).into())
}

thread_local! {
    static LAST_PANIC: Cell<Option<String>> = const { Cell::new(None) };
}

/// A caught panic has only its message. The report needs its line too, which only the hook gets.
fn record_panics() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        LAST_PANIC.set(Some(panic.to_string()));
        print(panic);
    }));
}

/// The runtime for a trial's futures.
pub fn runtime() -> Result<Runtime, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| e.to_string())
}

/// Reads a number from an environment variable.
///
/// # Panics
/// If the value is not a number, because the test must not silently run with another one.
pub fn number(variable: &str, default: usize) -> usize {
    match std::env::var(variable) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text:?}")),
        Err(_) => default,
    }
}
