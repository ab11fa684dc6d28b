//! Puts servers and clusters, Keelson's and etcd's, under load, and compares what they do. The trials are in
//! `tests/conformance`, except those of plain `cargo test`, which are in `testing/quick`.
//!
//! A *script* (`scripts/*.txt`) is a list of calls in the terms of etcd's API, one per line, followed by the
//! responses that etcd 3.7.5 gave:
//!
//! ```text
//! put a 1 lease=7
//! range a keys_only=true
//! ---
//! put: NotFound "etcdserver: requested lease not found"
//! range: revision=1 count=0 more=false
//! ```
//!
//! * The real etcd still has to respond as recorded. `UPDATE=1` records its responses again; review the diff.
//! * Our server has to respond in the same way. A response is compared with every field of every message, or
//!   with the gRPC code and its text. Only values that differ between runs are masked: IDs, raft terms and
//!   indexes, sizes and times (see [`script::responses`]).
//! * Where we differ on purpose, the step has a tag that names an entry of [`script::differences`], which
//!   says what to expect instead. An entry that makes no difference any more fails.
//!
//! Our server is compared with the recordings, so most trials need no other binary. Trials that run the real
//! etcd count as ignored, unless `cargo xtask compare` runs them: with the etcd 3.5, 3.6 or 3.7 in the
//! directory `KEELSON_REFERENCE`, or else with Debian's 3.5.30. A trial that this machine or that version
//! does not support counts as ignored as well, and gives the reason.
//!
//! ```text
//! cargo test --test quick scripts::range_              our server, and the scripts about ranges
//! cargo xtask reference                                fetches the real etcd, once
//! cargo conformance --include-ignored                  all other trials
//! UPDATE=1 cargo conformance --ignored "as recorded"   records the responses of etcd 3.7.5
//! KEELSON_ETCD=$PWD/target/reference/etcd cargo conformance    compares etcd with itself
//! ```

pub mod advice;
pub mod browser;
pub mod callers;
pub mod cluster;
pub mod crash;
pub mod grpc_client;
pub mod history;
pub mod load;
pub mod members;
pub mod mistakes;
pub mod script;
pub mod small_disk;
pub mod trial;
pub mod users;
