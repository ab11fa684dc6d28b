//! A guide to the client, with complete examples. The tests of this crate run them.
//!
//! # Reading and writing keys
//!
//! List all members in `endpoints`. Always set `call_timeout`, because without it **calls wait indefinitely**
//! for a connection.
//!
//! ```no_run
#![doc = include_str!("../tests/embedded/manual/connect.rs")]
//! ```
//!
//! A `Kv` also has `delete(key)`, `list(prefix)`, and `with_lease(id)`, which returns a `Kv` that attaches
//! its writes to the lease. `Client` has one method for each call in etcd's API, with the request types in
//! `keelson::messages`. In `Config`, `namespace` puts a prefix before all keys, and `auto_sync_interval`
//! follows changes of the membership.
//!
//! # TLS
//!
//! Omit `user` or `identity` if your cluster does not require it. A wrong TLS setting is reported only when a
//! call times out.
//!
//! ```no_run
#![doc = include_str!("../tests/embedded/manual/tls.rs")]
//! ```
//!
//! # Caching a prefix in a local copy
//!
//! `local_copy` reads all keys under a prefix, and keeps them up to date in the background. The copy's `get`
//! and `list` read from memory, so they may not include your latest write yet. `changes` waits until some
//! keys have changed:
//!
//! ```no_run
#![doc = include_str!("../tests/embedded/manual/local_copy.rs")]
//! ```
//!
//! While the cluster is unreachable, the copy keeps its last state. `out_of_touch()` tells you since when and
//! why, but cannot detect a lost quorum behind etcd's `grpc-proxy`. The copy can miss a restore that does not
//! bump the revision.
//!
//! # Watch
//!
//! To see every change, use a `Watcher`. For all of etcd's watch options, create it with `client.watch`.
//!
//! ```no_run
#![doc = include_str!("../tests/embedded/manual/watch.rs")]
//! ```
//!
//! The client buffers up to 64 MiB of unread events. It fetches further events when you have caught up, which
//! fails if they have been compacted by then.
//!
//! # Transactions
//!
//! `create` and `update` perform a compare-and-swap on one key. The outer `Result` tells you whether the call
//! succeeded. The inner one has a `Conflict` if the key was not in the expected state.
//!
//! ```no_run
#![doc = include_str!("../tests/embedded/manual/compare_and_swap.rs")]
//! ```
//!
//! To change several keys atomically, use the module `keelson::txn`. It also compares `create_revision`,
//! `version`, `value` and `lease`.
//!
//! ```no_run
#![doc = include_str!("../tests/embedded/manual/transaction.rs")]
//! ```
//!
//! `stm` runs a closure again if any key that it read has changed. Inside `tokio::spawn`, the closure must be
//! `async move` and own its captured values. Otherwise the compiler reports that the implementation of `Send`
//! is not general enough.
//!
//! ```no_run
#![doc = include_str!("../tests/embedded/manual/stm.rs")]
//! ```
//!
//! # Locks and elections
//!
//! A `Session` keeps a lease alive, here with a TTL of 10 seconds, and `session.lease()` returns its ID.
//! `work` must not block its thread, because the same thread may have to renew the lease.
//!
//! ```no_run
#![doc = include_str!("../tests/embedded/manual/lock.rs")]
//! ```
//!
//! A process can lose a lock before it notices, so fence its writes with the token or with `lock.is_owner()`.
//! **A lock is held by the session, not by a task**, so tasks that must exclude each other need separate
//! sessions. **Do not share a lease between clients** through `Session::of_lease`, because either client can
//! then release the other's lock or leadership.
//!
//! The session releases a lock when its last `Lock` guard is dropped. Dropping an `Office` does not end the
//! leadership, so a leader must call `resign`:
//!
//! ```no_run
#![doc = include_str!("../tests/embedded/manual/election.rs")]
//! ```
//!
//! # Failover
//!
//! If the client knows all endpoints, or connects through the gateway, it switches away from a member that
//! does not respond or has no leader.
//!
//! * **If the member stops or crashes**, watches fail over immediately, and sessions after half a second.
//! * **If the member hangs or is unreachable**, sessions fail over when a renewal has had no response for a
//!   sixth of the TTL, or for one second if that is longer. Watches need up to 30 seconds for each
//!   unresponsive connection that they try. That is the sum of `keep_alive_interval` and
//!   `keep_alive_timeout`.
//! * **If the member is cut off from the others**, sessions fail over as if it hung. A plain `Watcher` gets
//!   no events, or ends if its client was created with `requiring_leader()`. Local copies, locks, elections
//!   and `watch_with_quorum` fail over.
//!
//! `keep_alive_interval` is 10 seconds by default. Keep it at least as long as the server's
//! `--grpc-keepalive-min-time`. Otherwise the server closes idle connections, and calls that are waiting on
//! them fail with `Lost`.
//!
//! # Errors
//!
//! * `Server`: The cluster returned an error. Match on `kind()`, or look up the message with `etcdctl docs`.
//! * `Unreachable`, `Deadline(Some(_))`: The put, deletion or transaction was never sent, and `is_unsent()`
//!   is true. Retry the call.
//! * `Lost`, `Deadline(None)`: No response arrived. If the call was a write, it may have taken effect.
//! * `Compacted`: The watcher's next events are gone. `kind()` returns `ErrorKind::Compacted`. Read the keys
//!   again, and watch from the new revision.
//! * `LeaseGone`, `LeaseSilent`, `SessionExpired`: The lease may have expired. Stop the work that depends on
//!   the lease, and start a new session.
//! * `Closed`: The client's tokio runtime has shut down. Create a client in each runtime, for example in each
//!   `#[tokio::test]`.
//!
//! `is_transient()` is true if the cause of an error usually passes. Before you retry a write, check
//! `may_have_taken_effect()`.
