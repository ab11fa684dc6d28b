//! The server around a [`replica`]: it serves clients over gRPC, HTTP and JSON.
//!
//! [`run`](fn@run) starts everything, and stops it again. A request from a client takes this way:
//!
//! 1. [`listen`] accepts the connection, limits what it may use, and selects a protocol by the request's
//!    header.
//! 2. [`http`] serves plain HTTP, such as `/health` and `/metrics`. [`json`] turns JSON requests into gRPC
//!    calls.
//! 3. `rpc_metrics` counts gRPC calls, and [`traces`] records them for a collector.
//! 4. [`rpc`] has the handler of each gRPC service. It identifies the user with `access`, reserves memory for
//!    the response in [`admission`], and reads or proposes through [`node`], its handle for the
//!    replica.
//!
//! | to change | look in |
//! |---|---|
//! | the HTTP paths, and who may see what on which port | [`http::ROUTES`], [`http::decide`] |
//! | the HTTP endpoints of the peer port | [`http::PeerEndpoints`] |
//! | authentication: tokens, certificates, passwords, the limit for failed logins | `access` |
//! | which requests wait under load, and for what | [`admission`] |
//! | TLS, connection limits and timeouts | [`listen`] |
//! | what operators see of the load | [`insight`] |
//! | the user `root` of a new cluster | `first_user` |
//! | the audit log | `audit` |
//! | the console in the browser | `console` |
//! | the times of revisions, and the archive | [`times`], [`archiver`] |
//! | the files that the process may open | `confine` |
//!
//! Raft, the log, watches and background work are in crate [`replica`], the first start and requests to other members in crate
//! [`cluster`], the flags in crate `settings`.

// This crate does I/O, so it needs threads, clocks and sockets.
#![allow(clippy::disallowed_methods)]

mod access;
pub mod admission;
pub mod archiver;
mod audit;
mod confine;
mod console;
mod first_user;
pub mod http;
pub mod insight;
pub mod json;
pub mod listen;
pub mod node;
pub mod rpc;
mod rpc_metrics;
mod run;
pub mod times;
pub mod traces;

pub use cluster::bootstrap;
pub use confine::{PROBE_COMMAND, probe_landlock};
pub use run::{RunError, check, run};

/// The allocator of each program with a server.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
