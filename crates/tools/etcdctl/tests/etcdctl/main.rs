//! Runs the binary `etcdctl` at a terminal and with servers.

mod connection;
mod doctor;
mod prompt;
mod servers;
mod snapshot;
mod terminal;
mod top;
