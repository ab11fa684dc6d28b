//! Random sequences of writes, copies, restores and faults on one bucket. After each step:
//!
//! * if a member's status passes, a restore without flags gives the state of its cluster, up to the stated
//!   lag. A standby may leave it to a connected uploader to report damage or the uploads of a copy, as
//!   `etcdctl` asks both;
//! * a restore that succeeds gives a state that its history has had, with the tables unless it warns;
//! * no cluster has removed an object of a history that it did not write, unless an operator chose against
//!   that history at least a retention period earlier;
//! * an encrypted archive has no plain text.
//!
//! In the end the faults stop, the status of the chosen cluster has to pass, and its uploads have to be
//! merged. Then come faults that lose no object. Once the storage and the settings are right again, archiving
//! has to go on without a restart or a command.

// The key files are real ones.
#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use archive::{Archive, Bucket, Error, HistoryName, Listed, Target};
use bytes::Bytes;
use mvcc::Table;
use parking_lot::Mutex;
use sim_bucket::{Fault, MemoryBucket};
use store::Snapshot;
use testkit::seeds;

use crate::common::{Node, RETENTION, START_SECS, State, TestArchive, load, names, noise, remove_all};

const SEEDS: std::ops::Range<u64> = 0..16;
/// A member that is cut off chooses a name for a new history while the volume is not mounted. On the volume,
/// a copy of the cluster has a history of that name.
const SEED_WITH_TAKEN_NAME: u64 = 10_411_740;
/// Two copies with different users make the same change at the same revision.
const SEED_WITH_EQUAL_CHANGES: u64 = 10_411_857;
const STEPS: usize = 50;
const CLUSTERS_MAX: usize = 3;
const RETENTION_SECS: i64 = RETENTION.as_secs() as i64;
/// An index beyond [`World::keys`].
const NO_KEY: usize = 2;

#[test]
fn generated_faults_never_let_a_wrong_archive_pass() {
    let (mut passes, mut restores) = (0, 0);
    for seed in seeds::each(SEEDS.chain([SEED_WITH_TAKEN_NAME, SEED_WITH_EQUAL_CHANGES])) {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step();
            world.check_removals();
            world.check_encryption();
            passes += world.check_statuses();
            restores += usize::from(world.check_restore());
        }
        world.check_recovery();
        world.check_removals();
        world.check_encryption();
    }
    println!("{passes} statuses have passed, and {restores} restores have succeeded");
    assert!(seeds::are_selected() || passes > 0 && restores > 0);
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Storage {
    #[default]
    Works,
    Away,
    /// It says that each name is taken.
    Conflicts,
    /// It confirms writes, and drops them.
    Forgets,
    /// Reads of the first history fail.
    FailsReads,
    /// Each request takes effect, and ends with a timeout.
    Hangs,
    /// The volume is not mounted, so requests go to the directory below it.
    Absent,
    Full,
    DeniesRemovals,
}

#[derive(Default)]
struct Faulty {
    inner: Arc<MemoryBucket>,
    below_mount: MemoryBucket,
    /// The objects that were removed, as a bucket with versioning keeps them.
    versions: Mutex<BTreeMap<String, Bytes>>,
    /// The histories from which objects were removed since this list was last taken.
    removed_from: Mutex<Vec<HistoryName>>,
    storage: Mutex<Storage>,
}

impl Faulty {
    fn request<T>(&self, request: impl FnOnce(&MemoryBucket) -> Result<T, Error>) -> Result<T, Error> {
        let storage = *self.storage.lock();
        match storage {
            Storage::Away => Err(Error::Bucket("503".into())),
            Storage::Hangs => request(&self.inner).and(Err(Error::NoResponse)),
            Storage::Absent => {
                *self.below_mount.secs.lock() = *self.inner.secs.lock();
                request(&self.below_mount)
            }
            _ => request(&self.inner),
        }
    }
}

impl Bucket for Faulty {
    fn url(&self) -> String {
        self.inner.url()
    }

