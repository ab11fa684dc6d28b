//! Diagnostics of a running process: profiles and metrics, and settings without their passwords.
//!
//! Servers and proxies serve the pages of Go's profiler under `/debug/pprof/` ([`page`]), which
//! `go tool pprof` reads. Only the CPU profile ([`cpu`]) is implemented. The other profiles describe Go's
//! runtime, and their pages say so. Servers and proxies also export the kernel's statistics about their
//! process as metrics ([`process`]). Passwords are removed from settings before they are shown ([`secrets`]).
//! A server reads its memory limit from its [`cgroup`].

pub mod cgroup;
mod cpu;
mod pages;
pub mod process;
pub mod secrets;

pub use cpu::{ProfileError, cpu, set_profiler_directory};
pub use pages::page;
