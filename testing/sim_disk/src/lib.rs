//! A disk in memory that can lose power.
//!
//! A real disk mostly keeps data that was never synced, so tests on it do not find a missing fsync.
//! [`SimDisk`] guarantees only what the documentation of [`disk`] says. For each file it stores the bytes
//! that a running process sees, the bytes that are durable, and the changes between the two, sector by
//! sector. It does the same for names. [`SimDisk::after_crash`] returns the disk that a machine finds when
//! the power is back. [`Keep`] says which of the changes survive:
//!
//! ```
//! use disk::{Disk, File};
//! use sim_disk::{Keep, SimDisk};
//! use std::{io::IoSlice, path::Path};
//!
//! let disk = SimDisk::new();
//! let file = disk.create(Path::new("/a"))?;
//! file.write_at(&[IoSlice::new(b"precious")], 0)?;
//! file.sync_data()?;                                  // the bytes are durable, but the name is not
//! assert!(!disk.after_crash(Keep::None).exists(Path::new("/a"))?);
//! disk.sync_dir(Path::new("/"))?;                     // now the name is durable, too
//! assert_eq!(disk.after_crash(Keep::None).contents(Path::new("/a")), b"precious");
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! Every change and every sync is an operation with a number. [`SimDisk::crash_at`] cuts the power at one of
//! them, and [`crash_everywhere`] does so at each in turn. Nothing depends on time or chance: the same calls
//! result in the same disk.
//!
//! A sync can fail as on Linux ([`SimDisk::fail_sync`]): the sectors that were not written stay in the cache,
//! and count as clean. The next process reads them, and its syncs succeed without writing them. They are gone
//! after [`SimDisk::evict_cache`], and after a clean reboot, which is a crash with [`Keep::All`].
//!
//! Invariant: if no sync has failed, the durable bytes plus all pending changes are the live bytes.
//!
//! Deliberately missing: torn sectors, symbolic links, timestamps, and paths with `..`. The only permission
//! check is [`SimDisk::deny`], which gives a file or directory to another user.

mod content;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    io::{self, IoSlice},
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use disk::{Disk, File, IfTaken, Inode, SECTOR};
use parking_lot::{Mutex, MutexGuard};

use self::content::{Change, Content, Survival};

/// Selects the unsynced changes that survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    None,
    All,
    /// A random selection of sectors, lengths and names, with this seed.
    Subset(u64),
    /// All, except for the second half of the last write.
    TornLast,
}

impl Keep {
    /// The variants that a test should try: the other three, and `subsets` random ones.
    pub fn ways(subsets: u64) -> impl Iterator<Item = Keep> {
        [Keep::None, Keep::All, Keep::TornLast].into_iter().chain((0..subsets).map(Keep::Subset))
    }
}

/// One operation, as [`SimDisk::traced`] reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Op {
    Create(PathBuf),
    CreateDir(PathBuf),
    Write { path: PathBuf, offset: u64, len: u64 },
    SetLen { path: PathBuf, len: u64 },
    Allocate { path: PathBuf, len: u64 },
    SyncData(PathBuf),
    SyncDir(PathBuf),
    Rename { from: PathBuf, to: PathBuf },
    Remove(PathBuf),
}

/// When the power is lost, and what survives.
#[derive(Clone, Copy, Debug)]
pub struct CrashPoint {
    /// The operation during which it is lost, counted from 1.
    pub op: u64,
    pub keep: Keep,
}

impl fmt::Display for CrashPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "power lost in operation {}, kept: {:?}", self.op, self.keep)
    }
}

/// Simulates a power loss in every operation of `work` in turn, and checks every disk that may result.
///
/// Each time `work` runs on a new disk from `setup`, and its operations fail from the power loss on. It
/// returns what must be durable then. `check` gets this and the resulting disk. In the last round the power
/// is lost after all operations.
pub fn crash_everywhere<T>(
    subsets: u64,
    setup: impl Fn() -> SimDisk,
    work: impl Fn(&SimDisk) -> T,
    check: impl Fn(&T, SimDisk),
) {
    for op in 1.. {
        let disk = setup();
        disk.crash_at(op);
        let promised = work(&disk);
        for keep in Keep::ways(subsets) {
            let report_on_panic = ReportOnPanic(CrashPoint { op, keep });
            check(&promised, disk.after_crash(keep));
            drop(report_on_panic);
        }
        if !disk.crashed() {
            return;
        }
    }
}

