//! Describes the gateway's kernel objects, and plans the steps that lead to them.
#![deny(clippy::disallowed_methods, reason = "planners are pure")]

mod assign;
mod legs;
mod outside;
mod routing;
pub(super) mod switches;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use weft_netns::engine::{
    self, Change, Kind, Link, Objects, Op, Place, Setting, State, Step, Unavailable,
};
use weft_netns::objects::Route;
use weft_netns::{EntryState, Family};

use super::layout::{self, HOST_END, LEG, UPLINK};
use super::record::Record;
use super::spec::{GatewaySpec, LegAddresses, MeshSpec, mac};
use crate::names;
use crate::plan::sandbox;
use crate::sources::{self, FilterStep, SourceFilter, Sources};

pub(super) use assign::{Assigned, assign};
pub(super) use outside::overlap;

/// Observed state of the gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ObservedGateway {
    /// The gateway's objects; its own namespace is the hub. Lacks the host if only some legs were read, and
    /// may lack containers that need no change.
    pub(super) state: State,
    /// Legs that cannot be attached, by key.
    pub(super) unavailable: BTreeMap<String, Unavailable>,
    /// For legs with egress, the address families with a default route that weft did not create.
    pub(super) own_way: BTreeMap<String, BTreeSet<Family>>,
    /// The hub's source filter; only the part for the legs that were read.
    pub(super) filter: SourceFilter,
    /// Third-party routes of the host that overlap with [`GatewaySpec::shadowed`].
    pub(super) outside_routes: BTreeSet<Route<String>>,
    /// Whether the kernel supports IPv6.
    pub(super) ipv6: bool,
    /// The interfaces of meshes that exist and are up.
    pub(super) meshes: BTreeSet<String>,
}

/// Change of the gateway besides those of its links, routes and rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GatewayStep {
    /// Enables forwarding on the host, restricted to the traffic that needs it (see `forwarding`).
    EnableForwarding(Family),
    /// Changes the hub's source filter.
    Filter(FilterStep),
}

impl fmt::Display for GatewayStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EnableForwarding(family) => write!(f, "enable forwarding of {family}"),
            Self::Filter(step) => step.fmt(f),
        }
    }
}

/// Returns the steps that make the observed part of the gateway match its spec; none if it already does.
pub(super) fn plan(
    spec: &GatewaySpec,
    observed: &ObservedGateway,
    assigned: &Assigned,
) -> Vec<Step<GatewayStep>> {
    let gateway = Gateway {
        spec,
        observed,
        assigned,
    };
    let mut ops = engine::plan(&gateway.objects(), &observed.state);
    // Enabling forwarding overwrites sysctls of all interfaces, and takes those that forward for another program's.
    let is_sysctls =
        |op: &mut Op| op.place == Place::Host && matches!(op.change, Change::SetSysctls(_));
    let sysctls = ops.pop_if(is_sysctls).map(Step::Engine);
    let forwarding = gateway.forwarding().map(GatewayStep::EnableForwarding);
    let steps = ops.into_iter().map(Step::Engine);
    let mut steps = steps
        .chain(forwarding.map(Step::Custom))
        .chain(sysctls)
        .collect();
    let sources = gateway
        .held()
        .flat_map(|(key, v4)| leg_sources(spec, key, v4));
    let filter = &observed.filter;
    filter.plan(sources.collect(), &mut steps, GatewayStep::Filter);
    steps
}

/// Returns the sources that a leg with this address may use.
pub(super) fn leg_sources(spec: &GatewaySpec, key: &str, v4: Ipv4Addr) -> Sources {
    let own: [IpAddr; 2] = [v4.into(), spec.address6(v4).into()];
    let access = spec.access.get(key).into_iter().flatten().copied();
    sources::of_port(&layout::port(key), mac(v4), own.into_iter().chain(access))
}

/// Returns the objects in the container of a leg with this address.
pub(super) fn leg(
    spec: &GatewaySpec,
    observed: &ObservedGateway,
    key: &str,
    v4: Ipv4Addr,
) -> Objects {
    let gateway = Gateway {
        spec,
        observed,
        assigned: &Assigned::default(),
    };
    let v6 = observed.ipv6.then(|| spec.address6(v4));
    gateway.leg(key, LegAddresses { v4, v6 })
}

/// Returns the steps that remove the gateway. Its sysctls stay, because other programs may rely on them.
pub(super) fn removal(observed: &ObservedGateway) -> Vec<Step<GatewayStep>> {
    let ops = engine::plan(&observed.state.emptied(), &observed.state);
    ops.into_iter().map(Step::Engine).collect()
}

