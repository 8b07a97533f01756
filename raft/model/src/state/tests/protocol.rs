use super::*;
use crate::command::{EndpointChange, NodeChange, UnlockSecret};
use crate::rows::EndpointKind;

fn knows(node: u8, protocol: u16) -> Command {
    Command::UpdateNode {
        id: node_id(node),
        change: Box::new(NodeChange {
            protocol: Some(protocol),
            ..NodeChange::default()
        }),
    }
}

#[test]
fn protocol_version_never_decreases() {
    let mut pair = ReplicatedState::cluster();
    let at = |pair: &ReplicatedState| pair.state.view().cluster.as_ref().unwrap().protocol;
    let key = Command::SetUnlockKey(Some(UnlockSecret([1; 32])));
    assert_eq!(at(&pair), 7);
    pair.done(knows(1, 8));
    assert_eq!(at(&pair), 7, "node 2 does not know it");
    let (kind, message) = pair.refused(key.clone());
    assert_eq!(kind, RefusalKind::Conflict);
    assert!(message.contains("protocol 8"), "{message}");

    pair.done(knows(2, 8));
    assert_eq!(at(&pair), 8);
    pair.done(key);
    assert!(
        pair.state
            .view()
            .cluster
            .as_ref()
            .unwrap()
            .autolock
            .is_some()
    );
    let (_, message) = pair.refused(knows(2, 7));
    assert!(message.contains("is at protocol 8"), "{message}");
    let (_, message) = pair.refused(Command::AddNode(Box::new(node_spec(
        3,
        crate::rows::Role::Worker,
    ))));
    assert!(message.contains("install the version"), "{message}");
}

#[test]
fn option_needs_its_protocol_version() {
    let mut pair = ReplicatedState::cluster();
    let create = |number, attachable| {
        Command::CreateNetwork(Box::new(NetworkSpec {
            settings: settings(|settings| settings.attachable = attachable),
            ..network_spec(number, &format!("n{number}"))
        }))
    };
    let update = |attachable| Command::UpdateNetwork {
        id: network_id(1),
        change: Box::new(settings_change(|change| change.attachable = attachable)),
    };
    for protocol in [8, 9] {
        pair.done(create(protocol, true));
        for command in [create(1, false), update(Some(true))] {
            let (_, message) = pair.refused(command);
            assert!(message.contains("requires protocol 10"), "{message}");
        }
        pair.done(knows(1, protocol.into()));
        pair.done(knows(2, protocol.into()));
    }
    pair.done(knows(1, 10));
    pair.done(knows(2, 10));
    pair.done(create(1, false));
    pair.done(update(None));
    pair.done(update(Some(true)));
}

#[test]
fn removed_node_does_not_block_upgrade() {
    let mut pair = ReplicatedState::cluster();
    pair.done(knows(1, 8));
    pair.done(Command::RemoveNode { id: node_id(2) });
    assert_eq!(pair.state.view().cluster.as_ref().unwrap().protocol, 8);
}

#[test]
fn endpoint_changes_need_their_protocol_version() {
    let mut pair = ReplicatedState::cluster();
    pair.network(network_spec(1, "web"));
    pair.endpoint(endpoint_spec(1, 1, "api"));
    let update = |change| Command::UpdateEndpoint {
        id: endpoint_id(1),
        change: Box::new(change),
    };
    let rename = update(EndpointChange {
        name: Some("db".to_owned()),
        ..EndpointChange::default()
    });
    let of_docker = Command::CreateEndpoint(Box::new(EndpointSpec {
        kind: EndpointKind::Docker {
            endpoint: "585e92c6".to_owned(),
        },
        ..endpoint_spec(2, 1, "docker")
    }));
    pair.done(knows(1, 10));
    pair.done(knows(2, 10));
    for command in [&rename, &of_docker] {
        let (_, message) = pair.refused(command.clone());
        assert!(message.contains("requires protocol 11"), "{message}");
    }
    pair.done(knows(1, 11));
    pair.done(knows(2, 11));
    pair.done(rename);
    pair.done(of_docker);
}
