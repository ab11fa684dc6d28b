//! Receives the requests of a transfer, and installs the state that they make up.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use disk::Disk;
use mvcc::Mvcc;
use parking_lot::Mutex;
use proto::raftpb::{Message, MessageType};
use store::{Adopted, Damage, StageError, Staging, Store};
use types::{Index, MemberId, Revision};

use crate::amount::Amount;
use crate::check::{CheckError, check_state};
use crate::format::{FormatError, LastRequest, Part, Request, RequestKind, decode};
use crate::live::LiveChanges;
use crate::older_files;
use crate::request_files::{RequestFiles, index_of};

/// Why a request had no effect.
#[derive(Debug, thiserror::Error)]
pub enum TransferRefusal {
    /// The state can't be built from individual changes, so the member needs a whole bbolt database.
    #[error("{0}")]
    NeedsDatabase(String),
    /// This member's changes differ from the sender's, so the two may descend from different bootstraps or
    /// restores. This member must keep its own data.
    #[error("this member's data differs from that of member {0}")]
    OtherLineage(MemberId),
    /// The sender may try again.
    #[error("{0}")]
    Failed(String),
}

#[derive(Debug)]
pub struct Handled {
    /// The first revision that this member lacks.
    pub position: Revision,
    /// The `MsgSnap` for raft, if the request has completed the state.
    pub message: Option<Message>,
    /// Set if a torn or damaged record and all later records were removed. The leader has to send them again.
    pub dropped: Option<Damage>,
}

/// The progress of a transfer to this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferProgress {
    /// Bytes that have arrived, including those from before a restart.
    pub received: u64,
    pub total: u64,
    /// The first revision that has not arrived.
    position: Revision,
}

impl TransferProgress {
    fn amount(self) -> Amount {
        Amount { done: self.received, total: self.total }
    }

    pub fn percent(self) -> u64 {
        self.amount().percent()
    }
}

impl fmt::Display for TransferProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.amount().fmt(f)
    }
}

/// Why a received state can't be installed.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot read {}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("{} is damaged: {error}", path.display())]
    Damaged { path: PathBuf, error: FormatError },
    #[error(transparent)]
    Store(#[from] store::LoadError),
}

impl LoadError {
    /// Whether a part of the state is damaged or missing, so that another attempt would fail too.
    pub fn is_damage(&self) -> bool {
        match self {
            LoadError::File { .. } => false,
            LoadError::Damaged { .. } => true,
            LoadError::Store(error) => error.is_damage(),
        }
    }

    pub fn is_disk_full(&self) -> bool {
        matches!(self, LoadError::Store(error) if error.is_disk_full())
    }
}

/// The parts of a state that a follower has received, but has not yet installed in its store.
pub struct Received {
    disk: Arc<dyn Disk>,
    store_dir: PathBuf,
    files: RequestFiles,
    /// The staged segments, once they have been read. Locked while a request is handled or a state is
    /// installed, so that only one request or installation uses them at a time.
    staging: Mutex<Option<Staging>>,
    progress: Mutex<Option<TransferProgress>>,
    /// [`Part::compacted`] of the first staged part, or 0 if an earlier process has staged that part.
    compacted_at_first_part: AtomicI64,
}

impl Received {
    /// Returns a handle for the received files of the store in `store_dir`.
    pub fn new(disk: Arc<dyn Disk>, store_dir: &Path) -> Received {
        Received {
            files: RequestFiles::new(disk.clone(), store_dir),
            disk,
            store_dir: store_dir.to_owned(),
            staging: Mutex::default(),
            progress: Mutex::default(),
            compacted_at_first_part: AtomicI64::new(0),
        }
    }

    /// Handles one request of a leader's transfer. An empty request only queries the position.
    pub fn handle(&self, store: &Store, request: Bytes) -> Result<Handled, TransferRefusal> {
        let mut slot = self.staging.lock();
        let handled = self.handle_locked(&mut slot, store, request);
        if cfg!(debug_assertions) {
            slot.iter().for_each(Staging::check);
        }
        handled
    }