    fn create(&self, name: &str, content: Bytes) -> Result<bool, Error> {
        let storage = *self.storage.lock();
        match storage {
            Storage::Conflicts => Ok(false),
            Storage::Forgets => Ok(!self.inner.objects.lock().contains_key(name)),
            Storage::Full => Err(Error::Bucket("no space".into())),
            _ => self.request(|it| it.create(name, content)),
        }
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        if *self.storage.lock() == Storage::FailsReads && name.starts_with("001-") {
            return Err(Error::Bucket("503".into()));
        }
        self.request(|it| it.get(name))
    }

    fn list(&self, dir: &str, after: &str, take: &mut dyn FnMut(Listed) -> bool) -> Result<(), Error> {
        self.request(|it| it.list(dir, after, take))
    }

    fn take_written(&self) -> Vec<(String, u32)> {
        self.inner.take_written()
    }

    fn top_level(&self) -> Result<Vec<String>, Error> {
        self.request(MemoryBucket::top_level)
    }

    fn remove(&self, names: &[String]) -> Result<(), Error> {
        if *self.storage.lock() == Storage::DeniesRemovals {
            return Err(Error::Bucket("403".into()));
        }
        let version = |name: &String| Some((name.clone(), self.inner.objects.lock().get(name)?.clone()));
        self.versions.lock().extend(names.iter().filter_map(version));
        self.removed_from.lock().extend(names.iter().filter_map(|name| history_of(name)));
        self.request(|it| it.remove(names))
    }
}

#[derive(Clone, Debug)]
enum Write {
    Put(u64, u64),
    /// A value with this many bytes that can't be compressed.
    Large(u64, usize),
    DeleteAll,
    Row(Table, u64, bool),
    Compact,
}

struct Process {
    node: Node,
    /// The number of writes that it has applied.
    applied: usize,
}

struct Cluster {
    /// The restored state with which it began.
    origin: Option<Arc<Snapshot>>,
    /// The acknowledged writes.
    log: Vec<Write>,
    /// The state at first and after each write, and the second in which it began.
    states: Vec<(i64, State)>,
    members: Vec<Process>,
    is_running: bool,
    /// The histories that its members have continued.
    histories: Vec<HistoryName>,
    /// The histories of the clusters from which it was restored or copied, and of their ancestors.
    ancestors: Vec<HistoryName>,
    /// Whether all its members have recorded a history on the volume of the present URL.
    knows_volume: bool,
    /// The histories from which its members have removed objects in this step, each with the second.
    removals: Vec<(HistoryName, i64)>,
}

/// An operator's `archive choose`.
struct Decision {
    secs: i64,
    chosen: HistoryName,
    /// All histories that the archive had then.
    among: Vec<HistoryName>,
}

struct World {
    seed: u64,
    random: u64,
    secs: i64,
    bucket: Arc<Faulty>,
    earlier_objects: Option<BTreeMap<String, Bytes>>,
    /// The objects at another URL: the next one at first, and the one before once the members have changed
    /// theirs.
    other_place: Option<(BTreeMap<String, Bytes>, bool)>,
    url: u32,
    /// None, or that of most members and another.
    keys: Vec<PathBuf>,
    clusters: Vec<Cluster>,
    decisions: Vec<Decision>,
    has_wrong_clocks: bool,
    steps: Vec<String>,
    _dir: tempfile::TempDir,
}

impl Process {
    fn catch_up(&mut self, log: &[Write]) {
        for write in &log[std::mem::replace(&mut self.applied, log.len())..] {
            match *write {
                Write::Put(key, value) => self.node.put(&key.to_string(), &value.to_string().repeat(40)),
                Write::Large(seed, bytes) => self.node.put("large", &noise(seed, bytes)),
                Write::DeleteAll => self.node.delete_all(),
                Write::Row(table, key, is_present) => {
                    self.node.set_row(table, &key.to_be_bytes(), is_present)
                }
                Write::Compact if self.node.head.revision() > self.node.store.appended().compact_revision => {
                    self.node.compact()
                }
                Write::Compact => self.node.commit(),
            }
        }
    }
}

impl Cluster {
    /// Whether `node` is connected to another member with this ID, and the status of that member fails.
    fn has_failing_peer(&self, node: &Node, id: u64) -> bool {
        let is_connected = id != node.id && !node.unreachable.contains(&id);
        let peer = self.members.iter().find(|it| it.node.id == id);
        is_connected && peer.is_some_and(|it| !it.node.status().is_ok_and(|status| status.passes()))
    }

