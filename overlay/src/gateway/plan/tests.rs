use std::net::IpAddr;

use ipnet::IpNet;
use proptest::collection::{btree_map, btree_set};
use proptest::option;
use proptest::prelude::*;
use weft_netns::engine::RouteMode;
use weft_netns::objects::{MAIN_TABLE, RouteKind, RoutingRule, RuleAction, RuleSelector};

use super::switches::FORWARD4;
use super::*;
use crate::fast::FastMode;
use crate::gateway::layout::{LEG_TABLE, NODE_MAX, mark};
use crate::gateway::spec::{EncryptedMesh, LegAddresses, MeshEntry, MeshSpec};
use crate::names::FORWARD6;
use crate::spec::{Mac, NetnsRef};

const MESH: &str = "wf-ingress";
const ENCRYPTED: &str = "wfh-ingress";

fn netns(n: u64) -> NetnsRef {
    NetnsRef {
        path: format!("/run/{n}").into(),
        device: 4,
        inode: n,
    }
}

fn v4(n: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, 240, n)
}

fn any_key() -> impl Strategy<Value = String> {
    (1u8..5).prop_map(|n| format!("leg{n}"))
}

fn any_mtu() -> impl Strategy<Value = u32> {
    prop_oneof![Just(1450u32), Just(1500)]
}

prop_compose! {
    fn any_mesh()(entries in btree_map(prop_oneof![1u16..5, Just(0x123), Just(NODE_MAX)],
                                       (option::weighted(0.8, 2u8..6), any::<bool>()), 0..5))
        -> MeshSpec {
        let entries = entries.into_iter().map(|(node, (four, six))| {
            let via4 = four.map(|n| Ipv4Addr::new(10, 0, 0, n));
            let via6 = six.then(|| "fd77:6566:7401::5".parse().unwrap());
            (node, MeshEntry { via4, via6 })
        });
        MeshSpec { ifname: MESH.to_owned(), entries: entries.collect() }
    }
}

prop_compose! {
    // At most four legs: a /29 has addresses for all of them, a /30 for one.
    fn any_spec()(prefix in prop_oneof![4 => Just(29u8), 1 => Just(30)], mtu in any_mtu(),
                  legs in btree_map(any_key(), 1u64..8, 0..5),
                  published in btree_set(any_key(), 0..6),
                  egress in btree_map(any_key(), btree_set(prop_oneof![Just(Family::V4), Just(Family::V6)], 1..3), 0..6),
                  udp_ports in btree_map(any_key(), btree_set(52u16..56, 0..3), 0..3),
                  mesh in option::weighted(0.7, any_mesh())) -> GatewaySpec {
        GatewaySpec {
            subnet4: ipnet::Ipv4Net::new(v4(0), prefix).unwrap(),
            subnet6: layout::SUBNET6,
            mtu,
            legs: legs.into_iter().map(|(key, n)| (key, netns(n))).collect(),
            published,
            egress,
            udp_ports,
            listening: BTreeMap::new(),
default_sources: BTreeMap::new(),
            access: BTreeMap::new(),
            host: BTreeSet::new(),
            source_rules: BTreeSet::new(),
            shadowed: BTreeSet::new(),
            mesh,
            encrypted_mesh: None,
            reply_mtu: BTreeMap::new(),
            fast_path: FastMode::Off,
        }
    }
}

prop_compose! {
    /// Returns the state that an earlier spec has left, with some containers changed since.
    fn any_observed()(
        before in option::weighted(0.9, any_spec()),
        (ipv6, mesh) in any::<(bool, bool)>(),
        rp_filter in [0u8..3, 0u8..3],
        unavailable in btree_map(any_key(), any::<bool>(), 0..2),
        own_way in btree_map(any_key(), Just(BTreeSet::from([Family::V4])), 0..2),
    ) -> ObservedGateway {
        let meshes = mesh.then(|| MESH.to_owned()).into_iter().collect();
        let mut kernel = ObservedGateway { meshes, ..fresh(ipv6) };
        for (scope, mode) in ["all", "default"].into_iter().zip(rp_filter) {
            let path = format!("ipv4/conf/{scope}/rp_filter");
            kernel.state.at(Place::Host).sysctls.insert(path, mode.to_string());
        }
        before.iter().for_each(|before| drop(settle(before, &mut kernel)));
        let why = |is_gone| if is_gone { Unavailable::Gone } else { "no".to_owned().into() };
        kernel.unavailable = unavailable.into_iter().map(|(key, is_gone)| (key, why(is_gone))).collect();
        ObservedGateway { own_way, ..kernel }
    }
}

