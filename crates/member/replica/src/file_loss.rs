//! Whether this member has lost files while it ran. Module `lost_files` of crate `cluster` decides that.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};

use data_dir::presence::Presence;
use parking_lot::{Mutex, RwLock};
use types::MemberId;

#[derive(Default)]
pub struct FileLoss {
    is_found: AtomicBool,
    /// Whether the files are back, while the member still refuses writes.
    is_ending: AtomicBool,
    /// The members whose raft messages are still accepted. `None` stands for all.
    accepted: RwLock<Option<BTreeSet<MemberId>>>,
    /// Weak, so that the directories are released when their periodic check ends.
    presence: RwLock<Weak<Mutex<Presence>>>,
}

impl FileLoss {
    /// Shares `presence`, so that link probes can check the files between the periodic checks.
    pub fn share_presence(&self, presence: &Arc<Mutex<Presence>>) {
        *self.presence.write() = Arc::downgrade(presence);
    }

    pub fn presence(&self) -> Option<Arc<Mutex<Presence>>> {
        self.presence.read().upgrade()
    }

    /// Makes this member refuse writes and fail its health checks.
    pub fn set_found(&self) {
        self.is_found.store(true, SeqCst);
    }

    pub fn is_found(&self) -> bool {
        self.is_found.load(SeqCst)
    }

    /// Whether other members are told of the loss.
    pub fn is_reported(&self) -> bool {
        self.is_found() && !self.is_ending.load(SeqCst)
    }

    pub fn stop_reporting(&self) {
        self.is_ending.store(true, SeqCst);
    }

    /// Makes this member accept writes and all raft messages again.
    pub fn clear(&self) {
        self.is_found.store(false, SeqCst);
        self.is_ending.store(false, SeqCst);
        *self.accepted.write() = None;
    }

    /// Makes this member ignore raft messages, except those from `members`.
    pub fn accept_only(&self, members: BTreeSet<MemberId>) {
        *self.accepted.write() = Some(members);
    }

    pub(crate) fn ignores(&self, sender: MemberId) -> bool {
        self.is_found() && self.accepted.read().as_ref().is_some_and(|members| !members.contains(&sender))
    }
}
