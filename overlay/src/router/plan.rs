//! Describes the host's routes to endpoints of other nodes.
#![deny(clippy::disallowed_methods, reason = "planners are pure")]

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_netns::engine::{Link, Objects};
use weft_netns::objects::Route;

use super::{Hop, PROTOCOL, RouterSpec, link_local};

/// Metric of the routes: after those through the host's own interfaces
/// ([`ROUTE_METRIC`](crate::plan::interface::ROUTE_METRIC)), so that an endpoint that has moved to this host is
/// reachable immediately.
const METRIC: u32 = 122;

const LINK_LOCAL_PREFIX: u8 = 64;

/// The host's interface on the segment that it shares with other nodes.
pub(super) struct Uplink {
    pub(super) name: String,
    /// Its on-link prefixes.
    pub(super) prefixes: BTreeSet<IpNet>,
}

/// Returns the objects in the host's namespace, and the nodes that are not on the segment.
pub(super) fn objects(spec: &RouterSpec, uplink: Option<&Uplink>) -> (Objects, BTreeSet<IpAddr>) {
    let (mut objects, mut apart) = (Objects::default(), BTreeSet::new());
    for (destination, hop) in &spec.routes {
        match uplink.filter(|link| link.prefixes.iter().any(|net| net.contains(&hop.node))) {
            Some(link) => objects.routes.insert(route(*destination, hop, &link.name)),
            None => apart.insert(hop.node),
        };
    }
    // Nodes to which this host routes IPv6 do the same in return, and send to this address.
    if let (Some(IpAddr::V4(local)), Some(uplink)) = (spec.local, uplink)
        && spec.routes.keys().any(|to| to.addr().is_ipv6())
    {
        let link = Link {
            addresses: [IpNet::new_assert(
                link_local(local).into(),
                LINK_LOCAL_PREFIX,
            )]
            .into(),
            ..Link::default()
        };
        objects.links.insert(uplink.name.clone(), link);
    }
    (objects, apart)
}

/// Returns the route to a prefix behind another node. IPv4 also works over IPv6 next hops (RFC 5549), IPv6 only over
/// its own.
fn route(destination: IpNet, hop: &Hop, device: &str) -> Route<String> {
    let via = match (destination, hop.node) {
        (IpNet::V6(_), IpAddr::V4(node)) => link_local(node).into(),
        _ => hop.node,
    };
    Route {
        via: Some(via),
        device: Some(device.to_owned()),
        source: hop.source,
        ..Route::new(PROTOCOL, destination, METRIC)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects_of(routes: &[(&str, &str)]) -> (Objects, BTreeSet<IpAddr>) {
        let route = |(to, node): &(&str, &str)| {
            let node = node.parse().unwrap();
            (to.parse().unwrap(), Hop { node, source: None })
        };
        let spec = RouterSpec {
            local: Some([198, 18, 0, 1].into()),
            routes: routes.iter().map(route).collect(),
            ..RouterSpec::default()
        };
        let uplink = Uplink {
            name: "eth0".to_owned(),
            prefixes: ["198.18.0.0/24".parse().unwrap()].into(),
        };
        objects(&spec, Some(&uplink))
    }

    #[test]
    fn ipv6_next_hop_derives_from_node() {
        let (objects, _) = objects_of(&[("fd00::5/128", "198.18.0.2")]);
        let own = "fe80::7765:6674:c612:1/64".parse().unwrap();
        assert_eq!(objects.links["eth0"].addresses, [own].into());
        let via = "fe80::7765:6674:c612:2".parse().ok();
        assert_eq!(objects.routes.first().unwrap().via, via);
    }

    #[test]
    fn node_off_the_segment_is_reported() {
        let far = "203.0.113.9";
        let (objects, apart) = objects_of(&[("10.0.1.5/32", far), ("10.0.1.6/32", "198.18.0.2")]);
        assert_eq!(apart, [far.parse().unwrap()].into());
        assert_eq!((objects.routes.len(), objects.links.len()), (1, 0));
    }
}
