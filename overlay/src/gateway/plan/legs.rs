use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_netns::Family;
use weft_netns::engine::Objects;
use weft_netns::objects::{MAIN_TABLE, Route, RoutingRule, RuleAction, RuleSelector};

use super::{Gateway, routing};
use crate::gateway::layout::{
    ANSWERS_FAR, ANSWERS_NEAR, EGRESS_METRIC, HOST_END, LEG, LEG_PRIORITY, LEG_PROTOCOL, LEG_TABLE,
    MARK_LEG, RULES_LAST,
};
use crate::gateway::spec::{LegAddresses, MTU_MIN};

impl Gateway<'_> {
    /// Returns a leg's routes and rules. For published ports, packets from the leg's address return
    /// through the host, regardless of the container's main table. The same route also satisfies the
    /// reverse path filter (`rp_filter`) for packets that arrive through the leg. For egress, the leg
    /// becomes the main table's default route, unless there is another one.
    pub(super) fn leg_routing(&self, key: &str, addresses: LegAddresses) -> Objects {
        let mut objects = Objects::default();
        let own_way = self.observed.own_way.get(key);
        let v6 = addresses
            .v6
            .map(|v6| (IpAddr::V6(v6), IpAddr::V6(self.spec.host6())));
        let v4 = (IpAddr::V4(addresses.v4), IpAddr::V4(self.spec.host4()));
        for (from, via) in [v4].into_iter().chain(v6) {
            let family = Family::of(from);
            if self.spec.published.contains(key) {
                objects
                    .rules
                    .insert(to_leg(family, LEG_PRIORITY, RuleSelector::From(from)));
                if self.default_source(key, family).is_none() {
                    objects.rules.extend(self.answers(key, family));
                }
                objects.rules.extend(self.listening(key, family));
                objects.routes.extend(self.replies(key, via));
            }
            objects.routes.extend(self.to_host(key, via));
            let egress = self.spec.egress.get(key);
            if egress.is_some_and(|families| families.contains(&family))
                && own_way.is_none_or(|own| !own.contains(&family))
            {
                objects.routes.insert(Route {
                    metric: EGRESS_METRIC,
                    ..default_route(MAIN_TABLE, via)
                });
            }
        }
        objects
    }

    /// Returns the routes for replies of published ports.
    fn replies(&self, key: &str, via: IpAddr) -> Vec<Route<String>> {
        let least = if via.is_ipv6() { MTU_MIN } else { 0 };
        let to_clients = Route {
            mtu: self.spec.reply_mtu.get(key).map(|mtu| least.max(*mtu)),
            ..default_route(LEG_TABLE, via)
        };
        let source = self.default_source(key, Family::of(via));
        if to_clients.mtu.is_none() && source.is_none() {
            return vec![to_clients];
        }
        // Masqueraded clients have the host's address, and the main table routes their datagrams.
        let to_host = Route {
            table: MAIN_TABLE,
            destination: via.into(),
            via: None,
            source,
            ..to_clients.clone()
        };
        vec![to_clients, to_host]
    }

    fn default_source(&self, key: &str, family: Family) -> Option<IpAddr> {
        let mut own = self.spec.default_sources.get(key)?.iter().copied();
        own.find(|address| Family::of(*address) == family)
    }

    /// Returns a container's routes to the host's own addresses through the host's address on the
    /// gateway. See [`GatewaySpec::access`](crate::gateway::GatewaySpec::access).
    fn to_host(&self, key: &str, via: IpAddr) -> impl Iterator<Item = Route<String>> {
        let host = self.spec.host.iter();
        let host = host.filter(|_| self.spec.access.contains_key(key));
        host.filter(move |own| own.is_ipv4() == via.is_ipv4())
            .map(move |own| Route {
                destination: IpNet::from(*own),
                ..default_route(MAIN_TABLE, via)
            })
    }

    /// Returns the host's routes to containers through their legs.
    pub(super) fn to_containers(&self) -> impl Iterator<Item = Route<String>> {
        let access = self.spec.access.iter();
        access.flat_map(|(key, addresses)| {
            let leg = self.assigned.legs.get(key);
            addresses.iter().filter_map(move |address| {
                let via = match address {
                    IpAddr::V4(_) => leg?.v4.into(),
                    IpAddr::V6(_) => leg?.v6?.into(),
                };
                Some(Route {
                    destination: IpNet::from(*address),
                    ..routing::default_route(MAIN_TABLE, via, HOST_END)
                })
            })
        })
    }

    /// Returns the rules for [`GatewaySpec::listening`](crate::gateway::GatewaySpec::listening).
    /// Replies from these addresses are routed by a mark, which netfilter can only set once a packet
    /// has some route. The rules for the addresses provide one to containers on internal networks,
    /// which have no other.
    fn listening(&self, key: &str, family: Family) -> Vec<RoutingRule> {
        let rule = |priority, select| to_leg(family, priority, select);
        let own = { self.spec.listening.get(key).into_iter().flatten() }
            .filter(|own| Family::of(**own) == family);
        let mut rules: Vec<RoutingRule> = own
            .map(|own| rule(RULES_LAST, RuleSelector::From(*own)))
            .collect();
        if !rules.is_empty() {
            let (value, mask) = (MARK_LEG, u32::MAX);
            rules.push(rule(LEG_PRIORITY, RuleSelector::Mark { value, mask }));
        }
        rules
    }

    /// Returns the rules for [`GatewaySpec::udp_ports`](crate::gateway::GatewaySpec::udp_ports).
    fn answers(&self, key: &str, family: Family) -> impl Iterator<Item = RoutingRule> {
        let ports = self.spec.udp_ports.get(key);
        let ranges = ports.map(ranges).unwrap_or_default();
        let actions = [
            (ANSWERS_NEAR, RuleAction::Near(MAIN_TABLE)),
            (ANSWERS_FAR, RuleAction::Table(LEG_TABLE)),
        ];
        ranges.into_iter().flat_map(move |(first, last)| {
            let select = RuleSelector::Answers { first, last };
            actions.map(|(priority, action)| {
                RoutingRule::new(LEG_PROTOCOL, family, priority, select, action)
            })
        })
    }
}

