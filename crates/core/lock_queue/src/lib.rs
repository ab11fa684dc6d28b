//! Locks and elections as a queue of keys, without I/O.
//!
//! A lock or an election is a key prefix. Each call that wants it creates a key there, which is named after
//! the call's lease. The call with the oldest key has the lock or is the leader, and the others wait until
//! all older keys are deleted. etcd's clients and members follow the same recipe, so all of them can share
//! one [`Queue`]. A [`Contender`] is the state of one call in the queue: it returns the next transaction and
//! receives the response. Members carry out its steps for calls to `v3lockpb.Lock` and
//! `v3electionpb.Election`, clients for sessions.
//!
//! # Calls that share a lease
//!
//! Calls with the same lease also share a key, and count as one acquisition. That is not rare: a caller whose
//! deadline has passed tries again while the first call is still being cleaned up. A call must therefore not
//! delete the key once another call may have been granted the lock with it. The last write of the key shows
//! whether that is possible:
//!
//! * A call that finds its key in the queue writes it again. So does a call that becomes first after another
//!   call has written the key.
//! * A call that gives up deletes the key only if it was the last to write it, and only if there were older
//!   keys at that time. As long as that write is the last one, no call has been granted the lock.
//!
//! A key that was the oldest from the beginning was granted to the call that created it. No call that gives
//! up deletes such a key. It needs no second write, so a repeated `Lock` has no effects.

mod contender;
mod queue;

pub use contender::{Contender, Grant, LockStep};
pub use queue::{Queue, is_created_at, proclaim, resign};
