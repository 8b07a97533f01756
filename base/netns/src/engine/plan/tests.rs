use std::net::IpAddr;

use proptest::collection::{btree_map, btree_set};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select, subsequence};

use super::*;
use crate::Family;
use crate::objects::{RoutingRule, RuleAction, RuleSelector};

const BRIDGE: &str = "br0";
const TUNNEL: &str = "vxlan0";

fn ip(n: u8) -> IpAddr {
    [10, 0, 0, n].into()
}

fn mac(n: u8) -> Mac {
    Mac([if n == 0 { 0 } else { 2 }, 0, 0, 0, 0, n])
}

fn net(n: u8) -> IpNet {
    IpNet::new_assert(ip(n), 24)
}

fn route(to: u8, via: u8, device: &str) -> Route<String> {
    Route {
        via: Some(ip(via)),
        device: Some(device.to_owned()),
        ..Route::new(1, ip(to).into(), 0)
    }
}

fn rule(table: u32) -> RoutingRule {
    let action = RuleAction::Table(table);
    RoutingRule::new(1, Family::V4, 100, RuleSelector::All, action)
}

fn member() -> Setting {
    Setting::Bridge(Some(BRIDGE.to_owned()))
}

// Small ranges make collisions between wanted and observed values likely.
prop_compose! {
    fn any_link()(
        mtu in select(vec![1000, 1400, 1500]),
        flags in subsequence(vec![Setting::NoLinkLocal, Setting::FixedRoutes, Setting::Up], 0..=3),
        addresses in btree_set((1u8..4).prop_map(net), 0..3),
    ) -> Link {
        let settings = flags.into_iter().chain([Setting::Mtu(mtu)]);
        Link { addresses, ..Link::new(Kind::Borrowed, settings) }
    }
}

prop_compose! {
    fn any_port()(mut link in any_link(), is_member: bool, learns: bool) -> Link {
        link.settings.insert(if is_member { member() } else { Setting::Bridge(None) });
        link.settings.extend((is_member && !learns).then_some(Setting::NoLearning));
        link
    }
}

prop_compose! {
    fn any_tunnel()(
        link in any_port(),
        vni in 1u32..3,
        unicast in btree_map(1u8..4, (1u8..3, option::weighted(0.2, Just(9))), 0..4),
        flood in btree_set(1u8..4, 0..3),
        neighbours in btree_map((1u8..4).prop_map(ip), (1u8..3).prop_map(|n| Some(mac(n))), 0..3),
    ) -> Link {
        let unicast = { unicast.into_iter() }
            .map(|(n, (vtep, port))| Forward { port, ..Forward::to(mac(n), ip(vtep)) });
        let flood = flood.into_iter().map(|vtep| Forward::to(mac(0), ip(vtep)));
        let kind = Kind::Vxlan { vni, port: 4789, family: Family::V4 };
        Link { kind, forwards: unicast.chain(flood).collect(), neighbours, ..link }
    }
}

prop_compose! {
    /// Returns a container, and the name of its interface.
    fn any_container()(
        name in select(vec!["eth0", "eth1"]),
        link in any_link(),
        routes in btree_map(1u8..4, 1u8..3, 0..3),
        rules in btree_set((1u32..4).prop_map(rule), 0..3),
    ) -> (Objects, String) {
        let routes = routes.into_iter().map(|(to, via)| route(to, via, name)).collect();
        let links = [(name.to_owned(), link)].into();
        (Objects { links, routes, rules, ..Objects::default() }, name.to_owned())
    }
}

