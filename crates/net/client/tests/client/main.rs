//! Tests of the client with servers that run as processes: Keelson, and the real etcd if requested.

mod calls;
mod causes;
mod common;
mod examples;
mod leasing;
mod namespace;
mod progress;
mod recipes;
mod retries;
mod streams;
mod tunnel;
