//! Finds a container's private networks: those of Docker's other drivers, except Swarm's overlays.

use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use libc::NETLINK_ROUTE;
use rtnetlink::packet_route::address::{AddressAttribute, AddressScope};
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::sys::Socket;
use weft_base::mutex;
use weft_lb::dns::ContainerZones;
use weft_netns::Netns;
use weft_netns::netlink::NetlinkError;
use weft_netns::rtnl::Rtnl;
use weft_overlay::gateway::layout::LEG;
use weft_overlay::names::DOCKER_GATEWAY;

/// Docker's bridges on which containers have no names.
const NAMELESS: [&str; 2] = [DOCKER_GATEWAY, "docker0"];
/// Minimum time for which an observation is used. Docker also finishes a change within this time.
const KEPT_MIN: Duration = Duration::from_secs(1);
/// Maximum time for which an observation is used: `docker rename` changes no link.
const KEPT_MAX: Duration = Duration::from_mins(1);
/// Maximum number of notifications that are read at once.
const READS_MAX: usize = 1024;

/// The addresses of each link of a container on which Docker may have names.
#[derive(Debug, Default)]
pub(super) struct ContainerLinks(Vec<Vec<IpNet>>);

impl ContainerLinks {
    /// Reads the links. Blocks for less than a millisecond.
    pub(super) fn read(netns: &Netns) -> Result<Self, String> {
        let host = Netns::current().map_err(|error| error.to_string())?;
        let (mut inside, mut host) = (Rtnl::open(netns)?, Rtnl::open(&host)?);
        Self::read_from(&mut inside, &mut host).map_err(|error| error.to_string())
    }

    fn read_from(inside: &mut Rtnl, host: &mut Rtnl) -> Result<Self, NetlinkError> {
        let addresses = inside.addresses()?;
        let mut links = Vec::new();
        for link in inside.links(&[], Link::of)? {
            let own = addresses.iter().filter(|one| {
                one.header.index == link.index && one.header.scope == AddressScope::Universe
            });
            let own = own.filter_map(|one| {
                one.attributes.iter().find_map(|attribute| match attribute {
                    AddressAttribute::Address(ip) => IpNet::new(*ip, one.header.prefix_len).ok(),
                    _ => None,
                })
            });
            let own: Vec<IpNet> = own.collect();
            if !own.is_empty() && ![LEG, "lo"].contains(&&*link.name) && link.is_private(host)? {
                links.push(own);
            }
        }
        Ok(Self(links))
    }

    /// Returns the subnets of the links that are no endpoints of these zones.
    pub(super) fn private(&self, site: &ContainerZones) -> Vec<IpNet> {
        let is_listed = |ip: IpAddr| site.zones.iter().any(|zone| zone.reverse.contains_key(&ip));
        let links = { self.0.iter() }.filter(|link| !link.iter().any(|one| is_listed(one.addr())));
        links.flatten().copied().collect()
    }
}

#[derive(Default)]
struct Link {
    index: u32,
    name: String,
    peer: Option<u32>,
    bridge: Option<u32>,
    is_veth: bool,
}

impl Link {
    fn of(message: LinkMessage) -> Self {
        let mut link = Self {
            index: message.header.index,
            ..Self::default()
        };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Link(peer) => link.peer = Some(peer),
                LinkAttribute::Controller(bridge) => link.bridge = Some(bridge),
                LinkAttribute::LinkInfo(info) => {
                    link.is_veth = info.contains(&LinkInfo::Kind(InfoKind::Veth))
                }
                _ => {}
            }
        }
        link
    }

    /// Whether Docker's names on this link of a container precede weft's.
    fn is_private(&self, host: &mut Rtnl) -> Result<bool, NetlinkError> {
        let mut at = |index: Option<u32>| match index.filter(|index| *index != 0) {
            Some(index) => host.link_at(index).map(|link| link.map(Self::of)),
            None => Ok(None),
        };
        // The peer may be in another namespace, and an unrelated link of the host may have its index.
        let peer = at(self.peer)?.filter(|peer| peer.peer == Some(self.index));
        if self.is_veth && peer.is_none() {
            // An overlay of Swarm. Its services must yield to their successors during a migration.
            return Ok(false);
        }
        let bridge = at(peer.and_then(|peer| peer.bridge))?;
        Ok(bridge.is_none_or(|bridge| !NAMELESS.contains(&&*bridge.name)))
    }
}

/// Notices changes of the host's links. Docker creates one whenever a container joins a network.
#[derive(Debug)]
pub(super) struct HostChanges {
    notifications: Option<Socket>,
    /// When a change was last noticed.
    last: Mutex<Instant>,
}

impl HostChanges {
    pub(super) fn open() -> Self {
        let open = || {
            let socket = Socket::new(NETLINK_ROUTE)?;
            socket.bind_auto()?;
            socket.add_membership(libc::RTNLGRP_LINK)?;
            socket.set_nonblocking(true).map(|()| socket)
        };
        Self {
            notifications: open().ok(),
            last: Mutex::new(Instant::now()),
        }
    }

    /// Whether an observation of Docker's networks from this time is still usable.
    pub(super) fn is_current(&self, observed: Instant) -> bool {
        let age = observed.elapsed();
        age < KEPT_MIN || age < KEPT_MAX && self.last() + KEPT_MIN < observed
    }

    fn last(&self) -> Instant {
        let Some(socket) = &self.notifications else {
            return Instant::now();
        };
        let mut last = mutex::lock(&self.last);
        for _ in 0..READS_MAX {
            // Content and other errors do not matter: an overflow of the buffer is a change, too.
            let read = socket.recv(&mut [0], 0);
            if read.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock) {
                break;
            }
            *last = Instant::now();
        }
        *last
    }
}
