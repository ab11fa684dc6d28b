//! Runs crate [`archive`] on two threads: one uploads changes, and the other does the upkeep.
//!
//! No request waits for either. The only effect on the member is the store's hold on compacted changes, which
//! [`limit_hold`] ends before it does harm. Only threads named `archive-…` touch the storage, or even its
//! path. A panic in them does not end the process.

mod peers;
mod record;
mod report;
mod storage;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use archive::{
    Archive, Archived, Bucket, Error, HistoryDirectory, Member, Now, Repair, Settings, Status, Upkeep,
    Uploader,
};
use cluster_policy::lineage::Origin;
use parking_lot::{Condvar, Mutex};
use proto::etcdserverpb::AlarmType;
use proto::keelson::v1::ArchiveCheck;
use replica::Replica;
use replica::pacer::Pacer;
use settings::ArchiveConfig;
use tokio::runtime::Handle;
use types::MemberId;

use crate::times::Times;
use record::{Entry, Record};

pub use peers::RUNS_PATH;
pub use report::write_metrics;
pub use storage::{check, contained, open_directory};

/// Compacted changes that a member keeps while they are not archived.
const HELD_BYTES_MAX: u64 = 1 << 30;
/// The time for which it keeps any while its store or its disk is nearly full.
const HOLD_WHILE_FULL: Duration = Duration::from_secs(3);
/// An upload begins this long after the start of a second, so that it has the mark for it.
const MARK_DELAY: Duration = Duration::from_millis(20);
/// The time for the last upload when the member stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which a request waits for the first upload after a start. `etcdctl` waits for 5 s.
const FIRST_UPLOAD_WAIT: Duration = Duration::from_secs(4);
/// The time for which the member tries to learn the revision of the cluster.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// A status that passes is computed after each round of upkeep, and at least once in this many of its
/// periods.
const STATUS_PERIODS: u32 = 5;
/// A failure that lasts is logged at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub struct Archiver {
    config: ArchiveConfig,
    times: Arc<Times>,
    /// Set once the bucket could be opened.
    opened: OnceLock<Opened>,
    record: OnceLock<Record>,
    /// Tells this process's sections from those of others with the same member ID.
    run: u64,
    state: Mutex<State>,
    stop_requested: Condvar,
    upload_ended: Condvar,
    is_stopping: AtomicBool,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Held while a client reads the archive, which takes some 100 MB.
    pub reading: Arc<tokio::sync::Mutex<()>>,
    /// Held while a request for the status lists it, so that a storage that hangs takes one thread only.
    listing: Arc<tokio::sync::Mutex<()>>,
}

struct Opened {
    bucket: Arc<dyn Bucket>,
    is_in_data_dir: bool,
    uploader: Mutex<Uploader>,
    upkeep: Mutex<Upkeep>,
}

#[derive(Default)]
struct State {
    /// Whether the first upload is in progress.
    is_starting: bool,
    archived: Option<Archived>,
    /// The start of the first upload since the last one that has succeeded.
    behind_since: Option<Instant>,
    upload_error: Option<Error>,
    upkeep_error: Option<Error>,
    logged_at: Option<Instant>,
    has_panicked: bool,
    has_no_leader: bool,
    /// The last status, and when it was computed.
    status: Option<(Status, Instant)>,
    /// The repair that the last status calls for.
    repair: Repair,
    /// The time from the last status to the next.
    status_pause: Duration,
    is_flushed: bool,
    /// The key with which this member encrypts, as the last request for the status has found it.
    public_key: String,
}

impl Archiver {
    pub fn new(config: ArchiveConfig, times: Arc<Times>) -> Self {
        Archiver {
            config,
            times,
            opened: OnceLock::new(),
            record: OnceLock::new(),
            run: replica::request_ids::random_seed(),
            state: Mutex::default(),
            stop_requested: Condvar::new(),
            upload_ended: Condvar::new(),
            is_stopping: AtomicBool::new(false),
            threads: Mutex::default(),
            reading: Arc::default(),
            listing: Arc::default(),
        }
    }