    fn note_records(&mut self) {
        for Process { node, .. } in &mut self.members {
            node.note_end();
            let name = node.record.map(|(name, ..)| name);
            self.histories.extend(name.filter(|it| !self.histories.contains(it)));
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let objects = names(&self.bucket.inner, "").join("\n");
            eprintln!("seed {}:\n{}\n{objects}", self.seed, self.steps.join("\n"));
        }
    }
}

impl World {
    fn new(seed: u64) -> World {
        let dir = tempfile::tempdir().unwrap();
        let keys = ["first", "second"].map(|name| dir.path().join(name));
        keys.iter().for_each(|path| std::fs::write(path, archive::generate_key()).unwrap());
        let mut world = World {
            seed,
            random: seed,
            secs: START_SECS,
            bucket: Arc::default(),
            earlier_objects: None,
            other_place: None,
            url: 0,
            keys: if seed.is_multiple_of(8) { keys.into() } else { Vec::new() },
            clusters: Vec::new(),
            decisions: Vec::new(),
            has_wrong_clocks: false,
            steps: Vec::new(),
            _dir: dir,
        };
        world.add_cluster(None);
        world.wait(2);
        world
    }

    fn below(&mut self, end: usize) -> usize {
        (types::random::next(&mut self.random) % end as u64) as usize
    }

    fn note(&mut self, step: String) {
        self.steps.push(format!("{}: {step}", self.secs));
    }

    fn archive(&self, key: usize) -> TestArchive {
        let mut archive = TestArchive::new(self.bucket.inner.clone(), None);
        archive.inner = Archive::new(self.bucket.clone(), self.keys.get(key).cloned());
        if self.seed % 5 < 2 {
            archive.inner.listed_max = 6;
        }
        if self.seed.is_multiple_of(7) {
            archive.inner.obsolete_bytes_min = 0;
        }
        archive
    }

    fn process(&self, origin: Option<&Snapshot>, id: u64, key: usize) -> Process {
        let (archive, history_id) = (self.archive(key), 100 + self.clusters.len() as u64);
        let mut node = match origin {
            Some(snapshot) => Node::restored(&archive, id, snapshot, history_id),
            None => Node::new(&archive, id),
        };
        node.url = self.url;
        Process { node, applied: 0 }
    }

    fn add_cluster(&mut self, origin: Option<Arc<Snapshot>>) {
        let (size, has_other_key) = (1 + 2 * self.below(2) as u64, self.below(2) == 0);
        let mut members = Vec::new();
        for id in 1..=size {
            let mut process = self.process(origin.as_deref(), id, usize::from(id == 3 && has_other_key));
            // The last member of a restored cluster comes late.
            process.node.has_quorum = id < 3 || origin.is_none();
            members.push(process);
        }
        self.note(format!("cluster {} has {size} members", self.clusters.len()));
        self.clusters.push(Cluster {
            states: vec![(self.secs, members[0].node.state())],
            origin,
            log: Vec::new(),
            ancestors: Vec::new(),
            members,
            is_running: true,
            histories: Vec::new(),
            knows_volume: false,
            removals: Vec::new(),
        });
    }

    /// Starts copies of all members.
    fn copy_cluster(&mut self, at: usize) {
        let origin = &self.clusters[at];
        let copy = |it: &Process| {
            let mut process = self.process(origin.origin.as_deref(), it.node.id, 0);
            process.node.copy_record_of(&it.node);
            process.catch_up(&origin.log);
            process
        };
        let cluster = Cluster {
            members: origin.members.iter().map(copy).collect(),
            origin: origin.origin.clone(),
            log: origin.log.clone(),
            ancestors: [&origin.ancestors[..], &origin.histories].concat(),
            states: origin.states.clone(),
            is_running: true,
            histories: Vec::new(),
            knows_volume: false,
            removals: Vec::new(),
        };
        self.clusters.push(cluster);
        self.note(format!("cluster {} is a copy of {at}", self.clusters.len() - 1));
    }

