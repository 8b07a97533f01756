//! Direction and port of a connection.

use std::fmt;

use weft_model::Protocol;
use weft_netns::nft::condition::{TCP, UDP};

/// The IP protocols ICMP and ICMPv6.
pub(crate) const ICMP: [u8; 2] = [1, 58];

/// The kind of connections that a list covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// From the peer to the selected endpoint.
    From,
    /// From the selected endpoint to the peer.
    To,
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::From => "from",
            Self::To => "to",
        })
    }
}

/// Protocol and port of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    /// IP protocol.
    pub protocol: u8,
    /// Has no meaning except for TCP and UDP.
    pub number: u16,
}

impl Port {
    /// Returns a port of TCP or UDP.
    pub fn new(protocol: Protocol, number: u16) -> Self {
        let protocol = match protocol {
            Protocol::Tcp => TCP,
            Protocol::Udp => UDP,
        };
        Self { protocol, number }
    }

    /// Returns the name or number of its protocol.
    pub fn protocol_name(self) -> String {
        match self.protocol {
            TCP => "tcp".to_owned(),
            UDP => "udp".to_owned(),
            other if ICMP.contains(&other) => "icmp".to_owned(),
            other => other.to_string(),
        }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol_name())
    }
}