/// Returns the state of a host without a gateway.
fn fresh(ipv6: bool) -> ObservedGateway {
    let paths = [FORWARD4].into_iter().chain(ipv6.then_some(FORWARD6));
    let host = Objects {
        sysctls: paths.map(|path| (path.into(), "0".into())).collect(),
        ..Objects::default()
    };
    ObservedGateway {
        state: State::of_host(host),
        ipv6,
        ..ObservedGateway::default()
    }
}

fn host(kernel: &ObservedGateway) -> &Objects {
    &kernel.state.places[&Place::Host]
}

fn assigned(spec: &GatewaySpec, kernel: &ObservedGateway) -> Assigned {
    assign(spec, kernel, &BTreeSet::new())
}

fn planned(spec: &GatewaySpec, kernel: &mut ObservedGateway) -> Vec<Step<GatewayStep>> {
    for key in spec.legs.keys() {
        kernel.state.at(Place::Container(key.clone()));
    }
    plan(spec, kernel, &assigned(spec, kernel))
}

/// Returns the engine's operations.
fn apply(kernel: &mut ObservedGateway, steps: Vec<Step<GatewayStep>>) -> Vec<Op> {
    let mut ops = Vec::new();
    for step in steps {
        match step {
            Step::Engine(op) => {
                if let Change::AddRoute { route, .. } = &op.change {
                    let device = route.device.as_deref().unwrap();
                    assert!(
                        [MESH, ENCRYPTED].contains(&device)
                            || kernel.state.link(&op.place, device).is_some()
                    );
                }
                if let Change::CreateLink { name, .. } = &op.change {
                    assert_ne!(kernel.filter, SourceFilter::Missing, "{name} is unfiltered");
                }
                kernel.state.apply(&op);
                ops.push(op);
            }
            Step::Custom(GatewayStep::Filter(step)) => kernel.filter.apply(&step),
            Step::Custom(GatewayStep::EnableForwarding(family)) => {
                let path = if family == Family::V4 {
                    FORWARD4
                } else {
                    FORWARD6
                };
                let sysctls = &mut kernel.state.at(Place::Host).sysctls;
                assert!(!sysctls.contains_key("ipv4/conf/weft-gw/forwarding"));
                sysctls.insert(path.to_owned(), "1".to_owned());
            }
        }
    }
    ops
}