    /// Starts the threads. The member must have caught up.
    pub fn start(self: &Arc<Self>, replica: &Arc<Replica>, runtime: &Handle) {
        self.state.lock().is_starting = true;
        type Work = fn(&Archiver, &Arc<Replica>, &Handle);
        for (name, work) in [
            ("archive-upload", Self::upload as Work),
            ("archive-upkeep", Self::keep_up),
        ] {
            let (archiver, replica, runtime) = (self.clone(), replica.clone(), runtime.clone());
            let run = move || archiver.end_after_panic(|| work(&archiver, &replica, &runtime));
            match std::thread::Builder::new().name(name.to_owned()).spawn(run) {
                Ok(thread) => self.threads.lock().push(thread),
                Err(error) => self.state.lock().upload_error = Some(Error::Store(error.to_string())),
            }
        }
    }

    /// If `work` panics, both threads end, and the error stays until the member is restarted.
    fn end_after_panic(&self, work: impl FnOnce()) {
        if catch_unwind(AssertUnwindSafe(work)).is_ok() {
            return;
        }
        let mut state = self.state.lock();
        (state.has_panicked, state.is_starting) = (true, false);
        state.behind_since.get_or_insert_with(Instant::now);
        self.is_stopping.store(true, Ordering::SeqCst);
        self.stop_requested.notify_all();
        self.upload_ended.notify_all();
    }

    /// Uploads the last changes if that is quick, and ends the threads.
    pub fn stop(&self) {
        let threads = std::mem::take(&mut *self.threads.lock());
        let mut state = self.state.lock();
        self.is_stopping.store(true, Ordering::SeqCst);
        self.stop_requested.notify_all();
        self.upload_ended.wait_while_for(
            &mut state,
            |state| !state.is_flushed && !state.has_panicked && !threads.is_empty(),
            FLUSH_TIMEOUT,
        );
        drop(state);
        if let Some(opened) = self.opened.get() {
            opened.bucket.close();
        }
        threads.into_iter().for_each(|thread| drop(thread.join()));
    }

    /// The last revision that is known to be archived.
    pub fn revision(&self) -> i64 {
        self.state
            .lock()
            .archived
            .as_ref()
            .map_or(0, |it| it.position.revision)
    }

    /// This member's history, or why it has none. Blocks if the first upload has not found that out yet.
    pub fn history(&self) -> Result<HistoryDirectory, Error> {
        self.archived().map(|it| it.history)
    }

    fn archived(&self) -> Result<Archived, Error> {
        let mut state = self.state.lock();
        self.upload_ended
            .wait_while_for(&mut state, |state| state.is_starting, FIRST_UPLOAD_WAIT);
        let cause = || match state.errors().next() {
            Some(error) => error,
            None if state.is_starting => Error::NoResponse,
            None => Error::Lagging,
        };
        state.archived.clone().ok_or_else(cause)
    }

    /// Compares the archive with the store now. Blocks until that is done.
    pub fn check(&self, replica: &Arc<Replica>, runtime: &Handle) -> Result<ArchiveCheck, Error> {
        let (_, opened) = (self.archived()?, self.opened.get().ok_or(Error::NoResponse)?);
        let upkeep = opened.upkeep.lock();
        let check = self.as_member(replica, runtime, true, |member| {
            upkeep.check(member, &opened.uploader)
        })?;
        self.note_end(replica, opened);
        self.compute_status(replica, runtime);
        Ok(check)
    }

    fn note_leader(&self, replica: &Replica) {
        let has_no_leader = replica.leader().is_none();
        self.state.lock().has_no_leader = has_no_leader;
    }

