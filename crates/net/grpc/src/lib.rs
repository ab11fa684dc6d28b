//! Client and server stubs of etcd's services, generated over the messages of crate `proto`.

#![allow(missing_docs, clippy::all, rustdoc::all)]

mod unary;

pub use unary::{Precheck, decode_request};

pub type Reply<T> = Result<tonic::Response<T>, tonic::Status>;

include!("generated/all/services.rs");

/// Server stubs of KV and Watch for responses that are mostly encoded already.
///
/// KV and Watch mainly send `KeyValue`s exactly as they are stored. These stubs therefore use the response
/// types of `proto::raw`, and [`watch::Frame`] for Watch, so that stored data is not decoded only to be
/// encoded again. Clients see no difference. The stubs are generated from the same service definitions as the
/// ordinary ones:
///
/// ```text
/// grpc::encoded::etcdserverpb::kv_server::{Kv, KvServer}
/// grpc::encoded::etcdserverpb::watch_server::{Watch, WatchServer}
/// ```
pub mod encoded {
    include!("generated/encoded/services.rs");
}
