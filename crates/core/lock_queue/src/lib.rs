//! Locks and elections as a queue of keys, without I/O.
//!
//! A lock or an election is a key prefix. Each contending call creates a key under the prefix, named after
//! the call's lease. The call with the oldest key has the lock or is the leader, and the others wait until
//! all older keys are deleted. etcd's clients and members follow the same recipe, so all of them can share
//! one [`Queue`].
//!
//! A [`Contender`] is the state of one call in the queue: it returns the next transaction and receives the
//! response. Members carry out its steps for calls to `v3lockpb.Lock` and `v3electionpb.Election`, and
//! clients do so for their sessions.
//!
//! # Calls that share a lease
//!
//! Calls with the same lease also share a key, and count as one acquisition. That is not rare: a caller whose
//! deadline has passed tries again while the first call is still being cleaned up. A call must therefore not
//! delete the key once another call may hold the lock through that key. The last write of the key shows
//! whether that is possible:
//!
//! * A call that finds its key already in the queue writes the key again. So does a call that becomes first
//!   after another call has written the key.
//! * A call that gives up deletes the key only if this call made the last write, and only if there were older
//!   keys at that time. As long as that write is the last one, no call has been granted the lock.
//!
//! If a key was the oldest from the beginning, the call that created it was granted the lock at once. A call
//! that gives up never deletes such a key. The key therefore needs no second write, and a repeated `Lock`
//! changes nothing.

mod contender;
mod queue;

pub use contender::{Contender, Grant, LockStep};
pub use queue::{Queue, is_created_at, proclaim, resign};