    fn write(&mut self, at: usize) {
        let (key, value) = (self.below(4) as u64, self.below(1 << 40) as u64);
        let write = match self.below(10) {
            0 => Write::DeleteAll,
            1 => Write::Compact,
            2 | 3 => Write::Row(Table::AuthUsers, key, value.is_multiple_of(2)),
            4 => Write::Row(Table::Lease, 10 + key, value.is_multiple_of(2)),
            // Heartbeats, which two copies of a cluster often write at the same revision.
            5.. if self.seed.is_multiple_of(11) && key > 0 => Write::Put(0, 0),
            5 => Write::Large(value, [400, 3000, 9000][self.below(3)]),
            _ => Write::Put(key, value),
        };
        self.apply(at, write);
    }

    fn apply(&mut self, at: usize, write: Write) {
        self.note(format!("cluster {at}: {write:?}"));
        let cluster = &mut self.clusters[at];
        cluster.log.push(write);
        for process in cluster.members.iter_mut().filter(|it| it.node.has_quorum) {
            process.catch_up(&cluster.log);
        }
        let current = cluster.members.iter().find(|it| it.node.has_quorum).unwrap();
        cluster.states.push((self.secs, current.node.state()));
    }

    fn wait(&mut self, secs: usize) {
        for _ in 0..secs {
            for cluster in self.clusters.iter_mut().filter(|it| it.is_running) {
                let cut_off = cluster.members.iter().filter(|it| !it.node.has_quorum);
                let cut_off: Vec<u64> = cut_off.map(|it| it.node.id).collect();
                let connected = cluster.members.iter().filter(|it| it.node.has_quorum);
                let records: Vec<_> = connected.filter_map(|it| it.node.record).collect();
                for Process { node, .. } in &mut cluster.members {
                    node.peer_records = records.iter().copied().filter(|_| node.has_quorum).collect();
                    (node.secs, node.has_peers, node.unreachable) =
                        (self.secs, node.has_quorum, cut_off.clone());
                    let _ = node.tick();
                }
                cluster.note_records();
                cluster.removals.extend(self.bucket.removed_from.lock().drain(..).map(|it| (it, self.secs)));
                let is_here = |it: &Process| it.node.record.is_some_and(|(_, url, _)| url == self.url);
                // A history that has begun below the volume looks like an earlier state of it.
                let is_mounted = *self.bucket.storage.lock() != Storage::Absent
                    && self.bucket.below_mount.objects.lock().is_empty();
                cluster.knows_volume |= is_mounted && cluster.members.iter().all(is_here);
            }
            self.secs += 1;
        }
    }

    fn step(&mut self) {
        let at = self.below(self.clusters.len());
        if !self.clusters[at].is_running {
            self.clusters[at].is_running = self.below(4) == 0;
            return self.note(format!("cluster {at} runs: {}", self.clusters[at].is_running));
        }
        let (member, has_room) =
            (self.below(self.clusters[at].members.len()), self.clusters.len() < CLUSTERS_MAX);
        match self.below(46) {
            0..16 => (0..=self.below(3)).for_each(|_| self.write(at)),
            16..19 => self.restart(at, member),
            19 | 20 => self.cut_off(at, member),
            21 | 22 | 40 => {
                let faults = [
                    Storage::Away,
                    Storage::Away,
                    Storage::Conflicts,
                    Storage::Forgets,
                    Storage::FailsReads,
                    Storage::Hangs,
                    Storage::Absent,
                    Storage::Absent,
                    Storage::Full,
                    Storage::DeniesRemovals,
                ];
                let storage = faults[self.below(faults.len())];
                *self.bucket.storage.lock() = storage;
                self.note(format!("{storage:?}"));
            }
            23..27 => {
                *self.bucket.storage.lock() = Storage::Works;
                self.note("the storage works".into());
                if self.below(2) == 0 {
                    self.follow_advice(at);
                }
            }
            27 | 28 => self.lose_objects(),
            29 | 30 => self.roll_back(),
            31 if self.seed.is_multiple_of(3) => {
                let error = [0, 0, -5000, -100, 20, 100, 1 << 25][self.below(7)].max(1 - START_SECS);
                (self.clusters[at].members[member].node.clock_error, self.has_wrong_clocks) = (error, true);
                self.note(format!("cluster {at}, member {member}: the clock is off by {error}"));
            }
            32 | 33 if has_room => self.restore_cluster(at),
            34 if has_room => self.copy_cluster(at),
            35 => {
                let result = self.clusters[at].members[member].node.try_check();
                self.clusters[at].note_records();
                self.note(format!("cluster {at}, member {member}: {result:?}"));
            }
            36 => {
                let faults = [vec![Fault::None; self.below(6)], vec![Fault::LostResponse]].concat();
                self.note(format!("{faults:?}"));
                *self.bucket.inner.faults.lock() = faults.into();
            }
            37 if self.clusters[at].members.len() > 1 => self.empty(at, member),
            38 => self.lie_dormant(),
            39 => self.choose(at),
            43 | 44 => self.run_without_key(at, member),
            41 | 42 => (0..=self.below(5)).for_each(|_| self.move_archive(at)),
            45 => {
                let versions = std::mem::take(&mut *self.bucket.versions.lock());
                self.bucket.inner.objects.lock().extend(versions);
                self.note("removed objects are back".into());
            }
            _ => {}
        }
        let secs = [0, 1, 1, 1, 1, 2, 3, 70][self.below(8)];
        self.wait(secs);
        self.bucket.inner.faults.lock().clear();
    }

