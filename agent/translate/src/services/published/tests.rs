use std::num::NonZeroU16;

use weft_model::SourceMode;

use std::sync::Arc;

use weft_lb::spec::{self as lb, Address, Backend, ServicePorts};
use weft_model::samples::{client, member, network, node, on, service, view};
use weft_model::*;

use super::*;
use crate::services::testing::{HERE, IndexedView, place};

const WEB: NonZeroU16 = NonZeroU16::new(8080).unwrap();
const TARGET: NonZeroU16 = NonZeroU16::new(80).unwrap();

fn port(mode: PublishMode) -> PublishedPort {
    PublishedPort {
        published: WEB.get(),
        target: TARGET.get(),
        protocol: Protocol::Tcp,
        mode,
        ip: None,
        source: SourceMode::Preserve,
        allow_from: Vec::new(),
        force: false,
    }
}

fn with_port(port: PublishedPort) -> Service {
    Service {
        ports: vec![port],
        ..service(1, &[1])
    }
}

/// Creates nodes 1 to 3, with addresses 10.0.0.1 to 10.0.0.3 on the ingress network.
fn known(service: &Service, members: &[Endpoint]) -> IndexedView {
    let mut known = IndexedView::of(std::slice::from_ref(service), members);
    let ingress = Network {
        ingress: true,
        subnets: vec![Subnet {
            cidr: "10.0.0.0/24".parse().unwrap(),
            gateway: IpAddr::from([10, 0, 0, 254]),
            range: None,
        }],
        ..network(0)
    };
    known.apply(&[Change::Network(Arc::new(ingress))]);
    for number in [1, 2, 3] {
        let row = Node {
            ingress: Some(Ipv4Addr::new(10, 0, 0, number)),
            // A unique address, and one that every host has.
            addresses: vec![[192, 0, 2, number].into(), [172, 17, 0, 1].into()],
            ..node(number, 1500)
        };
        known.apply(&[Change::Node(Arc::new(row))]);
    }
    known
}

fn legs(numbers: &[u8]) -> BTreeMap<NamespaceIdentity, LegAddresses> {
    let leg = |number: &u8| LegAddresses {
        v4: Ipv4Addr::new(192, 168, 240, *number),
        v6: None,
    };
    numbers.iter().map(|n| (place(*n), leg(n))).collect()
}

fn made(known: &IndexedView, legs: &BTreeMap<NamespaceIdentity, LegAddresses>) -> Published {
    let gateway4 = "192.168.240.0/20".parse().unwrap();
    published(&known.view, &known.index, HERE, gateway4, legs)
}

fn key(address: Address) -> ServiceKey {
    ServiceKey {
        address,
        ports: ServicePorts::One(lb::Protocol::Tcp, WEB),
    }
}

fn own() -> Address {
    Address::Vip([10, 0, 0, 1].into())
}

/// Returns each backend as `ADDRESS:PORT`, with its weight.
fn backends(made: &Published, address: Address) -> Vec<(String, u16)> {
    let backends = &made.balance[&key(address)].backends;
    let text = |(backend, weight): (&Backend, &u16)| (backend.to_string(), *weight);
    backends.iter().map(text).collect()
}

#[test]
fn node_balances_local_backends_and_nodes() {
    let service = with_port(port(PublishMode::Ingress));
    let members = [
        member(2, 1, 1, 1),
        member(3, 1, 2, 1),
        member(4, 1, 2, 1),
        Endpoint {
            backend: BackendState::Starting,
            ..member(5, 1, 3, 1)
        },
    ];
    let made = made(&known(&service, &members), &legs(&[2]));
    let own_leg = || ("192.168.240.2:80".to_owned(), 1);
    let local = Address::Local(Family::V4);
    let nodes = vec![("10.0.0.2:8080".to_owned(), 2), own_leg()];
    assert_eq!(backends(&made, local), nodes);
    // Traffic from another node is not forwarded again.
    assert_eq!(backends(&made, own()), [own_leg()]);
    // Gateway interfaces without IPv6 cannot be backends. Other nodes decide for themselves.
    let far = vec![("[fd77:6566:7401::a00:2]:8080".to_owned(), 2)];
    assert_eq!(backends(&made, Address::Local(Family::V6)), far);
}