/// Inputs of the gateway's description.
struct Gateway<'a> {
    spec: &'a GatewaySpec,
    observed: &'a ObservedGateway,
    assigned: &'a Assigned,
}

impl Gateway<'_> {
    fn objects(&self) -> State {
        let mut state = State {
            namespace: EntryState::Namespace,
            ..State::default()
        };
        let mut hub = sandbox::bridged(self.spec.mtu);
        for place in self.observed.state.places.keys() {
            match place {
                Place::Host => *state.at(Place::Host) = self.host(&mut hub),
                Place::Detached(_) => *state.at(place.clone()) = Objects::default(),
                _ => {}
            }
        }
        for (key, addresses) in &self.assigned.legs {
            let record = Record {
                key: key.clone(),
                address: addresses.v4,
                netns: self.spec.legs.get(key).cloned(),
            };
            let place = Place::Container(key.clone());
            let mut port = self.port((place.clone(), LEG), record.to_alias());
            port.settings
                .extend([Setting::Isolated, Setting::NoLearning]);
            hub.links.insert(layout::port(key), port);
            if self.observed.state.places.contains_key(&place) {
                *state.at(place) = self.leg(key, *addresses);
            }
        }
        // A leg that cannot be changed stays as it is.
        for name in self.assigned.failed.keys().map(|key| layout::port(key)) {
            let port = self.observed.state.link(&Place::Own, &name);
            if let Some(port) = port.filter(|port| matches!(port.kind, Kind::Veth(_))) {
                hub.links.entry(name).or_insert(port.unchanged());
            }
        }
        let stations = self.held().map(|(key, v4)| (mac(v4), layout::port(key)));
        hub.stations.extend(stations);
        *state.at(Place::Own) = hub;
        state
    }

    /// Returns the address of each leg that has a port afterwards.
    fn held(&self) -> impl Iterator<Item = (&String, Ipv4Addr)> {
        let legs = self.assigned.legs.iter().map(|(key, leg)| (key, leg.v4));
        legs.chain(self.assigned.kept.iter().map(|(key, v4)| (key, *v4)))
    }

    /// Returns the objects in a leg's container.
    fn leg(&self, key: &str, addresses: LegAddresses) -> Objects {
        let mut end = self.end(addresses.v4);
        // The source filter drops ARP and neighbour discovery with other addresses of the container.
        end.settings
            .extend([Setting::OwnArp, Setting::PlainLinkLocal]);
        Objects {
            links: [(LEG.to_owned(), end)].into(),
            ..self.leg_routing(key, addresses)
        }
    }

    /// Returns the objects in the host's namespace, and adds the host's port to the hub.
    fn host(&self, hub: &mut Objects) -> Objects {
        let uplink = self.port((Place::Host, HOST_END), format!("weft-gw:{UPLINK}"));
        hub.links.insert(UPLINK.to_owned(), uplink);
        let mut end = self.end(self.spec.host4());
        let link_local = self.observed.ipv6.then(layout::link_local);
        end.addresses.extend(link_local);
        Objects {
            links: [(HOST_END.to_owned(), end)].into(),
            sysctls: self.sysctls(),
            ..self.host_routing()
        }
    }

    /// Returns the hub's end of a veth pair.
    fn port(&self, (place, name): (Place, &str), alias: String) -> Link {
        let kind = Kind::Veth(Some((place, name.to_owned())));
        let mut port = sandbox::quiet(kind, self.spec.mtu);
        let bridge = Setting::Bridge(Some(names::BRIDGE.to_owned()));
        port.settings.extend([Setting::Alias(alias), bridge]);
        port
    }

    /// Returns the far end of a veth pair. Its MAC and IPv6 addresses derive from `v4`.
    fn end(&self, v4: Ipv4Addr) -> Link {
        let (mac, mtu) = (Setting::Mac(mac(v4)), Setting::Mtu(self.spec.mtu));
        let settings = [mac, mtu, Setting::FixedRoutes, Setting::NoDad, Setting::Up];
        let mut end = Link::new(Kind::Borrowed, settings);
        end.addresses.insert(self.spec.net4(v4));
        if self.observed.ipv6 {
            end.settings.insert(Setting::Ipv6);
            end.addresses.insert(self.spec.net6(self.spec.address6(v4)));
        }
        end
    }

    /// Returns the interfaces of the usable meshes.
    fn meshes(&self) -> impl Iterator<Item = &str> {
        let usable = self.spec.meshes().filter(|mesh| self.is_usable(mesh));
        usable.map(|mesh| mesh.ifname.as_str())
    }

    fn is_usable(&self, mesh: &MeshSpec) -> bool {
        self.observed.meshes.contains(&mesh.ifname)
    }
}
