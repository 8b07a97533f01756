//! Finds the interfaces that Docker, or another program, has given a container. Every function blocks.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Error, Result};
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use weft_netns::Netns;
use weft_netns::engine::LinkView;
use weft_netns::rtnl::Rtnl;
use weft_overlay::gateway::layout::LEG;
use weft_overlay::names::DOCKER_GATEWAY;
use weft_policy::gateway::GuardedContainer;

use crate::container;

/// The ports of Docker's gateway, each with whether its container's end is up.
#[derive(Debug, Default)]
pub(crate) struct DockerGateway(Vec<(LinkView, bool)>);

/// Interfaces of a container that weft has not created.
#[derive(Clone, Debug, Default)]
pub(crate) struct OtherInterfaces {
    /// Its port of Docker's gateway, with its addresses.
    pub(crate) gateway: Option<(String, Vec<IpAddr>)>,
    /// Names of the interfaces that no policy covers.
    pub(crate) foreign: Vec<String>,
    pub(crate) foreign_addresses: Vec<IpAddr>,
}

impl DockerGateway {
    pub(crate) fn read() -> Result<Self> {
        let mut rtnl = Rtnl::open(&Netns::current()?).map_err(Error::msg)?;
        let Some(bridge) = rtnl.link(DOCKER_GATEWAY)?.map(|link| link.header.index) else {
            return Ok(Self::default());
        };
        let view = |link: LinkMessage| {
            let has_carrier = link.header.flags.contains(LinkFlags::LowerUp);
            (LinkView::new(link), has_carrier)
        };
        let mut ports = rtnl.links(&[LinkAttribute::Controller(bridge)], view)?;
        ports.retain(|(port, _)| port.controller == Some(bridge));
        Ok(Self(ports))
    }

    /// Returns the ports of running containers.
    pub(crate) fn ports_in_use(&self) -> BTreeSet<String> {
        let used = self.0.iter().filter(|(_, has_carrier)| *has_carrier);
        used.map(|(port, _)| port.name.clone()).collect()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(port, _)| port.name == name)
    }

    /// Returns `None` unless the container runs.
    pub(crate) fn examine(&self, guarded: &GuardedContainer) -> Result<Option<OtherInterfaces>> {
        let rows = || guarded.identities.iter().map(|it| &it.endpoint);
        let Some(netns) = rows().find_map(|row| container::open(row)) else {
            return Ok(None);
        };
        let mut rtnl = Rtnl::open(&netns).map_err(Error::msg)?;
        let (links, addresses) = (rtnl.links(&[], LinkView::new)?, rtnl.interface_addresses()?);
        let mut found = OtherInterfaces::default();
        for link in links
            .iter()
            .filter(|link| link.other_namespace.is_some() && link.name != LEG)
        {
            let own = addresses.iter().filter(|(index, _)| *index == link.index);
            let own: Vec<IpAddr> = own.map(|(_, address)| address.addr()).collect();
            // Docker adds the address after it has moved the interface.
            let is_of_weft =
                |address: &IpAddr| rows().any(|row| row.addresses().any(|it| it == *address));
            if own.iter().all(is_link_local) {
                continue;
            }
            let is_peer =
                |port: &LinkView| link.peer == Some(port.index) && port.peer == Some(link.index);
            match self.0.iter().find(|(port, _)| is_peer(port)) {
                Some((port, _)) => found.gateway = Some((port.name.clone(), primary(link, &own))),
                None if own.iter().any(is_of_weft) => {}
                None => {
                    found.foreign.push(link.name.clone());
                    found.foreign_addresses.extend(own);
                }
            }
        }
        Ok(Some(found))
    }
}

fn is_link_local(address: &IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

/// Returns one address of each kind. The container may have added further ones, which must not pass.
fn primary(link: &LinkView, addresses: &[IpAddr]) -> Vec<IpAddr> {
    let v4 = addresses.iter().find(|it| it.is_ipv4());
    let v6 = addresses
        .iter()
        .rfind(|it| it.is_ipv6() && !is_link_local(it));
    let link_local = link.link.mac().map(|mac| mac.link_local().into());
    v4.into_iter()
        .chain(v6)
        .copied()
        .chain(link_local)
        .collect()
}