    fn handle_locked(
        &self,
        slot: &mut Option<Staging>,
        store: &Store,
        request: Bytes,
    ) -> Result<Handled, TransferRefusal> {
        let staging = match self.take_staging(slot, store, None) {
            Ok(staging) => slot.insert(staging),
            Err(error) if error.is_disk_full() => return Err(failed(error)),
            Err(error) => {
                self.discard(slot).map_err(failed)?;
                return Err(TransferRefusal::NeedsDatabase(error.to_string()));
            }
        };

        let revision = store.synced().revision;
        staging.remove_until(revision).map_err(failed)?;
        let position = staging.position(revision);
        self.progress.lock().take_if(|progress| progress.position != position);
        let handled = Handled { position, message: None, dropped: staging.take_dropped() };
        if request.is_empty() {
            self.remove_obsolete_files(store).map_err(failed)?;
            return Ok(handled);
        }

        let decoded: Request = decode(request.clone()).map_err(|error| match error {
            FormatError::Checksum => failed(error),
            FormatError::Unknown => TransferRefusal::NeedsDatabase(error.to_string()),
        })?;
        match decoded.kind {
            None => Err(TransferRefusal::NeedsDatabase(FormatError::Unknown.to_string())),
            // Ignore a part that does not start at the position: it was sent twice, or another leader has
            // already sent its changes.
            Some(RequestKind::Part(part)) if part.from.revision() != position => Ok(handled),
            Some(RequestKind::Part(part)) => {
                let records = part.records().map_err(failed)?;
                let has_obsolete_changes = self.may_have_obsolete_changes(staging, &part, revision);
                match self.add_part(store, staging, &part, &records, revision) {
                    Ok(position) => Ok(Handled { position, ..handled }),
                    // Without this, changes that the leader has dropped would fill the disk for ever.
                    Err(error) if error.is_disk_full() && has_obsolete_changes => {
                        self.discard(slot).map_err(failed)?;
                        Err(failed(format!("{error}; starting again, because the leader has compacted")))
                    }
                    Err(error) => Err(failed(error)),
                }
            }
            Some(RequestKind::End(end)) => {
                let index = check_message(&end)?;
                if let Err(error) = check_state(store, staging, &end) {
                    self.discard(slot).map_err(failed)?;
                    return Err(match error {
                        CheckError::Different => TransferRefusal::OtherLineage(MemberId(end.message.from)),
                        error => TransferRefusal::NeedsDatabase(error.to_string()),
                    });
                }
                // The saved end promises that the whole state is durable, including the changes that the
                // store already has.
                staging.sync().map_err(failed)?;
                store.sync_step().map_err(failed)?;
                self.files.save_end(index, &request).map_err(failed)?;
                Ok(Handled { message: Some(end.message), ..handled })
            }
        }
    }

    /// Returns the progress of a transfer, or `None` if a store at `revision` already has everything that has
    /// arrived.
    pub fn progress(&self, revision: i64) -> Option<TransferProgress> {
        let progress = *self.progress.lock();
        progress.filter(|progress| progress.position.main > revision)
    }

    /// Whether the state as of log entry `index` has been received completely.
    pub fn has(&self, index: Index) -> io::Result<bool> {
        Ok(self.files.find_end(index)?.is_some())
    }

    /// Durably replaces the content of the store by the received state as of log entry `index`. `mvcc` must
    /// belong to the store, and nothing may be appended meanwhile.
    pub fn install(&self, index: Index, store: &Store, mvcc: &Mvcc) -> Result<Adopted, LoadError> {
        let mut slot = self.staging.lock();
        let (end, name) = self.files.read_end(index)?;
        let damaged = |error| self.files.damaged(&name, error);
        let live = LiveChanges::parse(end.live.clone()).map_err(damaged)?;
        let tables = end.tables().map_err(damaged)?;

        let staging = self.take_staging(&mut slot, store, live.iter().last())?;
        let loaded = store.extend(staging, mvcc, live.iter(), &tables, end.commit)?;
        Ok(loaded.adopt(mvcc)?)
    }

    /// Removes the received files whose content the store now has. Does nothing while a request is being
    /// handled, because `handle` removes such files too.
    pub fn remove_installed(&self, store: &Store) -> io::Result<()> {
        let Some(mut slot) = self.staging.try_lock() else {
            return Ok(());
        };
        self.remove_obsolete_files(store)?;
        if !Staging::is_reached_by(store)? {
            return Ok(());
        }
        match self.take_staging(&mut slot, store, None) {
            Ok(staging) => {
                slot.insert(staging).remove_until(store.synced().revision).map_err(io::Error::other)
            }
            // Files that can't be used must not prevent a start. The leader sends their changes again.
            Err(_) => self.discard(&mut slot),
        }
    }