struct ReportOnPanic(CrashPoint);

impl Drop for ReportOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.0);
        }
    }
}

/// The simulated disk. Clones share their content.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<State>>);

type Ino = usize;
const ROOT: Ino = 0;

struct State {
    nodes: Vec<Node>,
    /// Changes of names that are not durable yet, oldest first.
    pending_names: Vec<NameChange>,
    ops: u64,
    read_bytes: u64,
    crash_at: Option<u64>,
    crashed: bool,
    trace: Option<Vec<Op>>,
    handles: u64,
    /// The number of the sync that fails, counted from the next one, and what it writes.
    failing_sync: Option<(u64, Keep)>,
    /// The number of the `close` that fails, counted from the next one.
    failing_close: Option<u64>,
    capacity: Option<u64>,
    cold: bool,
    denied: Option<PathBuf>,
    /// The calls that precede it, and what another process does then.
    interruption: Option<(u64, Box<dyn FnOnce() + Send>)>,
}

enum Node {
    Dir(Dir),
    File(Content),
}

#[derive(Clone, Default)]
struct Dir {
    live: BTreeMap<String, Ino>,
    durable: BTreeMap<String, Ino>,
}

/// A change of names that is not durable yet: a create has no `unlink`, a remove no `link`.
struct NameChange {
    unlink: Option<(Ino, String)>,
    link: Option<(Ino, String, Ino)>,
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl SimDisk {
    pub fn new() -> Self {
        SimDisk::from_nodes(vec![Node::Dir(Dir::default())])
    }

    fn from_nodes(nodes: Vec<Node>) -> Self {
        SimDisk(Arc::new(Mutex::new(State {
            nodes,
            pending_names: Vec::new(),
            ops: 0,
            read_bytes: 0,
            crash_at: None,
            crashed: false,
            trace: None,
            handles: 0,
            failing_sync: None,
            failing_close: None,
            capacity: None,
            cold: false,
            denied: None,
            interruption: None,
        })))
    }

    /// Runs `action` once, when `calls` calls with a path have returned and the next one begins.
    pub fn interrupt_after(&self, calls: u64, action: impl FnOnce() + Send + 'static) {
        self.0.lock().interruption = Some((calls, Box::new(action)));
    }

    /// Begins a call with a path.
    fn enter(&self) -> MutexGuard<'_, State> {
        let mut state = self.0.lock();
        match state.interruption.take() {
            Some((0, action)) => MutexGuard::unlocked(&mut state, action),
            later => state.interruption = later.map(|(calls, action)| (calls - 1, action)),
        }
        state
    }

    /// The number of operations so far.
    pub fn ops(&self) -> u64 {
        self.0.lock().ops
    }

    /// The number of bytes that were read so far.
    pub fn read_bytes(&self) -> u64 {
        self.0.lock().read_bytes
    }

    /// Cuts the power during the `op`-th operation from now, counted from 1. If it is a sync, it has no
    /// effect; if it is a change, the change is pending. All later operations fail.
    pub fn crash_at(&self, op: u64) {
        let mut state = self.0.lock();
        state.crash_at = Some(state.ops + op);
    }

    /// Whether the power was lost.
    pub fn crashed(&self) -> bool {
        self.0.lock().crashed
    }

    /// Returns the disk that a machine would find if the power were lost now and came back. This disk does
    /// not change, so several outcomes can be tried from one state.
    pub fn after_crash(&self, keep: Keep) -> SimDisk {
        let state = self.0.lock();
        let mut survival = Survival::new(keep);
        let last_write = state.last_write();
        let nodes = state.nodes.iter().map(|node| match node {
            Node::Dir(dir) => Node::Dir(Dir { live: dir.durable.clone(), durable: BTreeMap::new() }),
            Node::File(content) => {
                let bytes = content.after_crash(last_write, &mut survival);
                Node::File(Content { live: bytes, ..Content::default() })
            }
        });
        let image = SimDisk::from_nodes(nodes.collect());
        {
            let mut image = image.0.lock();
            for change in state.pending_names.iter().filter(|_| survival.next()) {
                image.apply_name(change, |dir| &mut dir.live);
            }
            image.sync_all();
        }
        image
    }

