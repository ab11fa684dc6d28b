//! The revocations of leases that are in this member's log, but may not be applied yet.
//!
//! A follower can apply and acknowledge a revocation before the leader has applied it. The leader must not
//! renew that lease any more. Making every renewal wait for apply would let leases expire under load, so only
//! the renewals of the leases recorded here wait.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use proto::raftpb::Entry;
use state_machine::revoked_lease;
use types::{Index, LeaseId};

/// An entry that a new leader has overwritten stays recorded until its index is applied. That can delay a
/// renewal, but never changes its result.
#[derive(Default)]
pub(crate) struct Revocations(Mutex<BTreeSet<(LeaseId, Index)>>);

impl Revocations {
    /// Records the revocations among `entries`. If there are any, forgets those up to index `applied`.
    pub(crate) fn record(&self, entries: &[Entry], applied: Index) {
        let mut new =
            entries.iter().filter_map(|entry| Some((revoked_lease(entry)?, entry.index))).peekable();
        if new.peek().is_none() {
            return;
        }

        let mut recorded = self.0.lock();
        recorded.extend(new);
        recorded.retain(|(_, index)| *index > applied);
    }

    /// Returns the index of the last recorded revocation of `lease` up to index `committed`.
    pub(crate) fn last(&self, lease: LeaseId, committed: Index) -> Option<Index> {
        self.0.lock().range((lease, 0)..=(lease, committed)).next_back().map(|(_, index)| *index)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest, RequestHeader};

    use super::*;

    fn revocation(id: i64, index: Index) -> Entry {
        let request = InternalRaftRequest {
            header: Some(RequestHeader { id: 1, username: "alice".into(), auth_revision: 2 }),
            lease_revoke: Some(LeaseRevokeRequest { id }),
            ..Default::default()
        };
        Entry { index, data: Some(request.encode_to_vec().into()), ..Entry::default() }
    }

    #[test]
    fn lease_revocation_counts_from_its_commit_and_is_forgotten_after_apply() {
        let revocations = Revocations::default();
        revocations.record(&[revocation(7, 3), revocation(-8, 4), revocation(7, 5)], 0);
        assert_eq!([2, 4, 5].map(|index| revocations.last(LeaseId(7), index)), [None, Some(3), Some(5)]);
        assert_eq!(revocations.last(LeaseId(-8), 5), Some(4));
        assert_eq!(revocations.last(LeaseId(9), 5), None);

        revocations.record(&[revocation(9, 6)], 4);
        assert_eq!([7, -8, 9].map(|id| revocations.last(LeaseId(id), 6)), [Some(5), None, Some(6)]);
    }
}
