//! The sets that count packets, and the keys of their elements.

use std::net::{IpAddr, SocketAddr};

use weft_model::Protocol;
use weft_netns::nft::condition::{TCP, UDP};
use weft_netns::{Family, from_octets};
use weft_overlay::fast::MeteredFlow;

/// A set with counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tally {
    /// Attempts to connect, and their answers.
    Opened,
    Accepted,
    Refused,
    /// Requests for a MAC address. Their key has no protocol and no port.
    Sought,
    Sent,
    Returned,
    /// Answers to pings, also without protocol and port.
    Pinged,
}

impl Tally {
    /// In the order of reading, so that an answer that arrives meanwhile is not missed.
    pub(super) const ALL: [Self; 7] = [
        Self::Opened,
        Self::Accepted,
        Self::Refused,
        Self::Sought,
        Self::Sent,
        Self::Returned,
        Self::Pinged,
    ];

    /// Whether it counts bytes instead of packets.
    pub(super) fn is_bytes(self) -> bool {
        matches!(self, Self::Sent | Self::Returned)
    }

    pub(super) fn is_reply(self) -> bool {
        matches!(
            self,
            Self::Accepted | Self::Refused | Self::Returned | Self::Pinged
        )
    }

    pub(super) fn set(self, family: Family) -> String {
        format!("{self:?}-{family}").to_lowercase()
    }
}

/// An element's key. Clients of published ports have the unspecified address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FlowKey {
    pub(super) client: IpAddr,
    pub(super) server: IpAddr,
    pub(super) protocol: Protocol,
    pub(super) port: u16,
}

impl FlowKey {
    /// Returns the container's address in a key of the host.
    pub(super) fn gateway(self) -> IpAddr {
        if self.client.is_unspecified() {
            self.server
        } else {
            self.client
        }
    }

    /// Returns the fast path's counterpart of an element; `None` unless it counts bytes.
    pub(super) fn metered(self, tally: Tally) -> Option<MeteredFlow> {
        tally.is_bytes().then(|| MeteredFlow {
            client: self.client,
            server: SocketAddr::new(self.server, self.port),
            protocol: match self.protocol {
                Protocol::Tcp => TCP,
                Protocol::Udp => UDP,
            },
            is_reply: tally.is_reply(),
        })
    }

    pub(super) fn decode(key: &[u8]) -> Option<Self> {
        let (addresses, &[protocol, _, _, _, high, low, _, _]) = key.split_last_chunk()?;
        let (client, server) = addresses.split_at(addresses.len() / 2);
        Some(Self {
            client: from_octets(client)?,
            server: from_octets(server)?,
            protocol: if protocol == UDP {
                Protocol::Udp
            } else {
                Protocol::Tcp
            },
            port: u16::from_be_bytes([high, low]),
        })
    }
}
