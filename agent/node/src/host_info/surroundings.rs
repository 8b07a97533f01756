//! Detects address ranges that this host may need to reach although it has no specific route to them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use weft_model::limits;
use weft_overlay::host::{self, HostFacts};

use super::resolvers::name_servers;

/// Prefix lengths of a site's network, the usual one first. The cluster's limit exceeds the number of /8
/// networks.
const SITES: [u8; 2] = [16, 8];

/// Returns the site's network around each address of the host, the containers' egress gateway subnet if
/// configured, and name servers and routers that no route of the host covers.
pub fn of(facts: &HostFacts, gateway: Option<Ipv4Net>) -> Vec<Ipv4Net> {
    around(facts, &name_servers(), gateway)
}

/// Like [`of`], with further machines that the host uses.
pub(super) fn with_contacts(
    facts: &HostFacts,
    gateway: Option<Ipv4Net>,
    contacts: impl Iterator<Item = IpAddr>,
) -> Vec<Ipv4Net> {
    let mut servers = name_servers();
    servers.extend(contacts);
    around(facts, &servers, gateway)
}

fn around(facts: &HostFacts, servers: &[IpAddr], gateway: Option<Ipv4Net>) -> Vec<Ipv4Net> {
    let routers = facts.routers.iter().map(|router| router.address);
    let is_routed = |ip: &IpAddr| facts.routes.iter().any(|route| route.contains(ip));
    let neighbours: BTreeSet<Ipv4Net> = { servers.iter().copied().chain(routers) }
        .filter(|ip| !is_routed(ip))
        .filter_map(unicast)
        .map(Ipv4Net::from)
        .take(limits::SURROUNDINGS / 2)
        .collect();
    let foreign = facts.addresses.iter();
    let foreign = foreign.filter(|address| !host::is_own_link(&address.ifname));
    let own: Vec<Ipv4Addr> = foreign
        .filter_map(|address| unicast(address.address.addr()))
        .collect();
    let sites = |length| {
        let sites = own.iter().filter_map(|ip| Ipv4Net::new(*ip, length).ok());
        let sites: Vec<Ipv4Net> = sites.map(|site| site.trunc()).chain(gateway).collect();
        Ipv4Net::aggregate(&sites)
    };
    let fits = |sites: &Vec<Ipv4Net>| sites.len() + neighbours.len() <= limits::SURROUNDINGS;
    let sites = SITES.into_iter().map(sites).find(fits).unwrap_or_default();
    sites.into_iter().chain(neighbours).collect()
}

fn unicast(ip: IpAddr) -> Option<Ipv4Addr> {
    match ip {
        IpAddr::V4(ip) if !ip.is_loopback() && !ip.is_link_local() && !ip.is_unspecified() => {
            Some(ip)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use weft_overlay::host::RouteNextHop;
    use weft_overlay::host::samples::facts as host;

    use super::*;

    fn texts(found: Vec<Ipv4Net>) -> Vec<String> {
        found.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn neighbours_without_route_are_found() {
        let mut facts = host(
            &[
                ("lo", "127.0.0.1/8"),
                ("eth0", "10.0.5.1/24"),
                ("eth0", "fe80::1/64"),
                ("weft-gw", "192.168.240.1/20"),
            ],
            &["10.0.5.0/24"],
        );
        let router = |address: &str| RouteNextHop {
            ifindex: 2,
            address: address.parse().unwrap(),
        };
        facts.routers = BTreeSet::from([router("10.0.5.254"), router("172.16.0.1")]);
        let servers = ["127.0.0.53", "10.0.0.2", "2001:db8::53"].map(|ip| ip.parse().unwrap());
        let found = around(&facts, &servers, Some("10.200.0.0/20".parse().unwrap()));
        let wanted = [
            "10.0.0.0/16",
            "10.200.0.0/20",
            "10.0.0.2/32",
            "172.16.0.1/32",
        ];
        assert_eq!(texts(found), wanted);
    }

    #[test]
    fn reported_ranges_are_limited() {
        // Every second /16 of two /8s: nothing merges.
        let many: Vec<String> = (0..=255)
            .map(|n| format!("{}.{}.0.1/24", 20 + n / 128, n % 128 * 2))
            .collect();
        let addresses: Vec<(&str, &str)> = many.iter().map(|ip| ("eth0", ip.as_str())).collect();
        let servers: Vec<IpAddr> = (0..200).map(|n| IpAddr::from([9, 9, 9, n])).collect();
        let found = around(&host(&addresses, &[]), &servers, None);
        assert_eq!(found.len(), 1 + limits::SURROUNDINGS / 2);
        assert_eq!(found[0].to_string(), "20.0.0.0/7");
    }
}