fn settle(spec: &GatewaySpec, kernel: &mut ObservedGateway) -> Vec<Op> {
    let steps = planned(spec, kernel);
    apply(kernel, steps)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn any_state_converges_in_one_round(spec in any_spec(), mut kernel in any_observed()) {
        settle(&spec, &mut kernel);
        prop_assert_eq!(planned(&spec, &mut kernel), []);
        check(&spec, &kernel);
    }

    #[test]
    fn interface_keeps_its_address(
        before in any_spec(), mut after in any_spec(), mut kernel in any_observed(),
    ) {
        settle(&before, &mut kernel);
        let had = assigned(&before, &kernel).legs;
        after.subnet4 = before.subnet4;
        for (key, addresses) in assigned(&after, &kernel).legs {
            prop_assert!(had.get(&key).is_none_or(|earlier| *earlier == addresses), "{}", key);
        }
    }

    #[test]
    fn missing_spec_removes_everything(mut kernel in any_observed()) {
        let steps = removal(&kernel);
        apply(&mut kernel, steps);
        prop_assert_eq!(kernel.state.namespace, EntryState::Absent);
        for Objects { links, routes, rules, .. } in kernel.state.places.values() {
            prop_assert!(links.is_empty() && routes.is_empty() && rules.is_empty());
        }
    }

    #[test]
    fn marks_select_their_nodes_table(
        nodes in btree_set(1u16..=NODE_MAX, 0..40), other in 0u16..=NODE_MAX,
    ) {
        let entry = MeshEntry { via4: Some(v4(2)), via6: None };
        let entries = nodes.iter().map(|node| (*node, entry)).collect();
        let kernel = routed(entries);
        // Third-party marks that contain a node's number.
        for foreign in nodes.iter().flat_map(|node| [0x4000, 0x4_0000].map(|bit| mark(*node) | bit)) {
            prop_assert_eq!(walk(&host(&kernel).rules, foreign).0, None, "{:#x}", foreign);
        }
        for node in nodes.iter().copied().chain([other, 0]) {
            let wanted = nodes.contains(&node).then(|| layout::table(node));
            let (table, met) = walk(&host(&kernel).rules, if node == 0 { 0 } else { mark(node) });
            prop_assert_eq!(table, wanted);
            prop_assert!(met <= 50 || wanted.is_none(), "{} rules", met);
            prop_assert!(node != 0 || met <= 4, "{} rules", met);
        }
    }

    #[test]
    fn marks_select_their_mesh(nodes in btree_set(1u16..=layout::ENCRYPTED_NODE_MAX, 1..40)) {
        let entry = MeshEntry { via4: Some(v4(2)), via6: None };
        let mesh = |ifname: &str| MeshSpec {
            ifname: ifname.to_owned(),
            entries: nodes.iter().map(|node| (*node, entry)).collect(),
        };
        let subnets = ["10.0.0.0/24".parse().unwrap()].into();
        let encrypted_mesh = Some(EncryptedMesh { mesh: mesh(ENCRYPTED), subnets });
        let spec = GatewaySpec { mesh: Some(mesh(MESH)), encrypted_mesh, ..empty() };
        let mut kernel = ObservedGateway { meshes: [MESH, ENCRYPTED].map(str::to_owned).into(), ..fresh(true) };
        settle(&spec, &mut kernel);
        let Objects { rules, routes, .. } = host(&kernel);
        let device = |mark| {
            let table = walk(rules, mark).0?;
            routes.iter().find(|route| route.table == table)?.device.as_deref()
        };
        prop_assert_eq!(device(layout::MARK_ENCRYPTED), Some(ENCRYPTED));
        for node in nodes {
            prop_assert_eq!(device(mark(node)), Some(MESH));
            prop_assert_eq!(device(layout::MARK_ENCRYPTED | u32::from(node)), Some(ENCRYPTED));
        }
    }
}

fn routed(entries: BTreeMap<u16, MeshEntry>) -> ObservedGateway {
    let ifname = MESH.to_owned();
    let spec = GatewaySpec {
        mesh: Some(MeshSpec { ifname, entries }),
        ..empty()
    };
    let mut kernel = ObservedGateway {
        meshes: [MESH.to_owned()].into(),
        ..fresh(true)
    };
    settle(&spec, &mut kernel);
    kernel
}

fn empty() -> GatewaySpec {
    GatewaySpec {
        subnet4: ipnet::Ipv4Net::new(v4(0), 20).unwrap(),
        subnet6: layout::SUBNET6,
        mtu: 1450,
        legs: BTreeMap::new(),
        published: BTreeSet::new(),
        egress: BTreeMap::new(),
        udp_ports: BTreeMap::new(),
        listening: BTreeMap::new(),
        default_sources: BTreeMap::new(),
        access: BTreeMap::new(),
        host: BTreeSet::new(),
        source_rules: BTreeSet::new(),
        shadowed: BTreeSet::new(),
        mesh: None,
        encrypted_mesh: None,
        reply_mtu: BTreeMap::new(),
        fast_path: FastMode::Off,
    }
}

