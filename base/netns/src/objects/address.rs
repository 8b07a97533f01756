use std::net::IpAddr;

use ipnet::IpNet;
use libc::EADDRNOTAVAIL;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressFlags, AddressMessage, AddressScope,
};

use crate::Family;
use crate::netlink::NetlinkError;
use crate::rtnl::{Rtnl, RtnlRequest};

/// Marks weft's floating IPs: "wf" in ASCII. Such an address has no route, so its metric has no effect. Labels exist
/// only for IPv4, and `IFA_PROTO` only since Linux 5.18.
const FLOATING_METRIC: u32 = 0x7766;

impl Rtnl {
    /// Returns the addresses of all interfaces with their prefix lengths, each with the interface's index.
    ///
    /// # Errors
    /// [`NetlinkError`].
    pub fn interface_addresses(&mut self) -> Result<Vec<(u32, IpNet)>, NetlinkError> {
        let messages = self.addresses()?;
        let addresses = messages.iter();
        let addresses = addresses.filter_map(|m| Some((m.header.index, interface_address(m)?)));
        Ok(addresses.collect())
    }
}

impl RtnlRequest {
    /// Adds an address to an interface, unless it has it.
    pub fn add_address(index: u32, address: IpNet) -> Self {
        Self::ensure(RouteNetlinkMessage::NewAddress(addition(index, address)))
    }

    /// Adds a floating IP, which the kernel never prefers as a source: it has no subnet, and in IPv6 it is deprecated.
    pub fn add_floating(index: u32, address: IpAddr) -> Self {
        let mut message = message(index, address.into());
        let mut flags = AddressFlags::NoPrefixRoute;
        if address.is_ipv6() {
            let mut lifetimes = AddressCacheInfo::default();
            lifetimes.ifa_valid = u32::MAX;
            message
                .attributes
                .push(AddressAttribute::CacheInfo(lifetimes));
            flags |= AddressFlags::NoDad;
        }
        message.attributes.extend([
            AddressAttribute::Flags(flags),
            AddressAttribute::RoutePriority(FLOATING_METRIC),
        ]);
        Self::ensure(RouteNetlinkMessage::NewAddress(message))
    }

    /// Removes an address from an interface, if it has it.
    pub fn remove_address(index: u32, address: IpNet) -> Self {
        let message = RouteNetlinkMessage::DelAddress(message(index, address));
        Self::delete(message).tolerating(&[EADDRNOTAVAIL])
    }
}

fn message(index: u32, address: IpNet) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.index = index;
    message.header.prefix_len = address.prefix_len();
    message.header.family = Family::of(address.addr()).into();
    message.attributes = vec![
        AddressAttribute::Local(address.addr()),
        AddressAttribute::Address(address.addr()),
    ];
    message
}

fn addition(index: u32, address: IpNet) -> AddressMessage {
    const POINT_TO_POINT: u8 = 31;
    let mut message = message(index, address);
    // The kernel never selects an address of this scope as a source.
    if address.addr().is_loopback() {
        message.header.scope = AddressScope::Host;
    }
    message.attributes.extend(match address {
        IpNet::V4(net) if net.prefix_len() < POINT_TO_POINT => {
            Some(AddressAttribute::Broadcast(net.broadcast()))
        }
        IpNet::V4(_) => None,
        // The cluster assigns each address to one endpoint; duplicate address detection would only
        // delay its use by a second.
        IpNet::V6(_) => Some(AddressAttribute::Flags(AddressFlags::NoDad)),
    });
    message
}

/// Returns an interface's address with its prefix length.
pub fn interface_address(message: &AddressMessage) -> Option<IpNet> {
    let mut found = None;
    for attribute in &message.attributes {
        match attribute {
            // On a point-to-point link, the other attribute is the peer's address.
            AddressAttribute::Local(address) => found = Some(*address),
            AddressAttribute::Address(address) => found = found.or(Some(*address)),
            _ => {}
        }
    }
    IpNet::new(found?, message.header.prefix_len).ok()
}

/// Whether [`RtnlRequest::add_floating`] has added an address.
pub fn is_floating(message: &AddressMessage) -> bool {
    let mark = AddressAttribute::RoutePriority(FLOATING_METRIC);
    message.attributes.contains(&mark)
}

/// Whether this is an IPv6 link-local address, which the kernel usually generates itself.
pub fn is_link_local(address: &IpNet) -> bool {
    matches!(address, IpNet::V6(net) if net.addr().is_unicast_link_local())
}
