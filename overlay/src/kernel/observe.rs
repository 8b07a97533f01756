use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd as _};

use netlink_packet_route::link::InfoKind;
use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourMessage, NeighbourState};
use netlink_packet_route::nsid::{NsidAttribute, NsidMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use weft_netns::{EntryState, Family, Netns};

use super::network::NetworkSession;
use super::routes::static_routes;
use super::session::{ContainerHandle, NamespaceOpenError, NetnsHandle, open_endpoint};
use super::view::{EntryView, LinkView};
use crate::ApplyError;
use crate::observed::{
    Bridge, BridgeMembership, BridgeTap, ContainerInterface, EndpointNamespace, Forward, Neighbour,
    ObservedNetwork, Sandbox, SandboxNamespace, SandboxPort, VethPeer, Vxlan,
};
use crate::op::SWITCHES;
use crate::plan::{names, settled_interface};
use crate::sources;
use crate::spec::{LocalEndpoint, SandboxSpec};
use weft_netns::rtnl::{Rtnl, RtnlError};

impl NetworkSession<'_> {
    /// Reads the network's state, and opens the sockets for changing it. Assumes that `settled` endpoints with
    /// a port match their spec.
    pub(super) fn observe(
        &mut self,
        spec: Option<&SandboxSpec>,
        settled: &BTreeSet<String>,
    ) -> Result<ObservedNetwork, ApplyError> {
        let mut observed = ObservedNetwork {
            host_links: self.host_links()?,
            no_source_filter: !self.filters_sources,
            ..ObservedNetwork::default()
        };
        let mut links = Vec::new();
        observed.namespace = match self.open_sandbox()? {
            EntryState::Absent => SandboxNamespace::Absent,
            EntryState::Stale => SandboxNamespace::Stale,
            EntryState::Namespace => {
                let (sandbox, found) = self.sandbox()?;
                links = found;
                SandboxNamespace::Present(Box::new(sandbox))
            }
        };
        if let Some(spec) = spec {
            self.containers(spec, settled, &links, &mut observed);
        }
        Ok(observed)
    }

    /// Reads the state inside the endpoints' containers. `links` are the sandbox's.
    pub(super) fn containers(
        &mut self,
        spec: &SandboxSpec,
        settled: &BTreeSet<String>,
        links: &[LinkView],
        observed: &mut ObservedNetwork,
    ) {
        let links: BTreeMap<&str, &LinkView> = { links.iter() }
            .map(|link| (link.name.as_str(), link))
            .collect();
        for (id, local) in &spec.locals {
            let name = names::port(id);
            if settled.contains(id)
                && let SandboxNamespace::Present(sandbox) = &mut observed.namespace
                && let Some(port) = sandbox.ports.get_mut(&name)
            {
                port.peer = VethPeer::Home(settled_interface(id, spec, local));
                let here = EndpointNamespace::Here {
                    loopback_up: true,
                    taken: false,
                };
                observed.endpoints.insert(id.clone(), here);
                continue;
            }
            let (state, inner) = self.endpoint(id, local, links.get(name.as_str()).copied());
            observed.endpoints.insert(id.clone(), state);
            if let (Some(inner), SandboxNamespace::Present(sandbox)) =
                (inner, &mut observed.namespace)
                && let Some(port) = sandbox.ports.get_mut(&name)
            {
                port.peer = VethPeer::Home(inner);
            }
        }
    }

    fn host_links(&mut self) -> Result<BTreeSet<String>, ApplyError> {
        let name = names::host_vxlan(&self.network);
        let link = LinkView::find(&mut self.shared.host.rtnl, &name)
            .map_err(|e| ApplyError::new("list links in the host's namespace", e))?;
        Ok(link.into_iter().map(|link| link.name).collect())
    }

    fn sandbox(&mut self) -> Result<(Sandbox, Vec<LinkView>), ApplyError> {
        let doing = "read the sandbox";
        let (host, filters) = (self.shared.host.netns, self.filters_sources);
        let place = { self.shared.own() }.map_err(|e| ApplyError::new(doing, e))?;
        let opened = place.netns.visit(|| {
            let filter = filters.then(sources::open_here).transpose()?;
            Ok((tuned_here()?, filter))
        });
        let opened = opened.unwrap_or_else(|error| Err(error.to_string()));
        let (tuned, mut filter) = opened.map_err(|reason| ApplyError::new(doing, reason))?;
        let links = LinkView::all(&mut place.rtnl).map_err(|e| ApplyError::new(doing, e))?;
        let sources = filter.as_mut().map_or(Ok(None), sources::read);
        let sources =
            sources.map_err(|reason| ApplyError::new("read the source filter", reason))?;
        self.source_filter = filter;
        let host_id = namespace_id(&mut place.rtnl, host).map_err(|e| ApplyError::new(doing, e))?;
        let mut sandbox = Sandbox {
            tuned,
            sources,
            ..sorted(&links, host_id, is_port)
        };
        tables(&mut sandbox, &mut place.rtnl, &links).map_err(|e| ApplyError::new(doing, e))?;
        Ok((sandbox, links))
    }

    /// Reads the state of an endpoint's namespace, and of its interface if it has one.
    fn endpoint(
        &mut self,
        id: &str,
        local: &LocalEndpoint,
        port: Option<&LinkView>,
    ) -> (EndpointNamespace, Option<ContainerInterface>) {
        let mut place = match open_endpoint(&local.netns) {
            Ok(place) => place,
            Err(NamespaceOpenError::Gone) => return (EndpointNamespace::Gone, None),
            Err(NamespaceOpenError::Unusable(why)) => {
                return (EndpointNamespace::Unusable(why), None);
            }
        };
        let seen = self
            .our_interface(&mut place, port)
            .and_then(|ours| inside(&mut place, local, ours));
        match seen {
            Ok((state, inner)) => {
                let index = None;
                let container = ContainerHandle { place, index };
                self.shared.containers.insert(id.to_owned(), container);
                (state, inner)
            }
            Err(e) => (EndpointNamespace::Unusable(e.to_string()), None),
        }
    }

    /// Returns the peer of `port`, if it is in this namespace.
    fn our_interface(
        &mut self,
        place: &mut NetnsHandle,
        port: Option<&LinkView>,
    ) -> Result<Option<LinkView>, RtnlError> {
        let (Ok(sandbox), Some(port)) = (self.shared.own(), port) else {
            return Ok(None);
        };
        if port.kind != Some(InfoKind::Veth) {
            return Ok(None);
        }
        other_end(&mut sandbox.rtnl, port, &place.netns, &mut place.rtnl)
    }
}