/// Evaluates rules like the kernel (`fib_rules_lookup`); returns the table used and the number of rules
/// met.
fn walk(rules: &BTreeSet<RoutingRule>, mark: u32) -> (Option<u32>, usize) {
    let rules: Vec<&RoutingRule> = rules
        .iter()
        .filter(|rule| rule.family == Family::V4)
        .collect();
    let (mut at, mut met) = (0, 0);
    while let Some(rule) = rules.get(at) {
        met += 1;
        let matches = match rule.select {
            RuleSelector::All => true,
            RuleSelector::Mark { value, mask } => mark & mask == value,
            _ => false,
        };
        at = match rule.action {
            RuleAction::Goto(target) if matches => {
                assert!(target > rule.priority);
                rules
                    .iter()
                    .position(|rule| rule.priority == target)
                    .expect("resolved")
            }
            RuleAction::Table(table) if matches => return (Some(table), met),
            _ => at + 1,
        };
    }
    (None, met)
}

/// Checks the final state independently of the planner.
fn check(spec: &GatewaySpec, kernel: &ObservedGateway) {
    let hub = &kernel.state.places[&Place::Own];
    assert!(hub.links[names::BRIDGE].has(&Setting::PlainBridge));
    assert!(!hub.links[UPLINK].has(&Setting::Isolated));
    let mut addresses =
        BTreeSet::from([IpNet::new(v4(1).into(), spec.subnet4.prefix_len()).unwrap()]);
    let own = ["fd77:6566:7400::1/64", "fe80::1/64"].map(|net| net.parse::<IpNet>().unwrap());
    addresses.extend(own.iter().filter(|_| kernel.ipv6));
    let end = &host(kernel).links[HOST_END];
    assert_eq!(end.mac(), Some(Mac([2, 0x42, 192, 168, 240, 1])));
    assert_eq!((end.mtu(), &end.addresses), (Some(spec.mtu), &addresses));
    let assigned = assigned(spec, kernel);
    for name in hub.links.keys().filter(|name| layout::is_port(name)) {
        let key = spec.legs.keys().find(|key| layout::port(key) == *name);
        assert!(
            key.is_some_and(|key| !assigned.gone.contains(key)),
            "{name}"
        );
    }
    let mut seen = BTreeSet::new();
    for key in spec.legs.keys() {
        let said = [
            assigned.legs.contains_key(key),
            assigned.failed.contains_key(key),
        ];
        let said = said.into_iter().chain([assigned.gone.contains(key)]);
        assert_eq!(said.filter(|said| *said).count(), 1, "{key}");
    }
    for (key, addresses) in &assigned.legs {
        assert!(seen.insert(addresses.v4) && spec.subnet4.contains(&addresses.v4));
        assert_ne!(addresses.v4, v4(1));
        check_leg(spec, kernel, key, *addresses);
    }
    check_routing(spec, kernel);
}