    fn restart(&mut self, at: usize, member: usize) {
        let Process { node, applied } = self.clusters[at].members.remove(member);
        let has_quorum = node.has_quorum;
        let mut node = node.restart();
        node.has_quorum = has_quorum;
        self.clusters[at].members.insert(member, Process { node, applied });
        self.note(format!("cluster {at}, member {member}: restart"));
    }

    /// Lets more than the retention pass while no member runs.
    fn lie_dormant(&mut self) {
        self.note("all clusters lie dormant".into());
        self.secs += 2 * RETENTION_SECS;
        self.wait(1);
    }

    fn choose(&mut self, at: usize) {
        let Some(&chosen) = self.clusters[at].histories.last() else { return };
        let among = self.stored_histories();
        let result = self.archive(0).inner.choose(&chosen.to_string());
        self.note(format!("{chosen} is chosen: {result:?}"));
        // A command that fails may have taken effect.
        self.decisions.push(Decision { secs: *self.bucket.inner.secs.lock(), chosen, among });
    }

    fn stored_histories(&self) -> Vec<HistoryName> {
        let is_absent = *self.bucket.storage.lock() == Storage::Absent;
        let bucket = if is_absent { &self.bucket.below_mount } else { &*self.bucket.inner };
        bucket.top_level().unwrap().iter().filter_map(|name| history_of(name)).collect()
    }

    /// Runs a member without its key setting, for long enough that it could take over.
    fn run_without_key(&mut self, at: usize, member: usize) {
        // Nothing shows that an archive without objects is meant to be encrypted.
        let is_encrypted = self.bucket.inner.objects.lock().iter().any(|(name, content)| {
            history_of(name).is_some() && !content.is_empty() && !self.keys.is_empty()
        });
        if !is_encrypted {
            return;
        }

        self.note(format!("cluster {at}, member {member}: runs without a key"));
        let keyless = self.archive(NO_KEY);
        let usual = std::mem::replace(&mut self.clusters[at].members[member].node.archive, keyless);
        self.restart(at, member);
        self.write(at);
        self.wait(40);

        self.clusters[at].members[member].node.archive = usual;
        self.restart(at, member);
    }

    /// Removes the data of a member, which gets that of the others without their records.
    fn empty(&mut self, at: usize, member: usize) {
        let cluster = &self.clusters[at];
        let old = &cluster.members[member].node;
        let mut new = self.process(cluster.origin.as_deref(), old.id, 0);
        new.catch_up(&cluster.log);
        (new.node.history_id, new.node.secs) = (old.history_id, old.secs);
        new.node.peer_records.clone_from(&old.peer_records);
        self.clusters[at].members[member] = new;
        self.note(format!("cluster {at}, member {member}: is emptied"));
    }

    /// Connects all members, and cuts off one if none was.
    fn cut_off(&mut self, at: usize, member: usize) {
        let cluster = &mut self.clusters[at];
        let cuts = cluster.members.len() > 1 && cluster.members.iter().all(|it| it.node.has_quorum);
        for (number, process) in cluster.members.iter_mut().enumerate() {
            process.catch_up(&cluster.log);
            process.node.has_quorum = !cuts || number != member;
        }
        self.note(format!("cluster {at}, member {member}: is cut off: {cuts}"));
    }