    /// Makes everything durable, without an operation.
    pub fn sync_all(&self) {
        self.0.lock().sync_all();
    }

    /// Runs `work` and returns the operations that it performed.
    pub fn traced<T>(&self, work: impl FnOnce() -> T) -> (T, Vec<Op>) {
        self.0.lock().trace = Some(Vec::new());
        let result = work();
        (result, self.0.lock().trace.take().unwrap_or_default())
    }

    /// Makes the `nth` sync from now (1: the next one) fail with EIO. Of the sectors that it covers, only
    /// those in `written` reach the disk, and later syncs do not cover the others. Lengths and names are not
    /// lost in this way: a file system whose journal fails accepts no more changes, which is like a crash.
    pub fn fail_sync(&self, nth: u64, written: Keep) {
        self.0.lock().failing_sync = Some((nth, written));
    }

    /// Makes the `nth` call of [`File::check_close`] from now (1: the next one) fail with EIO. The file loses
    /// its content although it was synced, as when mounted object storage fails to upload it.
    pub fn fail_close(&self, nth: u64) {
        self.0.lock().failing_close = Some(nth);
    }

    /// Drops clean sectors from the cache, except those in `keep`. This changes only what a failed sync has
    /// not written.
    pub fn evict_cache(&self, keep: Keep) {
        let mut survival = Survival::new(keep);
        for node in &mut self.0.lock().nodes {
            if let Node::File(content) = node {
                content.evict(&mut survival);
            }
        }
    }

    /// Limits the total size of all files. An operation that exceeds the limit fails with ENOSPC; a write
    /// first writes the part that fits.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.lock().capacity = bytes;
    }

    /// Total size of all files, including removed ones that are still open.
    pub fn used(&self) -> u64 {
        self.0.lock().used()
    }

    /// If `cold`, [`File::read_cached_at`] finds nothing in memory from now on.
    pub fn set_cold(&self, cold: bool) {
        self.0.lock().cold = cold;
    }

    /// Gives a file or directory to another user who allows no access (modes 0600 and 0700). `None` undoes
    /// it. Open handles keep working.
    pub fn deny(&self, path: Option<&Path>) {
        self.0.lock().denied = path.map(Path::to_owned);
    }

    /// Simulates damage: flips bit `bit` (0-7) of the byte at `offset`.
    ///
    /// # Panics
    /// If there is no such byte.
    pub fn flip_bit(&self, path: &Path, offset: usize, bit: u8) {
        let byte = self.contents(path)[offset];
        self.damage(path, offset, &[byte ^ (1 << bit)]);
    }

    /// Simulates damage: overwrites the bytes at `offset`, durably and without an operation.
    ///
    /// # Panics
    /// If the file is too short.
    pub fn damage(&self, path: &Path, offset: usize, bytes: &[u8]) {
        let mut state = self.0.lock();
        let ino = state.resolve(path).expect("the file exists");
        let content = state.file(ino);
        content.live[offset..offset + bytes.len()].copy_from_slice(bytes);
        if let Some(durable) = content.durable.get_mut(offset..offset + bytes.len()) {
            durable.copy_from_slice(bytes);
        }
    }

    /// The bytes of a file as a running process sees them.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn contents(&self, path: &Path) -> Vec<u8> {
        let mut state = self.0.lock();
        let ino = state.resolve(path).expect("the file exists");
        state.file(ino).live.clone()
    }

    /// Returns all files and their content, to compare two disks.
    pub fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let state = self.0.lock();
        let mut files = BTreeMap::new();
        let mut dirs = vec![(PathBuf::from("/"), ROOT)];
        while let Some((path, ino)) = dirs.pop() {
            let Node::Dir(dir) = &state.nodes[ino] else {
                continue;
            };
            for (name, &ino) in &dir.live {
                match &state.nodes[ino] {
                    Node::Dir(_) => dirs.push((path.join(name), ino)),
                    Node::File(content) => drop(files.insert(path.join(name), content.live.clone())),
                }
            }
        }
        files
    }
}

