use super::*;
use crate::command::ServiceChange;
use crate::replay::ENCRYPTED_PORTS;
use crate::rows::EncryptionStage::{self, Complete, Pending, Switching};

/// Returns a cluster with the plain network 1, the encrypted network 2, and a published service on one of them.
fn cluster(protocol: u16, network: u8) -> ReplicatedState {
    let mut pair = ReplicatedState::cluster();
    pair.upgrade(protocol);
    pair.network(network_spec(1, "plain"));
    pair.network(NetworkSpec {
        settings: settings(|it| it.encrypted = true),
        ..network_spec(2, "secret")
    });
    pair.service(ServiceSpec {
        ports: vec![port(8080, 80)],
        ..service_spec(1, &[network], "web")
    });
    pair
}

fn stages(pair: &ReplicatedState) -> Vec<EncryptionStage> {
    let service = &pair.state.view().services[&service_id(1)];
    service.encrypted_ports.values().copied().collect()
}

fn report(pair: &mut ReplicatedState, node: u8, stage: EncryptionStage) {
    let change = Box::new(NodeChange {
        port_encryption: Some(stage),
        ..NodeChange::default()
    });
    pair.done(Command::UpdateNode {
        id: node_id(node),
        change,
    });
}

fn encrypt(pair: &mut ReplicatedState, id: NetworkId, encrypted: bool) {
    let change = settings_change(|it| it.encrypted = Some(encrypted)).into();
    pair.done(Command::UpdateNetwork { id, change });
}

#[test]
fn ports_follow_their_network() {
    let mut pair = cluster(ENCRYPTED_PORTS, 2);
    assert_eq!(stages(&pair), [Complete]);
    encrypt(&mut pair, network_id(2), false);
    assert_eq!(stages(&pair), []);
    encrypt(&mut pair, network_id(2), true);
    assert_eq!(stages(&pair), [Complete]);
}

#[test]
fn further_network_of_a_container_counts() {
    let member = EndpointSpec {
        service: Some(service_id(1)),
        ..endpoint_spec(1, 1, "one")
    };
    let sibling = EndpointSpec {
        attachment: member.attachment.clone(),
        ..endpoint_spec(2, 2, "one")
    };
    for [first, second] in [[&member, &sibling], [&sibling, &member]] {
        let mut pair = cluster(ENCRYPTED_PORTS, 1);
        pair.endpoint(first.clone());
        pair.endpoint(endpoint_spec(3, 2, "other"));
        assert_eq!(stages(&pair), []);
        pair.endpoint(second.clone());
        pair.done(Command::RemoveEndpoint { id: sibling.id });
        assert_eq!(stages(&pair), [Complete]);
    }
}

#[test]
fn only_former_ports_wait_for_all_nodes() {
    let mut pair = cluster(ENCRYPTED_PORTS - 1, 2);
    assert_eq!(stages(&pair), []);
    pair.upgrade(ENCRYPTED_PORTS);
    let change = ServiceChange {
        ports: Some(vec![port(8080, 80), port(8081, 80)]),
        ..ServiceChange::default()
    };
    pair.done(Command::UpdateService {
        id: service_id(1),
        change: change.into(),
    });
    for (node, ready, reached) in [
        (1, Switching, Pending),
        (2, Switching, Switching),
        (2, Pending, Switching),
        (1, Complete, Switching),
    ] {
        report(&mut pair, node, ready);
        assert_eq!(stages(&pair), [reached, Complete]);
    }
    pair.done(Command::RemoveNode { id: node_id(2) });
    assert_eq!(stages(&pair), [Complete; 2]);
}

#[test]
fn ports_of_an_encrypted_ingress_network_do_not_wait() {
    let mut pair = cluster(ENCRYPTED_PORTS - 1, 2);
    let ingress = pair.state.view().ingress().unwrap().id;
    encrypt(&mut pair, ingress, true);
    pair.upgrade(ENCRYPTED_PORTS);
    encrypt(&mut pair, ingress, false);
    assert_eq!(stages(&pair), [Complete]);
}
