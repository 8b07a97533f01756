//! Networks that are attached to an interface of the hosts (macvlan, ipvlan).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use weft_model::{Driver, Endpoint, IpvlanMode, MacvlanMode, Network, NetworkId, NodeId, View};
use weft_overlay::StaticRoute;
use weft_overlay::segment::{IpVlanMode, MacVlanMode, SegmentDevice, SegmentSpec};

use super::{EndpointIndex, local_endpoint, network_mtu};

/// Returns the desired configuration of a network on `local`. `None` if the network does not exist, has no
/// endpoint there or uses another kind of driver.
pub fn segment(
    view: &View,
    index: &EndpointIndex,
    network: NetworkId,
    local: NodeId,
) -> Option<SegmentSpec> {
    let network = view.networks.get(&network)?;
    let device = device(&network.driver)?;
    let endpoints = index.endpoints(network.id);
    let locals = endpoints
        .filter(|endpoint| endpoint.node == local)
        .map(|endpoint| {
            (
                endpoint.id.to_string(),
                local_endpoint(network, endpoint, &[]),
            )
        });
    let locals = Some(locals.collect())
        .filter(|locals: &std::collections::BTreeMap<_, _>| !locals.is_empty())?;
    Some(SegmentSpec {
        parent: network.driver.parent()?.to_owned(),
        vlan: match &network.driver {
            Driver::Vlan(options) => Some(options.id),
            _ => None,
        },
        device,
        mtu: network_mtu(view, index, network, Some(local)),
        locals,
    })
}

/// Returns the type of the endpoints' devices on the host interface; `None` for drivers with sandboxes.
pub fn device(driver: &Driver) -> Option<SegmentDevice> {
    match driver {
        Driver::Macvlan(options) => Some(SegmentDevice::Macvlan(match options.mode {
            MacvlanMode::Bridge => MacVlanMode::Bridge,
            MacvlanMode::Private => MacVlanMode::Private,
            MacvlanMode::Vepa => MacVlanMode::Vepa,
            MacvlanMode::Passthru => MacVlanMode::Passthrough,
        })),
        Driver::Ipvlan(options) => Some(SegmentDevice::Ipvlan(match options.mode {
            IpvlanMode::L2 => IpVlanMode::L2,
            IpvlanMode::L3 => IpVlanMode::L3,
            IpvlanMode::L3s => IpVlanMode::L3S,
        })),
        Driver::Vlan(_) => Some(SegmentDevice::Macvlan(MacVlanMode::Bridge)),
        Driver::Overlay
        | Driver::HostOverlay
        | Driver::PodOverlay(())
        | Driver::Bridge
        | Driver::HostGw => None,
    }
}

/// Returns the default routes of an endpoint on a shared segment: through the gateways of its subnets. A
/// default route configured for the network takes precedence.
pub(super) fn routers(network: &Network, endpoint: &Endpoint) -> Vec<StaticRoute> {
    if network.settings.internal || !network.driver.is_shared() {
        return Vec::new();
    }
    let route = |address: IpAddr| {
        let destination = IpNet::new_assert(
            match address {
                IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
            },
            0,
        );
        let mut routes = network.routes.iter();
        let chosen = routes.any(|route| route.destination == destination);
        let via = network.subnet_of(address).filter(|_| !chosen)?.gateway;
        Some(StaticRoute {
            destination,
            via: Some(via),
        })
    };
    endpoint.addresses().filter_map(route).collect()
}
