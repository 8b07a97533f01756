use std::net::IpAddr;

use super::*;
use crate::command::{NetworkChange, NodeChange, SubnetSpec};
use crate::rows::{
    Driver, Ipvlan, IpvlanMode, Labels, Macvlan, MacvlanMode, NetworkSettings, Role, Route, Vlan,
    Vni,
};

fn create(spec: NetworkSpec) -> Command {
    Command::CreateNetwork(Box::new(spec))
}

fn with_subnets(number: u8, name: &str, cidrs: &[&str]) -> NetworkSpec {
    NetworkSpec {
        subnets: cidrs.iter().copied().map(subnet).collect(),
        ..network_spec(number, name)
    }
}

fn with_gateway(cidr: &str, gateway: [u8; 4]) -> NetworkSpec {
    NetworkSpec {
        subnets: vec![SubnetSpec {
            gateway: Some(gateway.into()),
            ..subnet(cidr)
        }],
        ..network_spec(2, "other")
    }
}

#[test]
fn invalid_dns_name_is_rejected() {
    let long = "x".repeat(64);
    for name in ["", "my net", "-a", "a-", "a.b", "ä", long.as_str(), "a\nb"] {
        let (kind, message) = ReplicatedState::cluster().refused(create(network_spec(1, name)));
        assert_eq!(kind, RefusalKind::Invalid);
        assert!(
            message.ends_with(
                "is not a DNS label; use 1 to 63 of a-z, A-Z, 0-9, _ and -, not beginning or \
                 ending with -"
            ),
            "{message}"
        );
    }
    for name in ["a", "7", "a-b", &"x".repeat(63)] {
        ReplicatedState::cluster().network(network_spec(1, name));
    }
}

#[test]
fn names_and_ids_are_unique() {
    let mut pair = ReplicatedState::cluster();
    pair.network(network_spec(1, "web"));
    assert_eq!(
        pair.refused(create(network_spec(2, "web"))),
        (
            RefusalKind::Conflict,
            "network name `web` is already taken (network aiaqaaaaaaaaaaaa); choose another"
                .to_owned()
        )
    );
    assert_eq!(
        pair.refused(create(network_spec(1, "other"))).1,
        "network id aiaqaaaaaaaaaaaa is already taken; generate another"
    );
    assert_eq!(
        pair.refused(create(network_spec(2, "ingress"))).1,
        "network name `ingress` is reserved for the ingress network; choose another, or add \
         --ingress to create the ingress network"
    );
}

#[test]
fn invalid_subnets_are_rejected() {
    let cases = [
        (
            with_subnets(2, "other", &["10.7.0.0/30"]),
            "subnet 10.7.0.0/30 is too small; a /29 is the smallest accepted",
        ),
        (
            with_subnets(2, "other", &["10.0.0.0/7"]),
            "subnet 10.0.0.0/7 is too large; a /8 is the largest accepted",
        ),
        (
            with_subnets(2, "other", &["10.7.0.1/24"]),
            "subnet 10.7.0.1/24 has host bits set; use 10.7.0.0/24",
        ),
        (
            with_subnets(2, "other", &["10.7.0.0/24", "10.7.0.128/25"]),
            "subnet 10.7.0.128/25 overlaps subnet 10.7.0.0/24 of the same network; use subnets \
             that do not overlap",
        ),
        (
            with_subnets(2, "other", &["169.254.7.0/24"]),
            "subnet 169.254.7.0/24 overlaps 169.254.0.0/16, which is reserved (link-local); choose a \
             private range, such as one in 10.0.0.0/8",
        ),
        (
            with_subnets(2, "other", &["198.18.0.128/25"]),
            "subnet 198.18.0.128/25 overlaps route 198.18.0.0/24 of node h1; choose a range to \
             which no node has a route",
        ),
        (
            with_subnets(2, "other", &["10.0.0.0/16"]),
            "subnet 10.0.0.0/16 overlaps 10.0.0.0/24 of network ingress; choose another range, or \
             use --allow-overlap",
        ),
        (
            with_subnets(2, "other", &["10.0.1.64/26"]),
            "subnet 10.0.1.64/26 overlaps 10.0.1.0/24 of network web; choose another range, or use \
             --allow-overlap",
        ),
        (
            with_gateway("10.7.0.0/24", [10, 7, 1, 1]),
            "gateway 10.7.1.1 is outside subnet 10.7.0.0/24; 10.7.0.1 to 10.7.0.254 are accepted",
        ),
        (
            with_gateway("10.7.0.0/24", [10, 7, 0, 255]),
            "gateway 10.7.0.255 is the network's or broadcast address of subnet 10.7.0.0/24; \
             10.7.0.1 to 10.7.0.254 are accepted",
        ),
        (
            NetworkSpec {
                mtu: Some(575),
                ..network_spec(2, "other")
            },
            "MTU 575 is out of range; 576 to 65485 bytes are accepted",
        ),
        (
            NetworkSpec {
                labels: Labels::from([("a b".to_owned(), String::new())]),
                ..network_spec(2, "other")
            },
            "invalid label key `a b`; use printable characters without spaces and =",
        ),
    ];
    for (spec, message) in cases {
        let mut pair = ReplicatedState::cluster();
        pair.network(network_spec(1, "web"));
        assert_eq!(pair.refused(create(spec)).1, message);
    }
}

