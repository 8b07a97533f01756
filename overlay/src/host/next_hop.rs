//! Looks up single routes and neighbours in the calling thread's namespace. The kernel answers at once.

use std::net::IpAddr;

use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::neighbour::{
    NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{RouteAttribute, RouteMessage};
use weft_netns::Family;
use weft_netns::netlink::NetlinkError;
use weft_netns::rtnl::{Rtnl, RtnlRequest};

use super::read::next_hops;
use super::route_device;

/// Errors of a lookup without a route, or with one that discards packets.
pub(super) const UNROUTED: [i32; 4] = [
    libc::ENETUNREACH,
    libc::EHOSTUNREACH,
    libc::EACCES,
    libc::EINVAL,
];

/// Where the host sends the packets for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NextHop {
    /// Index of the link.
    pub link: u32,
    /// `None` if the address is on that link.
    pub router: Option<IpAddr>,
}

impl NextHop {
    /// Returns `None` if there is no route, or one that discards packets.
    ///
    /// # Errors
    /// If the kernel cannot be asked.
    pub fn to(address: IpAddr) -> Result<Option<Self>, NetlinkError> {
        let mut query = RouteMessage::default();
        query.header.address_family = Family::of(address).into();
        query
            .attributes
            .push(RouteAttribute::Destination(address.into()));
        let Some(RouteNetlinkMessage::NewRoute(route)) =
            open()?.get(RouteNetlinkMessage::GetRoute(query), &UNROUTED)?
        else {
            return Ok(None);
        };
        Ok(route_device(&route).map(|link| Self {
            link,
            router: next_hops(&route).first().map(|hop| hop.address),
        }))
    }

    /// Whether the neighbour table lacks the router's MAC address. The kernel then asks for it, as it would for a packet.
    ///
    /// # Errors
    /// If the kernel cannot be asked.
    pub fn is_unresolved(&self) -> Result<bool, NetlinkError> {
        let Some(router) = self.router else {
            return Ok(false);
        };
        let mut entry = NeighbourMessage::default();
        entry.header.family = Family::of(router).into();
        entry.header.ifindex = self.link;
        entry
            .attributes
            .push(NeighbourAttribute::Destination(router.into()));
        let mut rtnl = open()?;
        let found = rtnl.get(
            RouteNetlinkMessage::GetNeighbour(entry.clone()),
            &[libc::ENOENT],
        )?;
        let is_unresolved = match found {
            Some(RouteNetlinkMessage::NewNeighbour(found)) => Some(
                [NeighbourState::Incomplete, NeighbourState::Failed].contains(&found.header.state),
            ),
            _ => None,
        };
        if is_unresolved != Some(false) {
            entry.header.flags = NeighbourFlags::Use;
            rtnl.change(&RtnlRequest {
                flags: NLM_F_CREATE,
                ..RtnlRequest::change(RouteNetlinkMessage::NewNeighbour(entry))
            })?;
        }
        // A point-to-point link never has an entry with the router's address.
        Ok(is_unresolved.unwrap_or(false))
    }
}

pub(super) fn open() -> Result<Rtnl, NetlinkError> {
    Ok(Rtnl::here()?)
}
