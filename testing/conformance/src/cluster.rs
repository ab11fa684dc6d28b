//! Faults for a [`testkit::Cluster`] under load, and the data that the cluster must keep.

pub mod faults;
pub mod kept_data;
pub mod lease_holder;