    fn lose_objects(&mut self) {
        let mut parts = names(&self.bucket.inner, "");
        parts.drain(..self.below(parts.len() + 1));
        parts.truncate(3);
        parts.extend(["changes/", "changes/", "bases/", ""].map(String::from));
        let part = parts.swap_remove(self.below(parts.len()));
        remove_all(&self.bucket.inner, &part);
        self.note(format!("lost: *{part}*"));
    }

    fn roll_back(&mut self) {
        let bucket = self.bucket.inner.clone();
        match self.earlier_objects.take() {
            Some(objects) => *bucket.objects.lock() = objects,
            None => self.earlier_objects = Some(bucket.objects.lock().clone()),
        }
        self.note(format!("the bucket is rolled back: {}", self.earlier_objects.is_none()));
    }

    /// Does the next of three steps: copy the objects, give the members the new URL, and copy the old objects
    /// again. The cluster writes after each, so that both places use the same numbers for other sections.
    fn move_archive(&mut self, at: usize) {
        let bucket = self.bucket.inner.clone();
        match self.other_place.take() {
            None => self.other_place = Some((bucket.objects.lock().clone(), false)),
            Some((new, false)) => {
                self.other_place = Some((std::mem::replace(&mut *bucket.objects.lock(), new), true));
                self.change_url();
            }
            Some((old, true)) => bucket.objects.lock().extend(old),
        }
        self.note(format!("the archive is moved: {:?}", self.other_place.as_ref().map(|it| it.1)));
        for _ in 0..self.below(6) {
            self.write(at);
            // A longer wait lets the uploader merge.
            self.wait(if self.seed % 4 == 2 { 15 } else { 1 });
            self.check_statuses();
        }
    }

    fn change_url(&mut self) {
        self.url += 1;
        self.bucket.below_mount.objects.lock().clear();
        *self.bucket.inner.url.lock() = self.url;
        for at in 0..self.clusters.len() {
            self.clusters[at].knows_volume = false;
            for member in 0..self.clusters[at].members.len() {
                self.restart(at, member);
                self.clusters[at].members[member].node.url = self.url;
            }
        }
    }

    fn random_target(&mut self, at: usize) -> Target {
        let state = self.below(self.clusters[at].states.len());
        match self.below(3) {
            0 => Target::Latest,
            1 => Target::Revision(self.clusters[at].states[state].1.revision),
            _ => Target::Time(self.clusters[at].states[state].0 + self.below(4) as i64),
        }
    }

    /// Starts a new cluster from a moment of this one, which may be lost or go on.
    fn restore_cluster(&mut self, at: usize) {
        let (target, is_lost) = (self.random_target(at), self.below(2) == 0);
        let name = self.clusters[at].histories.last().map(HistoryName::to_string);
        let history = self.archive(0).inner.history(name.as_deref());
        if let Ok(restored) = history.and_then(|it| load(&it, target)) {
            self.note(format!(
                "{target:?} of {} is restored; cluster {at} is lost: {is_lost}",
                restored.history
            ));
            self.clusters[at].is_running = !is_lost;
            let writers = self.clusters.iter().filter(|it| it.histories.contains(&restored.history));
            let ancestors =
                writers.flat_map(|it| it.ancestors.iter().chain(&it.histories)).copied().collect();
            self.add_cluster(Some(Arc::new(restored.snapshot)));
            self.clusters.last_mut().unwrap().ancestors = ancestors;
            match self.below(4) {
                0 => self.lie_dormant(),
                1 => self.run_without_key(self.clusters.len() - 1, 0),
                _ => {}
            }
        }
    }

    fn check_removals(&mut self) {
        for (at, cluster) in self.clusters.iter_mut().enumerate() {
            for (history, secs) in cluster.removals.drain(..) {
                let permits = |it: &Decision| {
                    (cluster.histories.contains(&it.chosen) || cluster.ancestors.contains(&it.chosen))
                        && it.among.contains(&history)
                        && it.secs + RETENTION_SECS <= secs
                };
                assert!(
                    cluster.histories.contains(&history) || self.decisions.iter().any(permits),
                    "cluster {at} has removed objects of {history}, which it did not write"
                );
            }
        }
    }

