//! Reads Docker's bridges and the interfaces of containers. Every function blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Error, Result};
use ipnet::IpNet;
use netlink_packet_route::link::{InfoKind, LinkFlags, LinkMessage};
use weft_netns::Netns;
use weft_netns::engine::LinkView;
use weft_netns::objects::is_link_local;
use weft_netns::rtnl::Rtnl;
use weft_overlay::Mac;
use weft_overlay::gateway::layout::LEG;
use weft_overlay::names::{DOCKER_GATEWAY, is_docker_bridge};
use weft_policy::gateway::GuardedContainer;
use weft_policy::survey::{ContainerLink, LinkKind};

/// Addresses for documentation (RFC 5737, RFC 9637), to which only a default route leads.
const FAR_AWAY: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 255)),
    IpAddr::V6(Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1)),
];

/// The host's side of the gateway interfaces.
#[derive(Clone, Debug, Default)]
pub struct HostLinks {
    /// The addresses of all its interfaces.
    pub addresses: BTreeSet<IpAddr>,
    /// Docker's bridges with their subnets.
    pub bridges: BTreeMap<String, Vec<IpNet>>,
    /// Their MAC addresses.
    pub(crate) macs: BTreeMap<String, Mac>,
    /// Their ports, by name.
    pub(crate) ports: BTreeMap<String, BridgePort>,
    /// The addresses that each port of weft's gateway may use.
    pub(crate) legs: BTreeMap<String, Vec<IpAddr>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BridgePort {
    pub(crate) bridge: String,
    /// Whether the container's end is up. Docker adds the addresses before that.
    pub(crate) has_carrier: bool,
    pub(crate) index: u32,
    pub(crate) peer: Option<u32>,
}

impl HostLinks {
    /// Reads all but weft's gateway. `named` are the names that users have chosen for Docker's bridges.
    ///
    /// # Errors
    /// If the kernel does not answer.
    pub fn read(named: &BTreeSet<String>) -> Result<Self> {
        let mut rtnl = Rtnl::open(&Netns::current()?).map_err(Error::msg)?;
        let view = |link: LinkMessage| {
            let has_carrier = link.header.flags.contains(LinkFlags::LowerUp);
            (LinkView::new(link), has_carrier)
        };
        let (links, addresses) = (rtnl.links(&[], view)?, rtnl.interface_addresses()?);
        let mut host = Self {
            addresses: addresses.iter().map(|(_, it)| it.addr()).collect(),
            ..Self::default()
        };
        for (bridge, _) in links
            .iter()
            .filter(|(it, _)| is_docker_bridge(&it.name) || named.contains(&it.name))
        {
            let ports = || {
                links
                    .iter()
                    .filter(|(it, _)| it.controller == Some(bridge.index))
            };
            // Through another kind of port, containers reach a segment without the host.
            if bridge.name != DOCKER_GATEWAY
                && ports().any(|(it, _)| it.driver != Some(InfoKind::Veth))
            {
                continue;
            }
            let own = addresses
                .iter()
                .filter(|(index, it)| *index == bridge.index && !is_link_local(it));
            host.bridges
                .insert(bridge.name.clone(), own.map(|(_, it)| it.trunc()).collect());
            host.macs
                .extend(bridge.link.mac().map(|mac| (bridge.name.clone(), mac)));
            for (link, has_carrier) in ports() {
                let port = BridgePort {
                    bridge: bridge.name.clone(),
                    has_carrier: *has_carrier,
                    index: link.index,
                    peer: link.peer,
                };
                host.ports.insert(link.name.clone(), port);
            }
        }
        Ok(host)
    }

    /// Returns the interfaces in a container's namespace.
    pub(crate) fn examine(
        &self,
        guarded: &GuardedContainer,
        netns: &Netns,
    ) -> Result<Vec<ContainerLink>> {
        let mut rtnl = Rtnl::open(netns).map_err(Error::msg)?;
        let (links, all) = (rtnl.links(&[], LinkView::new)?, rtnl.interface_addresses()?);
        let sources = netns.visit(|| FAR_AWAY.map(source_towards))?;
        let mut found = Vec::new();
        for link in links.iter().filter(|link| link.other_namespace.is_some()) {
            let mut addresses = Vec::from_iter(
                all.iter()
                    .filter(|(index, _)| *index == link.index)
                    .map(|(_, it)| *it),
            );
            let has = |address: IpAddr| addresses.iter().any(|own| own.addr() == address);
            let egress = sources
                .into_iter()
                .flatten()
                .filter(|it| has(*it))
                .collect();
            let port = self
                .ports
                .iter()
                .find(|(_, port)| link.peer == Some(port.index) && port.peer == Some(link.index));
            let kind = if let Some((name, port)) = port {
                addresses = primary(link, &addresses);
                LinkKind::Docker {
                    bridge: port.bridge.clone(),
                    port: name.clone(),
                }
            } else if link.name == LEG {
                LinkKind::Leg
            } else if let Some(row) = guarded.rows().find(|row| row.addresses().any(has)) {
                LinkKind::Network(row.network)
            } else if addresses.iter().all(is_link_local) {
                // Docker adds the address after it has moved the interface.
                continue;
            } else {
                LinkKind::Foreign
            };
            found.push(ContainerLink {
                name: link.name.clone(),
                kind,
                addresses,
                egress,
            });
        }
        Ok(found)
    }
}

/// Sends no packet.
fn source_towards(address: IpAddr) -> Option<IpAddr> {
    const DISCARD: u16 = 9;
    weft_base::route::source_towards((address, DISCARD).into())
}

/// Returns one address of each kind. The container may have added further ones, which must not pass.
fn primary(link: &LinkView, addresses: &[IpNet]) -> Vec<IpNet> {
    let v4 = addresses.iter().find(|it| it.addr().is_ipv4());
    let v6 = addresses
        .iter()
        .rfind(|it| it.addr().is_ipv6() && !is_link_local(it));
    let link_local = link
        .link
        .mac()
        .map(|mac| IpNet::new_assert(mac.link_local().into(), 64));
    v4.into_iter()
        .chain(v6)
        .copied()
        .chain(link_local)
        .collect()
}
