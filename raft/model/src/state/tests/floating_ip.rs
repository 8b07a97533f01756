use super::*;
use crate::command::{ServiceChange, SubnetSpec};
use crate::replay::FLOATING_IPS;
use crate::rows::{Driver, FloatingIp, NodeLinks, PublishedPort, ServiceSettingsChange};

const ADDRESS: &str = "198.18.0.100";

fn put(row: FloatingIp) -> Command {
    Command::PutFloatingIp(Box::new(row))
}

/// Returns a cluster whose first node has reported its link.
fn cluster() -> ReplicatedState {
    let mut pair = ReplicatedState::cluster();
    assert_eq!(
        pair.refused(put(floating_ip(ADDRESS))).0,
        RefusalKind::Conflict
    );
    pair.upgrade(FLOATING_IPS);
    let links = NodeLinks {
        addresses: ["198.18.0.1/24".parse().unwrap()].into(),
        ..NodeLinks::default()
    };
    let change = Box::new(NodeChange {
        links: Some(Arc::new(links)),
        ..NodeChange::default()
    });
    pair.done(Command::UpdateNode {
        id: node_id(1),
        change,
    });
    pair.network(network_spec(1, "app"));
    pair
}

fn publishing(number: u8, published: u16, ip: Option<&str>) -> ServiceSpec {
    let port = PublishedPort {
        ip: ip.map(|it| it.parse().unwrap()),
        ..port(published, 80)
    };
    ServiceSpec {
        ports: vec![port],
        ..service_spec(number, &[1], &format!("s{number}"))
    }
}

#[test]
fn unusable_floating_ips_are_refused() {
    let mut pair = cluster();
    for (address, reason) in [
        ("198.18.0.2", "belongs to node h2"),
        ("10.0.1.9", "of network app"),
        (
            "192.0.2.9",
            "no node's subnet on an Ethernet link; use a free address of 198.18.0.0/24",
        ),
        ("198.18.0.255", "broadcast address"),
        ("::ffff:198.18.0.100", "reserved"),
    ] {
        let (_, message) = pair.refused(put(floating_ip(address)));
        assert!(message.contains(reason), "{message}");
    }
    let mut row = floating_ip(ADDRESS);
    row.node_labels.insert("role".to_owned(), "edge".to_owned());
    assert!(
        pair.refused(put(row.clone()))
            .1
            .contains("no node could hold")
    );
    row.nodes.insert(node_id(2));
    assert!(pair.refused(put(row)).1.contains("h2 is not in the subnet"));
}

#[test]
fn floating_ip_is_stored_and_stays_while_used() {
    let (mut pair, row) = (cluster(), floating_ip(ADDRESS));
    pair.done(put(row.clone()));
    assert!(pair.refused(put(row.clone())).1.contains("already exists"));
    pair.state = decode(&encode(&pair.state).unwrap()).unwrap();
    pair.service(publishing(1, 443, Some(ADDRESS)));
    assert_eq!(
        pair.refused(Command::RemoveFloatingIp(row.address)).0,
        RefusalKind::InUse
    );
    pair.done(Command::RemoveService { id: service_id(1) });
    pair.done(Command::RemoveFloatingIp(row.address));
}

#[test]
fn shared_network_spares_floating_ips() {
    let mut pair = cluster();
    pair.done(put(floating_ip("198.18.0.128")));
    let subnet = SubnetSpec {
        cidr: "198.18.0.0/24".parse().unwrap(),
        gateway: None,
        range: "198.18.0.128/25".parse().ok(),
    };
    pair.network(NetworkSpec {
        driver: Driver::new(
            "macvlan",
            &[("parent".to_owned(), "eth0".to_owned())].into(),
        )
        .unwrap(),
        subnets: vec![subnet],
        ..network_spec(2, "lan")
    });
    assert_eq!(
        pair.endpoint(endpoint_spec(1, 2, "a")).ipv4,
        "198.18.0.129".parse().ok()
    );
    assert!(
        pair.refused(put(floating_ip("198.18.0.200")))
            .1
            .contains("--ip-range")
    );
    pair.done(put(floating_ip(ADDRESS)));
}

#[test]
fn mesh_ports_are_distinct_and_stable() {
    let mut pair = cluster();
    let ports = [
        (443, Some(ADDRESS)),
        (443, Some("198.18.0.101")),
        (65535, None),
    ];
    let numbers = (1..).zip(ports).map(|(number, (published, ip))| {
        let row = pair.service(publishing(number, published, ip));
        row.mesh_port(&row.ports[0])
    });
    assert_eq!(Vec::from_iter(numbers), [443, 65535, 65534]);

    pair.done(Command::RemoveService { id: service_id(1) });
    let change = Box::new(ServiceChange {
        settings: ServiceSettingsChange {
            drain_timeout_ms: Some(1),
            ..ServiceSettingsChange::default()
        },
        ..ServiceChange::default()
    });
    pair.done(Command::UpdateService {
        id: service_id(2),
        change,
    });
    let row = &pair.state.view().services[&service_id(2)];
    assert_eq!(row.mesh_port(&row.ports[0]), 65535);
}
