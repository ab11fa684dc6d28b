//! The ports of a member: binds the sockets that the flags configure, and routes each request to its handler.
//!
//! Sockets are bound early ([`Listeners::bind`]), so that a port in use is noticed before any data is
//! changed. Metrics and health are served from then on. Clients are served once the member can handle their
//! requests. Crate [`connections`] accepts and limits the connections, and passes their requests to a
//! [`Router`].

mod clean_path;
mod error;
mod listeners;
mod open_files;
mod peer_endpoints;
mod router;
mod secure;
mod serve;
#[cfg(test)]
mod tests;

pub(crate) use error::ListenError;
pub(crate) use listeners::{Listeners, check};
pub(crate) use peer_endpoints::PeerEndpoints;
pub(crate) use router::{PeerRoutes, Router};
pub(crate) use secure::make_auto_tls_certificates;
pub(crate) use serve::{Ports, limits};