impl State {
    fn create(&mut self, disk: &SimDisk, path: &Path) -> io::Result<Arc<dyn File>> {
        self.check_access(path)?;
        let powered = self.begin(|| Op::Create(path.into()))?;
        let (dir, name) = self.parent_and_name(path)?;
        let ino = match self.dir(dir)?.live.get(&name) {
            Some(&ino) if self.is_dir(ino) => return Err(io::ErrorKind::IsADirectory.into()),
            Some(&ino) => {
                self.file(ino).set_len(0);
                ino
            }
            None => {
                let ino = self.new_node(Node::File(Content::default()));
                self.change_name(None, Some((dir, name, ino)));
                ino
            }
        };
        if powered { Ok(self.handle(disk, path, ino, Access::Write)) } else { Err(no_power()) }
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.check_parent_access(from)?;
        self.check_parent_access(to)?;
        let powered = self.begin(|| Op::Rename { from: from.into(), to: to.into() })?;
        let ino = self.resolve(from)?;
        if let Ok(target) = self.resolve(to)
            && let Node::Dir(target) = &self.nodes[target]
            && !target.live.is_empty()
        {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        let (from, (dir, name)) = (self.parent_and_name(from)?, self.parent_and_name(to)?);
        self.change_name(Some(from), Some((dir, name, ino)));
        if powered { Ok(()) } else { Err(no_power()) }
    }

    fn check_is_free(&self, path: &Path) -> io::Result<()> {
        self.powered()?;
        match self.resolve(path) {
            Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
            Err(_) => Ok(()),
        }
    }

    /// Counts an operation. Returns `Ok(false)` if the power is lost during it.
    fn begin(&mut self, op: impl FnOnce() -> Op) -> io::Result<bool> {
        self.powered()?;
        self.ops += 1;
        if let Some(trace) = &mut self.trace {
            trace.push(op());
        }
        self.crashed = self.crash_at == Some(self.ops);
        Ok(!self.crashed)
    }

    fn powered(&self) -> io::Result<()> {
        if self.crashed { Err(no_power()) } else { Ok(()) }
    }

    /// Counts a sync, and decides whether it succeeds.
    fn begin_sync(&mut self, op: impl FnOnce() -> Op) -> io::Result<SyncOutcome> {
        if !self.begin(op)? {
            return Err(no_power());
        }
        match self.failing_sync.take() {
            Some((..=1, written)) => return Ok(SyncOutcome::Fails(written)),
            later => self.failing_sync = later.map(|(nth, written)| (nth - 1, written)),
        }
        Ok(SyncOutcome::Works)
    }

    fn sync_all(&mut self) {
        for node in &mut self.nodes {
            match node {
                Node::Dir(dir) => dir.durable = dir.live.clone(),
                Node::File(content) => {
                    content.pending.clear();
                    content.durable = content.live.clone();
                }
            }
        }
        self.pending_names.clear();
    }

    fn last_write(&self) -> Option<u64> {
        let files = self.nodes.iter().filter_map(|node| match node {
            Node::File(content) => Some(content),
            Node::Dir(_) => None,
        });
        let changes = files.flat_map(|content| &content.pending);
        changes.filter_map(Change::op).max()
    }

    fn resolve(&self, path: &Path) -> io::Result<Ino> {
        let mut ino = ROOT;
        for part in path.components() {
            let name = match part {
                Component::Normal(name) => name.to_string_lossy(),
                Component::RootDir | Component::CurDir => continue,
                Component::ParentDir | Component::Prefix(_) => return Err(io::ErrorKind::InvalidInput.into()),
            };
            ino = *self.dir(ino)?.live.get(&*name).ok_or(io::ErrorKind::NotFound)?;
        }
        Ok(ino)
    }

    /// Fails if the file or directory belongs to another user.
    fn check_access(&self, path: &Path) -> io::Result<()> {
        match &self.denied {
            Some(denied) if path.starts_with(denied) => Err(io::ErrorKind::PermissionDenied.into()),
            _ => Ok(()),
        }
    }

    /// Fails if the directory that contains `path` belongs to another user.
    fn check_parent_access(&self, path: &Path) -> io::Result<()> {
        path.parent().map_or(Ok(()), |dir| self.check_access(dir))
    }

    /// Returns the directory that contains `path`, and the last name in the path.
    fn parent_and_name(&self, path: &Path) -> io::Result<(Ino, String)> {
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        let dir = self.resolve(path.parent().unwrap_or(Path::new("")))?;
        self.dir(dir)?;
        Ok((dir, name.to_string_lossy().into_owned()))
    }

    fn dir(&self, ino: Ino) -> io::Result<&Dir> {
        match &self.nodes[ino] {
            Node::Dir(dir) => Ok(dir),
            Node::File(_) => Err(io::ErrorKind::NotADirectory.into()),
        }
    }

    fn dir_mut(&mut self, ino: Ino) -> &mut Dir {
        match &mut self.nodes[ino] {
            Node::Dir(dir) => dir,
            Node::File(_) => unreachable!("only directories have entries"),
        }
    }

    fn file(&mut self, ino: Ino) -> &mut Content {
        match &mut self.nodes[ino] {
            Node::File(content) => content,
            Node::Dir(_) => unreachable!("handles are given out for files only"),
        }
    }

    fn is_dir(&self, ino: Ino) -> bool {
        matches!(self.nodes[ino], Node::Dir(_))
    }

    fn new_node(&mut self, node: Node) -> Ino {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn change_name(&mut self, unlink: Option<(Ino, String)>, link: Option<(Ino, String, Ino)>) {
        let change = NameChange { unlink, link };
        self.apply_name(&change, |dir| &mut dir.live);
        self.pending_names.push(change);
    }

    fn apply_name(&mut self, change: &NameChange, names: fn(&mut Dir) -> &mut BTreeMap<String, Ino>) {
        if let Some((dir, name)) = &change.unlink {
            names(self.dir_mut(*dir)).remove(name);
        }
        if let Some((dir, name, ino)) = &change.link {
            names(self.dir_mut(*dir)).insert(name.clone(), *ino);
        }
    }

    /// Removes a name and everything below it, the innermost names first.
    fn remove_tree(&mut self, dir: Ino, name: String, ino: Ino) {
        if let Node::Dir(inner) = &self.nodes[ino] {
            for (name, child) in inner.live.clone() {
                self.remove_tree(ino, name, child);
            }
        }
        self.change_name(Some((dir, name)), None);
    }

    /// The number of bytes that still fit.
    fn free_bytes(&self) -> u64 {
        self.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used()))
    }