    /// Removes all received files. Used when the cluster may from now on descend from another bootstrap or
    /// restore.
    pub fn remove_all(&self) -> io::Result<()> {
        self.remove_everything(&mut self.staging.lock())
    }

    /// Takes the staged segments out of `slot`, or reads them from the disk. Damaged records are removed,
    /// unless that would lose the change at `needed`, which is an error.
    fn take_staging(
        &self,
        slot: &mut Option<Staging>,
        store: &Store,
        needed: Option<Revision>,
    ) -> Result<Staging, LoadError> {
        if let Some(staging) = slot.take().filter(Staging::is_reliable) {
            return Ok(staging);
        }
        let parts = older_files::parts(&self.files)?;
        if parts.is_empty() {
            return Ok(Staging::open(store, needed)?);
        }

        // A torn record is no loss here, because its part is still there.
        let mut staging = Staging::open(store, None)?;
        older_files::stage(&self.files, &parts, &mut staging, store)?;
        Ok(staging)
    }

    /// Whether the sender of `part` may have compacted some of the changes that are staged for a store at
    /// `revision`.
    fn may_have_obsolete_changes(&self, staging: &Staging, part: &Part, revision: i64) -> bool {
        let compacted = part.compacted;
        if staging.bytes() == 0 {
            self.compacted_at_first_part.store(compacted, Ordering::Relaxed);
        }
        compacted > self.compacted_at_first_part.load(Ordering::Relaxed).max(revision)
    }

    /// Stages a part that begins at the position, for a store at `revision`. Returns the new position.
    fn add_part(
        &self,
        store: &Store,
        staging: &mut Staging,
        part: &Part,
        records: &[u8],
        revision: i64,
    ) -> Result<Revision, StageError> {
        staging.append(store, part.from.revision(), part.dictionary.as_deref(), records)?;

        let position = staging.position(revision);
        if position == part.from.revision() {
            return Err(StageError::Invalid("the part is empty"));
        }
        let received = staging.bytes();
        let total = received.saturating_add(part.bytes_left);
        *self.progress.lock() = Some(TransferProgress { received, total, position });
        Ok(position)
    }

    /// Removes the saved requests whose content the store has durably.
    fn remove_obsolete_files(&self, store: &Store) -> io::Result<()> {
        let synced = store.synced();
        let own = Revision::new(synced.revision + 1, 0);
        for name in self.files.names()? {
            let is_needed = index_of(&name).is_some_and(|index| index > synced.applied_index)
                || older_files::next_of(&name).is_some_and(|next| next > own);
            if !is_needed {
                self.files.remove(&name)?;
            }
        }
        Ok(())
    }

    /// Removes the received changes if they can't complete a state. They stay if raft may have
    /// accepted another state that needs them. In that case, further transfers need whole databases until the
    /// store has that other state.
    fn discard(&self, slot: &mut Option<Staging>) -> io::Result<()> {
        *self.progress.lock() = None;
        let has_end = self.files.names()?.iter().any(|name| index_of(name).is_some());
        if has_end { Ok(()) } else { self.remove_everything(slot) }
    }

    fn remove_everything(&self, slot: &mut Option<Staging>) -> io::Result<()> {
        *slot = None;
        // The saved last requests are removed first, because each promises that its changes exist.
        self.files.remove_all()?;
        Staging::remove_all(&*self.disk, &self.store_dir)
    }
}

fn failed(error: impl fmt::Display) -> TransferRefusal {
    TransferRefusal::Failed(error.to_string())
}

/// Checks that the `MsgSnap` in `end` has the index and term of `end.commit`. Returns that index.
fn check_message(end: &LastRequest) -> Result<Index, TransferRefusal> {
    let snapshot = end.message.snapshot.as_ref();
    let metadata = snapshot.and_then(|snapshot| snapshot.metadata.as_ref());
    let named = metadata.map(|metadata| (metadata.index, metadata.term));
    if named == Some((end.commit.applied_index, end.commit.term))
        && end.message.r#type() == MessageType::MsgSnap
    {
        Ok(end.commit.applied_index)
    } else {
        Err(failed("the message does not belong to this state"))
    }
}
