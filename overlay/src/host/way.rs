//! Looks up how the host would send tunnel packets to other hosts. The kernel answers at once.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::LinkFlags;
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteType};
use nix::net::if_::if_indextoname;
use weft_netns::Family;
use weft_netns::netlink::NetlinkError;
use weft_netns::rtnl::Rtnl;

use super::next_hop::{UNROUTED, open};
use super::read::{devices, next_hops};

/// The route from this host's tunnel address to another host's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Way {
    /// Its interfaces: several for a multipath route, none without a route. Each has its addresses of the tunnel's IP
    /// version, except link-local ones.
    pub links: BTreeMap<String, Vec<IpAddr>>,
    /// Whether it has a router.
    pub has_router: bool,
    /// The interface with the tunnel address, if the other host is its neighbour.
    pub segment: Option<String>,
    /// Whether that interface has no ARP, as those of VPNs. Its neighbours may then be behind a hub that routes.
    pub is_vpn: bool,
}

/// Reads the routes from one tunnel address, in the calling thread's network namespace.
#[derive(Debug)]
pub struct Ways {
    rtnl: Rtnl,
    local: IpAddr,
    /// By the index of their interface.
    addresses: Vec<(u32, IpNet)>,
}

impl Ways {
    /// Reads the host's addresses.
    ///
    /// # Errors
    /// If the kernel cannot be asked.
    pub fn open(local: IpAddr) -> Result<Self, NetlinkError> {
        let mut rtnl = open()?;
        let mut addresses = rtnl.interface_addresses()?;
        addresses.retain(|(_, net)| match net.addr() {
            IpAddr::V4(_) => local.is_ipv4(),
            IpAddr::V6(ip) => local.is_ipv6() && (!ip.is_unicast_link_local() || local == ip),
        });
        Ok(Self {
            rtnl,
            local,
            addresses,
        })
    }

    /// Whether the host has an address that `matches` accepts, of the tunnel's IP version.
    pub fn has_address(&self, matches: impl Fn(IpAddr) -> bool) -> bool {
        self.addresses.iter().any(|(_, net)| matches(net.addr()))
    }

    /// Returns the way to a host. It is empty while this host lacks its tunnel address.
    ///
    /// # Errors
    /// If the kernel cannot be asked.
    pub fn to(&mut self, peer: IpAddr) -> Result<Way, NetlinkError> {
        let mut addresses = self.addresses.iter().copied();
        let Some((home, subnet)) = addresses.find(|(_, net)| net.addr() == self.local) else {
            return Ok(Way::default());
        };
        let route = self.route(peer)?.unwrap_or_default();
        let indices = devices(&route);
        let has_router = !next_hops(&route).is_empty();
        // A VPN may give each host a single address, and add routes. A default route says nothing about the other end.
        let is_direct = !has_router && route.header.destination_prefix_length > 0;
        let is_neighbour = subnet.contains(&peer) || is_direct && indices == [home];
        let flags = self.rtnl.link_at(home)?.map(|link| link.header.flags);
        let is_vpn = is_neighbour && flags.is_some_and(|flags| flags.contains(LinkFlags::NoArp));
        let link = |index: u32| {
            let own = self.addresses.iter().filter(|(link, _)| *link == index);
            Some((name(index)?, own.map(|(_, net)| net.addr()).collect()))
        };
        Ok(Way {
            links: indices.into_iter().filter_map(link).collect(),
            has_router,
            segment: is_neighbour.then(|| name(home)).flatten(),
            is_vpn,
        })
    }

    /// Returns the entry of the routing table, which has all next hops.
    fn route(&mut self, peer: IpAddr) -> Result<Option<RouteMessage>, NetlinkError> {
        let length = IpNet::from(peer).prefix_len();
        let mut query = RouteMessage::default();
        query.header.address_family = Family::of(peer).into();
        query.header.flags = RouteFlags::FibMatch;
        query.header.source_prefix_length = length;
        query.header.destination_prefix_length = length;
        query.attributes = vec![
            RouteAttribute::Source(self.local.into()),
            RouteAttribute::Destination(peer.into()),
        ];
        match self
            .rtnl
            .get(RouteNetlinkMessage::GetRoute(query), &UNROUTED)?
        {
            Some(RouteNetlinkMessage::NewRoute(route))
                if route.header.kind == RouteType::Unicast =>
            {
                Ok(Some(route))
            }
            _ => Ok(None),
        }
    }
}

fn name(index: u32) -> Option<String> {
    if_indextoname(index).ok()?.into_string().ok()
}
