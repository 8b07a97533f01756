//! Objects inside the container of an endpoint, on every type of network.

use ipnet::IpNet;
use weft_netns::engine::{Kind, Link, Objects, Setting};
use weft_netns::objects::{LOCAL_TABLE, MAIN_TABLE, Route};

use crate::handover::Handover;
use crate::names::{self, LOOPBACK};
use crate::spec::LocalEndpoint;

/// `rtm_protocol` of an endpoint's routes in its container. Routes of the gateway interface use
/// [`LEG_PROTOCOL`](crate::gateway::layout::LEG_PROTOCOL).
pub(crate) const ROUTE_PROTOCOL: u8 = 121;

/// Metric of an endpoint's routes: after the container's own routes without a metric, before the default
/// route through the gateway interface ([`EGRESS_METRIC`](crate::gateway::layout::EGRESS_METRIC)).
pub(crate) const ROUTE_METRIC: u32 = 121;

/// Returns the table of an endpoint's route. The kernel gives each interface a route to IPv6's groups in the local
/// table, with the metric 256. A route in the main table would never be reached.
pub(crate) fn route_table(destination: IpNet) -> u32 {
    match destination {
        IpNet::V6(prefix) if prefix.addr().is_multicast() => LOCAL_TABLE,
        _ => MAIN_TABLE,
    }
}

/// Returns the objects of an endpoint's container. `interface` has the kind and settings that depend on the type of
/// network.
pub(crate) fn objects(id: &str, local: &LocalEndpoint, mut interface: Link) -> Objects {
    let alias = Setting::Alias(names::alias(id));
    // The cluster determines the routes.
    let settings = [alias, Setting::FixedRoutes, Setting::Up];
    interface.settings.extend(settings);
    if local.handover == Handover::Delivered {
        let name = Setting::AltName(local.ifname.clone());
        interface.settings.insert(name);
    }
    interface.addresses.extend(&local.addresses);
    // Container runtimes disable IPv6 if none of their own networks uses it.
    if local.addresses.iter().any(|net| net.addr().is_ipv6()) {
        interface.settings.insert(Setting::Ipv6);
    }
    let routes = local.routes.iter().map(|route| Route {
        table: route_table(route.destination),
        via: route.via,
        device: Some(local.ifname.clone()),
        ..Route::new(ROUTE_PROTOCOL, route.destination, ROUTE_METRIC)
    });
    let loopback = Link::new(Kind::Borrowed, [Setting::Up]);
    Objects {
        links: [
            (LOOPBACK.to_owned(), loopback),
            (local.ifname.clone(), interface),
        ]
        .into(),
        routes: routes.collect(),
        // Another network of the container may lead to the same destination.
        appends_routes: true,
        ..Objects::default()
    }
}
