//! Names with `_`, dots and upper case.

use super::*;
use crate::command::{EndpointChange, NodeChange};
use crate::rows::{Driver, EndpointKind};

fn update_node(number: u8, change: NodeChange) -> Command {
    Command::UpdateNode {
        id: node_id(number),
        change: Box::new(change),
    }
}

pub(super) fn raise(pair: &mut ReplicatedState, protocol: u16) {
    for number in [1, 2] {
        let knows = NodeChange {
            protocol: Some(protocol),
            ..NodeChange::default()
        };
        pair.done(update_node(number, knows));
    }
}

/// Returns a cluster with the network `web`, in which hosts take part.
fn cluster(protocol: u16) -> ReplicatedState {
    let mut pair = ReplicatedState::cluster();
    raise(&mut pair, protocol);
    pair.network(NetworkSpec {
        driver: Driver::HostOverlay,
        ..network_spec(1, "web")
    });
    pair
}

fn endpoint(number: u32, name: &str, aliases: &[&str]) -> EndpointSpec {
    EndpointSpec {
        aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
        ..endpoint_spec(number, 1, name)
    }
}

fn update(edit: impl FnOnce(&mut EndpointChange)) -> Command {
    let mut change = Box::<EndpointChange>::default();
    edit(&mut change);
    let id = endpoint_id(1);
    Command::UpdateEndpoint { id, change }
}

fn names(pair: &ReplicatedState, is_wanted: impl Fn(&Endpoint) -> bool) -> String {
    let mut rows = pair.state.view().endpoints.values();
    let row = rows.find(|row| is_wanted(row)).unwrap();
    format!("{} [{}]", row.name, row.aliases.join(" "))
}

fn first(pair: &ReplicatedState) -> String {
    names(pair, |row| row.id == endpoint_id(1))
}

#[test]
fn new_forms_need_their_protocol_version() {
    let mut pair = cluster(WRITTEN_NAMES - 1);
    pair.endpoint(endpoint(1, "api", &["db"]));
    let commands = [
        Command::CreateNetwork(Box::new(network_spec(2, "My_Net"))),
        Command::CreateService(Box::new(service_spec(1, &[1], "Shop"))),
        Command::CreateEndpoint(Box::new(endpoint(2, "shop_db", &[]))),
        Command::CreateEndpoint(Box::new(endpoint(3, "c", &["db.example"]))),
        Command::CreateEndpoint(Box::new(EndpointSpec {
            new_service: Some(service_spec(2, &[1], "a_b").into()),
            ..endpoint(4, "d", &[])
        })),
        update(|change| change.name = Some("API".to_owned())),
        update(|change| change.aliases_add = vec!["DB".to_owned()]),
    ];
    for command in &commands {
        let (_, message) = pair.refused(command.clone());
        assert!(message.contains("requires protocol 12"), "{message}");
    }
    // Managers of the earlier protocol accept this command, and find no such alias.
    let remove = update(|change| change.aliases_remove = vec!["Db".to_owned()]);
    pair.done(remove.clone());
    assert_eq!(first(&pair), "api [db]");

    raise(&mut pair, WRITTEN_NAMES);
    for command in commands {
        pair.done(command);
    }
    assert_eq!(first(&pair), "API [db]");
    pair.done(remove);
    assert_eq!(first(&pair), "API []");
}

#[test]
fn names_are_unique_without_case() {
    let mut pair = cluster(WRITTEN_NAMES);
    assert_eq!(pair.network(network_spec(2, "My_Net")).name, "My_Net");
    pair.service(service_spec(1, &[1], "Shop"));
    pair.endpoint(endpoint(1, "api", &[]));
    pair.endpoint(endpoint(2, "Shop_DB", &[]));
    pair.state = decode(&encode(&pair.state).unwrap()).unwrap();
    for command in [
        Command::CreateNetwork(Box::new(network_spec(3, "my_NET"))),
        Command::CreateService(Box::new(service_spec(2, &[1], "sHOP"))),
        Command::CreateEndpoint(Box::new(endpoint(3, "SHOP_db", &[]))),
        update(|change| change.name = Some("shop_db".to_owned())),
    ] {
        let (_, message) = pair.refused(command);
        assert!(message.contains("is already taken"), "{message}");
    }
    let (_, message) = pair.refused(Command::CreateNetwork(Box::new(network_spec(3, "Ingress"))));
    assert!(message.contains("is reserved"), "{message}");
    pair.endpoint(endpoint(3, "shop-db", &[]));
    pair.done(Command::RemoveEndpoint { id: endpoint_id(2) });
    pair.endpoint(endpoint(4, "shop_db", &[]));
}

#[test]
fn worker_cannot_take_name_by_case() {
    let mut pair = cluster(WRITTEN_NAMES);
    pair.service(service_spec(1, &[1], "Site"));
    let holder = EndpointSpec {
        service: Some(service_id(1)),
        ..endpoint(1, "Shop_db", &["DB.example"])
    };
    pair.endpoint(holder.clone());
    // DNS searches `Zoo` after `web`, although `Z` precedes `w` in ASCII.
    pair.network(network_spec(2, "Zoo"));
    pair.endpoint(EndpointSpec {
        attachment: holder.attachment,
        ..endpoint_spec(2, 2, "keeper")
    });
    for alias in ["shop_DB", "db.EXAMPLE", "sITE", "Keeper"] {
        let spec = EndpointSpec {
            node: node_id(2),
            ..endpoint(3, "mine", &[alias])
        };
        let asked = Proposal {
            by: Some(node_id(2)),
            ..proposal(1000, Command::CreateEndpoint(Box::new(spec)))
        };
        let index = pair.state.view().revision + 1;
        let (outcome, _) = pair.state.clone().apply(index, &asked);
        let message = outcome.unwrap_err().message;
        assert!(message.contains("is in use by"), "{alias}: {message}");
    }
}

#[test]
fn host_has_name_of_any_node() {
    let rename = |name: &str| {
        let change = NodeChange {
            name: Some(name.to_owned()),
            ..NodeChange::default()
        };
        update_node(1, change)
    };
    let attach = |pair: &mut ReplicatedState, number: u32| {
        pair.endpoint(EndpointSpec {
            host: Some(endpoint_spec(99, 1, "host").attachment),
            ..endpoint(number, &format!("e{number}"), &[])
        })
    };
    let host = |pair: &ReplicatedState| names(pair, |row| row.kind == EndpointKind::Host);
    for (node, expected) in [
        ("RASPBERRYPI", "host-raspberrypi []"),
        ("db_1", "host-db_1 []"),
        ("WEB01.Example", "host-web01-example [host-web01.example]"),
    ] {
        let mut pair = cluster(WRITTEN_NAMES);
        pair.done(rename(node));
        attach(&mut pair, 1);
        assert_eq!(host(&pair), expected);
    }

    let mut pair = cluster(WRITTEN_NAMES - 1);
    pair.done(rename("a.b"));
    attach(&mut pair, 1);
    let generated = host(&pair).strip_suffix(" []").unwrap().to_owned();
    attach(&mut pair, 2);
    raise(&mut pair, WRITTEN_NAMES);
    assert_eq!(host(&pair), format!("{generated} []"));
    attach(&mut pair, 3);
    assert_eq!(host(&pair), format!("host-a-b [host-a.b {generated}]"));
    pair.done(rename("c.d"));
    let expected = format!("host-c-d [host-c.d host-a-b host-a.b {generated}]");
    assert_eq!(host(&pair), expected);
}
