//! This member's part in [comparisons of contents](cluster_policy::comparison): the state that the apply loop
//! has kept for the next one, and the digests of the last ones.

use std::collections::BTreeMap;

use cluster_policy::state_hash::{PartialSum, StateHashes, Window};
use parking_lot::Mutex;
use state_transfer::Contents;
use store::Snapshot;
use tokio::sync::Notify;
use types::Index;

/// The digests of this many comparisons are kept, because other members may take a long time to read their
/// stores before they request them.
const REMEMBERED_MAX: usize = 16;

pub struct Comparisons {
    /// Running hashes of the applied entries, to be compared with those of other members.
    state_hashes: Mutex<StateHashes>,
    state: Mutex<State>,
    requested: Notify,
    due: Notify,
}

#[derive(Default)]
struct State {
    next: Option<Requested>,
    digests: BTreeMap<Index, Digest>,
    difference: Option<String>,
}

/// A comparison whose entry this member has applied.
pub struct Requested {
    pub index: Index,
    /// The store as of that entry, or `None` if a compaction was in progress.
    pub snapshot: Option<Snapshot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Digest {
    Pending,
    Done(Contents),
    /// This member will never have a digest for this entry.
    Unavailable,
}

impl Comparisons {
    pub(crate) fn new(applied: Index) -> Self {
        let state_hashes = Mutex::new(StateHashes::new(applied));
        Comparisons { state_hashes, state: Mutex::default(), requested: Notify::new(), due: Notify::new() }
    }

    /// Adds the digests of applied entries to the running hashes.
    pub(crate) fn add_applied(&self, digests: &[(Index, u64)]) {
        let mut state_hashes = self.state_hashes.lock();
        for (index, digest) in digests {
            state_hashes.push(*index, *digest);
        }
    }

    /// See [`StateHashes::marks`].
    pub fn state_hash_marks(&self, from: Index) -> Vec<PartialSum> {
        self.state_hashes.lock().marks(from)
    }

    /// See [`StateHashes::compare`].
    pub fn compare_state_hashes(&self, marks: &[PartialSum]) -> Option<(Index, Option<Window>)> {
        self.state_hashes.lock().compare(marks)
    }

    /// Queues a comparison, replacing one that has not begun yet. So at most two snapshots are kept, and all
    /// members do the latest comparison.
    pub fn request(&self, requested: Requested) {
        let mut state = self.state.lock();
        if let Some(skipped) = state.next.replace(requested) {
            state.digests.remove(&skipped.index);
        }
        while state.digests.len() > REMEMBERED_MAX {
            state.digests.pop_first();
        }
        self.requested.notify_one();
    }

    /// Waits for the next comparison.
    pub async fn next(&self) -> Requested {
        loop {
            if let Some(requested) = self.state.lock().next.take() {
                return requested;
            }
            self.requested.notified().await;
        }
    }

    pub fn has_next(&self) -> bool {
        self.state.lock().next.is_some()
    }

    /// `Pending` has to be set before other threads see that the entry of a request is applied.
    pub fn set_digest(&self, index: Index, digest: Digest) {
        self.state.lock().digests.insert(index, digest);
    }

    /// The digest at an entry that this member has applied, or skipped with a snapshot.
    pub fn digest(&self, index: Index) -> Digest {
        let state = self.state.lock();
        state.digests.get(&index).copied().unwrap_or(Digest::Unavailable)
    }

    /// Describes how the contents of this member differ from those of others, if they do.
    pub fn difference(&self) -> Option<String> {
        self.state.lock().difference.clone()
    }

    pub fn set_difference(&self, difference: Option<String>) {
        self.state.lock().difference = difference;
    }

    /// Makes this member request a comparison soon. That is needed when the rolling hashes have differed, or
    /// after installing a snapshot, which they do not cover.
    pub fn make_due(&self) {
        self.due.notify_one();
    }

    pub async fn wait_until_due(&self) {
        self.due.notified().await;
    }
}