    fn used(&self) -> u64 {
        let named: BTreeSet<Ino> = self.named().collect();
        let bytes = |(ino, node): (Ino, &Node)| match node {
            Node::File(content) if content.open_handles > 0 || named.contains(&ino) => {
                content.live.len() as u64
            }
            _ => 0,
        };
        self.nodes.iter().enumerate().map(bytes).sum()
    }

    fn named(&self) -> impl Iterator<Item = Ino> {
        let dirs = self.nodes.iter().filter_map(|node| match node {
            Node::Dir(dir) => Some(dir),
            Node::File(_) => None,
        });
        dirs.flat_map(|dir| dir.live.values().copied())
    }

    fn handle(&mut self, disk: &SimDisk, path: &Path, ino: Ino, access: Access) -> Arc<dyn File> {
        self.handles += 1;
        self.file(ino).open_handles += 1;
        Arc::new(SimFile { disk: disk.clone(), path: path.to_owned(), ino, id: self.handles, access })
    }

    fn open(&mut self, disk: &SimDisk, path: &Path, access: Access) -> io::Result<Arc<dyn File>> {
        self.powered()?;
        self.check_access(path)?;
        let ino = self.resolve(path)?;
        if self.is_dir(ino) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        Ok(self.handle(disk, path, ino, access))
    }
}

enum SyncOutcome {
    Works,
    Fails(Keep),
}

