//! Rejects writes whose changes would exceed the memory limit. The check must precede the raft log: a
//! committed entry that does not fit gets every member killed when it is applied, and again at each restart.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use auth::Principal;
use call_middleware::status;
use proto::etcdserverpb::TxnRequest;
use state_machine::read;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use tonic::Status;
use types::ErrorKind;

use super::call::{Kv, KvCall};
use super::write::Write;
use crate::responses::blocking;

/// A change is small if it needs at most `changes_bytes_max / SMALL_DIVISOR`. Small changes never wait and
/// need no free memory, so that keys can still be deleted on a member whose memory is full.
const SMALL_DIVISOR: u64 = 32;

/// Maximum time for which a large change waits for earlier large changes to finish.
const TURN_WAIT_MAX: Duration = Duration::from_secs(60);

/// Memory needed to delete a key, in addition to the key's bytes. [`read::changes_exceed`] assumes the same.
const DELETION_BYTES: u64 = 300;

/// Additional memory that a deleted key occupies until it is compacted.
const TOMBSTONE_BYTES: u64 = 100;

/// The total [`deletion_bytes`] of leased keys that may be admitted before free memory is measured again.
const UNMEASURED_BYTES_MAX: u64 = 256 << 10;

/// The state of the memory checks for writes, shared by all requests.
pub(crate) struct ChangeLimits {
    /// Serializes large changes: such a request holds the only permit from its memory check until its
    /// response.
    turn: Semaphore,
    leased_puts: LeasedPuts,
}

impl Default for ChangeLimits {
    fn default() -> Self {
        ChangeLimits { turn: Semaphore::new(1), leased_puts: LeasedPuts::default() }
    }
}

/// A guard for a request that has passed the memory check. Hold the guard until the request's changes are
/// applied.
#[derive(Default)]
pub(super) struct Admitted<'a> {
    _leased_keys: Option<InFlight<'a>>,
    _turn: Option<SemaphorePermit<'a>>,
}

impl<'a> KvCall<'a> {
    /// Rejects a request whose changes would exceed the memory limit, either now or when its leased keys
    /// expire.
    pub(super) async fn check_changes(
        self,
        request: &impl Write,
        identity: &Principal,
    ) -> Result<Admitted<'a>, Status> {
        let Kv { replica, .. } = self.kv;
        let Some(limit) = replica.memory_limit().0 else {
            return Ok(Admitted::default());
        };
        let leased_keys = request.leased_keys();
        if leased_keys.is_empty() && !request.may_change_much() {
            return Ok(Admitted::default());
        }

        // Skip the check if the user lacks permission. The request then fails with the usual permission
        // error, which reveals nothing about the keys.
        if replica.status.auth_enabled()
            && replica.leases().caller(&replica.status.auth(), identity).may_run(&request.to_txn()).is_err()
        {
            return Ok(Admitted::default());
        }

        let in_flight = self.kv.admit_leased_keys(&leased_keys, limit)?;
        let turn = if request.may_change_much() {
            // Boxed, so that this rarely needed future does not add to the size of every call's future.
            Box::pin(self.kv.admit_changes(request.to_txn(), limit)).await?
        } else {
            None
        };
        Ok(Admitted { _leased_keys: in_flight, _turn: turn })
    }
}

impl Kv {
    /// Rejects new leased keys unless there is enough free memory to delete all leased keys at once. A lease
    /// expiry can't be rejected, and a lagging or starting member applies many expiries without a pause.
    fn admit_leased_keys(&self, keys: &[&[u8]], limit: u64) -> Result<Option<InFlight<'_>>, Status> {
        if keys.is_empty() {
            return Ok(None);
        }

        let leases = self.replica.leases();
        let measure_room = || {
            if self.needs_compaction(limit) {
                return 0;
            }
            let (count, key_bytes) = leases.view().attached();
            let bytes_max = self.replica.memory_limit().changes_bytes_max();
            free_bytes(bytes_max, limit, used_bytes()).saturating_sub(deletion_bytes(count, key_bytes))
        };

        let bytes = deletion_bytes(keys.len(), keys.iter().map(|key| key.len()).sum());
        let in_flight = self.change_limits.leased_puts.admit(bytes, measure_room);
        // Keys that already have a lease are still allowed, because they add nothing to the cost of expiries.
        if in_flight.is_none() && keys.iter().any(|key| leases.view().lease_of(key).is_none()) {
            return Err(Status::resource_exhausted(
                "etcdserver: too many leased keys for the member's memory limit: their expiry would not fit; \
                 revoke leases and compact, or raise the limit",
            ));
        }
        Ok(in_flight)
    }

    fn needs_compaction(&self, limit: u64) -> bool {
        let live = self.replica.status.live_keys() as usize;
        needs_compaction(self.replica.mvcc.keys().saturating_sub(live), limit, used_bytes)
    }

    async fn admit_changes(
        &self,
        txn: TxnRequest,
        limit: u64,
    ) -> Result<Option<SemaphorePermit<'_>>, Status> {
        let bytes_max = self.replica.memory_limit().changes_bytes_max();
        if self.needs_compaction(limit) {
            return Err(too_many_changes());
        }
        if !self.changes_exceed(txn.clone(), bytes_max / SMALL_DIVISOR).await? {
            return Ok(None);
        }

        let Ok(Ok(turn)) = timeout(TURN_WAIT_MAX, self.change_limits.turn.acquire()).await else {
            return Err(status(ErrorKind::TooManyRequests));
        };
        // Let earlier changes finish before measuring. `turn` does not cover changes that another member
        // proposed, or whose caller has given up.
        self.replica.reads().barrier().await.map_err(status)?;
        self.replica.wait_for_large_changes().await;

        let room = free_bytes(bytes_max, limit, used_bytes()).min(bytes_max);
        if self.changes_exceed(txn, room).await? {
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
        "etcdserver: request changes too much for the member's memory limit: compact to free the memory of \
         deleted keys, delete or change fewer keys at once, or raise the limit",
    )
}