#[test]
fn allow_overlap_covers_only_networks() {
    let mut pair = ReplicatedState::cluster();
    pair.network(network_spec(1, "web"));
    let overlapping = |number, name, cidr| NetworkSpec {
        allow_overlap: true,
        ..with_subnets(number, name, &[cidr])
    };
    pair.network(overlapping(2, "twin", "10.0.1.0/24"));
    pair.refused(create(overlapping(3, "route", "198.18.0.0/24")));
    pair.refused(create(overlapping(3, "loopback", "127.1.0.0/24")));
    assert_eq!(
        pair.refused(create(with_subnets(3, "plain", &["10.0.1.0/25"])))
            .0,
        RefusalKind::Conflict,
        "the new network has to admit it"
    );
    for network in [1, 2] {
        let spec = endpoint_spec(u32::from(network), network, "same");
        assert_eq!(pair.endpoint(spec).ipv4.unwrap().octets(), [10, 0, 1, 2]);
    }
    // One of the two networks is gone, and the other still conflicts.
    pair.done(Command::RemoveEndpoint { id: endpoint_id(1) });
    pair.done(Command::RemoveNetwork { id: network_id(1) });
    pair.refused(create(with_subnets(3, "plain", &["10.0.1.0/24"])));
}

#[test]
fn network_in_use_cannot_be_removed() {
    let mut pair = ReplicatedState::cluster();
    pair.network(network_spec(1, "web"));
    pair.endpoint(endpoint_spec(1, 1, "db"));
    let remove = || Command::RemoveNetwork { id: network_id(1) };
    assert_eq!(
        pair.refused(remove()),
        (
            RefusalKind::InUse,
            "network web has 1 endpoint (such as db on node h1); detach it first".to_owned()
        )
    );
    pair.endpoint(endpoint_spec(2, 1, "api"));
    assert_eq!(
        pair.refused(remove()).1,
        "network web has 2 endpoints (such as api on node h1); detach them first"
    );
    pair.done(Command::RemoveEndpoint { id: endpoint_id(1) });
    pair.done(Command::RemoveEndpoint { id: endpoint_id(2) });
    pair.done(remove());
    assert_eq!(
        pair.refused(remove()),
        (
            RefusalKind::NotFound,
            "network aiaqaaaaaaaaaaaa not found; `weft network ls` lists all networks".to_owned()
        )
    );
}

#[test]
fn removed_network_frees_vni_and_subnet() {
    let mut pair = ReplicatedState::cluster();
    for (number, name) in [(1, "a"), (2, "b"), (3, "c")] {
        pair.network(network_spec(number, name));
    }
    pair.done(Command::RemoveNetwork { id: network_id(2) });
    let again = pair.network(network_spec(4, "d"));
    assert_eq!(again.vni.map(Vni::get), Some(4098));
    assert_eq!(again.subnets[0].cidr, net("10.0.2.0/24"));
    assert_eq!(
        pair.network(network_spec(5, "e")).vni.map(Vni::get),
        Some(4100)
    );
}