fn check_leg(spec: &GatewaySpec, kernel: &ObservedGateway, key: &str, addresses: LegAddresses) {
    let port = kernel.state.link(&Place::Own, &layout::port(key)).unwrap();
    assert!(port.has(&Setting::Up) && port.has(&Setting::Isolated));
    let station = kernel.state.places[&Place::Own]
        .stations
        .get(&mac(addresses.v4));
    assert!(port.has(&Setting::NoLearning) && station == Some(&layout::port(key)));
    let record = port.alias().and_then(Record::from_alias);
    assert_eq!(record.unwrap().address, addresses.v4);
    let Objects {
        links,
        routes,
        rules,
        ..
    } = &kernel.state.places[&Place::Container(key.into())];
    let (end, wanted) = (&links[LEG], 1 + usize::from(kernel.ipv6));
    assert_eq!((end.mtu(), end.addresses.len()), (Some(spec.mtu), wanted));
    assert!(end.addresses.iter().any(|net| net.addr() == addresses.v4));
    let own_way = kernel.own_way.get(key).cloned().unwrap_or_default();
    let families = Family::ALL.into_iter().take(wanted);
    let egress = &spec.egress.get(key).cloned().unwrap_or_default() - &own_way;
    let out = families.filter(|family| egress.contains(family)).count();
    let by_main = routes.iter().filter(|route| route.table == 254).count();
    assert_eq!(by_main, out, "{routes:?}");
    let published = spec.published.contains(key);
    let back = if published { wanted } else { 0 };
    assert_eq!(routes.len() - by_main, back, "{routes:?}");
    let from = [Some(IpAddr::V4(addresses.v4)), addresses.v6.map(IpAddr::V6)];
    let by_source = from.iter().flatten().filter(|from| {
        rules.iter().any(|rule| {
            let to_leg = rule.action == RuleAction::Table(LEG_TABLE) && rule.priority == 119;
            to_leg && rule.select == RuleSelector::From(**from)
        })
    });
    assert_eq!(by_source.count(), back, "{rules:?}");
    // Each port is answered by the leg's table, after the container's own networks.
    let ports = spec.udp_ports.get(key).filter(|_| published);
    let ports = ports.cloned().unwrap_or_default();
    for action in [RuleAction::Near(254), RuleAction::Table(LEG_TABLE)] {
        let answered = rules.iter().filter(|rule| rule.action == action);
        let answered: Vec<u16> = answered
            .filter_map(|rule| match rule.select {
                RuleSelector::Answers { first, last } => Some(first..=last),
                _ => None,
            })
            .flatten()
            .collect();
        assert_eq!(answered.len(), ports.len() * wanted, "{rules:?}");
        assert!(answered.iter().all(|port| ports.contains(port)));
    }
}

fn check_routing(spec: &GatewaySpec, kernel: &ObservedGateway) {
    let mesh = spec.mesh.as_ref().filter(|_| kernel.meshes.contains(MESH));
    let entries = || mesh.iter().flat_map(|mesh| &mesh.entries);
    let mut wanted: BTreeSet<(u32, IpAddr)> = entries()
        .flat_map(|(node, entry)| {
            let six = entry.via6.map(IpAddr::V6).filter(|_| kernel.ipv6);
            let vias = entry.via4.map(IpAddr::V4).into_iter().chain(six);
            vias.map(|via| (layout::table(*node), via))
        })
        .collect();
    // Route to clients that the host cannot reach otherwise.
    let clients = entries().find_map(|(_, entry)| entry.via4);
    wanted.extend(clients.map(|via| (layout::clients_table(), via.into())));
    let local = host(kernel)
        .routes
        .iter()
        .filter(|route| route.kind == RouteKind::Local);
    let devices: Vec<&str> = local.filter_map(|route| route.device.as_deref()).collect();
    let expected = [HOST_END].into_iter().chain(mesh.map(|_| MESH));
    assert_eq!(
        devices,
        expected.filter(|_| kernel.ipv6).collect::<Vec<_>>()
    );
    let by_node = || {
        host(kernel)
            .routes
            .iter()
            .filter(|route| route.kind != RouteKind::Local)
    };
    let there: BTreeSet<(u32, IpAddr)> = by_node()
        .map(|route| (route.table, route.via.unwrap()))
        .collect();
    assert_eq!(there, wanted);
    assert_eq!(by_node().count(), wanted.len());
    let tables = host(kernel)
        .rules
        .iter()
        .filter(|rule| matches!(rule.action, RuleAction::Table(_)));
    let has_six = wanted.iter().any(|(_, via)| via.is_ipv6());
    assert_eq!(tables.count(), wanted.len() + 2 * usize::from(has_six));
    let value = |name: &str| host(kernel).sysctls.get(name).map(String::as_str);
    assert_eq!(value("ipv4/ip_forward"), Some("1"));
    assert_eq!(
        value("ipv6/conf/all/forwarding"),
        kernel.ipv6.then_some("1")
    );
    for device in [HOST_END].into_iter().chain(mesh.map(|_| MESH)) {
        let own = value(&format!("ipv4/conf/{device}/rp_filter"));
        let own = own.or(value("ipv4/conf/default/rp_filter"));
        let strictest = value("ipv4/conf/all/rp_filter").max(own);
        assert_ne!(strictest, Some("1"), "{device}");
        assert_eq!(
            value(&format!("ipv4/conf/{device}/route_localnet")),
            Some("1")
        );
        let local = value(&format!("ipv4/conf/{device}/accept_local"));
        assert_eq!(local, Some("1"));
        let accept = value(&format!("ipv6/conf/{device}/accept_ra"));
        assert_eq!(accept, kernel.ipv6.then_some("0"));
    }
}

