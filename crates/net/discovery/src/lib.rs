//! Finds the members of a new cluster, for a member that starts without data.
//!
//! There are two sources. Both return the members in the format of `--initial-cluster`:
//!
//! * [`srv`]: the SRV records of a domain (`--discovery-srv`). The operator has listed the addresses of the
//!   members there. No member has to be running yet.
//! * [`service`]: a registry in any other etcd cluster (`--discovery-endpoints`). The operator stores the
//!   size of the new cluster in the registry, under a token. Each member registers there and waits for the
//!   others.
//!
//! Member and cluster IDs are computed only from the peer URLs and the token, so members that receive the
//! same URLs form the same cluster. A member that has data no longer uses discovery.
//!
//! Source: etcd's `client/pkg/srv` and `server/etcdserver/api/v3discovery`. Deliberately missing: the old v2
//! discovery service (`--discovery`), which etcd has removed too, and the SRV records of client ports, which
//! only clients use.

mod registry;
pub mod service;
pub mod srv;
