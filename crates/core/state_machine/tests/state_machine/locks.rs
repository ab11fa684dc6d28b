//! Locks on the state machine itself. A seed determines a random order of events: calls share leases, give
//! up, and lose responses and leases, while the history is compacted.

use bytes::Bytes;
use lock_queue::{Contender, LockStep, Queue, resign};
use mvcc::{KvRef, RangeOptions, Wait};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use types::{ErrorKind, KeyRange};

use crate::common::Replica;

const SEEDS: u64 = 2_000;
const EVENTS: usize = 400;
const LEASES: i64 = 4;
/// Maximum number of concurrent calls.
const CALLS: usize = 6;

struct Call {
    lease: i64,
    contender: Contender,
}

/// A caller that was granted the lock and has not released it.
struct Holder {
    lease: i64,
    created: i64,
}

struct World {
    rng: StdRng,
    replica: Replica,
    calls: Vec<Call>,
    holders: Vec<Holder>,
    grants: usize,
}

fn queue() -> Queue {
    Queue::of(b"lock")
}

impl World {
    fn new(seed: u64) -> Self {
        let mut replica = Replica::new();
        for lease in 1..=LEASES {
            replica.grant(lease, 60).unwrap();
        }
        World { rng: StdRng::seed_from_u64(seed), replica, calls: Vec::new(), holders: Vec::new(), grants: 0 }
    }

    /// Makes one random event happen.
    fn random_event(&mut self) {
        let call = (0..self.calls.len()).choose(&mut self.rng);
        let holder = (0..self.holders.len()).choose(&mut self.rng);
        match (self.rng.random_range(0..100), call, holder) {
            (0..10, ..) if self.calls.len() < CALLS => {
                let lease = self.rng.random_range(1..=LEASES);
                let contender = Contender::new(queue(), lease, Default::default());
                self.calls.push(Call { lease, contender });
            }
            (10..16, Some(call), _) => self.calls[call].contender.give_up(),
            (16..18, Some(call), _) => self.lose_response(call),
            (18..21, ..) => self.end_lease(),
            (21..27, ..) => drop(self.replica.compact(self.replica.head.revision())),
            (27..40, _, Some(holder)) => self.unlock(holder),
            (40.., Some(call), _) => self.run_step(call),
            _ => {}
        }
    }

    /// Performs one step of a call.
    fn run_step(&mut self, at: usize) {
        match self.calls[at].contender.step() {
            LockStep::Txn(txn) => match self.replica.txn(*txn) {
                Ok(response) => {
                    self.calls[at].contender.responded(response);
                    self.grant(at);
                }
                Err(ErrorKind::Compacted) => self.calls[at].contender.compacted(),
                Err(ErrorKind::LeaseNotFound) => drop(self.calls.remove(at)),
                Err(error) => panic!("{error:?}"),
            },
            LockStep::Wait { .. } if self.rng.random_bool(0.1) => self.calls[at].contender.compacted(),
            LockStep::Wait { keys, from } => {
                let was_deleted = |key| self.created(key).is_none_or(|created| created >= from);
                if keys.into_iter().any(was_deleted) {
                    self.calls[at].contender.woken();
                }
            }
            LockStep::Granted(_) => unreachable!("`grant` handles it at once"),
            LockStep::Lost | LockStep::GaveUp => drop(self.calls.remove(at)),
        }
    }

    /// Grants a caller the lock, unless it has just gone away.
    fn grant(&mut self, at: usize) {
        let LockStep::Granted(grant) = self.calls[at].contender.step() else {
            return;
        };
        if self.rng.random_bool(0.2) {
            return self.calls[at].contender.give_up();
        }
        let lease = self.calls.remove(at).lease;
        if let Some(other) = self.holders.iter().find(|holder| holder.lease != lease) {
            panic!("{} has the lock, and {lease} gets it", other.lease);
        }
        self.holders.push(Holder { lease, created: grant.created });
        self.grants += 1;
    }

    /// A request arrives, but its response is lost, so that its caller can only give up.
    fn lose_response(&mut self, at: usize) {
        if let LockStep::Txn(txn) = self.calls[at].contender.step() {
            // Whether it succeeds is not known.
            let _ = self.replica.txn(*txn);
            self.calls[at].contender.give_up();
        }
    }

    fn unlock(&mut self, at: usize) {
        let Holder { lease, created } = self.holders[at];
        // Callers that share a lease share the lock.
        self.holders.retain(|holder| holder.lease != lease);
        self.replica.txn(resign(queue().key(lease), created)).unwrap();
    }

    fn end_lease(&mut self) {
        let lease = self.rng.random_range(1..=LEASES);
        self.holders.retain(|holder| holder.lease != lease);
        self.replica.revoke(lease).unwrap();
        self.replica.grant(lease, 60).unwrap();
    }

    fn created(&self, key: Bytes) -> Option<i64> {
        let get = RangeOptions::new(KeyRange::One(key));
        let found = self.replica.mvcc.view().range(&get, Wait::Yes).unwrap();
        found.kvs.first().map(|kv| KvRef::parse(kv).unwrap().fields.create_rev)
    }

    /// Checks that all callers that were granted the lock still hold it.
    fn check(&self) {
        for holder in &self.holders {
            let created = self.created(queue().key(holder.lease));
            assert_eq!(created, Some(holder.created), "{} has lost its lock", holder.lease);
        }
    }
}

#[test]
fn lock_never_has_two_holders() {
    let mut grants = 0;
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        for _ in 0..EVENTS {
            world.random_event();
            world.check();
        }
        grants += world.grants;
    }
    assert!(grants > SEEDS as usize * 10, "only {grants} locks were granted");
}