prop_compose! {
    /// Returns a state that a kernel can have. Its bridge is of another kind if `is_odd`.
    fn any_state(is_odd: bool)(
        bridge in any_link(),
        tunnel in option::of(any_tunnel()),
        endpoints in btree_map(0u8..3, (any_port(), any_container()), 0..3),
        stations in btree_map((1u8..5).prop_map(mac), select(vec![TUNNEL, "p0", "p1"]), 0..4),
        sysctl in select(vec!["0", "1"]),
    ) -> State {
        let mut state = State { namespace: EntryState::Namespace, ..State::default() };
        let mut own = Objects::default();
        let kind = if is_odd { Kind::Other } else { Kind::Bridge };
        own.links.insert(BRIDGE.to_owned(), Link { kind, ..bridge });
        own.links.extend(tunnel.map(|link| (TUNNEL.to_owned(), link)));
        for n in 0..3 {
            state.at(Place::Container(n.to_string()));
        }
        for (n, (port, (container, name))) in endpoints {
            let place = Place::Container(n.to_string());
            let kind = Kind::Veth(Some((place.clone(), name)));
            own.links.insert(format!("p{n}"), Link { kind, ..port });
            *state.at(place) = container;
        }
        for (mac, port) in stations {
            if own.links.get(port).is_some_and(|link| link.has(&member())) {
                own.stations.insert(mac, port.to_owned());
            }
        }
        own.sysctls.insert("a/b".to_owned(), sysctl.to_owned());
        *state.at(Place::Own) = own;
        state
    }
}

fn any_observed() -> impl Strategy<Value = State> {
    let missing = |namespace| {
        let containers = (0..3).map(|n| (Place::Container(n.to_string()), Objects::default()));
        let places = containers.collect();
        Just(State { namespace, places })
    };
    prop_oneof![
        8 => any_state(false),
        2 => any_state(true),
        1 => missing(EntryState::Absent),
        1 => missing(EntryState::Stale),
    ]
}

/// Applies operations, and fails where the kernel would reject one.
fn apply(kernel: &mut State, ops: &[Op]) {
    for op in ops {
        let link = |name: &str| kernel.link(&op.place, name);
        let is_possible = match &op.change {
            Change::CreateNamespace => kernel.namespace == EntryState::Absent,
            Change::CreateLink { name, .. } => link(name).is_none(),
            Change::SetLink { name, settings } if settings.contains(&member()) => {
                link(name).is_some() && link(BRIDGE).is_some_and(|it| it.kind == Kind::Bridge)
            }
            Change::SetStation { port, .. } => link(port).is_some_and(|it| it.has(&member())),
            Change::DeleteLink { name }
            | Change::SetLink { name, .. }
            | Change::AddAddress { name, .. }
            | Change::RemoveAddress { name, .. }
            | Change::SetForward { name, .. }
            | Change::RemoveForward { name, .. }
            | Change::SetNeighbour { name, .. }
            | Change::RemoveNeighbour { name, .. }
            | Change::RemoveStation { port: name, .. } => link(name).is_some(),
            Change::AddRoute { route, .. } => route.device.as_deref().and_then(link).is_some(),
            _ => true,
        };
        assert!(is_possible, "{op:?} in {kernel:#?}");
        kernel.apply(op);
    }
}

/// Compares states independently of the planner.
fn assert_matches(wanted: &State, kernel: &State) {
    let mut kernel = kernel.clone();
    for (place, objects) in &mut kernel.places {
        for (name, link) in &mut objects.links {
            let wanted = &wanted.link(place, name).expect("a wanted link").settings;
            link.settings.retain(|setting| wanted.contains(setting));
        }
    }
    assert_eq!(&kernel, wanted);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn any_state_converges_in_one_round(wanted in any_state(false), mut kernel in any_observed()) {
        let ops = plan(&wanted, &kernel);
        apply(&mut kernel, &ops);
        assert_matches(&wanted, &kernel);
        prop_assert_eq!(plan(&wanted, &kernel), []);
    }

    #[test]
    fn crash_after_any_op_is_repaired(
        wanted in any_state(false), mut kernel in any_observed(), at: Index,
    ) {
        let ops = plan(&wanted, &kernel);
        apply(&mut kernel, &ops[..at.index(ops.len() + 1)]);
        let ops = plan(&wanted, &kernel);
        apply(&mut kernel, &ops);
        assert_matches(&wanted, &kernel);
    }

    #[test]
    fn emptied_state_removes_everything(mut kernel in any_observed()) {
        let ops = plan(&kernel.emptied(), &kernel);
        apply(&mut kernel, &ops);
        prop_assert_eq!(kernel.namespace, EntryState::Absent);
        prop_assert!(kernel.places.values().all(|objects| *objects == Objects::default()));
    }

    #[test]
    fn unlisted_namespace_is_left_alone(mut wanted in any_state(false), kernel in any_observed()) {
        let place = Place::Container("1".to_owned());
        wanted.places.remove(&place);
        prop_assert!(plan(&wanted, &kernel).iter().all(|op| op.place != place));
    }
}

