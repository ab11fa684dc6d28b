//! The network between the members of a cluster: plain loopback, relays on loopback, or network namespaces.

use crate::network::namespaces::Namespaces;
use crate::network::relays::{LinkState, MemberRelay, Relays};
use crate::ports::Ports;

pub mod namespaces;
pub mod relays;

#[derive(Debug)]
pub enum Network {
    /// All members listen on 127.0.0.1. Their connections can't be cut.
    Direct,
    /// All members listen on 127.0.0.1, each behind a relay.
    Relays(Relays),
    /// Each member has its own network namespace.
    Namespaces(Namespaces),
}

impl Network {
    /// A network of relays, if this machine supports them.
    pub fn relayed() -> Result<Self, String> {
        Relays::check_support()?;
        Ok(Self::Relays(Relays::default()))
    }

    /// Returns the ports for a new member, and the relay through which the others reach it.
    pub(crate) fn connect(&mut self, number: usize) -> Result<(Ports, Option<MemberRelay>), String> {
        match self {
            Self::Direct => Ok((Ports::free(), None)),
            Self::Relays(relays) => Ok((Ports::free(), Some(relays.for_member(number)))),
            Self::Namespaces(namespaces) => Ok((Ports::standard(namespaces.host(number)?), None)),
        }
    }

    /// Changes the direction from one member to another.
    pub fn set(&mut self, from: usize, to: usize, link: LinkState) -> Result<(), String> {
        match self {
            Self::Direct => {
                Err("to cut or delay connections, start the cluster in `Network::relayed()`".into())
            }
            Self::Relays(relays) => {
                relays.set(from, to, link);
                Ok(())
            }
            Self::Namespaces(namespaces) => namespaces.set(from, to, link),
        }
    }

    /// Disconnects a member from members and clients.
    pub fn unplug(&mut self, number: usize) -> Result<(), String> {
        match self {
            Self::Direct | Self::Relays(_) => Err("only a member in a namespace can be unplugged".into()),
            Self::Namespaces(namespaces) => namespaces.unplug(number),
        }
    }

    /// Removes all faults. Returns the members that were unplugged.
    pub fn heal(&mut self) -> Result<Vec<usize>, String> {
        match self {
            Self::Direct => Ok(Vec::new()),
            Self::Relays(relays) => {
                relays.heal();
                Ok(Vec::new())
            }
            Self::Namespaces(namespaces) => namespaces.heal(),
        }
    }
}
