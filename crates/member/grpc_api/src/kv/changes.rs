//! Keeps changes within the memory limit. They have to be refused before they are in the log: an entry that does not
//! fit gets all members killed, and again at each start.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use auth::Principal;
use caller::status;
use parking_lot::Mutex;
use proto::etcdserverpb::TxnRequest;
use state_machine::read;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use tonic::Status;
use types::{ErrorKind, LeaseId};

use super::call::{Kv, KvCall};
use super::write::Write;
use crate::responses::blocking;

/// Changes up to this fraction of the largest are small. They never wait, and need no free memory, because deleting
/// is the cure for a full member.
const SMALL_DIVISOR: u64 = 32;

/// The longest wait of large changes for earlier ones.
const TURN_WAIT_MAX: Duration = Duration::from_secs(60);

/// Memory that the deletion of a key takes beside its bytes, as in [`read::changes_exceed`].
const DELETION_BYTES: u64 = 300;

/// Memory that a key takes in addition once it is deleted, until a compaction.
const TOMBSTONE_BYTES: u64 = 100;

/// A lease with fewer keys is measured at each put. Others are measured once in [`MEASURE_INTERVAL`].
const FEW_KEYS: usize = 32;
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// The state that the checks of all requests share.
pub struct ChangeLimits {
    /// One permit, which a request with large changes holds from its check to its response.
    turn: Semaphore,
    leases: Mutex<LeaseSizes>,
}

impl Default for ChangeLimits {
    fn default() -> Self {
        ChangeLimits {
            turn: Semaphore::new(1),
            leases: Mutex::default(),
        }
    }
}

impl<'a> KvCall<'a> {
    /// Refuses a request whose changes can't fit, now or when a lease ends. Large changes get a permit, which has to be
    /// held until they are applied.
    pub(super) async fn check_changes(
        self,
        request: &impl Write,
        identity: &Principal,
    ) -> Result<Option<SemaphorePermit<'a>>, Status> {
        let Kv { replica, access, .. } = self.kv;
        let Some(limit) = replica.config.memory_limit.0 else {
            return Ok(None);
        };
        let leased_keys = request.leased_keys();
        if leased_keys.is_empty() && !request.may_change_much() {
            return Ok(None);
        }
        // A request without permission gets its usual error, which reveals nothing about the keys.
        if replica.status.auth_enabled()
            && access
                .caller(&replica.status.auth(), identity)
                .may_run(&request.to_txn())
                .is_err()
        {
            return Ok(None);
        }
        self.kv.check_leases(&leased_keys)?;
        if !request.may_change_much() {
            return Ok(None);
        }
        // In a box, because few calls need this future.
        Box::pin(self.kv.admit_changes(request.to_txn(), limit)).await
    }
}

impl Kv {
    /// Refuses to attach more keys to a lease than one request may delete, because an expiry can't be refused.
    fn check_leases(&self, leased_keys: &[(LeaseId, &[u8])]) -> Result<(), Status> {
        let bytes_max = self.replica.config.memory_limit.changes_bytes_max();
        for &(lease, key) in leased_keys {
            let mut sizes = self.change_limits.leases.lock();
            let lessor = self.replica.lessor.lock();
            let key_lens = lessor.keys(lease).map(|attached| attached.len());
            if lessor.lease_of(key) != Some(lease)
                && !sizes.add(lease, key.len(), key_lens, bytes_max, Instant::now())
            {
                return Err(Status::resource_exhausted(
                    "etcdserver: lease has too many keys for the member's memory limit: they are all deleted at once \
                     when it ends; use another lease, or raise the limit",
                ));
            }
        }
        Ok(())
    }