/// Returns a container's rule that selects the leg's table.
fn to_leg(family: Family, priority: u32, select: RuleSelector) -> RoutingRule {
    RoutingRule::new(
        LEG_PROTOCOL,
        family,
        priority,
        select,
        RuleAction::Table(LEG_TABLE),
    )
}

/// Returns a container's default route through its leg.
fn default_route(table: u32, via: IpAddr) -> Route<String> {
    Route {
        protocol: LEG_PROTOCOL,
        ..routing::default_route(table, via, LEG)
    }
}

/// Maximum number of port ranges with separate rules, because every packet of the container passes all
/// rules sequentially.
const RANGES_MAX: usize = 32;

/// Merges adjacent ports into ranges, so that a published range needs as many rules as a single port.
/// If there are too many ranges, those with the smallest gaps are merged, including the ports in
/// between.
fn ranges(ports: &BTreeSet<u16>) -> Vec<(u16, u16)> {
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for port in ports.range(1..) {
        match ranges.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(*port) => *last = *port,
            _ => ranges.push((*port, *port)),
        }
    }
    while ranges.len() > RANGES_MAX {
        let gaps = ranges.windows(2).map(|pair| pair[1].0 - pair[0].1);
        let Some((at, _)) = gaps.enumerate().min_by_key(|(_, gap)| *gap) else {
            break;
        };
        let (_, last) = ranges.remove(at + 1);
        ranges[at].1 = last;
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_ports_form_one_range() {
        let of = |ports: &[u16]| ranges(&ports.iter().copied().collect());
        assert_eq!(of(&[]), []);
        assert_eq!(of(&[0, 1]), [(1, 1)]);
        assert_eq!(
            of(&[53, 54, 55, 65_534, 65_535, 80]),
            [(53, 55), (80, 80), (65_534, 65_535)]
        );
    }

    #[test]
    fn excess_port_ranges_are_merged() {
        let mut ports: BTreeSet<u16> = (1..=40).map(|n| n * 1000).collect();
        ports.extend((0..100).map(|n| 45_000 + 2 * n));
        let joined = ranges(&ports);
        assert_eq!(joined.len(), RANGES_MAX);
        let covered = |port: &u16| {
            joined
                .iter()
                .any(|(first, last)| (first..=last).contains(&port))
        };
        assert!(ports.iter().all(covered));
        assert_eq!(joined.last(), Some(&(45_000, 45_198)));
    }
}