fn used_bytes() -> u64 {
    diagnostics::process::resident_bytes().unwrap_or(0)
}

/// Whether memory is short, and deleted keys take so much of it that a compaction has to precede further
/// deletions.
fn needs_compaction(deleted_keys: usize, limit: u64, used: impl FnOnce() -> u64) -> bool {
    deleted_keys as u64 * TOMBSTONE_BYTES > limit / 8 && used() > limit / 4 * 3
}

/// The memory that is left for changes while `used` bytes of `limit` are in use. Small changes always fit.
fn free_bytes(bytes_max: u64, limit: u64, used: u64) -> u64 {
    limit.saturating_sub(used).max(bytes_max / SMALL_DIVISOR)
}

/// The memory that deleting `count` keys at once takes, if their lengths add up to `key_bytes`.
fn deletion_bytes(count: usize, key_bytes: usize) -> u64 {
    count as u64 * DELETION_BYTES + 2 * key_bytes as u64
}

/// Tracks the [`deletion_bytes`] of puts with a lease that the last measurement of free memory did not
/// include.
#[derive(Default)]
struct LeasedPuts {
    /// Bytes of puts that are admitted but not yet applied.
    in_flight: AtomicU64,
    /// Bytes of puts since the last measurement that found enough free memory.
    unmeasured: AtomicU64,
}

/// A guard that counts leased keys in `LeasedPuts::in_flight` until it is dropped.
struct InFlight<'a> {
    puts: &'a LeasedPuts,
    bytes: u64,
}

impl LeasedPuts {
    /// Admits leased keys whose deletion needs `bytes`, or returns `None` if memory is short. `measure_room`
    /// returns the memory that would remain free while all applied leased keys are deleted.
    fn admit(&self, bytes: u64, measure_room: impl FnOnce() -> u64) -> Option<InFlight<'_>> {
        let all_in_flight = self.in_flight.fetch_add(bytes, Relaxed) + bytes;
        let admitted = InFlight { puts: self, bytes };
        if self.unmeasured.fetch_add(bytes, Relaxed) + bytes > UNMEASURED_BYTES_MAX {
            // In-flight keys count twice, because storing a leased key takes about as much memory as deleting
            // it.
            if 2 * all_in_flight > measure_room() {
                return None;
            }
            self.unmeasured.store(0, Relaxed);
        }
        Some(admitted)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.puts.in_flight.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_for_changes_follows_the_free_memory() {
        let rooms = [0, 900, 999, 2000].map(|used| free_bytes(320, 1000, used));
        assert_eq!(rooms, [1000, 100, 10, 10]);
    }

    #[test]
    fn deletions_need_a_compaction_only_if_it_frees_much_of_scarce_memory() {
        let needs = |(deleted_keys, used)| needs_compaction(deleted_keys, 8000, || used);
        assert_eq!([(11, 6001), (10, 7999), (11, 6000)].map(needs), [true, false, false]);
    }

    /// The sizes were measured with keys of 60 bytes.
    #[test]
    fn leased_keys_are_admitted_while_their_expiry_fits() {
        const LIMIT: u64 = 128 << 20;
        const EXPIRY_BYTES: u64 = 250;
        const ETCD_KEYS_MAX: usize = 133_000;
        let used = |keys: usize| (30 << 20) + 300 * keys as u64;
        for (keys_per_txn, callers) in [(1, 1), (128, 1), (1, 1000), (128, 5000)] {
            let (puts, mut keys) = (LeasedPuts::default(), 0);
            while used(keys) < LIMIT {
                let room = || {
                    free_bytes(LIMIT / 3, LIMIT, used(keys)).saturating_sub(deletion_bytes(keys, 60 * keys))
                };
                let in_flight: Vec<_> = (0..callers)
                    .filter_map(|_| puts.admit(deletion_bytes(keys_per_txn, 60 * keys_per_txn), room))
                    .collect();
                if in_flight.is_empty() {
                    break;
                }
                keys += in_flight.len() * keys_per_txn;
            }
            assert!(keys > ETCD_KEYS_MAX, "{keys} keys");
            assert!(used(keys) + EXPIRY_BYTES * (keys as u64) < LIMIT, "{keys} keys");
        }
    }

    #[test]
    fn leased_puts_are_measured_rarely_unless_memory_is_short() {
        let puts = LeasedPuts::default();
        assert!(puts.admit(UNMEASURED_BYTES_MAX, || unreachable!()).is_some());
        assert!(puts.admit(1, || 1).is_none());
        assert!(puts.admit(1, || 1).is_none());
        assert!(puts.admit(1, || 2).is_some());
        assert!(puts.admit(1, || unreachable!()).is_some());
    }
}