#[test]
fn requested_vni_is_unique() {
    let mut pair = ReplicatedState::cluster();
    let wanting = |number, name, vni| NetworkSpec {
        vni: Vni::new(vni),
        ..network_spec(number, name)
    };
    assert_eq!(
        pair.network(wanting(1, "a", 4097)).vni.map(Vni::get),
        Some(4097)
    );
    assert_eq!(
        pair.network(network_spec(2, "b")).vni.map(Vni::get),
        Some(4098)
    );
    assert_eq!(pair.network(wanting(3, "c", 5)).vni.map(Vni::get), Some(5));
    assert_eq!(
        pair.refused(create(wanting(4, "d", 4097))),
        (
            RefusalKind::Conflict,
            "VNI 4097 is in use by network a; choose another, or omit it to get a free VNI"
                .to_owned()
        )
    );
    let beyond: Vni = decode(&encode(&(1u32 << 24)).unwrap()).unwrap();
    let spec = NetworkSpec {
        vni: Some(beyond),
        ..network_spec(4, "d")
    };
    assert_eq!(
        pair.refused(create(spec)).1,
        "VNI 16777216 is out of range; 1 to 16777215 are accepted"
    );
}

#[test]
fn assigned_subnets_avoid_node_routes() {
    let mut pair = ReplicatedState::cluster();
    let routes = |number, routes: &[&str]| Command::UpdateNode {
        id: node_id(number),
        change: Box::new(NodeChange {
            host_routes: Some(routes.iter().map(|route| route.parse().unwrap()).collect()),
            ..NodeChange::default()
        }),
    };
    pair.done(routes(2, &["0.0.0.0/0", "10.0.1.0/25", "10.0.2.0/23"]));
    let first = pair.network(network_spec(1, "a"));
    assert_eq!(first.subnets[0].cidr, net("10.0.4.0/24"));
    pair.done(routes(2, &["10.0.2.0/23"]));
    let second = pair.network(network_spec(2, "b"));
    assert_eq!(second.subnets[0].cidr, net("10.0.1.0/24"));
    pair.done(Command::RemoveNode { id: node_id(2) });
    let third = pair.network(network_spec(3, "c"));
    assert_eq!(third.subnets[0].cidr, net("10.0.2.0/24"));
}

#[test]
fn exhausted_pools_are_named() {
    let mut pair = ReplicatedState::new();
    pair.done(Command::Init(Box::new(small_cluster())));
    for number in 1..10 {
        pair.network(network_spec(number, &format!("n{number}")));
    }
    let message = |covered: &str| {
        format!(
            "no free /29 in the address pools (10.0.0.0/26, 10.1.0.0/28): they are covered by \
             {covered}; remove a network, or use a --subnet outside the pools"
        )
    };
    assert_eq!(
        pair.refused(create(network_spec(10, "more"))),
        (RefusalKind::Exhausted, message("networks"))
    );
    let change = NodeChange {
        host_routes: Some(vec!["10.1.0.0/30".parse().unwrap()]),
        ..NodeChange::default()
    };
    pair.done(Command::UpdateNode {
        id: node_id(1),
        change: Box::new(change),
    });
    // A restored replica searches the pools from the start; this one does not.
    let mut restored: State = decode(&encode(&pair.state).unwrap()).unwrap();
    let again = proposal(1000, create(network_spec(10, "more")));
    let refused = restored.apply(1000, &again).0.unwrap_err().message;
    assert_eq!(
        refused,
        message("networks and routes (such as 10.1.0.0/30 of h1)")
    );
    assert_eq!(pair.refused(again.command).1, refused);
    pair.network(with_subnets(10, "more", &["10.5.0.0/24"]));
}

#[test]
fn later_route_keeps_the_network() {
    let mut pair = ReplicatedState::cluster();
    let mut spec = node_spec(3, Role::Worker);
    spec.host_routes = vec!["10.0.0.0/16".parse().unwrap()];
    pair.done(Command::AddNode(Box::new(spec)));
    assert!(pair.state.view().networks.contains_key(&network_id(0)));
    pair.endpoint(endpoint_spec(1, 0, "db"));
}

fn update(number: u8, change: NetworkChange) -> Command {
    Command::UpdateNetwork {
        id: network_id(number),
        change: Box::new(change),
    }
}

fn encrypted(encrypted: bool) -> NetworkChange {
    settings_change(|change| change.encrypted = Some(encrypted))
}

