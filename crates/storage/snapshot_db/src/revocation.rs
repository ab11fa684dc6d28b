//! Revokes the short leases of a backup while it is restored.
//!
//! Such a lease is usually a lock or a sign of life, and has ended long before the restore. A restored
//! cluster would give it its full time again, and so show a former holder of the lock as the current one. The
//! leases are revoked in the restored data itself, so that no client can see them, whichever server starts
//! from it.

use std::collections::BTreeSet;

use bytes::BytesMut;
use mvcc::{Change, Digest, KvFields, Table};
use prost::Message;
use proto::leasepb::Lease;
use store::Tables;
use types::Revision;

/// A restore revokes the leases that were granted for at most this time. Longer leases usually expire data,
/// such as Kubernetes' events, which is still wanted.
pub const SHORT_TTL_SECS: i64 = 300;

fn short_leases(tables: &Tables) -> impl Iterator<Item = i64> {
    let rows = tables.get(&Table::Lease).into_iter().flatten();
    let leases = rows.filter_map(|(_, row)| Lease::decode(row.clone()).ok());
    leases.filter(|it| it.id != 0 && it.ttl <= SHORT_TTL_SECS).map(|it| it.id)
}

/// Returns a non-negative digest of what a restore has left in `tables`. It covers the short leases that
/// remain, because a lease without keys changes neither the revision nor the number of keys.
pub fn restore_digest(tables: &Tables) -> i64 {
    let of_lease = |id: i64| (Digest::of([id.cast_unsigned()]).finish() >> 1).cast_signed();
    short_leases(tables).fold(state_transfer::restored_digest(tables), |digest, id| digest ^ of_lease(id))
}

/// The leases to revoke, and the keys that are attached to them.
#[derive(Default)]
pub(crate) struct Revocation {
    leases: BTreeSet<i64>,
    keys: BTreeSet<Vec<u8>>,
}

impl Revocation {
    /// Selects the short leases. The caller must then [`note`](Self::note) all changes, in order.
    pub(crate) fn of_short_leases(tables: &Tables) -> Self {
        Revocation { leases: short_leases(tables).collect(), keys: BTreeSet::new() }
    }

    pub(crate) fn lease_count(&self) -> usize {
        self.leases.len()
    }

    /// Follows a change of a key. Only the last change counts, and a tombstone has no lease.
    pub(crate) fn note(&mut self, kv: &[u8]) {
        if self.leases.is_empty() {
            return;
        }
        let Ok(kv) = KvFields::parse(kv) else { return };
        if self.leases.contains(&kv.lease) {
            self.keys.insert(kv.key.to_vec());
        } else {
            self.keys.remove(kv.key);
        }
    }

    /// Removes the leases from `tables`. Returns the changes that delete their keys at `revision`.
    pub(crate) fn apply(self, tables: &mut Tables, revision: i64) -> Vec<Change> {
        if self.leases.is_empty() {
            return Vec::new();
        }
        let rows = tables.entry(Table::Lease).or_default();
        for id in &self.leases {
            rows.remove(&id.to_be_bytes()[..]);
        }

        let deletion = |(sub, key): (u32, &Vec<u8>)| {
            let mut kv = BytesMut::new();
            KvFields::tombstone(key).encode(&mut kv);
            Change { rev: Revision::new(revision, sub), tombstone: true, kv: kv.freeze(), offset: 0 }
        };
        (0..).zip(&self.keys).map(deletion).collect()
    }
}
