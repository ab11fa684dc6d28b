//! Whether this member has lost files while it ran. Module `lost_files` of crate `cluster` decides that.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use parking_lot::RwLock;
use types::MemberId;

#[derive(Default)]
pub struct FileLoss {
    is_found: AtomicBool,
    /// The members whose raft messages are still accepted. `None` stands for all.
    accepted: RwLock<Option<BTreeSet<MemberId>>>,
}

impl FileLoss {
    /// Makes this member refuse writes and fail its health checks, until it is restarted.
    pub fn set_found(&self) {
        self.is_found.store(true, SeqCst);
    }

    pub fn is_found(&self) -> bool {
        self.is_found.load(SeqCst)
    }

    /// Makes this member ignore raft messages, except those from `members`.
    pub fn accept_only(&self, members: BTreeSet<MemberId>) {
        *self.accepted.write() = Some(members);
    }

    pub(crate) fn ignores(&self, sender: MemberId) -> bool {
        self.is_found() && self.accepted.read().as_ref().is_some_and(|members| !members.contains(&sender))
    }
}