#[test]
fn forwarded_traffic_uses_local_backends() {
    let service = with_port(port(PublishMode::Ingress));
    let leg = |number| (format!("192.168.240.{number}:80"), 1);
    let local = Address::Local(Family::V4);
    // Other nodes may already know that the endpoint is ready, or not yet know that it is draining.
    for state in [BackendState::Starting, BackendState::Draining] {
        let one = Endpoint {
            backend: state,
            ..member(2, 1, 1, 1)
        };
        let known = known(&service, &[one, member(4, 1, 2, 1)]);
        let made = made(&known, &legs(&[2]));
        assert_eq!(backends(&made, own()), [leg(2)]);
        // This node has the latest state.
        let taking: Vec<_> = { backends(&made, local).into_iter() }
            .filter(|(_, weight)| *weight > 0)
            .collect();
        assert_eq!(taking, [("10.0.0.2:8080".to_owned(), 1)]);
    }
    // Endpoints that accept new connections are preferred.
    let leaving = Endpoint {
        backend: BackendState::Draining,
        ..member(2, 1, 1, 1)
    };
    let known = known(&service, &[leaving, member(3, 1, 1, 1)]);
    let made = made(&known, &legs(&[2, 3]));
    let (own_leg, other) = ((leg(2).0, 0), leg(3));
    assert_eq!(backends(&made, own()), [own_leg, other]);
}

#[test]
fn local_backends_stay_while_marked_down() {
    let service = with_port(port(PublishMode::Ingress));
    let mut known = known(&service, &[member(2, 1, 1, 1)]);
    let before = made(&known, &legs(&[2]));
    known.mark_down(1);
    crate::mark_up(&mut known.view, HERE.node);
    assert_eq!(made(&known, &legs(&[2])), before);
}

#[test]
fn down_node_is_the_last_resort() {
    let service = with_port(port(PublishMode::Ingress));
    let mut known = known(&service, &[member(2, 1, 2, 1), member(3, 1, 3, 1)]);
    known.mark_down(2);
    let found = |known: &IndexedView| {
        let made = made(known, &legs(&[]));
        let used = Family::ALL.map(|family| backends(&made, Address::Local(family)));
        (used.concat(), made.down.into_values().collect::<Vec<_>>())
    };
    let on = |node: u8| {
        let node = Ipv4Addr::new(10, 0, 0, node);
        let at = |family| Backend {
            address: on_mesh(node, family),
            port: Some(WEB),
        };
        Family::ALL
            .map(|family| (at(family).to_string(), 1))
            .to_vec()
    };
    assert_eq!(found(&known), (on(3), vec![false; 2]));
    known.put(Endpoint {
        backend: BackendState::Unhealthy,
        ..member(3, 1, 3, 1)
    });
    let (mut used, down) = found(&known);
    used.retain(|(_, weight)| *weight > 0);
    assert_eq!((used, down), (on(2), vec![true; 2]));
    // Without members, the node's flows are not worth keeping.
    known.put(client(2, 1, 2));
    assert!(found(&known).1.is_empty());
}

#[test]
fn backend_needs_gateway_interface() {
    let service = with_port(port(PublishMode::Ingress));
    let made = made(&known(&service, &[member(2, 1, 1, 1)]), &legs(&[]));
    assert_eq!(backends(&made, Address::Local(Family::V4)), []);
}

#[test]
fn container_on_two_networks_is_one_backend() {
    let service = Service {
        networks: vec![on(1, 1), on(2, 1)],
        ..with_port(port(PublishMode::Ingress))
    };
    let mut second = member(9, 2, 2, 1);
    second.attachment = member(3, 1, 2, 1).attachment;
    let made = made(&known(&service, &[member(3, 1, 2, 1), second]), &legs(&[]));
    let once = vec![("10.0.0.2:8080".to_owned(), 1)];
    assert_eq!(backends(&made, Address::Local(Family::V4)), once);
}

