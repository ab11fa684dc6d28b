//! Lets `cargo install etcd etcdctl etcdutl` compile each dependency once.
//!
//! Cargo builds these packages one after the other, and reuses a dependency only if its features are the
//! same. So all three depend on this crate, whose manifest turns on every feature that one of them needs. It
//! has no code, and adds none to the programs. The tests in `testing/features` check that the list is
//! complete.
