//! A client for Keelson and etcd, and a server for your tests.
//!
//! ```
//! use keelson::{Client, Config};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let member = keelson::embed::Member::start()?;
//! let endpoint = "127.0.0.1:2379";
//! # let endpoint = member.endpoint();
//! let client = Client::connect(Config::new([endpoint])).await?;
//! let kv = client.kv();
//! kv.put("a", "1").await?;
//! assert_eq!(kv.get("a").await?.unwrap().value, "1");
//! # Ok(())
//! # }
//! ```
//!
//! The [`guide`] has complete examples.
//!
//! [`Kv`] has the common tasks with keys, including a [`LocalCopy`] of a prefix that stays up to date.
//!
//! [`Client`] has a method for each of etcd's calls, which takes and returns etcd's [`messages`]. It balances
//! calls over the members, repeats them where that is safe, and renews tokens. A [`Watcher`] resumes after a
//! lost connection, and a [`Session`] keeps a lease alive for locks and elections.
//!
//! The client runs on tokio. Its calls wait for a connection without a limit, unless you set
//! [`Config::call_timeout`].
//!
//! With the feature `embed`, the module of that name runs a real member in your process. Without the feature,
//! no part of the server is compiled.

#![warn(missing_docs)]

#[cfg(feature = "embed")]
pub mod embed;
#[cfg(doc)]
pub mod guide;

#[doc(no_inline)]
pub use bytes::Bytes;
pub use client::*;
#[doc(no_inline)]
pub use tonic::Code;

/// The requests and responses of etcd's API. Import them by name: with `*`, the module `keelson` in here
/// makes the crate's name ambiguous.
pub mod messages {
    pub use proto::authpb::{Permission, UserAddOptions, permission};
    pub use proto::etcdserverpb::*;
    /// The messages of the gRPC health service.
    pub use proto::grpc::health::v1 as health;
    /// The messages of the calls that only Keelson has.
    pub use proto::keelson::v1 as keelson;
    pub use proto::mvccpb::{Event, KeyValue, event};
    /// The messages of the election service.
    pub use proto::v3electionpb as election;
    /// The messages of the lock service.
    pub use proto::v3lockpb as lock;
}

/// The settings for [`Config::tls`].
///
/// ```
/// # let password = String::new();
/// use keelson::tls::{Identity, Settings, Trust};
///
/// let mut config = keelson::Config::new(["https://etcd1:2379"]);
/// config.call_timeout = Some(std::time::Duration::from_secs(30));
/// config.user = Some(keelson::User::Password { name: "shop".into(), password });
/// config.tls = Some(Settings {
///     trust: Trust::Authorities("ca.crt".into()),
///     identity: Some(Identity { cert: "shop.crt".into(), key: "shop.key".into() }),
///     ..Settings::default()
/// });
/// ```
pub mod tls {
    pub use ::tls::{Allowed, Identity, Protocols, Settings, Suite, SuiteError, Trust, Version};
}
