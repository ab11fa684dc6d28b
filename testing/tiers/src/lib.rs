//! Marks the test programs of product crates that plain `cargo test` leaves out, because they take long or
//! need other programs.
//!
//! Such a program has `required-features = ["tiers/long"]`. Package `xtask`, which is no default member,
//! enables that feature, so `cargo test --workspace` runs them all. A feature of the product crate itself
//! would compile that crate again, and all that depend on it.