#[test]
fn host_mode_serves_only_local_backends() {
    let service = with_port(port(PublishMode::Host));
    let elsewhere = made(&known(&service, &[member(3, 1, 2, 1)]), &legs(&[]));
    assert!(elsewhere.balance.is_empty());
    let here = made(&known(&service, &[member(2, 1, 1, 1)]), &legs(&[2]));
    let keys: Vec<&ServiceKey> = here.balance.keys().collect();
    assert_eq!(keys, [&key(Address::Local(Family::V4))]);
}

#[test]
fn node_address_is_served_on_that_node_only() {
    let with = |ip: &str| PublishedPort {
        ip: Some(ip.parse().unwrap()),
        ..port(PublishMode::Ingress)
    };
    let keys = |ip: &str| -> Vec<Address> {
        let known = known(&with_port(with(ip)), &[member(2, 1, 1, 1)]);
        let made = made(&known, &legs(&[2]));
        made.balance.keys().map(|key| key.address).collect()
    };
    let mesh6 = Address::Vip("fd77:6566:7401::a00:1".parse().unwrap());
    assert_eq!(
        keys("198.18.0.1"),
        [own(), Address::Vip([198, 18, 0, 1].into()), mesh6]
    );
    assert_eq!(keys("198.18.0.2"), [own(), mesh6]);
    for here in ["192.0.2.1", "172.17.0.1", "127.0.0.1"] {
        let keys = keys(here);
        assert!(
            keys.contains(&Address::Vip(here.parse().unwrap())),
            "{keys:?}"
        );
    }
    assert_eq!(keys("192.0.2.2"), [own(), mesh6]);
}

#[test]
fn ingress_rules_list_peers_and_port_options() {
    let snat = PublishedPort {
        source: SourceMode::Snat,
        allow_from: vec!["198.18.0.0/24".parse().unwrap()],
        ..port(PublishMode::Ingress)
    };
    let known = known(&with_port(snat), &[]);
    let rules = made(&known, &legs(&[])).rules;
    let entries = BTreeMap::from([([2, 0x42, 10, 0, 0, 2], 2), ([2, 0x42, 10, 0, 0, 3], 3)]);
    assert_eq!(rules.entries, entries);
    assert_eq!(rules.mesh4, Some([10, 0, 0, 1].into()));
    let name = (lb::Protocol::Tcp, WEB);
    assert!(rules.snat_ports.contains(&name) && rules.allowed.contains_key(&name));
    // This host has the last address too, so its own programs would be taken for those of the other node.
    for address in [[198, 18, 0, 2], [192, 0, 2, 2], [172, 17, 0, 1]] {
        assert!(rules.peers.contains(&PeerAddress {
            host: address.into(),
            mesh: [10, 0, 0, 2].into(),
        }));
    }
    let mesh = mesh(&known.view, HERE.node).unwrap();
    assert_eq!(mesh.entries.keys().collect::<Vec<_>>(), [&2, &3]);
}

#[test]
fn host_without_ipv6_publishes_over_ipv4() {
    let here = LocalNode {
        ipv6: false,
        ..HERE
    };
    let host = NetnsRef {
        path: "/proc/self/ns/net".into(),
        device: 4,
        inode: 1,
    };
    let mut known = known(&proxied(PublishMode::Ingress), &[member(2, 1, 1, 1)]);
    known.view.cluster = view().cluster;
    let mesh = mesh_sandboxes(&known.view, here, &host)
        .into_values()
        .next()
        .unwrap();
    let own = mesh.locals.values().flat_map(|host| &host.addresses);
    let own = own.map(IpNet::addr);
    let remote = { mesh.remotes.values() }.flat_map(|remote| remote.addresses.iter().copied());
    assert!(
        own.chain(remote).all(|address| address.is_ipv4()),
        "{mesh:?}"
    );
    let gateway4 = "192.168.240.0/20".parse().unwrap();
    let made = published(&known.view, &known.index, here, gateway4, &legs(&[2]));
    let listeners: Vec<String> = made.relay.keys().map(ToString::to_string).collect();
    assert_eq!(listeners, ["192.168.240.1:8080"]);
    assert_eq!(backends(&made, Address::Local(Family::V4)).len(), 1);
}