#[test]
fn unfiltered_legs_keep_the_source_check() {
    let mut kernel = ObservedGateway {
        filter: SourceFilter::Unsupported,
        ..fresh(true)
    };
    settle(&empty(), &mut kernel);
    let path = format!("ipv4/conf/{HOST_END}/accept_local");
    assert_eq!(host(&kernel).sysctls.get(&path), None);
}

fn with_legs(count: u64) -> (GatewaySpec, ObservedGateway) {
    let legs = (0..count)
        .map(|n| (format!("leg{n:04}"), netns(n)))
        .collect();
    let (spec, mut kernel) = (GatewaySpec { legs, ..empty() }, fresh(true));
    settle(&spec, &mut kernel);
    (spec, kernel)
}

#[test]
fn lowest_free_addresses_are_assigned() {
    let (mut spec, mut kernel) = with_legs(300);
    let legs = assigned(&spec, &kernel).legs;
    let last = legs["leg0299"];
    assert_eq!(last.v4, Ipv4Addr::new(192, 168, 241, 45));
    assert_eq!(last.v6, "fd77:6566:7400::12d".parse().ok());
    // One leg is removed and a new one takes its place; no other leg changes.
    spec.legs.remove("leg0007");
    spec.legs.insert("zzz".to_owned(), netns(999));
    let ops = settle(&spec, &mut kernel);
    assert_eq!(assigned(&spec, &kernel).legs["zzz"].v4, legs["leg0007"].v4);
    let touched = BTreeSet::from_iter(ops.iter().filter_map(|op| op.endpoint.as_deref()));
    assert_eq!(touched, ["zzz"].into());
}

#[test]
fn unreadable_container_keeps_its_address() {
    let (mut spec, mut kernel) = with_legs(2);
    let dark = "leg0000".to_owned();
    kernel
        .unavailable
        .insert(dark.clone(), "no".to_owned().into());
    let port = kernel
        .state
        .at(Place::Own)
        .links
        .get_mut(&layout::port(&dark));
    port.unwrap().kind = Kind::Veth(None);
    spec.legs.insert("new".to_owned(), netns(50));
    let ops = settle(&spec, &mut kernel);
    let assigned = assigned(&spec, &kernel);
    assert_eq!(assigned.failed.keys().collect::<Vec<_>>(), [&dark]);
    assert_eq!(assigned.legs["new"].v4, v4(4));
    assert!(ops.iter().all(|op| op.endpoint.as_deref() == Some("new")));
}

#[test]
fn filter_forgets_former_holder_of_address() {
    let (mut spec, mut kernel) = with_legs(1);
    spec.legs = [("new".to_owned(), netns(50))].into();
    settle(&spec, &mut kernel);
    let own = ["192.168.240.2", "fd77:6566:7400::2"].map(|ip| ip.parse().unwrap());
    let sources = sources::of_port(&layout::port("new"), mac(v4(2)), own.into_iter());
    assert_eq!(kernel.filter, SourceFilter::Accepts(sources));
}

#[test]
fn node_address_changes_in_place() {
    let entry = |n| MeshEntry {
        via4: Some(v4(n)),
        via6: None,
    };
    let mut kernel = routed((1..500).map(|node| (node, entry(2))).collect());
    let mut entries: BTreeMap<u16, MeshEntry> = (1..500).map(|node| (node, entry(2))).collect();
    entries.insert(77, entry(3));
    let ifname = MESH.to_owned();
    let spec = GatewaySpec {
        mesh: Some(MeshSpec { ifname, entries }),
        ..empty()
    };
    let ops = settle(&spec, &mut kernel);
    let replaces = |op: &Op| {
        matches!(
            op.change,
            Change::AddRoute {
                mode: RouteMode::Replace,
                ..
            }
        )
    };
    assert!(ops.len() == 1 && replaces(&ops[0]), "{ops:?}");
}