/// Returns the peer of a veth, if it is in the namespace of `netns` and `rtnl`. `home` is a socket in the
/// veth's own namespace. The kernel reports the peer's index and namespace, which no chosen name or address can
/// imitate.
pub(crate) fn other_end(
    home: &mut Rtnl,
    veth: &LinkView,
    netns: &Netns,
    rtnl: &mut Rtnl,
) -> Result<Option<LinkView>, RtnlError> {
    let (Some(peer), Some(there)) = (veth.peer, veth.other_namespace) else {
        return Ok(None);
    };
    if namespace_id(home, netns)? != Some(there) {
        return Ok(None);
    }
    LinkView::at(rtnl, peer)
}

/// Reads the state of a container, with `ours` as the endpoint's interface.
pub(crate) fn inside(
    place: &mut NetnsHandle,
    local: &LocalEndpoint,
    ours: Option<LinkView>,
) -> Result<(EndpointNamespace, Option<ContainerInterface>), RtnlError> {
    let loopback = LinkView::find(&mut place.rtnl, "lo")?;
    let holder = LinkView::find(&mut place.rtnl, &local.ifname)?;
    let ours_index = ours.as_ref().map(|link| link.index);
    let state = EndpointNamespace::Here {
        loopback_up: loopback.is_some_and(|lo| lo.link.up),
        taken: holder.is_some_and(|holder| Some(holder.index) != ours_index),
    };
    let Some(ours) = ours else {
        return Ok((state, None));
    };
    let inner = ContainerInterface {
        routes: static_routes(&mut place.rtnl, ours.index)?,
        ..interface(&mut place.rtnl, ours)?
    };
    Ok((state, Some(inner)))
}

