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

use archive::{Archive, Archived, Bucket, Error, Member, Now, Repair, Settings, Status, Upkeep, Uploader};
use cluster_policy::lineage::Origin;
use parking_lot::{Condvar, Mutex};
use proto::etcdserverpb::AlarmType;
use proto::keelson::v1::{ArchiveCheck, ArchiveReadRequest, ArchiveReadResponse};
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
/// The time for which a check or a read waits for an election, an upload or a first base.
const READY_WAIT: Duration = Duration::from_secs(20);
/// The time between two attempts of a request that waits.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The time for which the member tries to learn the revision of the cluster.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// The uploader computes the status in each period of upkeep, so that it soon notices a copy of the cluster
/// that writes to its history. The other members do that once in this many periods.
const STATUS_PERIODS: u32 = 5;
/// A failure that lasts is logged at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub struct Archiver {
    config: ArchiveConfig,
    times: Arc<Times>,
    /// Set once the bucket could be opened.
    opened: OnceLock<Opened>,
    record: OnceLock<Record>,
    /// A random number that distinguishes this process's sections from those of others with its member ID.
    run: u64,
    state: Mutex<State>,
    /// Notified when the member stops, and when the last upload has ended.
    stop_advanced: Condvar,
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
    /// The key with which this member encrypts.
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
            stop_advanced: Condvar::new(),
            is_stopping: AtomicBool::new(false),
            threads: Mutex::default(),
            reading: Arc::default(),
            listing: Arc::default(),
        }
    }

    /// Starts the threads. The member must have caught up.
    pub fn start(self: &Arc<Self>, replica: &Arc<Replica>, runtime: &Handle) {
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
        state.has_panicked = true;
        state.behind_since.get_or_insert_with(Instant::now);
        self.is_stopping.store(true, Ordering::SeqCst);
        self.stop_advanced.notify_all();
    }

    /// Uploads the last changes if that is quick, and ends the threads.
    pub fn stop(&self) {
        let threads = std::mem::take(&mut *self.threads.lock());
        let mut state = self.state.lock();
        self.is_stopping.store(true, Ordering::SeqCst);
        self.stop_advanced.notify_all();
        self.stop_advanced.wait_while_for(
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

    /// Yields the messages of the call `Archive.Read`. `send` returns false if the receiver is gone.
    pub fn read(
        &self,
        replica: &Replica,
        request: &ArchiveReadRequest,
        send: &mut dyn FnMut(ArchiveReadResponse) -> bool,
    ) -> Result<(), Error> {
        let history = self.retry(READY_WAIT, || self.archived())?.history;
        // A revision that was compacted a moment ago may not be uploaded yet. Unlike a time, it is refused
        // before any message is sent.
        let is_due = (1..=replica.mvcc.current()).contains(&request.revision);
        let limit = if is_due { READY_WAIT } else { Duration::ZERO };
        self.retry(limit, || history.send_changes(request, send))
    }

    /// Compares the archive with the store now. Blocks until that is done.
    pub fn check(&self, replica: &Arc<Replica>, runtime: &Handle) -> Result<ArchiveCheck, Error> {
        let check = self.retry(READY_WAIT, || {
            let (_, opened) = (self.archived()?, self.opened.get().ok_or(Error::NoResponse)?);
            let upkeep = opened.upkeep.lock();
            let check = self.as_member(replica, runtime, true, |member| {
                upkeep.check(member, &opened.uploader)
            });
            self.note_end(replica, &opened.uploader.lock());
            check
        })?;
        self.compute_status(replica, runtime);
        Ok(check)
    }

    /// The end of this member's history, or the reason why it is not known.
    fn archived(&self) -> Result<Archived, Error> {
        let state = self.state.lock();
        let cause = || state.error().unwrap_or(Error::NotCompared);
        state.archived.clone().ok_or_else(cause)
    }

    /// Repeats the work of a request for up to `limit`, while it only came too early. A member that is
    /// starting or busy must not look like one that fails.
    fn retry<T>(&self, limit: Duration, mut work: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let began = Instant::now();
        loop {
            let result = work();
            let can_end = self.state.lock().error().is_none();
            let is_early = can_end && result.as_ref().is_err_and(Error::is_early);
            if !(is_early && began.elapsed() < limit && self.wait(RETRY_PAUSE)) {
                return result;
            }
        }
    }

    fn note_leader(&self, replica: &Replica) {
        let has_no_leader = replica.leader().is_none();
        self.state.lock().has_no_leader = has_no_leader;
    }

    /// Publishes and records the end of the archive. The caller holds the uploader's lock, so that no
    /// earlier end replaces a later one.
    fn note_end(&self, replica: &Replica, uploader: &Uploader) {
        self.state.lock().public_key.clone_from(&uploader.key);
        if let Some(archived) = uploader.archived() {
            if archived.has_begun() {
                let entry = Entry::new(archived.history.name, &self.config.url);
                self.record(replica).change(|record| record.entry = entry);
            }
            self.state.lock().archived = Some(archived);
        }
    }

    /// Plans a restore, and compares it with the cluster. The result is kept for the metrics, and starts a
    /// repair if one is needed.
    fn compute_status(&self, replica: &Arc<Replica>, runtime: &Handle) -> Status {
        let compute = |member: &Member<'_>| self.archived()?.status(member, &self.settings());
        let computed = self.as_member(replica, runtime, false, compute);
        let (period, mut state) = (self.settings().upkeep_period(), self.state.lock());
        state.repair = computed.as_ref().map_or(Repair::None, Status::repair);
        let status = computed.unwrap_or_else(|error| state.status_with(error));
        let has_failed_before = state.status.as_ref().is_some_and(|(it, _)| !it.passes());
        state.status_pause = if status.passes() && status.summary.uploader == replica.id.0 {
            period
        } else if status.passes() {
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
            .get_or_init(|| Record::at_start(&replica::data_dir_of(&replica.config).store(), &self.config))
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
                let mut uploader = self.open(replica, &mut pending)?.uploader.lock();
                let step = if is_last {
                    Uploader::last_step
                } else {
                    Uploader::step
                };
                let result = step(&mut uploader, member);
                self.note_end(replica, &uploader);
                result
            };
            self.note_leader(replica);
            let result = self.as_member(replica, runtime, false, step);
            // After a failure, a long interval would leave the member without its history for that long.
            let pause = match result {
                Ok(()) => self.config.interval,
                Err(_) => self.settings().intervals(1),
            };
            self.end_upload(result, is_last);
            if is_last {
                return;
            }
            is_last = !self.wait(pause);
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
        state.is_flushed = is_last;
        self.stop_advanced.notify_all();
    }

    fn keep_up(&self, replica: &Arc<Replica>, runtime: &Handle) {
        let mut asked_at = Instant::now();
        // A first base is due soon, even if uploads are rare.
        while self.wait(self.settings().intervals(1)) {
            if asked_at.elapsed() >= self.settings().upkeep_period()
                || self.retention(replica) == Duration::MAX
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
            self.note_end(replica, &opened.uploader.lock());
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
        self.stop_advanced
            .wait_while_for(&mut self.state.lock(), |_| goes_on(), interval - passed);
        goes_on()
    }

    /// Runs `work` with the parts of this member. If it `is_long`, it pauses for writes, and ends at a stop.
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
            // This is called for each change, which is too often to read the clock every time.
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
            peer_retention: self.retention(replica),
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
    fn error(&self) -> Option<Error> {
        let panic = self.has_panicked.then_some(Error::Panicked);
        panic.or(self.upload_error.clone()).or(self.upkeep_error.clone())
    }

    /// Returns the error, unless it says nothing about the archive.
    fn log_failure(&mut self, result: Result<(), Error>) -> Option<Error> {
        let error = result
            .err()
            .filter(|error| !error.is_early() && *error != Error::Interrupted)?;
        if self.error().is_none() || self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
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
    fn request_waits_for_a_member_that_is_starting_or_busy() {
        let archiver = archiver();
        let mut results = [archiver.archived().map(drop), Err(Error::Lagging), Ok(())].into_iter();
        assert_eq!(archiver.retry(Duration::MAX, || results.next().unwrap()), Ok(()));
        let lagging = || Err::<(), _>(Error::Lagging);
        assert_eq!(archiver.retry(Duration::ZERO, lagging), lagging());
    }

    #[test]
    fn request_does_not_wait_for_a_member_whose_uploads_fail() {
        let archiver = archiver();
        archiver.end_upload(Err(Error::Overwrites), false);
        let archived = archiver.retry(Duration::MAX, || archiver.archived());
        assert_eq!(archived.err(), Some(Error::Overwrites));
        let no_base = || Err::<(), _>(Error::NoBase);
        assert_eq!(archiver.retry(Duration::MAX, no_base), no_base());
    }
}