#[test]
fn encryption_can_be_enabled_later() {
    let mut pair = ReplicatedState::cluster();
    let made = pair.network(NetworkSpec {
        settings: settings(|settings| settings.encrypted = true),
        ..network_spec(1, "web")
    });
    assert!(made.settings.encrypted);
    let endpoint = pair.endpoint(endpoint_spec(1, 1, "db"));
    let Object::Network(open) = pair.done(update(1, encrypted(false))) else {
        panic!("not a network");
    };
    let expected = Network {
        settings: NetworkSettings::default(),
        revision: open.revision,
        ..Network::clone(&made)
    };
    assert_eq!(*open, expected);
    assert!(open.revision > made.revision);
    // Its addresses are still in use.
    let next = pair.endpoint(endpoint_spec(2, 1, "db2"));
    assert_ne!(next.ipv4, endpoint.ipv4);
    assert_eq!(
        pair.network(network_spec(2, "b")).vni.map(Vni::get),
        Some(4098)
    );
    // The ingress network can be encrypted as well.
    pair.done(update(0, encrypted(true)));
    assert!(
        pair.state.view().networks[&network_id(0)]
            .settings
            .encrypted
    );
}

#[test]
fn subnets_can_be_added() {
    let mut pair = ReplicatedState::cluster();
    pair.network(NetworkSpec {
        aux_addresses: [("nas".to_owned(), [10, 7, 0, 2].into())].into(),
        ..with_subnets(1, "lan", &["10.7.0.0/29"])
    });
    let reserve = |aux: &[(&str, [u8; 4])]| NetworkChange {
        subnets_add: vec![SubnetSpec {
            cidr: "10.8.0.0/24".parse().unwrap(),
            gateway: Some([10, 8, 0, 254].into()),
            range: Some("10.8.0.8/30".parse().unwrap()),
        }],
        aux_addresses: (aux.iter())
            .map(|(name, address)| ((*name).to_owned(), (*address).into()))
            .collect(),
        ..NetworkChange::default()
    };
    let cases = [
        (
            ("tv", [10, 7, 0, 3]),
            "auxiliary address tv=10.7.0.3 is outside the new subnets; use an address inside a \
             --subnet-add",
        ),
        (
            ("nas", [10, 8, 0, 9]),
            "auxiliary address `nas` of network lan already exists (10.7.0.2); choose another name",
        ),
        (
            ("tv", [10, 8, 0, 254]),
            "auxiliary address tv=10.8.0.254 is the gateway of subnet 10.8.0.0/24, which is \
             already reserved; choose another, or omit it",
        ),
    ];
    for (aux, message) in cases {
        assert_eq!(pair.refused(update(1, reserve(&[aux]))).1, message);
    }
    pair.done(update(1, reserve(&[("tv", [10, 8, 0, 9])])));
    // First the rest of the first subnet, then the range.
    let given: Vec<String> = (1..=7)
        .map(|number| pair.endpoint(endpoint_spec(number, 1, &format!("c{number}"))))
        .map(|endpoint| endpoint.ipv4.unwrap().to_string())
        .collect();
    let first = ["10.7.0.3", "10.7.0.4", "10.7.0.5", "10.7.0.6"];
    assert_eq!(given[..4], first);
    assert_eq!(given[4..], ["10.8.0.8", "10.8.0.10", "10.8.0.11"]);
}

#[test]
fn empty_update_changes_nothing() {
    let mut pair = ReplicatedState::cluster();
    let made = pair.network(network_spec(1, "web"));
    let again = pair.done(update(1, encrypted(false)));
    assert_eq!(again, Object::Network(made));
    let refused = pair.refused(update(9, encrypted(true)));
    assert_eq!(refused.0, RefusalKind::NotFound);
}

#[test]
fn network_labels_can_be_changed() {
    let mut pair = ReplicatedState::cluster();
    pair.network(NetworkSpec {
        labels: [("tier".to_owned(), "a".to_owned())].into(),
        ..network_spec(1, "web")
    });
    let relabel = |remove: &str, add: &str| NetworkChange {
        labels_add: [(add.to_owned(), "x".to_owned())].into(),
        labels_remove: vec![remove.to_owned()],
        ..NetworkChange::default()
    };
    pair.done(update(1, relabel("tier", "zone")));
    let labels = &pair.state.view().networks[&network_id(1)].labels;
    assert_eq!(*labels, [("zone".to_owned(), "x".to_owned())].into());
    let (kind, _) = pair.refused(update(1, relabel("zone", "not a key")));
    assert_eq!(kind, RefusalKind::Invalid);
}