#[test]
fn mesh_exists_while_ingress_port_is_published() {
    let here = NetnsRef {
        path: "/proc/self/ns/net".into(),
        device: 4,
        inode: 1,
    };
    let sandbox = |service: &Service| {
        let mut known = known(service, &[]);
        known.view.cluster = view().cluster;
        mesh_sandboxes(&known.view, HERE, &here)
            .into_values()
            .next()
    };
    assert_eq!(sandbox(&service(1, &[1])), None);
    assert_eq!(sandbox(&with_port(port(PublishMode::Host))), None);
    let made = sandbox(&with_port(port(PublishMode::Ingress))).unwrap();
    assert_eq!(made.mtu, 1450);
    let host = made.locals.values().next().unwrap();
    assert_eq!((host.ifname.as_str(), &host.netns), ("wf-ingress", &here));
    assert_eq!(made.remotes.len(), 2);
}

#[test]
fn nodes_of_a_further_subnet_get_routes_and_distinct_numbers() {
    let mut known = known(&with_port(port(PublishMode::Ingress)), &[]);
    known.view.cluster = view().cluster;
    let mut ingress = known.view.ingress().unwrap().clone();
    let further: IpNet = "10.167.0.0/24".parse().unwrap();
    ingress.subnets.push(Subnet {
        cidr: further,
        gateway: IpAddr::from([10, 167, 0, 1]),
        range: None,
    });
    // It has the same offset in its subnet as node 2.
    let late = Node {
        ingress: Some(Ipv4Addr::new(10, 167, 0, 2)),
        ..node(4, 1500)
    };
    known.apply(&[
        Change::Network(Arc::new(ingress)),
        Change::Node(Arc::new(late)),
    ]);

    let marked: BTreeSet<u16> = made(&known, &legs(&[]))
        .rules
        .entries
        .into_values()
        .collect();
    assert_eq!(marked, [2, 3, 258].into());
    let routed = mesh(&known.view, HERE.node).unwrap().entries;
    assert!(routed.keys().eq(&marked));
    let host = NetnsRef {
        path: "/proc/self/ns/net".into(),
        device: 4,
        inode: 1,
    };
    let sandboxes = mesh_sandboxes(&known.view, HERE, &host);
    let routes: Vec<IpNet> = sandboxes
        .values()
        .flat_map(|sandbox| sandbox.locals.values())
        .flat_map(|local| &local.routes)
        .map(|route| route.destination)
        .collect();
    assert_eq!(routes, [further]);
}

fn proxied(mode: PublishMode) -> Service {
    with_port(PublishedPort {
        source: SourceMode::ProxyV2,
        ..port(mode)
    })
}

#[test]
fn relayed_port_has_listener_with_backends() {
    let members = [
        Endpoint {
            weight: 3,
            ..member(2, 1, 1, 1)
        },
        Endpoint {
            backend: BackendState::Starting,
            ..member(3, 1, 1, 1)
        },
        member(4, 1, 2, 1),
    ];
    let mut service = proxied(PublishMode::Ingress);
    service.settings.scheduler = Scheduler::LeastConnections;
    let made = made(&known(&service, &members), &legs(&[2, 3]));
    let listener = "192.168.240.1:8080";
    let nodes = vec![("10.0.0.2:8080".to_owned(), 1), (listener.to_owned(), 3)];
    assert_eq!(backends(&made, Address::Local(Family::V4)), nodes);
    assert_eq!(backends(&made, own()), [(listener.to_owned(), 3)]);
    let at: Vec<String> = made.relay.keys().map(ToString::to_string).collect();
    assert_eq!(at, [listener, "[fd77:6566:7400::1]:8080"]);
    for relayed in made.relay.values() {
        let to = { relayed.backends.iter() }
            .map(|(at, member)| (at.to_string(), member.weight, member.tag));
        let wanted = [("192.168.240.2:80", 3, 2), ("192.168.240.3:80", 0, 3)];
        let wanted = wanted.map(|(at, weight, tag)| (at.to_owned(), weight, tag));
        assert_eq!(to.collect::<Vec<_>>(), wanted);
    }
    let mss: Vec<_> = made.relay.values().map(|listener| listener.mss).collect();
    assert_eq!(mss[0].unwrap() - 20, mss[1].unwrap());
}

