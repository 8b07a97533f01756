use super::*;
use crate::command::{NetworkChange, SubnetSpec};
use crate::replay::GROWING_NETWORKS;
use crate::rows::Route;

fn with_subnet(number: u8, cidr: &str) -> NetworkSpec {
    let subnet = SubnetSpec {
        cidr: cidr.parse().unwrap(),
        gateway: None,
        range: None,
    };
    NetworkSpec {
        subnets: vec![subnet],
        ..network_spec(number, &format!("n{number}"))
    }
}

/// Attaches endpoints until the network has `count` or refuses one, and returns its subnets.
fn fill(pair: &mut ReplicatedState, network: u8, count: u32) -> Vec<String> {
    let present = pair
        .state
        .view()
        .held_addresses(network_id(network))
        .count() as u32;
    for number in (present..count).map(|it| it + 10_000 * u32::from(network)) {
        let spec = endpoint_spec(number, network, &format!("e{number}"));
        if pair.apply(Command::CreateEndpoint(Box::new(spec))).is_err() {
            break;
        }
    }
    let subnets = pair.state.view().networks[&network_id(network)]
        .subnets
        .iter();
    subnets.map(|it| it.cidr.to_string()).collect()
}

#[test]
fn assigned_network_doubles_before_it_is_full() {
    let mut pair = ReplicatedState::cluster();
    pair.upgrade(GROWING_NETWORKS);
    pair.network(network_spec(1, "app"));
    pair.network(network_spec(2, "next"));
    assert_eq!(fill(&mut pair, 1, 189), ["10.0.1.0/24"]);
    // A replica from a snapshot decides alike.
    pair.state = decode(&encode(&pair.state).unwrap()).unwrap();
    assert_eq!(fill(&mut pair, 1, 190), ["10.0.1.0/24", "10.0.3.0/24"]);
    assert_eq!(fill(&mut pair, 1, 400)[2..], ["10.0.4.0/23"]);
    let later = pair.network(network_spec(3, "later"));
    assert_eq!(later.subnets[0].cidr.to_string(), "10.0.6.0/24");
}

#[test]
fn growth_avoids_the_low_part_of_the_pool() {
    let mut pair = ReplicatedState::cluster();
    pair.upgrade(crate::replay::REMOTE_GROWTH);
    pair.network(network_spec(1, "app"));
    assert_eq!(
        fill(&mut pair, 1, 400),
        ["10.0.1.0/24", "10.167.0.0/24", "10.167.2.0/23"]
    );
}

#[test]
fn given_subnet_grows_only_on_request() {
    let mut pair = ReplicatedState::cluster();
    pair.upgrade(GROWING_NETWORKS);
    pair.network(with_subnet(1, "10.0.9.0/24"));
    assert_eq!(fill(&mut pair, 1, 300), ["10.0.9.0/24"]);
    pair.network(NetworkSpec {
        grows: Some(true),
        ..with_subnet(2, "172.30.0.0/29")
    });
    let route = Route {
        destination: "10.0.1.128/25".parse().unwrap(),
        via: [172, 30, 0, 2].into(),
    };
    let change = Box::new(NetworkChange {
        routes_add: vec![route],
        ..NetworkChange::default()
    });
    pair.done(Command::UpdateNetwork {
        id: network_id(2),
        change,
    });
    assert_eq!(fill(&mut pair, 2, 9), ["172.30.0.0/29", "10.0.2.0/24"]);
}

#[test]
fn full_block_of_an_earlier_release_grows_at_the_upgrade() {
    let mut pair = ReplicatedState::cluster();
    pair.network(network_spec(1, "app"));
    pair.network(with_subnet(2, "10.9.0.0/29"));
    assert_eq!([1, 2].map(|it| fill(&mut pair, it, 300).len()), [1, 1]);
    pair.upgrade(GROWING_NETWORKS);
    assert_eq!([1, 2].map(|it| fill(&mut pair, it, 0).len()), [2, 1]);
}
