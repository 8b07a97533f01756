use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::Ipv6Net;
use weft_netns::Family;
use weft_netns::engine::Objects;
use weft_netns::objects::{
    LOCAL_TABLE, MAIN_TABLE, Route, RouteKind, RoutingRule, RuleAction, RuleSelector,
};

use super::Gateway;
use crate::gateway::layout::{
    ENCRYPTED_NODE_MAX, HOST_END, MARK_DECRYPTED, MARK_ENCRYPTED, MARK_MESH, MARK_NODES, NODE_MAX,
    PROTOCOL, RULES_DIGIT1, RULES_DIGIT2, RULES_END, RULES_GATE, RULES_LAST, RULES_NODES,
    RULES_REVERSE, RULES_SKIP, clients_table, encrypted_table, mark_mask, table,
};
use crate::gateway::spec::{EncryptedMesh, MeshSpec};

/// Default metric of an IPv6 route (`IP6_RT_PRIO_USER`).
pub(super) const METRIC6: u32 = 1024;

/// Packet marks and routing tables of a mesh.
struct MeshMarks {
    /// Mark of replies, without the node's number.
    base: u32,
    node_max: u16,
    /// Mark of IPv6 packets that arrive.
    arriving: u32,
    table: fn(u16) -> u32,
}

const PLAIN: MeshMarks = MeshMarks {
    base: MARK_NODES,
    node_max: NODE_MAX,
    arriving: MARK_MESH,
    table,
};
const ENCRYPTED: MeshMarks = MeshMarks {
    base: MARK_ENCRYPTED,
    node_max: ENCRYPTED_NODE_MAX,
    arriving: MARK_DECRYPTED,
    table: encrypted_table,
};

impl MeshMarks {
    /// Returns the mask that removes the node's number.
    fn mask(&self) -> u32 {
        !u32::from(self.node_max)
    }
}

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
        if self.observed.ipv6 {
            let devices = [HOST_END].into_iter().chain(self.meshes());
            // Routes to the same destination need different metrics; that of `lo` is 0.
            routes.extend(devices.zip(METRIC6..).map(localhost));
        }
        if let Some(mesh) = &self.spec.mesh
            && self.is_usable(mesh)
        {
            if let Some(via) = mesh.entries.values().find_map(|entry| entry.via4) {
                routes.insert(default_route(clients_table(), via.into(), &mesh.ifname));
                rules.insert(clients_rule());
            }
            self.reply_routing(mesh, &PLAIN, &mut routes, &mut rules);
        }
        if let Some(EncryptedMesh { mesh, subnets }) = &self.spec.encrypted_mesh
            && self.is_usable(mesh)
        {
            self.reply_routing(mesh, &ENCRYPTED, &mut routes, &mut rules);
            for subnet in subnets
                .iter()
                .filter(|it| it.addr().is_ipv4() || self.observed.ipv6)
            {
                routes.insert(Route {
                    destination: *subnet,
                    via: None,
                    ..default_route(encrypted_table(0), subnet.addr(), &mesh.ifname)
                });
                rules.extend(tree(Family::of(subnet.addr()), &ENCRYPTED, 0));
            }
        }
        self.outside_routing(&mut routes, &mut rules);
        Objects {
            routes,
            rules,
            ..Objects::default()
        }
    }

    /// Adds a table for each node of a mesh, and the rules that select it.
    fn reply_routing(
        &self,
        mesh: &MeshSpec,
        marks: &MeshMarks,
        routes: &mut BTreeSet<Route<String>>,
        rules: &mut BTreeSet<RoutingRule>,
    ) {
        let entries = || mesh.entries.range(..=marks.node_max);
        let six = entries().find(|(_, entry)| entry.via6.is_some() && self.observed.ipv6);
        if let Some((node, _)) = six {
            rules.extend(reverse_rules(marks, *node, self.spec.subnet6));
        }
        for (node, entry) in entries() {
            let v4 = entry.via4.map(IpAddr::V4);
            let v6 = entry.via6.map(IpAddr::V6).filter(|_| self.observed.ipv6);
            for via in v4.into_iter().chain(v6) {
                routes.insert(default_route((marks.table)(*node), via, &mesh.ifname));
                rules.extend(tree(Family::of(via), marks, *node));
            }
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
fn reverse_rules(marks: &MeshMarks, node: u16, legs: Ipv6Net) -> [RoutingRule; 2] {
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
        rule(marks.arriving, u32::MAX, None, (marks.table)(node)),
        rule(
            marks.base,
            marks.mask(),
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
fn tree(family: Family, marks: &MeshMarks, node: u16) -> [RoutingRule; 6] {
    let rule =
        |priority, select, action| RoutingRule::new(PROTOCOL, family, priority, select, action);
    // The leading hex digits of the number, without the last `dropped` ones.
    let digits = |dropped: u32| {
        let (number, mask) = (u32::from(node) >> (4 * dropped), mark_mask(dropped));
        let value = (marks.base | u32::from(node)) & mask;
        (number, RuleSelector::Mark { value, mask })
    };
    let marked = RuleSelector::Mark {
        value: marks.base,
        mask: marks.mask(),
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
        rule(
            RULES_NODES + two,
            by_all,
            RuleAction::Table((marks.table)(node)),
        ),
        rule(RULES_END, RuleSelector::All, RuleAction::Nop),
    ]
}