    fn check_encryption(&self) {
        if self.keys.is_empty() {
            return;
        }
        for (name, content) in self.bucket.inner.objects.lock().iter() {
            let is_plain = !content.is_empty() && !content.starts_with(b"age-encryption.org/");
            assert!(!is_plain, "{name} is not encrypted");
        }
    }

    /// Returns the number of members whose status passes.
    fn check_statuses(&mut self) -> usize {
        let mut passes = 0;
        for (at, cluster) in self.clusters.iter().enumerate().filter(|(_, it)| it.is_running) {
            for Process { node, .. } in &cluster.members {
                let Some(status) = node.status().ok().filter(|it| it.passes()) else {
                    continue;
                };
                passes += 1;
                let who = format!("the status of cluster {at}, member {} passes", node.id - 1);
                let is_absent = *self.bucket.storage.lock() == Storage::Absent;
                assert!(!(is_absent && cluster.knows_volume), "{who} without the volume");
                let restored = node.archive.inner.history(None).and_then(|it| load(&it, Target::Latest));
                let is_damaged = restored.as_ref().is_err_and(Error::is_damage);
                if is_damaged && cluster.has_failing_peer(node, status.summary.uploader) {
                    continue;
                }

                let restored = restored.unwrap_or_else(|error| panic!("{who}, but: {error}"));
                let state = State::of(&restored.snapshot);
                let found = cluster.states.iter().rposition(|(_, it)| fits(it, &state, restored.has_tables));
                if found.is_none() && cluster.has_failing_peer(node, status.summary.uploader) {
                    continue;
                }
                let found = found.unwrap_or_else(|| panic!("{who}, but it never had the restored {state:?}"));
                let newest = &cluster.states[cluster.states.len() - 1].1;
                assert_eq!(state.revision, newest.revision - status.lag_revisions, "{who}");
                if let Some((since, _)) = cluster.states.get(found + 1) {
                    let age = if self.has_wrong_clocks { 1 } else { node.secs - since };
                    assert!(status.lag_secs >= age, "{who} with {status:?}, but the lag is {age} s");
                }
            }
        }
        passes
    }

    /// Restores a random moment, and returns whether that has succeeded.
    fn check_restore(&mut self) -> bool {
        let at = self.below(self.clusters.len());
        let (target, is_named, key) =
            (self.random_target(at), self.below(2) == 0, usize::from(self.below(4) == 0));
        let name = self.clusters[at].histories.last().filter(|_| is_named).map(HistoryName::to_string);
        let selection = self.archive(key).inner.select(name.as_deref(), target);
        let Ok(restored) = selection.and_then(|it| load(&it.history, target)) else {
            return false;
        };
        let state = State::of(&restored.snapshot);
        let has_had = |cluster: &Cluster| {
            let is_at_target = |number: usize| match target {
                Target::Time(secs) if !self.has_wrong_clocks => {
                    let lasts = |it: &(i64, State)| it.0 >= secs || !restored.has_tables;
                    cluster.states[number].0 <= secs && cluster.states.get(number + 1).is_none_or(lasts)
                }
                Target::Revision(revision) => revision == state.revision,
                _ => true,
            };
            let mut states = cluster.states.iter().enumerate();
            states.any(|(number, (_, it))| fits(it, &state, restored.has_tables) && is_at_target(number))
        };
        let mut writers = self.clusters.iter().filter(|it| it.histories.contains(&restored.history));
        assert!(writers.any(has_had), "{target:?} of {} gives {state:?}", restored.history);
        true
    }

