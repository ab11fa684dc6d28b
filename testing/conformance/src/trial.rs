//! Trials: tests that start processes. `cargo test` runs them like other tests, with the same arguments.
//!
//! A trial is an async function that returns a [`TrialResult`]. It checks with assertions, and `?` takes any
//! error. Either failure shows its line, and keeps the logs of the trial's servers.
//!
//! ```text
//! Trial::new("put_is_acknowledged", async |tools| {
//!     let server = Server::start(&tools.ours, &[]).await?;
//!     assert_eq!(server.etcdctl(tools, &["put", "a", "1"]).await?, "OK\n");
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
use testkit::network::namespaces::Namespaces;
use testkit::tools::{RECORDED_VERSION, Tools};
use testkit::{Network, seeds, server};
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
pub fn require_recorded_version(tools: &Tools) -> TrialResult {
    if tools.reference_version.as_deref() == Ok(RECORDED_VERSION) {
        Ok(())
    } else {
        Err(TrialError::Unsupported(format!("KEELSON_REFERENCE has to name etcd {RECORDED_VERSION}")))
    }
}

type Work = Box<dyn FnOnce(&Tools) -> TrialResult + Send>;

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
        Self::blocking(name, |tools| runtime()?.block_on(work(tools)))
    }

    /// A trial that runs scripts. Their runner is synchronous, and has its own runtime.
    pub fn blocking(
        name: impl Into<String>,
        work: impl FnOnce(&Tools) -> TrialResult + Send + 'static,
    ) -> Self {
        Self { name: name.into(), needs_etcd: false, work: Box::new(work) }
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
        let theirs = work.clone();
        [
            Self::new(name, async move |tools| work(tools, &tools.ours).await),
            Self::new(format!("{name} (etcd)"), async move |tools| theirs(tools, &tools.reference).await)
                .with_etcd(),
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
        let name = trial.name.clone();
        let run = move || {
            let tools = tools.as_ref().as_ref()?;
            if trial.needs_etcd {
                tools.reference_minor()?;
            }
            run_one(&name, trial.work, tools)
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

fn run_one(name: &str, work: Work, tools: &Tools) -> Result<Completion, Failed> {
    let logs = tempfile::Builder::new().prefix("keelson-logs-").tempdir()?;
    server::move_logs_to(logs.path());
    seeds::begin_trial();

    match catch_panic(|| work(tools)) {
        Ok(()) => Ok(Completion::Completed),
        Err(TrialError::Unsupported(reason)) => Ok(Completion::ignored_with(reason)),
        Err(TrialError::Failed(error)) => {
            let logs = logs.keep();
            let command = seeds::command_to_repeat(name);
            Err(format!(
                "{error}\nThe servers' logs are in {}\nTo repeat this test: {command}",
                logs.display()
            )
            .into())
        }
    }
}

/// Returns a network in which a trial can cut and delay connections. The trial counts as ignored if this
/// machine does not support relays.
pub fn relayed_network() -> TrialResult<Network> {
    Network::relayed().map_err(TrialError::Unsupported)
}

/// Runs a part of a trial in a network of its own, and blocks until it ends. The trial counts as ignored if
/// this machine has no namespaces.
pub fn in_namespaces(work: impl AsyncFnOnce(Namespaces) -> TrialResult + Send) -> TrialResult {
    Namespaces::check_support().map_err(TrialError::Unsupported)?;
    let logs = server::log_directory();
    Namespaces::run(|namespaces| {
        if let Some(logs) = logs {
            server::move_logs_to(&logs);
        }
        Ok(catch_panic(|| runtime()?.block_on(work(namespaces))))
    })?
}

/// Unwinding drops the trial's servers, which ends their processes.
fn catch_panic(work: impl FnOnce() -> TrialResult) -> TrialResult {
    panic::catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| {
        let report = LAST_PANIC.take().unwrap_or_else(|| "another thread has panicked".to_owned());
        Err(TrialError::Failed(report))
    })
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
pub(crate) fn runtime() -> Result<Runtime, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| e.to_string())
}

/// # Panics
/// If `text` lacks `part`.
#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "expected {part:?} in {text:?}");
}

/// # Panics
/// Unless `result` is an error that has `part`.
#[track_caller]
pub fn assert_fails_with(result: Result<impl fmt::Debug, String>, part: &str) {
    let has_failed_so = result.as_ref().is_err_and(|error| error.contains(part));
    assert!(has_failed_so, "expected an error with {part:?}, got {result:?}");
}

/// Reads a number from an environment variable. See [`seeds::number`].
pub fn number(variable: &str, default: usize) -> usize {
    seeds::number(variable).map_or(default, |number| number as usize)
}
