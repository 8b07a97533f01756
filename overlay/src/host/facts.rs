use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_netns::Family;
use weft_netns::objects::Mac;

/// Snapshot of the addresses, links and routes of one network namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostFacts {
    /// Every address of every link except floating IPs, in the order of interface indices.
    pub addresses: Vec<HostAddress>,
    /// weft's floating IPs on this host, each with the index of its link.
    pub floating: BTreeSet<(IpAddr, u32)>,
    /// Every link, in the order of interface indices.
    pub links: Vec<HostLink>,
    /// Smallest set of prefixes that covers the main table's routes, except default routes and routes
    /// to weft's own links. At most [`ROUTES_MAX`](super::ROUTES_MAX).
    pub routes: Vec<IpNet>,
    /// Number of prefixes left out of `routes` because of the limit; the longest ones are left out
    /// first.
    pub routes_omitted: usize,
    /// Next hops of the main table's routes.
    pub routers: BTreeSet<RouteNextHop>,
    /// The main table's default routes, the preferred ones first.
    pub defaults: BTreeSet<DefaultRoute>,
    /// IPv6 prefixes that a link reaches without a router, with its index. Only read if an address has no subnet.
    pub on_link: BTreeSet<(IpNet, u32)>,
}

/// One link of a default route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DefaultRoute {
    /// Its IP version.
    pub family: Family,
    /// Its metric.
    pub metric: u32,
    /// Index of the link.
    pub ifindex: u32,
}

/// Next hop of a third-party route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RouteNextHop {
    /// Index of the link that connects the router.
    pub ifindex: u32,
    /// Address of the router.
    pub address: IpAddr,
}

/// Address of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostAddress {
    /// Name of the link.
    pub ifname: String,
    /// Index of the link.
    pub ifindex: u32,
    /// The address and the prefix length of its network.
    pub address: IpNet,
    /// Whether it is valid beyond the link (scope global or site).
    pub global: bool,
    /// Whether the address is suitable for long-term use by peers: not temporary (RFC 8981),
    /// deprecated, tentative or duplicate.
    pub stable: bool,
}

/// Network device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostLink {
    /// Interface index.
    pub index: u32,
    /// Interface name.
    pub name: String,
    /// MTU in bytes.
    pub mtu: u32,
    /// Administratively up.
    pub up: bool,
    /// Has a carrier (`IFF_LOWER_UP`). A bridge without ports, for example, has none.
    pub carrier: bool,
    /// Is a loopback device.
    pub loopback: bool,
    /// Kind of virtual device (`veth`, `bridge`, ..); `None` for hardware.
    pub kind: Option<String>,
    /// Index of the bridge or bond that it is a port of.
    pub controller: Option<u32>,
    /// MAC address; `None` unless it is an Ethernet device that resolves neighbours.
    pub mac: Option<Mac>,
}

impl HostAddress {
    pub(super) fn lacks_subnet6(&self) -> bool {
        self.global && self.address.prefix_len() == 128
    }
}

impl HostFacts {
    /// Returns the MTU in bytes of the device with the address `local`, if any.
    pub fn mtu_for(&self, local: IpAddr) -> Option<u32> {
        self.link_for(local).map(|link| link.mtu)
    }

    /// Returns the device with the address `local`.
    pub fn link_for(&self, local: IpAddr) -> Option<&HostLink> {
        self.link(self.address(local)?.ifindex)
    }

    /// Returns an address together with its link.
    pub(super) fn address(&self, local: IpAddr) -> Option<&HostAddress> {
        self.addresses.iter().find(|a| a.address.addr() == local)
    }

    /// Returns whether a link other than weft's own has the address.
    pub fn is_local(&self, address: IpAddr) -> bool {
        self.addresses
            .iter()
            .any(|a| a.address.addr() == address && !is_own_link(&a.ifname))
    }

    /// Returns the lasting addresses on Ethernet links of other programs, with their links.
    pub fn on_ethernet(&self) -> impl Iterator<Item = (IpNet, &HostLink)> {
        let lasting = self.addresses.iter().filter(|it| it.global && it.stable);
        let placed = lasting.filter_map(|it| Some((self.subnet_of(it), self.link(it.ifindex)?)));
        placed.filter(|(_, link)| link.mac.is_some() && !is_own_link(&link.name))
    }

    /// Returns an address with the length of its subnet. That of an address from DHCPv6 is in a route (RFC 5942).
    pub fn subnet_of(&self, own: &HostAddress) -> IpNet {
        let routes = self
            .on_link
            .iter()
            .filter(|(prefix, link)| *link == own.ifindex && prefix.contains(&own.address));
        match routes.map(|(prefix, _)| prefix.prefix_len()).max() {
            Some(length) if own.lacks_subnet6() => IpNet::new_assert(own.address.addr(), length),
            _ => own.address,
        }
    }

    /// Whether a default route of this IP version uses a link.
    pub fn has_default(&self, family: Family, link: u32) -> bool {
        self.defaults
            .iter()
            .any(|it| it.family == family && it.ifindex == link)
    }

    /// Returns the device with an index.
    pub fn link(&self, index: u32) -> Option<&HostLink> {
        self.links.iter().find(|link| link.index == index)
    }
}

/// Returns whether weft created the link: the names of its links start with one of two prefixes.
pub fn is_own_link(name: &str) -> bool {
    name.starts_with("weft") || name.starts_with("wf")
}

/// Failure to read host information.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The rtnetlink socket could not be opened.
    #[error("cannot open a netlink route socket: {0}")]
    Open(#[source] io::Error),
    /// The kernel refused a request.
    #[error("cannot read this host's {item}: {source}")]
    Read {
        /// Requested information.
        item: &'static str,
        /// Error from the kernel.
        source: io::Error,
    },
    /// The stream of notifications failed.
    #[error("cannot watch this host's network configuration: {0}")]
    Monitor(#[source] io::Error),
}