    /// Publishes and records the end of the archive. If the other thread uploads, it does that afterwards.
    fn note_end(&self, replica: &Replica, opened: &Opened) {
        let Some(uploader) = opened.uploader.try_lock() else {
            return;
        };
        if let Some(archived) = uploader.archived() {
            if archived.has_begun() {
                let entry = Entry::new(archived.history.name, &self.config.url);
                self.record(replica).change(|record| record.entry = entry);
            }
            self.state.lock().archived = Some(archived);
        }
        self.upload_ended.notify_all();
    }

    /// Plans a restore, and compares it with the cluster. The result also counts for the metrics, and sets
    /// off a repair.
    fn compute_status(&self, replica: &Arc<Replica>, runtime: &Handle) -> Status {
        let compute = |member: &Member<'_>| self.archived()?.status(member, &self.settings());
        let computed = self.as_member(replica, runtime, false, compute);
        let (period, mut state) = (self.settings().upkeep_period(), self.state.lock());
        state.repair = computed.as_ref().map_or(Repair::None, Status::repair);
        let status = computed.unwrap_or_else(|error| state.status_with(error));
        let has_failed_before = state.status.as_ref().is_some_and(|(it, _)| !it.passes());
        state.status_pause = if status.passes() {
            period * STATUS_PERIODS
        } else if has_failed_before {
            (state.status_pause * 2).clamp(self.settings().intervals(1), period)
        } else {
            Duration::ZERO
        };
        state.status = Some((status.clone(), Instant::now()));
        status
    }

    fn settings(&self) -> Settings {
        Settings::new(self.config.interval, self.config.retention)
    }

    fn record(&self, replica: &Replica) -> &Record {
        self.record
            .get_or_init(|| Record::read(&replica::data_dir_of(&replica.config).store()))
    }

    /// `pending` keeps an attempt that hangs, so that no second one is started.
    fn open(&self, replica: &Replica, pending: &mut Option<storage::Opening>) -> Result<&Opened, Error> {
        if let Some(opened) = self.opened.get() {
            return Ok(opened);
        }
        let attempt = pending
            .take()
            .unwrap_or_else(|| storage::open(self.config.url.clone(), &replica.config));
        let result = storage::wait(&attempt, storage::OPEN_WAIT);
        *pending = matches!(result, Err(Error::NoResponse)).then_some(attempt);
        let ((bucket, is_in_data_dir), settings) = (result?, self.settings());
        if is_in_data_dir {
            tracing::warn!("the archive is in the data directory, and would be lost with it");
        }
        let archive = Archive::new(bucket.clone(), self.config.key_file.clone());
        Ok(self.opened.get_or_init(|| Opened {
            bucket,
            is_in_data_dir,
            uploader: Mutex::new(Uploader::new(archive, settings)),
            upkeep: Mutex::new(Upkeep::new(settings)),
        }))
    }