    /// Leaves one cluster running without faults. Its archive has to become the default, unless the prefix is
    /// another's.
    fn check_recovery(&mut self) {
        let at = self.below(self.clusters.len());
        self.note(format!("only cluster {at} goes on"));
        *self.bucket.storage.lock() = Storage::Works;
        let archive = self.archive(0);
        for (number, cluster) in self.clusters.iter_mut().enumerate() {
            cluster.is_running = number == at;
        }
        let cluster = &mut self.clusters[at];
        for process in &mut cluster.members {
            process.catch_up(&cluster.log);
            (process.node.has_quorum, process.node.clock_error) = (true, 0);
            process.node.archive = archive.clone();
        }
        (0..cluster.members.len()).for_each(|member| self.restart(at, member));
        self.wait(1);
        self.follow_advice(at);
        for round in 0..4 {
            self.apply(at, Write::Put(0, round));
            self.wait(70);
            self.check_statuses();
        }
        self.wait(2);
        let node = &mut self.clusters[at].members[0].node;
        if matches!(node.tick(), Err(Error::OtherHistory(_))) {
            return;
        }
        archive.inner.choose(&node.history().name.to_string()).unwrap();
        node.check();
        let status = node.status().unwrap();
        assert!(status.passes(), "{status:?}");
        self.check_statuses();
        if self.seed.is_multiple_of(4) {
            self.check_merging(at);
        }
        if self.seed % 2 == 1 || !self.keys.is_empty() {
            self.check_going_on(at);
        }
    }

    fn check_going_on(&mut self, at: usize) {
        // A history below the volume would be a second archive, between which only an operator can decide.
        self.bucket.below_mount.objects.lock().clear();
        let faults = [Storage::Away, Storage::Conflicts, Storage::Hangs, Storage::Absent, Storage::Full];
        for _ in 0..8 {
            let member = self.below(self.clusters[at].members.len());
            match self.below(6) {
                0 | 1 => self.restart(at, member),
                2 => self.cut_off(at, member),
                3 => self.run_without_key(at, member),
                _ => {
                    let storage = faults[self.below(faults.len())];
                    *self.bucket.storage.lock() = storage;
                    self.note(format!("{storage:?}"));
                }
            }
            self.write(at);
            self.wait(2);
        }

        self.note("all is right again".into());
        *self.bucket.storage.lock() = Storage::Works;
        if self.clusters[at].members.iter().any(|it| !it.node.has_quorum) {
            self.cut_off(at, 0);
        }
        for round in 0..2 {
            self.apply(at, Write::Put(0, round));
            self.wait(70);
            self.check_statuses();
        }

        for Process { node, .. } in &self.clusters[at].members {
            assert_eq!(node.upload(), Ok(()));
            let status = node.status().unwrap();
            assert!(status.passes() && status.lag_revisions == 0, "archiving has not gone on: {status:?}");
        }
    }

    /// Does what the errors of members that write nothing ask of an operator.
    fn follow_advice(&mut self, at: usize) {
        // One cure can reveal the need for another.
        for member in (0..self.clusters[at].members.len()).cycle().take(6) {
            self.wait(1);
            let result = self.clusters[at].members[member].node.upload();
            self.clusters[at].note_records();
            self.note(format!("cluster {at}, member {member}: {result:?}"));
            match result {
                Err(Error::Vanished(_) | Error::EndsEarly(_)) if self.below(2) == 0 => self.change_url(),
                Err(Error::Vanished(loss) | Error::EndsEarly(loss)) => {
                    self.archive(0).inner.resume(loss).unwrap()
                }
                Err(Error::LockedOut(_)) => {
                    let all = self.keys.iter().map(|path| std::fs::read_to_string(path).unwrap());
                    std::fs::write(&self.keys[0], all.collect::<String>()).unwrap();
                }
                _ => {}
            }
        }
    }

    /// Only the uploads of the last two rounds of upkeep may be objects of their own, whatever their sizes.
    fn check_merging(&mut self, at: usize) {
        let before = names(&self.bucket.inner, "changes/0/");
        for number in 0..200 {
            self.apply(at, Write::Large(number, if number % 4 == 0 { 400 } else { 1 }));
            self.wait(1);
        }
        let mut added = names(&self.bucket.inner, "changes/0/");
        added.retain(|it| !before.contains(it));
        assert!(added.len() < 150, "{} uploads are not merged", added.len());
    }
}

fn history_of(object: &str) -> Option<HistoryName> {
    HistoryName::parse(object.split('/').next()?)
}

fn fits(real: &State, restored: &State, has_tables: bool) -> bool {
    (real.revision, &real.keys) == (restored.revision, &restored.keys)
        && (real.rows == restored.rows || !has_tables)
}