#[test]
fn relayed_port_without_backends_has_no_listener() {
    let made_of = |mode, address| {
        let service = with_port(PublishedPort {
            ip: address,
            ..proxied(mode).ports[0].clone()
        });
        made(&known(&service, &[member(4, 1, 2, 1)]), &legs(&[]))
    };
    let far = made_of(PublishMode::Ingress, None);
    assert!(far.relay.is_empty());
    // Existing connections may finish; new ones go to a node with a container.
    let nodes = [("10.0.0.2:8080", 1), ("192.168.240.1:8080", 0)];
    let nodes = nodes.map(|(at, weight)| (at.to_owned(), weight));
    assert_eq!(backends(&far, Address::Local(Family::V4)), nodes);
    assert_eq!(
        backends(&far, own()),
        [("192.168.240.1:8080".to_owned(), 0)]
    );
    let host = made_of(PublishMode::Host, None);
    assert!(host.relay.is_empty() && host.balance.is_empty());
}

#[test]
fn host_mode_relay_listens_on_node_address() {
    let ip: IpAddr = node(1, 1500).data_path_addr;
    let service = with_port(PublishedPort {
        ip: Some(ip),
        ..proxied(PublishMode::Host).ports[0].clone()
    });
    let made = made(&known(&service, &[member(2, 1, 1, 1)]), &legs(&[2]));
    let at = std::net::SocketAddr::new(ip, WEB.get());
    assert!(made.relay.keys().eq([&at]), "{:?}", made.relay);
    assert_eq!(backends(&made, Address::Vip(ip)), [(at.to_string(), 1)]);
}

#[test]
fn docker_container_gets_only_ipv6_egress() {
    let of_docker = |row| Endpoint {
        kind: EndpointKind::Docker {
            endpoint: "585e92c6".to_owned(),
        },
        ..row
    };
    let service = with_port(port(PublishMode::Ingress));
    let rows = [
        client(2, 1, 1),
        of_docker(client(3, 1, 1)),
        of_docker(member(4, 1, 1, 1)),
        Endpoint {
            ipv6: "fd00::5".parse().ok(),
            ..of_docker(client(5, 1, 1))
        },
    ];
    let known = known(&service, &rows);
    let targets = targets(&known.view, known.index.endpoints_on(HERE.node), HERE);
    let found = { targets.iter() }.map(|(place, one)| {
        (
            place.inode,
            Vec::from_iter(one.egress.clone()),
            one.published,
        )
    });
    // Published ports still need a gateway interface.
    assert_eq!(
        found.collect::<Vec<_>>(),
        [
            (2, Family::ALL.into(), false),
            (4, vec![], true),
            (5, vec![Family::V6], false)
        ]
    );
}

/// Publishes one port by a service with the container 2, and by a retired one with the container 3.
fn beside_retired(source: SourceMode) -> Published {
    let port = PublishedPort {
        source,
        ..port(PublishMode::Ingress)
    };
    let retired = Service {
        ports: vec![port.clone()],
        name: retired_name("web", service(2, &[1]).id.0),
        labels: [(LABEL_RETIRED.to_owned(), "web".to_owned())].into(),
        ..service(2, &[1])
    };
    let stopping = Endpoint {
        backend: BackendState::Draining,
        ..member(3, 1, 1, 2)
    };
    let mut known = known(&with_port(port), &[member(2, 1, 1, 1)]);
    known.apply(&[
        Change::Service(Arc::new(retired)),
        Change::Endpoint(Arc::new(stopping)),
    ]);
    made(&known, &legs(&[2, 3]))
}

#[test]
fn retired_service_keeps_its_flows_beside_a_new_one() {
    let relay = beside_retired(SourceMode::ProxyV2).relay;
    let relayed = relay.values().next().unwrap().backends.values();
    assert_eq!(Vec::from_iter(relayed.map(|it| it.weight)), [1, 0]);
    let made = beside_retired(SourceMode::Preserve);
    let expected = [
        ("192.168.240.2:80".to_owned(), 1),
        ("192.168.240.3:80".to_owned(), 0),
    ];
    assert_eq!(backends(&made, Address::Local(Family::V4)), expected);
    assert_eq!(backends(&made, own()), expected);
}