#[test]
fn tunnel_options_need_driver_overlay() {
    let mut pair = ReplicatedState::cluster();
    let spec = NetworkSpec {
        driver: Driver::Bridge,
        ..network_spec(1, "here")
    };
    let network = pair.network(spec.clone());
    assert_eq!((&network.driver, network.vni), (&Driver::Bridge, None));
    // The next network gets the first VNI.
    let next = pair.network(network_spec(2, "web"));
    assert_eq!(next.vni, Some(Vni::FIRST));
    let spec = NetworkSpec {
        id: network_id(3),
        name: "more".to_owned(),
        ..spec
    };
    let asked = [
        (
            "--encrypted",
            NetworkSpec {
                settings: settings(|settings| settings.encrypted = true),
                ..spec.clone()
            },
        ),
        (
            "--multicast",
            NetworkSpec {
                settings: settings(|settings| settings.multicast = true),
                ..spec.clone()
            },
        ),
        (
            "--vni",
            NetworkSpec {
                vni: Vni::new(7),
                ..spec.clone()
            },
        ),
    ];
    for (flag, spec) in asked {
        let (kind, message) = pair.refused(create(spec));
        assert_eq!(kind, RefusalKind::Invalid);
        let why = "needs driver overlay; this network uses driver bridge";
        assert_eq!(message, format!("{flag} {why}"));
    }
    let encrypt = Command::UpdateNetwork {
        id: network_id(1),
        change: Box::new(encrypted(true)),
    };
    assert!(
        pair.refused(encrypt)
            .1
            .starts_with("--encrypted needs driver overlay")
    );
    let service = Command::CreateService(Box::new(service_spec(1, &[1], "front")));
    assert_eq!(
        pair.refused(service).1,
        "network here is local to each node (driver bridge), and services need a network that \
         connects all nodes; choose another network"
    );
}

fn macvlan(number: u8, name: &str, mode: MacvlanMode) -> NetworkSpec {
    NetworkSpec {
        driver: Driver::Macvlan(Macvlan {
            parent: "eth1".to_owned(),
            mode,
            host_access: false,
        }),
        subnets: vec![subnet("198.18.0.0/24")],
        ..network_spec(number, name)
    }
}

#[test]
fn node_addresses_are_never_assigned() {
    let mut pair = ReplicatedState::cluster();
    let own = |last| IpAddr::from([198, 18, 0, last]);
    pair.done(Command::UpdateNode {
        id: node_id(1),
        change: Box::new(NodeChange {
            addresses: Some(vec![own(2), own(4), "192.0.2.1".parse().unwrap()]),
            ..NodeChange::default()
        }),
    });
    // Despite the nodes' route to this subnet.
    let network = pair.network(macvlan(1, "lan", MacvlanMode::Bridge));
    let held: Vec<IpAddr> = pair.state.view().held_addresses(network.id).collect();
    assert_eq!(held, [own(2), own(4)]);
    let given: Vec<IpAddr> = (1..=2)
        .flat_map(|n| pair.endpoint(endpoint_spec(n, 1, &format!("e{n}"))).ipv4)
        .map(IpAddr::V4)
        .collect();
    assert_eq!(given, [own(3), own(5)]);
    let (kind, message) = pair.refused(Command::CreateEndpoint(Box::new(EndpointSpec {
        ipv4: Some([198, 18, 0, 4].into()),
        ..endpoint_spec(3, 1, "e3")
    })));
    assert_eq!(kind, RefusalKind::Conflict);
    assert!(
        message.contains("198.18.0.4 is in use by node"),
        "{message}"
    );
}