    fn upload(&self, replica: &Arc<Replica>, runtime: &Handle) {
        let (mut is_last, mut pending) = (false, None);
        loop {
            self.state.lock().behind_since.get_or_insert_with(Instant::now);
            let step = |member: &Member<'_>| {
                let opened = self.open(replica, &mut pending)?;
                let step = if is_last {
                    Uploader::last_step
                } else {
                    Uploader::step
                };
                let result = step(&mut opened.uploader.lock(), member);
                self.note_end(replica, opened);
                result
            };
            self.note_leader(replica);
            self.end_upload(self.as_member(replica, runtime, false, step), is_last);
            if is_last {
                return;
            }
            is_last = !self.wait(self.config.interval);
            // A storage that was never opened gets no last upload, which could only delay the stop.
            if is_last && self.opened.get().is_none() {
                return self.end_upload(Err(Error::Interrupted), true);
            }
        }
    }

    fn end_upload(&self, result: Result<(), Error>, is_last: bool) {
        let mut state = self.state.lock();
        state.behind_since.take_if(|_| result.is_ok());
        if result.is_ok() && state.upload_error.is_some() {
            tracing::info!("the archive works again");
            state.status_pause = Duration::ZERO;
        }
        state.upload_error = state.log_failure(result);
        (state.is_starting, state.is_flushed) = (false, is_last);
        self.upload_ended.notify_all();
    }

    fn keep_up(&self, replica: &Arc<Replica>, runtime: &Handle) {
        let mut asked_at = Instant::now();
        // A first base is due soon, even if uploads are rare.
        while self.wait(self.config.interval.min(Duration::from_secs(1))) {
            if asked_at.elapsed() >= self.settings().upkeep_period()
                || self.peer_retention(replica) == Duration::MAX
            {
                self.ask_peers(replica, runtime);
                asked_at = Instant::now();
            }
            let Some(opened) = self.opened.get() else {
                continue;
            };
            self.note_leader(replica);
            let mut upkeep = opened.upkeep.lock();
            let repair = std::mem::take(&mut self.state.lock().repair);
            upkeep.request(repair);
            let result = self.as_member(replica, runtime, true, |member| {
                upkeep.step(member, &opened.uploader)
            });
            drop(upkeep);
            self.note_end(replica, opened);
            let mut state = self.state.lock();
            if result != Ok(false) {
                state.upkeep_error = state.log_failure(result.clone().map(drop));
            }
            let is_due = state
                .status
                .as_ref()
                .is_none_or(|(_, at)| at.elapsed() >= state.status_pause);
            let is_outdated = result == Ok(true) && repair == Repair::None;
            let has_work = state.archived.is_some() && (is_due || is_outdated);
            drop(state);
            if has_work {
                self.compute_status(replica, runtime);
            }
        }
    }

    /// Waits until the next multiple of `interval`. Returns false if the member stops.
    fn wait(&self, interval: Duration) -> bool {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .saturating_sub(MARK_DELAY);
        let passed = Duration::from_nanos((now.as_nanos() % interval.as_nanos()) as u64);
        let goes_on = || !self.is_stopping.load(Ordering::SeqCst);
        self.stop_requested
            .wait_while_for(&mut self.state.lock(), |_| goes_on(), interval - passed);
        goes_on()
    }

    /// Long work gives way to writes, and ends when the member stops.
    fn as_member<T>(
        &self,
        replica: &Arc<Replica>,
        runtime: &Handle,
        is_long: bool,
        work: impl FnOnce(&Member<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let is_own_alarm = |it: &proto::etcdserverpb::AlarmMember| {
            it.member_id == replica.id.0 && it.alarm() == AlarmType::Corrupt
        };
        if replica.alarms().iter().any(is_own_alarm) {
            return Err(Error::Store(
                "this member has alarm CORRUPT, so its data is not archived".to_owned(),
            ));
        }
        let (history, pacer, calls) = (
            replica.lineages.identity().lineage(),
            Pacer::new(&replica.status),
            std::cell::Cell::new(0u8),
        );
        let is_stopping = || self.is_stopping.load(Ordering::SeqCst);
        let proceed = || {
            // It is called for each change, and a pause needs a look at the clock.
            if is_long && calls.replace(calls.get().wrapping_add(1)) == u8::MAX {
                pacer.pause();
            }
            !(is_long && is_stopping())
        };
        let barrier = async || tokio::time::timeout(CATCH_UP_TIMEOUT, replica.read_barrier()).await;
        let member = Member {
            id: replica.id.0,
            cluster_id: replica.cluster_id.0,
            history_id: history.map(|it| it.id),
            is_migrated: history.is_none_or(|it| it.origin == Origin::Earlier),
            run: self.run,
            peer_retention: self.peer_retention(replica),
            store: &replica.store,
            timeline: &self.times.timeline,
            catch_up: &|| {
                !is_stopping() && replica.leader().is_some() && runtime.block_on(barrier()) == Ok(Ok(()))
            },
            is_connected: &|id| replica.peers.active_since(MemberId(id)).is_some(),
            records: &|| self.ask_peers(replica, runtime),
            proceed: &proceed,
            clock: &|| Now {
                secs: moment::secs(SystemTime::now()),
                uptime: replica.started.elapsed(),
            },
        };
        work(&member)
    }
}

