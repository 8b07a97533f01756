use super::*;
use crate::command::{NodeChange, NodeSpec, RefusalKind};
use crate::rows::{Availability, Labels, NodeStatus, Role};

fn add(number: u8, role: Role) -> Command {
    Command::AddNode(Box::new(node_spec(number, role)))
}

fn update(number: u8, change: NodeChange) -> Command {
    Command::UpdateNode {
        id: node_id(number),
        change: Box::new(change),
    }
}

#[test]
fn raft_id_is_the_entry_index() {
    let mut pair = ReplicatedState::cluster();
    assert_eq!(pair.state.raft_node(1).unwrap().id, node_id(1));
    pair.done(add(3, Role::Manager));
    let raft_id = pair.node(3).raft_id;
    assert_eq!(raft_id, pair.state.view().revision);
    assert_eq!(pair.state.raft_node(raft_id).unwrap().id, node_id(3));
    assert_eq!(pair.node(2).raft_id, 0);
    assert!(pair.state.raft_node(0).is_none());

    pair.done(Command::RemoveNode { id: node_id(3) });
    assert!(pair.state.raft_node(raft_id).is_none());
}

#[test]
fn duplicate_node_name_gets_a_number() {
    let mut pair = ReplicatedState::cluster();
    for (number, name) in [(3, "h2-2"), (4, "H2-3")] {
        let mut spec = node_spec(number, Role::Worker);
        spec.name = if number == 3 { "h2" } else { "H2" }.to_owned();
        pair.done(Command::AddNode(Box::new(spec)));
        assert_eq!(pair.node(number).name, name);
    }
}

#[test]
fn repeated_join_updates_addresses() {
    let mut pair = ReplicatedState::cluster();
    pair.done(add(3, Role::Manager));
    pair.done(update(
        3,
        NodeChange {
            availability: Some(Availability::Drain),
            labels_add: Labels::from([("zone".to_owned(), "a".to_owned())]),
            ..NodeChange::default()
        },
    ));
    let first = pair.node(3).clone();
    let mut spec = node_spec(3, Role::Manager);
    spec.addr = "198.18.0.33:2377".parse().unwrap();
    spec.name = "other".to_owned();
    pair.done(Command::AddNode(Box::new(spec.clone())));
    let mut expected = first;
    expected.addr = spec.addr;
    expected.revision = pair.state.view().revision;
    assert_eq!(*pair.node(3), expected);

    spec.role = Role::Worker;
    assert_eq!(
        pair.refused(Command::AddNode(Box::new(spec))),
        (
            RefusalKind::Conflict,
            "node h3 is already a member as manager; remove it before it joins as worker"
                .to_owned()
        )
    );
}

#[test]
fn invalid_node_info_is_rejected() {
    type EditNode = fn(&mut NodeSpec);
    let cases: [(EditNode, &str); 8] = [
        (
            |spec| spec.name = "a b".to_owned(),
            "node name `a b` is not a host name; use 1 to 64 characters of a-z, A-Z, 0-9, dot, - \
             and _, starting with a letter or digit",
        ),
        (
            |spec| spec.addr.set_port(0),
            "control address 198.18.0.3:0 has no port; add one, such as 2377",
        ),
        (
            |spec| spec.addr.set_ip([0; 4].into()),
            "control address 0.0.0.0 is not a host address; use an address at which the other \
             nodes reach this host",
        ),
        (
            |spec| spec.data_path_addr = [224, 0, 0, 1].into(),
            "data path address 224.0.0.1 is not a host address; use an address at which the other \
             nodes reach this host",
        ),
        (
            |spec| spec.underlay_mtu = 500,
            "underlay MTU 500 is out of range; 576 to 65536 bytes are accepted",
        ),
        (
            |spec| spec.version = "new\nline".to_owned(),
            "invalid agent version `new\\nline`; use at most 64 printable characters",
        ),
        (
            |spec| spec.host_routes = vec!["10.0.0.0/8".parse().unwrap(); 1025],
            "too many host routes: 1025; at most 1024 are accepted",
        ),
        (
            |spec| spec.name = "x".repeat(65),
            "node name `xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx` is not \
             a host name; use 1 to 64 characters of a-z, A-Z, 0-9, dot, - and _, starting with a \
             letter or digit",
        ),
    ];
    for (change, message) in cases {
        let mut spec = node_spec(3, Role::Worker);
        change(&mut spec);
        let refused = ReplicatedState::cluster().refused(Command::AddNode(Box::new(spec)));
        assert_eq!(refused, (RefusalKind::Invalid, message.to_owned()));
    }
}