#[test]
fn conflicting_parent_is_rejected() {
    let mut pair = ReplicatedState::cluster();
    pair.network(macvlan(1, "lan", MacvlanMode::Private));
    let on = |number, driver| {
        create(NetworkSpec {
            driver,
            ..network_spec(number, &format!("n{number}"))
        })
    };
    let ipvlan = |parent: &str, mode| {
        let parent = parent.to_owned();
        Driver::Ipvlan(Ipvlan {
            parent,
            mode,
            host_access: false,
        })
    };
    let (kind, message) = pair.refused(on(2, ipvlan("eth1", IpvlanMode::L2)));
    assert_eq!(kind, RefusalKind::Conflict);
    let says = "eth1 is in use by network lan (driver macvlan, mode=private)";
    assert!(message.starts_with(says), "{message}");
    pair.done(on(2, ipvlan("eth2", IpvlanMode::L2)));
    pair.done(on(3, ipvlan("eth2", IpvlanMode::L2)));
    pair.refused(on(4, ipvlan("eth2", IpvlanMode::L3)));
    let vlan = |id| {
        let parent = "eth1".to_owned();
        Driver::Vlan(Vlan { parent, id })
    };
    pair.done(on(5, vlan(5)));
    pair.refused(on(6, vlan(5)));
    pair.done(on(6, vlan(6)));
}

fn route(text: &str) -> Route {
    let (destination, via) = text.split_once('=').unwrap();
    Route {
        destination: destination.parse().unwrap(),
        via: via.parse().unwrap(),
    }
}

#[test]
fn invalid_routes_are_rejected() {
    let mut pair = ReplicatedState::cluster();
    let with = |texts: &[&str]| NetworkSpec {
        routes: texts.iter().copied().map(route).collect(),
        ..network_spec(1, "web")
    };
    for (routes, why) in [
        (
            &["172.16.0.1/12=10.0.1.9"][..],
            "route 172.16.0.1/12=10.0.1.9 has host bits set; use 172.16.0.0/12=10.0.1.9",
        ),
        (
            &["172.16.0.0/12=10.0.2.9"],
            "the next hop of route 172.16.0.0/12=10.0.2.9 is outside network web; use an address \
             from 10.0.1.0/24",
        ),
        (
            &["172.16.0.0/12=10.0.1.255"],
            "the next hop of route 172.16.0.0/12=10.0.1.255 is outside network web; use an address \
             from 10.0.1.0/24",
        ),
        (
            &["10.0.1.64/26=10.0.1.9"],
            "route 10.0.1.64/26=10.0.1.9 is inside subnet 10.0.1.0/24, which needs no route; omit \
             it",
        ),
        (
            &["fd00::/8=10.0.1.9"],
            "route fd00::/8=10.0.1.9 mixes IPv4 and IPv6; use a next hop of the same IP family as \
             the destination",
        ),
        (
            &["172.16.0.0/12=10.0.1.9", "172.16.0.0/12=10.0.1.8"],
            "network web already has a route to 172.16.0.0/12 (via 10.0.1.9); remove it first with \
             --route-rm 172.16.0.0/12",
        ),
    ] {
        assert_eq!(pair.refused(create(with(routes))).1, why);
    }
    let many: Vec<String> = (0..65)
        .map(|n| format!("172.16.{n}.0/24=10.0.1.9"))
        .collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    assert_eq!(
        pair.refused(create(with(&many))).1,
        "too many routes of one network: 65; at most 64 are accepted"
    );
    pair.network(with(&["172.16.0.0/12=10.0.1.9", "0.0.0.0/0=10.0.1.9"]));
    let update = |add: &[&str], remove: &[&str]| Command::UpdateNetwork {
        id: network_id(1),
        change: Box::new(NetworkChange {
            routes_add: add.iter().copied().map(route).collect(),
            routes_remove: remove.iter().map(|net| net.parse().unwrap()).collect(),
            ..NetworkChange::default()
        }),
    };
    assert_eq!(
        pair.refused(update(&[], &["172.17.0.0/16"])).1,
        "network web has no route to 172.17.0.0/16; `weft network inspect web` lists its routes"
    );
    let changed = pair.done(update(&["172.16.0.0/12=10.0.1.7"], &["172.16.0.0/12"]));
    let Object::Network(changed) = changed else {
        panic!("{changed:?}");
    };
    let routes: Vec<String> = changed.routes.iter().map(Route::to_string).collect();
    assert_eq!(routes, ["0.0.0.0/0=10.0.1.9", "172.16.0.0/12=10.0.1.7"]);
    let (_, why) = pair.refused(Command::UpdateNetwork {
        id: network_id(0),
        change: Box::new(NetworkChange {
            routes_add: vec![route("172.16.0.0/12=10.0.0.9")],
            ..NetworkChange::default()
        }),
    });
    assert!(
        why.ends_with("does not support routes; omit --route"),
        "{why}"
    );
}
