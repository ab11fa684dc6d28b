//! What the trials do to a [`testkit::Cluster`] under load, and the data that it must keep.

pub mod faults;
pub mod kept_data;
pub mod lease_holder;