/// Plans a change of the host's objects, and describes its operations.
fn described(present: &Objects, change: impl FnOnce(&mut Objects)) -> Vec<String> {
    let mut wanted = present.clone();
    change(&mut wanted);
    let ops = plan(&State::of_host(wanted), &State::of_host(present.clone()));
    let describe = |op: &Op| match &op.change {
        Change::AddRoute { mode, .. } => format!("{mode:?} {op}"),
        Change::SetLink { settings, .. } => format!("{settings:?}"),
        _ => op.to_string(),
    };
    ops.iter().map(describe).collect()
}

fn host(settings: &[Setting]) -> Objects {
    let mut link = Link::new(Kind::Borrowed, settings.iter().cloned());
    link.addresses.insert(net(1));
    Objects {
        links: [("eth0".to_owned(), link)].into(),
        routes: [route(9, 2, "eth0")].into(),
        ..Objects::default()
    }
}

fn eth0(objects: &mut Objects) -> &mut Link {
    objects.links.get_mut("eth0").unwrap()
}

#[test]
fn route_is_never_missing() {
    let moved = |objects: &mut Objects| objects.routes = [route(9, 3, "eth0")].into();
    let (old, new) = (route(9, 2, "eth0"), route(9, 3, "eth0"));
    assert_eq!(described(&host(&[]), moved), [format!("Replace add {new}")]);
    let mut shared = host(&[]);
    shared.appends_routes = true;
    let both = [format!("Append add {new}"), format!("remove {old}")];
    assert_eq!(described(&shared, moved), both);
}

#[test]
fn rules_lead_to_complete_tables() {
    let mut present = host(&[]);
    present.rules.insert(rule(1));
    let ops = described(&present, |objects| {
        (objects.rules, objects.routes) = ([rule(2)].into(), [route(8, 2, "eth0")].into());
    });
    let order = ["remove rule", "Keep add route", "add rule", "remove route"];
    let follows = ops.iter().zip(order).all(|(op, it)| op.starts_with(it));
    assert!(follows && ops.len() == order.len(), "{ops:?}");
}

#[test]
fn removed_address_restores_what_the_kernel_removes_with_it() {
    let mut present = host(&[]);
    eth0(&mut present).addresses.insert(net(2));
    let ops = described(&present, |it| eth0(it).addresses = [net(2)].into());
    let again = format!("Keep add {}", route(9, 2, "eth0"));
    let (old, kept) = ("remove 10.0.0.1/24 from eth0", "add 10.0.0.2/24 to eth0");
    assert_eq!(ops, [old, kept, again.as_str()]);
}

#[test]
fn settings_that_the_kernel_resets_are_repeated() {
    use Setting::{Mtu, NoLinkLocal};
    let raise = |it: &mut Objects| eth0(it).settings = [Mtu(1500), NoLinkLocal].into();
    assert_eq!(
        described(&host(&[Mtu(1400), NoLinkLocal]), raise),
        ["{Mtu(1500)}"]
    );
    let ops = described(&host(&[Mtu(1000), NoLinkLocal]), raise);
    assert_eq!(ops, ["{Mtu(1500), NoLinkLocal}"]);
}

#[test]
fn borrowed_link_loses_only_our_addresses() {
    let ops = described(&host(&[]), |objects| *objects = Objects::default());
    let route = format!("remove {}", route(9, 2, "eth0"));
    assert_eq!(ops, ["remove 10.0.0.1/24 from eth0", route.as_str()]);
}

#[test]
fn container_without_its_interface_is_not_settled() {
    let mut wanted = host(&[Setting::Up]);
    wanted.routes.clear();
    assert!(is_settled(&wanted, &wanted));
    assert!(!is_settled(&wanted, &Objects::default()));
    assert!(!is_settled(&wanted, &host(&[])));
}