#[test]
fn update_changes_only_given_fields() {
    let mut pair = ReplicatedState::cluster();
    let labels = |pairs: &[(&str, &str)]| -> Labels {
        let owned = pairs
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        owned.collect()
    };
    let mut expected = pair.node(2).clone();
    pair.done(update(
        2,
        NodeChange {
            data_path_addr: Some([10, 9, 9, 9].into()),
            labels_add: labels(&[("a", "1"), ("b", "2")]),
            ..NodeChange::default()
        },
    ));
    pair.done(update(
        2,
        NodeChange {
            labels_add: labels(&[("b", "3")]),
            labels_remove: vec!["a".to_owned(), "never".to_owned()],
            ..NodeChange::default()
        },
    ));
    expected.data_path_addr = [10, 9, 9, 9].into();
    expected.labels = labels(&[("b", "3")]);
    expected.revision = pair.state.view().revision;
    assert_eq!(*pair.node(2), expected);

    pair.done(update(2, NodeChange::default()));
    assert_eq!(*pair.node(2), expected, "no change, no new revision");

    assert_eq!(
        pair.refused(update(9, NodeChange::default())),
        (
            RefusalKind::NotFound,
            "node aeeqaaaaaaaaaaaa not found; `weft node ls` lists all nodes".to_owned()
        )
    );
}

#[test]
fn removed_node_frees_its_resources() {
    let mut pair = ReplicatedState::cluster();
    pair.network(network_spec(1, "web"));
    for number in 1..=4 {
        let mut spec = endpoint_spec(number, 1, &format!("c{number}"));
        spec.node = node_id(if number <= 2 { 2 } else { 1 });
        pair.endpoint(spec);
    }
    pair.done(Command::RemoveNode { id: node_id(2) });
    let left: Vec<_> = pair.state.view().endpoints.keys().copied().collect();
    assert_eq!(left, [endpoint_id(3), endpoint_id(4)]);
    let again = pair.endpoint(EndpointSpec {
        ipv4: Some([10, 0, 1, 2].into()),
        ..endpoint_spec(5, 1, "c1")
    });
    assert_eq!(again.ipv4.unwrap().octets(), [10, 0, 1, 2]);
}

#[test]
fn last_manager_cannot_be_removed() {
    let mut pair = ReplicatedState::cluster();
    let last = pair.refused(Command::RemoveNode { id: node_id(1) });
    assert_eq!(
        last,
        (
            RefusalKind::InUse,
            "node h1 is the last manager and has the only copy of the cluster's state; join \
             another manager first"
                .to_owned()
        )
    );
    pair.done(add(3, Role::Manager));
    pair.done(Command::RemoveNode { id: node_id(1) });
}

#[test]
fn only_changed_statuses_are_recorded() {
    let mut pair = ReplicatedState::cluster();
    let revision = pair.node(1).revision;
    pair.done(Command::SetNodeStatus(vec![
        (node_id(1), NodeStatus::Ready),
        (node_id(2), NodeStatus::Ready),
        (node_id(2), NodeStatus::Down),
        (node_id(9), NodeStatus::Down),
    ]));
    assert_eq!(pair.node(1).revision, revision);
    assert_eq!(pair.node(2).status, NodeStatus::Down);
    assert_eq!(pair.node(2).revision, pair.state.view().revision);
}

#[test]
fn managers_are_limited() {
    let mut pair = ReplicatedState::cluster();
    for number in 3..3 + limits::MANAGERS as u8 - 1 {
        pair.done(add(number, Role::Manager));
    }
    assert_eq!(
        pair.refused(add(99, Role::Manager)),
        (
            RefusalKind::Exhausted,
            "the cluster has 9 of 9 managers; remove one first, or join as a worker".to_owned()
        )
    );
    pair.done(add(99, Role::Worker));
}

