//! Tests of the state machine: replicas in memory apply log entries.

mod cluster;
mod common;
mod etcd_log;
mod go_entries;
mod kv;
mod locks;
mod members;
#[path = "../../../mvcc/tests/mvcc/memory_values.rs"]
mod memory_values;
mod model;
mod replicas;
mod requests;
mod users;
mod wrapped;

use mvcc::{Change, ReadError, SealedBatch, Values, Wait};
