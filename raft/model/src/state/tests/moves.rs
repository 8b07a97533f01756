use super::*;
use crate::command::EncryptionChange;
use crate::protocol::Feature;
use crate::rows::{Listener, Protocol};

fn cluster() -> ReplicatedState {
    let mut pair = ReplicatedState::cluster();
    pair.upgrade(Feature::MovedNodes.protocol());
    pair
}

fn update(node: u8, change: NodeChange) -> Command {
    Command::UpdateNode {
        id: node_id(node),
        change: change.into(),
    }
}

fn esp_port(port: u16) -> Command {
    Command::SetEncryption(EncryptionChange::Port(port))
}

#[test]
fn lost_vtep_is_free_for_another_node() {
    let mut pair = cluster();
    let [first, second] = [1, 2].map(|node| pair.node(node).data_path_addr);
    let report = |address| NodeChange {
        interfaces: Some([(second, "eth0".to_owned())].into()),
        addresses: Some(vec![address]),
        ..NodeChange::default()
    };
    let take = || NodeChange {
        data_path_addr: Some(second),
        ..NodeChange::default()
    };
    pair.done(update(2, report(second)));
    assert!(
        pair.refused(update(1, take()))
            .1
            .contains("in use by node h2")
    );
    pair.done(update(2, report(first)));
    pair.done(update(1, take()));
}

#[test]
fn dns_name_is_safe_to_paste() {
    let mut pair = cluster();
    let name = |name: Option<&str>| NodeChange {
        dns_name: Some(name.map(str::to_owned)),
        ..NodeChange::default()
    };
    pair.done(update(1, name(Some("home.example."))));
    assert!(
        pair.refused(update(1, name(Some("a; b"))))
            .1
            .contains("invalid DNS name")
    );
    assert_eq!(pair.node(1).dns_name.as_deref(), Some("home.example."));
    pair.done(update(1, name(None)));
    assert_eq!(pair.node(1).dns_name, None);
}

#[test]
fn esp_moves_only_to_a_free_port() {
    let mut pair = cluster();
    let listeners = vec![Listener {
        protocol: Protocol::Udp,
        port: 5000,
        ip: None,
        program: "charon".to_owned(),
    }];
    let change = NodeChange {
        listeners: Some(listeners),
        ..NodeChange::default()
    };
    pair.done(update(2, change));
    for (port, reason) in [
        (80, "1024"),
        (2377, "weft's own"),
        (4790, "VXLAN"),
        (5000, "charon"),
    ] {
        let (_, message) = pair.refused(esp_port(port));
        assert!(message.contains(reason), "{message}");
    }
    for port in [4600, 4500] {
        pair.done(esp_port(port));
        assert_eq!(pair.state.view().esp_port(), port);
        assert!(reserved_port(pair.state.view(), port).is_some());
        assert!(reserved_port(pair.state.view(), 9100 - port).is_none());
    }
}

#[test]
fn esp_port_waits_for_the_upgrade() {
    let mut pair = ReplicatedState::cluster();
    pair.upgrade(Feature::EspPort.protocol() - 1);
    pair.refused(esp_port(4600));
    assert_eq!(pair.state.view().esp_port(), 4500);
}
