//! Client and server stubs of etcd's services, generated over the messages of crate `proto`.

#![allow(missing_docs, clippy::all, rustdoc::all)]

mod unary;

pub use unary::{Precheck, decode_request};

/// The result of a gRPC handler.
pub type Reply<T> = Result<tonic::Response<T>, tonic::Status>;

include!("generated/all/services.rs");

/// Server stubs of KV and Watch for responses that are mostly encoded already.
///
/// These services mainly send `KeyValue`s exactly as they are stored. Their response types here are those of
/// `proto::raw`, and [`watch::Frame`] for Watch, so that stored data is not decoded only to be encoded again.
/// Clients see no difference. The stubs come from the same generator and the same services:
///
/// ```text
/// grpc::encoded::etcdserverpb::kv_server::{Kv, KvServer}
/// grpc::encoded::etcdserverpb::watch_server::{Watch, WatchServer}
/// ```
pub mod encoded {
    include!("generated/encoded/services.rs");
}