impl State {
    /// The last known state of the archive, with the reason why there is no newer one.
    fn status_with(&self, problem: Error) -> Status {
        Status {
            problem: Some(problem),
            ..self.status.clone().map(|(status, _)| status).unwrap_or_default()
        }
    }

    /// Why this member cannot write the archive.
    fn errors(&self) -> impl Iterator<Item = Error> {
        let panic = self.has_panicked.then_some(Error::Panicked);
        let errors = self.upload_error.iter().chain(&self.upkeep_error).cloned();
        panic.into_iter().chain(errors).take(1)
    }

    /// Returns the error, unless it says nothing about the archive.
    fn log_failure(&mut self, result: Result<(), Error>) -> Option<Error> {
        let error = result
            .err()
            .filter(|error| !matches!(error, Error::Lagging | Error::Interrupted))?;
        let is_new = self.upload_error.is_none() && self.upkeep_error.is_none();
        if is_new || self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            self.logged_at = Some(Instant::now());
            tracing::error!(%error, "cannot write the archive; the cluster is not affected, and this is tried again");
        }
        Some(error)
    }
}

/// Lets the store drop compacted changes that are not archived, if they take too much space. The archive then
/// gets a gap, unless another member has them. The next upload that succeeds restores the hold.
pub async fn limit_hold(replica: Arc<Replica>, archiver: Arc<Archiver>) {
    let mut full_since = None;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let store = replica.store.clone();
        let measure = move || {
            Some(store.held_bytes())
                .filter(|bytes| *bytes > 0)
                .map(|bytes| (bytes, store.is_disk_nearly_full()))
        };
        let Ok(Some((bytes, is_disk_full))) = tasks::run_blocking(measure).await else {
            full_since = None;
            continue;
        };
        let is_full = is_disk_full
            || replica
                .config
                .quota_backend_bytes
                .is_some_and(|quota| replica.store.size() > quota / 4 * 3);
        full_since = is_full.then(|| full_since.unwrap_or_else(Instant::now));
        if bytes > HELD_BYTES_MAX
            || full_since.is_some_and(|since: Instant| since.elapsed() >= HOLD_WHILE_FULL)
        {
            replica.store.hold(i64::MAX, 0);
            if archiver.lag_secs() > 0 {
                tracing::warn!(
                    size = types::print::size(bytes),
                    "this member needs the space of compacted changes that are not archived; the archive may get a gap"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archiver() -> Archiver {
        let config = ArchiveConfig {
            url: "file:///archive".to_owned(),
            key_file: None,
            interval: Duration::from_secs(1),
            retention: Duration::from_secs(60),
        };
        Archiver::new(config, Arc::default())
    }

    #[test]
    fn panic_ends_only_the_archive_and_shows_as_its_error() {
        let archiver = archiver();
        archiver.end_after_panic(|| panic!("in an upload"));
        archiver.end_upload(Ok(()), true);
        assert_eq!(archiver.facts().error, Some(Error::Panicked.to_string()));
        assert!(!archiver.wait(Duration::from_secs(3600)));
    }

    #[test]
    fn request_right_after_the_start_waits_for_the_first_upload() {
        let archiver = archiver();
        archiver.state.lock().is_starting = true;
        let result = std::thread::scope(|scope| {
            let request = scope.spawn(|| archiver.history());
            while !request.is_finished() && archiver.upload_ended.notify_all() == 0 {
                std::thread::yield_now();
            }
            archiver.end_upload(Err(Error::NoBase), false);
            request.join().expect("no panic")
        });
        assert!(matches!(result, Err(Error::NoBase)));
    }
}
