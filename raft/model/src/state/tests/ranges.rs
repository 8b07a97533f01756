//! Tests of the ranges assigned to networks, given the hosts' surroundings.

use super::*;
use crate::command::{InitCluster, NetworkChange, NodeChange};
use crate::rows::Role;

/// All nodes know the newest protocol.
fn cluster(init: InitCluster) -> ReplicatedState {
    let mut pair = ReplicatedState::new();
    pair.done(Command::Init(Box::new(init)));
    pair.done(Command::AddNode(Box::new(node_spec(2, Role::Worker))));
    for number in [1, 2] {
        pair.done(update(number, |change| {
            change.protocol = Some(ADDRESS_RANGES);
        }));
    }
    pair
}

fn update(number: u8, set: impl FnOnce(&mut NodeChange)) -> Command {
    let mut change = NodeChange::default();
    set(&mut change);
    Command::UpdateNode {
        id: node_id(number),
        change: Box::new(change),
    }
}

fn surrounded(number: u8, prefixes: &[&str]) -> Command {
    let prefixes = prefixes.iter().map(|prefix| prefix.parse().unwrap());
    update(number, |change| {
        change.surroundings = Some(prefixes.collect())
    })
}

fn assigned(pair: &mut ReplicatedState, number: u8) -> String {
    let made = pair.network(network_spec(number, &format!("n{number}")));
    made.subnets[0].cidr.to_string()
}

#[test]
fn assigned_subnets_avoid_local_networks() {
    let mut init = init_cluster();
    init.node.surroundings = vec!["10.0.0.0/16".parse().unwrap()];
    let mut pair = cluster(init);
    let ingress = pair.state.view().networks.values().next().unwrap();
    assert_eq!(ingress.subnets[0].cidr, net("10.1.0.0/24"));
    pair.done(surrounded(2, &["10.1.0.0/16", "10.2.0.2/32"]));
    assert_eq!(assigned(&mut pair, 1), "10.2.1.0/24");
    pair.done(surrounded(2, &[]));
    assert_eq!(assigned(&mut pair, 2), "10.1.1.0/24");
    // An operator may know better.
    let chosen = NetworkSpec {
        subnets: vec![subnet("10.0.7.0/24")],
        ..network_spec(3, "chosen")
    };
    pair.network(chosen);
}

#[test]
fn pool_in_a_local_network_is_usable() {
    let mut pair = cluster(small_cluster());
    pair.done(surrounded(1, &["10.0.0.0/16", "10.0.0.18/32"]));
    let of_other_pool = ["10.1.0.0/29", "10.1.0.8/29"];
    let nearby = ["10.0.0.8/29", "10.0.0.24/29"];
    for (number, wanted) in (1..).zip(of_other_pool.into_iter().chain(nearby)) {
        assert_eq!(assigned(&mut pair, number), wanted);
    }
    // A replica that was restored searches from the beginning.
    let mut restored: State = decode(&encode(&pair.state).unwrap()).unwrap();
    let next = proposal(
        1000,
        Command::CreateNetwork(Box::new(network_spec(5, "n5"))),
    );
    let other = restored.apply(1000, &next).0.unwrap().object;
    let Object::Network(other) = other else {
        panic!("not a network: {other:?}");
    };
    assert_eq!(other.subnets[0].cidr, net("10.0.0.32/29"));
    assert_eq!(assigned(&mut pair, 5), "10.0.0.32/29");
    pair.done(surrounded(1, &["10.0.0.0/16"]));
    assert_eq!(assigned(&mut pair, 6), "10.0.0.16/29");
}

#[test]
fn container_networks_cannot_overlap() {
    let mut pair = cluster(init_cluster());
    let create = |number, cidrs: &[&str]| NetworkSpec {
        allow_overlap: true,
        subnets: cidrs.iter().copied().map(subnet).collect(),
        ..network_spec(number, &format!("n{number}"))
    };
    pair.network(create(1, &["10.88.0.0/24"]));
    pair.network(create(2, &["10.89.0.0/24", "10.88.0.128/25"]));
    pair.network(create(3, &["10.90.0.0/24"]));
    let first = pair.endpoint(endpoint_spec(1, 1, "first"));
    let beside = |number, network| {
        Command::CreateEndpoint(Box::new(EndpointSpec {
            node: first.node,
            attachment: first.attachment.clone(),
            ..endpoint_spec(number, network, &format!("e{number}"))
        }))
    };
    assert_eq!(
        pair.refused(beside(2, 2)).1,
        "subnet 10.88.0.128/25 of network n2 overlaps 10.88.0.0/24 of network n1, to which the \
         container of endpoint first on node h1 is already attached; use a network with another \
         subnet"
    );
    pair.done(beside(2, 1));
    pair.done(beside(3, 3));
    let grow = |number, cidr| Command::UpdateNetwork {
        id: network_id(number),
        change: Box::new(NetworkChange {
            subnets_add: vec![subnet(cidr)],
            ..NetworkChange::default()
        }),
    };
    pair.refused(grow(3, "10.88.0.0/24"));
    pair.done(grow(3, "10.89.0.0/24"));
}

#[test]
fn subnet_inside_a_route_can_be_allowed() {
    let create = |allow_overlap, cidr| {
        Command::CreateNetwork(Box::new(NetworkSpec {
            allow_overlap,
            subnets: vec![subnet(cidr)],
            ..network_spec(1, "given")
        }))
    };
    let routes = |change: &mut NodeChange| {
        change.host_routes = Some(vec![net("10.0.0.0/8"), net("172.20.1.0/24")]);
    };
    let mut pair = cluster(init_cluster());
    pair.done(update(2, routes));
    assert_eq!(
        pair.refused(create(false, "10.77.0.0/24")).1,
        "subnet 10.77.0.0/24 overlaps route 10.0.0.0/8 of node h2; choose a range to which no node \
         has a route, or use --allow-overlap if no other host has these addresses"
    );
    for whole in ["10.0.0.0/8", "172.20.0.0/16", "172.20.1.0/24"] {
        let (_, message) = pair.refused(create(true, whole));
        assert!(
            message.ends_with("choose a range to which no node has a route"),
            "{message}"
        );
    }
    pair.done(create(true, "10.77.0.0/24"));
    // Managers of earlier versions reject it, and all managers must decide alike.
    let mut former = ReplicatedState::cluster();
    former.done(update(2, routes));
    former.refused(create(true, "10.77.0.0/24"));
}
