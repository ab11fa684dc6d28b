//! Tests of the transport between members, over real connections on loopback.

mod calls;
mod changes;
mod codec;
mod common;
mod etcd;
mod slow_links;
mod snapshots;
mod tls;
mod transport;