#[test]
fn data_path_address_is_unique() {
    let mut pair = ReplicatedState::cluster();
    let mut spec = node_spec(5, Role::Worker);
    spec.data_path_addr = node_spec(2, Role::Worker).data_path_addr;
    let join = || Command::AddNode(Box::new(spec.clone()));
    let (kind, message) = pair.refused(join());
    assert_eq!(kind, RefusalKind::InUse);
    assert!(message.contains("--data-path-addr"), "{message}");
    pair.done(Command::SetNodeStatus(vec![(node_id(2), NodeStatus::Down)]));
    pair.done(join());
}

fn role(number: u8, role: Role) -> Command {
    let id = node_id(number);
    Command::SetRole { id, role }
}

fn down(number: u8) -> Command {
    Command::SetNodeStatus(vec![(node_id(number), NodeStatus::Down)])
}

fn dismiss(number: u8, force: bool) -> Command {
    let id = node_id(number);
    Command::DismissNode { id, force }
}

#[test]
fn promoted_node_gets_a_new_raft_id() {
    let mut pair = ReplicatedState::cluster();
    pair.done(role(2, Role::Manager));
    let first = pair.node(2).raft_id;
    assert_eq!(first, pair.state.view().revision);
    assert_eq!(pair.state.raft_node(first).unwrap().id, node_id(2));
    pair.done(role(2, Role::Manager));
    assert_eq!(pair.node(2).raft_id, first, "it was one already");
    pair.done(role(2, Role::Worker));
    assert_eq!(pair.node(2).raft_id, 0);
    assert!(pair.state.raft_node(first).is_none());
    pair.done(role(2, Role::Manager));
    assert!(pair.node(2).raft_id > first);
}

#[test]
fn unavailable_node_is_not_promoted() {
    let mut pair = ReplicatedState::cluster();
    let (kind, message) = pair.refused(role(9, Role::Manager));
    assert_eq!(kind, RefusalKind::NotFound, "{message}");
    let drain = |availability| {
        let change = NodeChange {
            availability: Some(availability),
            ..NodeChange::default()
        };
        update(2, change)
    };
    pair.done(drain(Availability::Drain));
    let (_, message) = pair.refused(role(2, Role::Manager));
    assert!(message.contains("--availability active"), "{message}");
    pair.done(drain(Availability::Active));
    pair.done(down(2));
    let (_, message) = pair.refused(role(2, Role::Manager));
    assert!(message.contains("node h2 is down"), "{message}");
}

#[test]
fn remaining_managers_keep_a_quorum() {
    let mut pair = ReplicatedState::cluster();
    let (kind, message) = pair.refused(role(1, Role::Worker));
    assert_eq!(kind, RefusalKind::InUse);
    assert!(message.contains("the last manager"), "{message}");
    pair.done(add(3, Role::Manager));
    pair.done(add(4, Role::Manager));
    pair.done(down(4));
    for command in [role(3, Role::Worker), dismiss(3, true)] {
        let (kind, message) = pair.refused(command);
        assert_eq!(kind, RefusalKind::Conflict);
        let counts = "h3 would leave 2 managers with 1 up, and a quorum needs 2";
        assert!(message.contains(counts), "{message}");
    }
    pair.done(dismiss(4, false));
    pair.done(role(3, Role::Worker));
}

#[test]
fn active_node_is_removed_only_by_force() {
    let mut pair = ReplicatedState::cluster();
    let (kind, message) = pair.refused(dismiss(2, false));
    assert_eq!(kind, RefusalKind::InUse);
    assert!(message.contains("weft node rm --force h2"), "{message}");
    assert!(!pair.state.was_removed(node_id(2)));
    pair.done(dismiss(2, true));
    assert!(pair.state.was_removed(node_id(2)));
    pair.done(add(2, Role::Worker));
    assert!(!pair.state.was_removed(node_id(2)), "it was admitted again");
    pair.done(Command::RemoveNode { id: node_id(2) });
    assert!(pair.state.was_removed(node_id(2)));
}