#[test]
fn invalid_spec_is_rejected() {
    let fault = |change: fn(&mut GatewaySpec)| {
        let mut spec = empty();
        change(&mut spec);
        spec.fault().unwrap_or_default()
    };
    assert_eq!(fault(|_| {}), "");
    assert!(fault(|s| s.subnet4 = "10.0.0.0/31".parse().unwrap()).contains("/16 to /30"));
    assert!(fault(|s| s.subnet6 = "fd00::/120".parse().unwrap()).contains("use a /64"));
    assert!(fault(|s| s.mtu = 1000).contains("1280"));
    let mesh = |ifname: &str, node| {
        let entries = [(
            node,
            MeshEntry {
                via4: None,
                via6: None,
            },
        )]
        .into();
        Some(MeshSpec {
            ifname: ifname.to_owned(),
            entries,
        })
    };
    let mut spec = GatewaySpec {
        mesh: mesh("a b", 1),
        ..empty()
    };
    assert!(spec.fault().unwrap().contains("invalid interface name"));
    spec.mesh = mesh(MESH, NODE_MAX + 1);
    assert!(spec.fault().unwrap().contains("between 1 and 4095"));
}

#[test]
fn partial_change_keeps_other_interfaces() {
    let (mut spec, mut kernel) = with_legs(4);
    let before = spec.clone();
    let legs = assigned(&spec, &kernel).legs;
    // One leg is removed, one is added, and one becomes the default route.
    spec.legs.remove("leg0001");
    spec.legs.insert("new".to_owned(), netns(99));
    spec.egress = ["leg0002", "new"]
        .map(|key| (key.to_owned(), Family::ALL.into()))
        .into();
    let keys = before.differing_legs(&spec).unwrap();
    assert_eq!(
        keys,
        ["leg0001", "leg0002", "new"].map(str::to_owned).into()
    );
    let others = legs.iter().filter(|(key, _)| !keys.contains(*key));
    let taken: BTreeSet<Ipv4Addr> = others.map(|(_, leg)| leg.v4).collect();
    let part = spec.part(&keys);
    let ports: Vec<String> = keys.iter().map(|key| layout::port(key)).collect();
    let hub = &mut kernel.state.at(Place::Own).links;
    hub.retain(|name, _| name == names::BRIDGE || ports.contains(name));
    kernel.state.places.remove(&Place::Host);
    let new = Place::Container("new".to_owned());
    kernel.state.at(new.clone());
    let planned = |kernel: &ObservedGateway| plan(&part, kernel, &assign(&part, kernel, &taken));
    let steps = planned(&kernel);
    apply(&mut kernel, steps);
    assert_eq!(planned(&kernel), []);
    let now = assign(&part, &kernel, &taken).legs;
    assert_eq!(now["leg0002"], legs["leg0002"]);
    assert_eq!(now["new"], legs["leg0001"], "the lowest that is free");
    assert_eq!(
        kernel.state.link(&Place::Own, &layout::port("leg0001")),
        None
    );
    let Objects { routes, rules, .. } = &kernel.state.places[&new];
    let defaults = routes.iter().filter(|route| route.table == MAIN_TABLE);
    assert_eq!((defaults.count(), routes.len(), rules.len()), (2, 2, 0));
    // A change outside the legs requires a full reconciliation.
    let other = GatewaySpec {
        mtu: 1400,
        ..spec.clone()
    };
    assert_eq!(spec.differing_legs(&other), None);
    let mut patched = before;
    assert_eq!(patched.replace_legs(&keys, other.part(&keys)), None);
    let legs = GatewaySpec {
        mesh: spec.mesh.clone(),
        ..part
    };
    assert_eq!(patched.replace_legs(&keys, legs), Some(keys));
    assert_eq!(patched, spec);
    assert_eq!(spec.differing_legs(&spec), Some(BTreeSet::new()));
}
