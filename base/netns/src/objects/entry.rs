use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::Mac;
use crate::rtnl::RtnlRequest;
use crate::{Family, from_octets};

/// Entry of a link in a forwarding or neighbour table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// The bridge's static entry for a MAC address behind the link.
    Station(Mac),
    /// A VXLAN device's own entry.
    Forward(Forward),
    /// A neighbour, with its MAC address if the entry is permanent.
    Neighbour(IpAddr, Option<Mac>),
}

/// Forwarding entry of a VXLAN device (`self` in `bridge fdb`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Forward {
    /// Destination MAC address; [`Mac::ZERO`] for the flood list, which receives frames without an entry.
    pub mac: Mac,
    /// Remote VTEP; `None` for an entry that refers to a nexthop group.
    pub vtep: Option<IpAddr>,
    /// UDP port, if not the device's.
    pub port: Option<u16>,
    /// VNI, if not the device's.
    pub vni: Option<u32>,
    /// Does not age.
    pub permanent: bool,
}

impl Forward {
    /// Returns a permanent entry.
    pub fn to(mac: Mac, vtep: IpAddr) -> Self {
        Self {
            mac,
            vtep: Some(vtep),
            permanent: true,
            ..Self::default()
        }
    }

    /// Returns the first entry for a MAC address.
    pub(crate) fn first_of(entries: &BTreeSet<Self>, mac: Mac) -> Option<&Self> {
        let lowest = Self {
            mac,
            ..Self::default()
        };
        entries.range(lowest..).next().filter(|it| it.mac == mac)
    }

    pub(crate) fn floods(&self) -> bool {
        self.mac == Mac::ZERO
    }

    /// Whether the kernel can change the entry in place.
    pub(crate) fn is_replaceable(&self) -> bool {
        !self.floods() && self.vtep.is_some() && (self.port, self.vni) == (None, None)
    }
}

impl fmt::Display for Forward {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "forwarding entry {}", self.mac)?;
        self.vtep.map_or(Ok(()), |vtep| write!(f, " to {vtep}"))
    }
}

impl Entry {
    /// Parses an entry; `None` for those that the kernel maintains itself.
    pub fn parse(message: &NeighbourMessage) -> Option<Self> {
        let state = message.header.state;
        let permanent = state == NeighbourState::Permanent;
        let (mut mac, mut address, mut port, mut vni) = (None, None, None, None);
        let (mut is_of_bridge, mut has_vlan) = (false, false);
        for attribute in &message.attributes {
            match attribute {
                NeighbourAttribute::LinkLayerAddress(bytes) => {
                    mac = bytes.as_slice().try_into().ok().map(Mac);
                }
                NeighbourAttribute::Destination(found) => address = to_ip(found),
                NeighbourAttribute::Port(number) => port = Some(*number),
                NeighbourAttribute::Vni(number) => vni = Some(*number),
                NeighbourAttribute::Vlan(_) => has_vlan = true,
                NeighbourAttribute::Controller(_) => is_of_bridge = true,
                _ => {}
            }
        }
        if message.header.family != AddressFamily::Bridge {
            // Multicast addresses need no resolution.
            let address = address.filter(|ip| state != NeighbourState::NoArp && !ip.is_multicast());
            return Some(Self::Neighbour(address?, mac.filter(|_| permanent)));
        }
        if is_of_bridge {
            // The bridge marks the addresses of its ports "permanent" and learned ones "reachable".
            return (state == NeighbourState::NoArp && !has_vlan).then_some(Self::Station(mac?));
        }
        let forward = Forward {
            mac: mac?,
            vtep: address,
            port,
            vni,
            permanent,
        };
        let is_own = message.header.flags.contains(NeighbourFlags::Own);
        is_own.then_some(Self::Forward(forward))
    }

    /// Builds the request that adds or replaces the entry on the link with this index.
    pub fn set(self, index: u32) -> RtnlRequest {
        let message = RouteNetlinkMessage::NewNeighbour(self.message(index));
        match self {
            Self::Forward(forward) if forward.floods() => RtnlRequest::append(message),
            _ => RtnlRequest::replace(message),
        }
    }

    /// Builds the request that removes the entry.
    pub(crate) fn remove(self, index: u32) -> RtnlRequest {
        let entry = match self {
            // Without a destination, the kernel removes all entries for the MAC address.
            Self::Forward(forward) if !forward.floods() => Self::without_destination(forward.mac),
            other => other,
        };
        RtnlRequest::delete(RouteNetlinkMessage::DelNeighbour(entry.message(index)))
    }

    /// Builds the query for the entry of the bridge with this index.
    pub(crate) fn get_station(bridge: u32, mac: Mac) -> RouteNetlinkMessage {
        let mut message = Self::Station(mac).message(0);
        let bridge = NeighbourAttribute::Controller(bridge);
        message.attributes.push(bridge);
        query(message)
    }

    pub(crate) fn get_forward(index: u32, mac: Mac) -> RouteNetlinkMessage {
        query(Self::without_destination(mac).message(index))
    }

    pub(crate) fn get_neighbour(index: u32, address: IpAddr) -> RouteNetlinkMessage {
        query(Self::Neighbour(address, None).message(index))
    }

    fn without_destination(mac: Mac) -> Self {
        Self::Forward(Forward {
            mac,
            ..Forward::default()
        })
    }

    fn message(self, index: u32) -> NeighbourMessage {
        let mut message = NeighbourMessage::default();
        let header = &mut message.header;
        header.ifindex = index;
        header.family = AddressFamily::Bridge;
        header.state = NeighbourState::Permanent;
        let (mac, destination) = match self {
            Self::Station(mac) => {
                // `NUD_PERMANENT` would make it an address of the bridge itself.
                (header.state, header.flags) = (NeighbourState::NoArp, NeighbourFlags::Controller);
                (Some(mac), None)
            }
            Self::Forward(forward) => {
                header.flags = NeighbourFlags::Own;
                let port = forward.port.map(NeighbourAttribute::Port);
                let vni = forward.vni.map(NeighbourAttribute::Vni);
                message.attributes.extend(port.into_iter().chain(vni));
                (Some(forward.mac), forward.vtep)
            }
            Self::Neighbour(address, mac) => {
                header.family = Family::of(address).into();
                (mac, Some(address))
            }
        };
        let mac = mac.map(|mac| NeighbourAttribute::LinkLayerAddress(mac.0.into()));
        let destination = destination.map(|ip| NeighbourAttribute::Destination(ip.into()));
        let attributes = mac.into_iter().chain(destination);
        message.attributes.extend(attributes);
        message
    }
}

/// The kernel rejects queries with a state.
fn query(mut message: NeighbourMessage) -> RouteNetlinkMessage {
    message.header.state = NeighbourState::None;
    RouteNetlinkMessage::GetNeighbour(message)
}

/// The address family of a forwarding entry does not apply to its destination; the length tells the IP version.
fn to_ip(address: &NeighbourAddress) -> Option<IpAddr> {
    match address {
        NeighbourAddress::Inet(address) => Some(IpAddr::V4(*address)),
        NeighbourAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        NeighbourAddress::Other(bytes) => from_octets(bytes),
        _ => None,
    }
}
