use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::Ipv6Net;
use weft_netns::Family;
use weft_netns::engine::Objects;
use weft_netns::objects::{MAIN_TABLE, Route, RouteKind, RoutingRule, RuleAction, RuleSelector};

use super::Gateway;
use crate::gateway::layout::{
    HOST_END, LOCAL_TABLE, MARK_MESH, MARK_NODES, PROTOCOL, RULES_DIGIT1, RULES_DIGIT2, RULES_END,
    RULES_GATE, RULES_LAST, RULES_NODES, RULES_REVERSE, RULES_SKIP, clients_table, mark, mark_mask,
    table,
};

/// Default metric of an IPv6 route (`IP6_RT_PRIO_USER`).
pub(super) const METRIC6: u32 = 1024;

impl Gateway<'_> {
    /// Returns the rules and routes that return marked packets through the node by which they entered.
    ///
    /// Also adds routes that accept replies for ::1 after their NAT has been reversed: the kernel
    /// requires a route to ::1 on the input interface, but the host's own is on `lo`. Packets that
    /// arrive with the destination ::1 before NAT are dropped earlier by the kernel.
    pub(super) fn host_routing(&self) -> Objects {
        let source_rules = self.spec.source_rules.iter().map(|rule| rule.rule());
        let mut rules: BTreeSet<RoutingRule> = source_rules
            .filter(|rule| rule.family == Family::V4 || self.observed.ipv6)
            .collect();
        let mut routes: BTreeSet<Route<String>> = self.to_containers().collect();
        let mesh = self.spec.mesh.as_ref().filter(|_| self.observed.mesh);
        if self.observed.ipv6 {
            let devices = [HOST_END]
                .into_iter()
                .chain(mesh.map(|mesh| mesh.ifname.as_str()));
            // Routes to the same destination need different metrics; that of `lo` is 0.
            routes.extend(devices.zip(METRIC6..).map(localhost));
        }
        let entries = || mesh.iter().flat_map(|mesh| &mesh.entries);
        if let (Some(mesh), Some(via)) = (mesh, entries().find_map(|(_, entry)| entry.via4)) {
            routes.insert(default_route(clients_table(), via.into(), &mesh.ifname));
            rules.insert(clients_rule());
        }
        let six = entries().find(|(_, entry)| entry.via6.is_some() && self.observed.ipv6);
        if let Some((node, _)) = six {
            rules.extend(reverse_rules(*node, self.spec.subnet6));
        }
        for (node, entry) in entries() {
            let v4 = entry.via4.map(IpAddr::V4);
            let v6 = entry.via6.map(IpAddr::V6).filter(|_| self.observed.ipv6);
            for via in v4.into_iter().chain(v6) {
                let ifname = mesh.map_or("", |mesh| mesh.ifname.as_str());
                routes.insert(default_route(table(*node), via, ifname));
                rules.extend(tree(Family::of(via), *node));
            }
        }
        self.outside_routing(&mut routes, &mut rules);
        Objects {
            routes,
            rules,
            ..Objects::default()
        }
    }
}

/// Rule for a route to clients, needed by the kernel's reverse path filter (`rp_filter`): it drops
/// packets whose source has no route, and a host in a private network may have no default route. Only
/// packets from the mesh have this mark, and the rule has the lowest precedence.
fn clients_rule() -> RoutingRule {
    let (value, mask) = (MARK_MESH, u32::MAX);
    let (select, action) = (
        RuleSelector::Mark { value, mask },
        RuleAction::Table(clients_table()),
    );
    RoutingRule::new(PROTOCOL, Family::V4, RULES_LAST, select, action)
}

/// Rules for the strict reverse path filter that firewalld applies to IPv6. It looks up a packet's source with the
/// packet's mark, and drops the packet unless the route uses its input interface. Clients of packets from the mesh
/// therefore need a route through the mesh, such as that to `node`, and containers with marked replies one through
/// the gateway.
fn reverse_rules(node: u16, legs: Ipv6Net) -> [RoutingRule; 2] {
    let rule = |value, mask, to, table| {
        let select = RuleSelector::LocalMark { value, mask, to };
        RoutingRule::new(
            PROTOCOL,
            Family::V6,
            RULES_REVERSE,
            select,
            RuleAction::Table(table),
        )
    };
    [
        rule(MARK_MESH, u32::MAX, None, table(node)),
        rule(
            MARK_NODES,
            mark_mask(3),
            Some(legs.trunc().into()),
            MAIN_TABLE,
        ),
    ]
}

/// Returns a default route of the host.
pub(super) fn default_route(table: u32, via: IpAddr, device: &str) -> Route<String> {
    let metric = if via.is_ipv4() { 0 } else { METRIC6 };
    Route {
        table,
        via: Some(via),
        device: Some(device.to_owned()),
        ..Route::new(PROTOCOL, Family::of(via).everything(), metric)
    }
}

fn localhost((device, metric): (&str, u32)) -> Route<String> {
    Route {
        table: LOCAL_TABLE,
        device: Some(device.to_owned()),
        kind: RouteKind::Local,
        ..Route::new(PROTOCOL, IpAddr::V6(Ipv6Addr::LOCALHOST).into(), metric)
    }
}

/// Returns the rules that lead to a node's table; see [`RULES_GATE`]. Nodes share most of them.
fn tree(family: Family, node: u16) -> [RoutingRule; 6] {
    let rule =
        |priority, select, action| RoutingRule::new(PROTOCOL, family, priority, select, action);
    // The leading hex digits of the number, without the last `dropped` ones.
    let digits = |dropped: u32| {
        let (number, mask) = (u32::from(node) >> (4 * dropped), mark_mask(dropped));
        let value = mark(node) & mask;
        (number, RuleSelector::Mark { value, mask })
    };
    let marked = RuleSelector::Mark {
        value: MARK_NODES,
        mask: mark_mask(3),
    };
    let ((first, by_first), (two, by_two), (_, by_all)) = (digits(2), digits(1), digits(0));
    [
        rule(RULES_GATE, marked, RuleAction::Goto(RULES_DIGIT1)),
        rule(RULES_SKIP, RuleSelector::All, RuleAction::Goto(RULES_END)),
        rule(
            RULES_DIGIT1,
            by_first,
            RuleAction::Goto(RULES_DIGIT2 + first),
        ),
        rule(
            RULES_DIGIT2 + first,
            by_two,
            RuleAction::Goto(RULES_NODES + two),
        ),
        rule(RULES_NODES + two, by_all, RuleAction::Table(table(node))),
        rule(RULES_END, RuleSelector::All, RuleAction::Nop),
    ]
}