    async fn admit_changes(
        &self,
        txn: TxnRequest,
        limit: u64,
    ) -> Result<Option<SemaphorePermit<'_>>, Status> {
        let bytes_max = self.replica.config.memory_limit.changes_bytes_max();
        let live = self.replica.metrics.debugging_mvcc_keys_total.get() as usize;
        if needs_compaction(self.replica.mvcc.keys().saturating_sub(live), limit, used_bytes) {
            return Err(too_many_changes());
        }
        if !self
            .changes_exceed(txn.clone(), bytes_max / SMALL_DIVISOR)
            .await?
        {
            return Ok(None);
        }
        let Ok(Ok(turn)) = timeout(TURN_WAIT_MAX, self.change_limits.turn.acquire()).await else {
            return Err(status(ErrorKind::TooManyRequests));
        };
        // Earlier changes may come from another member, or from a caller that has given up.
        self.replica.read_barrier().await.map_err(status)?;
        self.replica.wait_for_large_changes().await;
        if self
            .changes_exceed(txn, room(bytes_max, limit, used_bytes()))
            .await?
        {
            return Err(too_many_changes());
        }
        Ok(Some(turn))
    }

    async fn changes_exceed(&self, txn: TxnRequest, bytes_max: u64) -> Result<bool, Status> {
        let mvcc = self.replica.mvcc.clone();
        blocking(move || read::changes_exceed(&mvcc, &txn, bytes_max)).await
    }
}

fn too_many_changes() -> Status {
    Status::resource_exhausted(
        "etcdserver: request changes too much for the member's memory limit: compact to free the memory of deleted \
         keys, delete or change fewer keys at once, or raise the limit",
    )
}

fn used_bytes() -> u64 {
    diagnostics::process::resident_bytes().unwrap_or(0)
}

/// Whether memory is short, and deleted keys take so much of it that a compaction has to precede further deletions.
fn needs_compaction(deleted_keys: usize, limit: u64, used: impl FnOnce() -> u64) -> bool {
    deleted_keys as u64 * TOMBSTONE_BYTES > limit / 8 && used() > limit / 4 * 3
}

/// The bytes that changes may take while `used` bytes of `limit` are in use.
fn room(bytes_max: u64, limit: u64, used: u64) -> u64 {
    limit
        .saturating_sub(used)
        .clamp(bytes_max / SMALL_DIVISOR, bytes_max)
}

/// The memory that deleting the keys of a lease would take, for the leases with many keys that got one recently.
#[derive(Default)]
struct LeaseSizes {
    bytes: BTreeMap<LeaseId, u64>,
    cleared_at: Option<Instant>,
}

impl LeaseSizes {
    /// Counts one more key of a lease, unless that would exceed `bytes_max`. `key_lens` are those of its present keys.
    fn add(
        &mut self,
        lease: LeaseId,
        key_len: usize,
        key_lens: impl Iterator<Item = usize>,
        bytes_max: u64,
        now: Instant,
    ) -> bool {
        if self.cleared_at.is_none_or(|at| now >= at + MEASURE_INTERVAL) {
            self.bytes.clear();
            self.cleared_at = Some(now);
        }
        let cost = |len: usize| DELETION_BYTES + 2 * len as u64;
        let (is_kept, before) = match self.bytes.get(&lease) {
            Some(&bytes) => (true, bytes),
            None => {
                let (count, bytes) = key_lens.fold((0, 0), |(count, bytes): (usize, u64), len| {
                    (count + 1, bytes + cost(len))
                });
                (count >= FEW_KEYS, bytes)
            }
        };
        let after = before + cost(key_len);
        let fits = after <= bytes_max;
        if is_kept {
            self.bytes.insert(lease, if fits { after } else { before });
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    #[test]
    fn room_for_changes_follows_the_free_memory() {
        let rooms = [0, 900, 999, 2000].map(|used| room(320, 1000, used));
        assert_eq!(rooms, [320, 100, 10, 10]);
    }

    #[test]
    fn deletions_need_a_compaction_only_if_it_frees_much_of_scarce_memory() {
        let needs = |(deleted_keys, used)| needs_compaction(deleted_keys, 8000, || used);
        assert_eq!(
            [(11, 6001), (10, 7999), (11, 6000)].map(needs),
            [true, false, false]
        );
    }

    #[test]
    fn full_lease_takes_keys_again_after_deletions() {
        let (mut sizes, start) = (LeaseSizes::default(), Instant::now());
        // 100 keys of this length fit.
        let mut add = |lease, keys, now| sizes.add(LeaseId(lease), 50, repeat_n(50, keys), 40_000, now);
        assert!(add(1, 98, start));
        // Keys count before they are applied.
        assert!(add(1, 98, start));
        assert!(!add(1, 98, start));
        assert!(add(2, 0, start));
        assert!(!add(3, 100, start));
        assert!(add(1, 99, start + MEASURE_INTERVAL));
        assert_eq!(sizes.bytes.len(), 1);
    }
}
