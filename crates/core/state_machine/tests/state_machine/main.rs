//! Tests of the state machine: replicas in memory apply log entries.

mod cluster;
mod common;
mod etcd_log;
mod go_entries;
mod kv;
mod locks;
mod members;
mod model;
mod replicas;
mod requests;
mod users;
mod wrapped;