fn no_power() -> io::Error {
    io::Error::other("the simulated disk has lost power")
}

fn no_space() -> io::Error {
    io::ErrorKind::StorageFull.into()
}

impl Disk for SimDisk {
    fn free_bytes(&self, _: &Path) -> u64 {
        self.0.lock().free_bytes()
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.enter().create(self, path)
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut state = self.enter();
        state.check_is_free(path)?;
        state.create(self, path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.enter().open(self, path, Access::Read)
    }

    fn open_writable(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.enter().open(self, path, Access::Write)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.enter();
        state.powered()?;
        state.check_access(dir)?;
        Ok(state.dir(state.resolve(dir)?)?.live.keys().cloned().collect())
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut path = PathBuf::new();
        for part in dir.components() {
            path.push(part);
            if self.exists(&path)? {
                continue;
            }
            // No interruption here: the check and the creation are one system call.
            let mut state = self.0.lock();
            let powered = state.begin(|| Op::CreateDir(path.clone()))?;
            let (parent, name) = state.parent_and_name(&path)?;
            let ino = state.new_node(Node::Dir(Dir::default()));
            state.change_name(None, Some((parent, name, ino)));
            if !powered {
                return Err(no_power());
            }
            if path == dir {
                return Ok(());
            }
        }
        let state = self.enter();
        state.dir(state.resolve(dir)?).map(drop)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.enter();
        let looked = || {
            state.powered()?;
            state.check_parent_access(path)?;
            state.resolve(path)
        };
        match looked() {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn inode(&self, path: &Path) -> io::Result<Inode> {
        let state = self.enter();
        state.powered()?;
        state.check_parent_access(path)?;
        let number = state.resolve(path)? as u64;
        Ok(Inode { device: 0, number })
    }

    fn rename(&self, from: &Path, to: &Path, taken: IfTaken) -> io::Result<()> {
        let mut state = self.enter();
        if taken == IfTaken::Fail {
            state.check_is_free(to)?;
        }
        state.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.enter();
        state.check_parent_access(path)?;
        let powered = state.begin(|| Op::Remove(path.into()))?;
        if state.is_dir(state.resolve(path)?) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let name = state.parent_and_name(path)?;
        state.change_name(Some(name), None);
        if powered { Ok(()) } else { Err(no_power()) }
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.enter();
        state.check_access(dir)?;
        let powered = state.begin(|| Op::Remove(dir.into()))?;
        let ino = state.resolve(dir)?;
        state.dir(ino)?;
        let (parent, name) = state.parent_and_name(dir)?;
        state.remove_tree(parent, name, ino);
        if powered { Ok(()) } else { Err(no_power()) }
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.enter();
        state.check_access(path)?;
        if let SyncOutcome::Fails(_) = state.begin_sync(|| Op::SyncDir(path.into()))? {
            return Err(io_error());
        }
        let ino = state.resolve(path)?;
        state.dir(ino)?;
        let touches = |change: &NameChange| {
            change.unlink.as_ref().is_some_and(|(dir, _)| *dir == ino)
                || change.link.as_ref().is_some_and(|(dir, ..)| *dir == ino)
        };
        let (now, later) = std::mem::take(&mut state.pending_names).into_iter().partition(touches);
        state.pending_names = later;
        let now: Vec<NameChange> = now;
        for change in &now {
            state.apply_name(change, |dir| &mut dir.durable);
        }
        Ok(())
    }
}

fn io_error() -> io::Error {
    const EIO: i32 = 5;
    io::Error::from_raw_os_error(EIO)
}

/// The mode in which a file was opened.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    ino: Ino,
    id: u64,
    access: Access,
}

impl SimFile {
    /// The error of the system if a file that was opened for reading is changed or locked.
    fn writable(&self) -> io::Result<()> {
        const EBADF: i32 = 9;
        match self.access {
            Access::Write => Ok(()),
            Access::Read => Err(io::Error::from_raw_os_error(EBADF)),
        }
    }

    fn sync(&self, covered: impl FnOnce(&mut Content)) -> io::Result<()> {
        let mut state = self.disk.0.lock();
        let sync = state.begin_sync(|| Op::SyncData(self.path.clone()))?;
        let content = state.file(self.ino);
        match sync {
            SyncOutcome::Works => {
                covered(content);
                Ok(())
            }
            SyncOutcome::Fails(written) => {
                content.fail_sync(&mut Survival::new(written));
                Err(io_error())
            }
        }
    }
}

impl File for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut state = self.disk.0.lock();
        state.powered()?;
        let live = &state.file(self.ino).live;
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(live.len());
        let n = buf.len().min(live.len() - from);
        buf[..n].copy_from_slice(&live[from..from + n]);
        state.read_bytes += n as u64;
        Ok(n)
    }

    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        if self.disk.0.lock().cold {
            return Ok(None);
        }
        self.read_at(buf, offset).map(Some)
    }

    fn write_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.writable()?;
        let mut state = self.disk.0.lock();
        let len = parts.iter().map(|part| part.len() as u64).sum();
        let powered = state.begin(|| Op::Write { path: self.path.clone(), offset, len })?;
        let (op, free_bytes) = (state.ops, state.free_bytes());
        let content = state.file(self.ino);
        let fits = (content.live.len() as u64).saturating_add(free_bytes).saturating_sub(offset).min(len);

        // Only the part that fits is copied, so that a refused write of gigabytes takes no memory.
        let mut bytes = Vec::with_capacity(fits as usize);
        for part in parts {
            let room = fits as usize - bytes.len();
            bytes.extend_from_slice(&part[..part.len().min(room)]);
        }
        if !bytes.is_empty() {
            content.write(op, offset as usize, &bytes);
        }
        match powered {
            false => Err(no_power()),
            true if fits < len => Err(no_space()),
            true => Ok(()),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync(Content::sync)
    }

    fn write_synced_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.write_at(parts, offset)?;
        let end = offset as usize + parts.iter().map(|part| part.len()).sum::<usize>();
        self.sync(|content| {
            let to = end.next_multiple_of(SECTOR).min(content.live.len());
            content.sync_sectors(offset as usize / SECTOR * SECTOR, to);
        })
    }

    fn check_close(&self) -> io::Result<()> {
        let mut state = self.disk.0.lock();
        state.powered()?;
        let fails = state.failing_close == Some(1);
        state.failing_close = state.failing_close.and_then(|nth| nth.checked_sub(1));
        if !fails {
            return Ok(());
        }

        let content = state.file(self.ino);
        content.set_len(0);
        content.sync();
        Err(io_error())
    }

    fn len(&self) -> io::Result<u64> {
        let mut state = self.disk.0.lock();
        state.powered()?;
        Ok(state.file(self.ino).live.len() as u64)
    }

    fn has_name(&self) -> io::Result<bool> {
        let state = self.disk.0.lock();
        state.powered()?;
        Ok(state.named().any(|ino| ino == self.ino))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.writable()?;
        let mut state = self.disk.0.lock();
        let powered = state.begin(|| Op::SetLen { path: self.path.clone(), len })?;
        if len.saturating_sub(state.file(self.ino).live.len() as u64) > state.free_bytes() {
            return Err(no_space());
        }
        state.file(self.ino).set_len(len as usize);
        if powered { Ok(()) } else { Err(no_power()) }
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.writable()?;
        let mut state = self.disk.0.lock();
        let powered = state.begin(|| Op::Allocate { path: self.path.clone(), len })?;
        let missing = len.saturating_sub(state.file(self.ino).live.len() as u64);
        if missing > state.free_bytes() {
            return Err(no_space());
        }
        if missing > 0 {
            state.file(self.ino).set_len(len as usize);
        }
        if powered { Ok(()) } else { Err(no_power()) }
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.writable()?;
        let mut state = self.disk.0.lock();
        state.powered()?;
        let owner = state.file(self.ino).locked_by.get_or_insert(self.id);
        Ok(*owner == self.id)
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.0.lock();
        let content = state.file(self.ino);
        content.open_handles -= 1;
        if content.locked_by == Some(self.id) {
            content.locked_by = None;
        }
    }
}

#[cfg(test)]
mod tests;