/// Reads the addresses of a container's interface; leaves its routes empty.
pub(crate) fn interface(rtnl: &mut Rtnl, link: LinkView) -> Result<ContainerInterface, RtnlError> {
    let addresses = rtnl.interface_addresses()?.into_iter();
    let addresses = addresses.filter(|(index, _)| *index == link.index);
    Ok(ContainerInterface {
        addresses: addresses.map(|(_, address)| address).collect(),
        routes: BTreeSet::new(),
        ifname: link.name,
        mac: link.mac,
        mtu: link.link.mtu,
        up: link.link.up,
        alias: link.link.alias,
        gso_max_segs: link.gso_max_segs,
        gso_max_size: link.gso_max_size,
        ipv6_off: link.ipv6_off,
        apart: link.apart,
        fixed_routes: link.fixed_routes,
        plain_link_local: link.plain_link_local,
    })
}

/// Whether a link has the name of an endpoint's port.
pub(super) fn is_port(name: &str) -> bool {
    name.starts_with(names::PREFIX)
}

/// Assigns the links of a network's own namespace to their roles. `host` is the id of the host's namespace, and
/// `is_port` recognises the names of ports.
pub(crate) fn sorted(links: &[LinkView], host: Option<i32>, is_port: fn(&str) -> bool) -> Sandbox {
    let mut sandbox = Sandbox::default();
    let bridge = links.iter().find(|link| is_bridge(link));
    let bridge_index = bridge.map(|link| link.index);
    for link in links {
        sort_link(&mut sandbox, link, (bridge_index, host), is_port);
    }
    sandbox
}

fn is_bridge(link: &LinkView) -> bool {
    link.name == names::BRIDGE && link.kind == Some(InfoKind::Bridge)
}

/// Assigns a link to its role. Ignores unrelated links without a conflicting name, such as
/// `lo` and the tunnel devices that some kernels create in every namespace.
fn sort_link(
    sandbox: &mut Sandbox,
    link: &LinkView,
    (bridge, host): (Option<u32>, Option<i32>),
    is_port: fn(&str) -> bool,
) {
    let bridged = bridge.is_some() && link.controller == bridge;
    let member = BridgeMembership {
        bridged,
        learning: bridged && link.learning,
        isolated: bridged && link.isolated,
    };
    let name = link.name.clone();
    match &link.kind {
        _ if is_bridge(link) => {
            sandbox.bridge = Some(Bridge {
                link: link.link.clone(),
                plain: link.is_plain_bridge(),
            });
        }
        Some(InfoKind::Vxlan) if name == names::VXLAN => {
            let settings = link.vxlan_settings();
            sandbox.vxlan = Some(Vxlan {
                link: link.link.clone(),
                member,
                fixed: settings.fixed(host.is_some() && link.other_namespace == host),
                local: settings.local,
                learning: settings.learning,
                ttl: settings.ttl,
                forwards: BTreeSet::new(),
                neighbours: BTreeMap::new(),
            });
        }
        Some(InfoKind::Tun) if name == names::TAP => {
            let link = link.link.clone();
            sandbox.tap = Some(BridgeTap { link, member });
        }
        Some(InfoKind::Veth) if is_port(&name) => {
            let port = SandboxPort {
                link: link.link.clone(),
                member,
                peer: VethPeer::Elsewhere,
            };
            sandbox.ports.insert(name, port);
        }
        Some(InfoKind::Vxlan) => {
            sandbox.strays.insert(name);
        }
        _ if matches!(name.as_str(), names::BRIDGE | names::VXLAN | names::TAP)
            || is_port(&name) =>
        {
            sandbox.strays.insert(name);
        }
        _ => {}
    }
}

fn tables(sandbox: &mut Sandbox, rtnl: &mut Rtnl, links: &[LinkView]) -> Result<(), RtnlError> {
    let by_index: BTreeMap<u32, &str> = links
        .iter()
        .map(|link| (link.index, link.name.as_str()))
        .collect();
    if sandbox.bridge.is_none() && sandbox.vxlan.is_none() {
        return Ok(());
    }
    for message in rtnl.neighbours(AddressFamily::Bridge)? {
        if let Some(name) = by_index.get(&message.header.ifindex) {
            forwarding_entry(sandbox, name, &message);
        }
    }
    let Some(vxlan) = &mut sandbox.vxlan else {
        return Ok(());
    };
    for family in Family::ALL {
        let messages = rtnl.neighbours(family.into())?;
        let ours = messages
            .iter()
            .filter(|m| by_index.get(&m.header.ifindex) == Some(&names::VXLAN));
        vxlan.neighbours.extend(ours.filter_map(neighbour));
    }
    Ok(())
}

