//! The gRPC services of the client port. A handler checks the request, converts it, passes it to the replica,
//! and converts the result.
//!
//! Each service has a file, and a struct with the parts of the member that it uses. [`Services`] routes calls
//! to them.

mod archive_calls;
mod auth;
mod cluster;
mod direct;
mod election;
mod encode;
mod health;
mod job_progress;
mod kv;
mod lease;
mod lock;
mod lock_steps;
mod maintenance;
mod repair;
mod require_leader;
mod responses;
mod services;
mod watch;

pub use services::{HandlerParts, Services};
