//! Diagnostics of a running process: profiles and metrics, and settings without their passwords.
//!
//! Servers and proxies have the pages of Go's profiler under `/debug/pprof/` ([`page`]), which
//! `go tool pprof` reads. Only the CPU profile ([`cpu`]) exists here. The others describe Go's runtime, and
//! their pages say so. Servers and proxies also export what the kernel counts about their process as metrics
//! ([`process`]). Passwords are removed from settings before these are shown ([`secrets`]). A server
//! reads its memory limit from its [`cgroup`].

// This crate reads files of the kernel, and a profile takes time.
#![allow(clippy::disallowed_methods)]

pub mod cgroup;
mod cpu;
mod pages;
pub mod process;
pub mod secrets;

pub use cpu::{ProfileError, cpu, set_profiler_directory};
pub use pages::page;