/// Adds a forwarding entry of the bridge or the VXLAN device; `name` is the entry's port.
pub(super) fn forwarding_entry(sandbox: &mut Sandbox, name: &str, message: &NeighbourMessage) {
    let entry = EntryView::new(message);
    let Some(mac) = entry.mac else {
        return;
    };
    if entry.of_bridge {
        // The bridge marks the addresses of its ports "permanent" and learned ones "reachable". Static
        // entries have neither state.
        if message.header.state == NeighbourState::Noarp && entry.vlan.is_none() {
            sandbox.stations.insert(mac, name.to_owned());
        }
    } else if name == names::VXLAN
        && message.header.flags.contains(NeighbourFlags::Own)
        && let Some(vxlan) = &mut sandbox.vxlan
    {
        vxlan.forwards.insert(Forward {
            mac,
            vtep: entry.address,
            port: entry.port,
            vni: entry.vni,
            permanent: message.header.state == NeighbourState::Permanent,
        });
    }
}

/// Returns `None` for the kernel's own entries: multicast addresses need no resolution.
pub(super) fn neighbour(message: &NeighbourMessage) -> Option<(IpAddr, Neighbour)> {
    let entry = EntryView::new(message);
    let address = entry.address?;
    if message.header.state == NeighbourState::Noarp || address.is_multicast() {
        return None;
    }
    let neighbour = Neighbour {
        mac: entry.mac.unwrap_or_default(),
        permanent: message.header.state == NeighbourState::Permanent,
    };
    Some((address, neighbour))
}

pub(crate) fn tuned(netns: &Netns) -> Result<bool, String> {
    let tuned = netns.visit(tuned_here);
    tuned.unwrap_or_else(|error| Err(error.to_string()))
}

/// As [`tuned`], in the calling thread's namespace.
fn tuned_here() -> Result<bool, String> {
    let switches = SWITCHES.map(|(name, _)| name);
    let values = weft_netns::sysctls(&switches).map_err(|e| e.to_string())?;
    Ok(SWITCHES
        .iter()
        .zip(values)
        .all(|((_, wanted), value)| value.is_none_or(|value| value == *wanted)))
}

/// Returns the id by which the socket's namespace refers to another one. `None` if it has no id, in which
/// case no link can have its peer there.
pub(crate) fn namespace_id(rtnl: &mut Rtnl, netns: &Netns) -> Result<Option<i32>, RtnlError> {
    let Ok(descriptor) = u32::try_from(netns.as_fd().as_raw_fd()) else {
        return Ok(None);
    };
    let mut query = NsidMessage::default();
    query.attributes = vec![NsidAttribute::Fd(descriptor)];
    let answer = rtnl.get(RouteNetlinkMessage::GetNsId(query), &[])?;
    let Some(RouteNetlinkMessage::NewNsId(answer)) = answer else {
        return Ok(None);
    };
    Ok(assigned_id(&answer))
}

/// Returns the id in a message about a namespace; `None` if the namespace has none.
pub(crate) fn assigned_id(message: &NsidMessage) -> Option<i32> {
    let mut attributes = message.attributes.iter();
    attributes.find_map(|attribute| match attribute {
        NsidAttribute::Id(id) if *id >= 0 => Some(*id),
        _ => None,
    })
}

/// Finds links that a crash left in the host's namespace, with the network or endpoint that each one names as
/// its owner: a VXLAN device that was not moved into its sandbox, or a sandbox's end of a veth pair. If the
/// host itself is an endpoint, the container's end belongs in the host's namespace; the endpoint chooses its
/// name, which never equals a port's.
pub(super) fn left_over_host_links(
    rtnl: &mut Rtnl,
) -> Result<Vec<(String, Option<String>)>, RtnlError> {
    let left_over = |link: LinkView| {
        let owner = link
            .link
            .alias
            .as_deref()
            .and_then(|alias| alias.strip_prefix(names::ALIAS_PREFIX))
            .map(str::to_owned);
        let ours = match (&link.kind, &owner) {
            (Some(InfoKind::Vxlan), _) => names::is_host_vxlan(&link.name),
            (Some(InfoKind::Veth), Some(owner)) => link.name == names::port(owner),
            _ => false,
        };
        ours.then_some((link.name, owner))
    };
    Ok(LinkView::all(rtnl)?
        .into_iter()
        .filter_map(left_over)
        .collect())
}
