use super::*;
use crate::command::{EndpointChange, ServiceChange};
use crate::rows::{LABEL_HOST_PORTS, PublishMode, PublishedPort};

/// Returns a cluster in which endpoint `e1` on node 1 has ports 8080, 8081 and 30000.
fn cluster() -> ReplicatedState {
    let mut pair = ReplicatedState::cluster();
    names::raise(&mut pair, ENDPOINT_PORTS);
    pair.network(network_spec(1, "web"));
    pair.endpoint(with_ports(1, 1, "8080-8081:80 30000:80"));
    pair
}

fn with_ports(number: u32, node: u8, ports: &str) -> EndpointSpec {
    EndpointSpec {
        node: node_id(node),
        labels: [(LABEL_HOST_PORTS.to_owned(), ports.to_owned())].into(),
        ..endpoint_spec(number, 1, &format!("e{number}"))
    }
}

fn service(port: PublishedPort) -> ServiceSpec {
    ServiceSpec {
        ports: vec![port],
        ..service_spec(1, &[1], "site")
    }
}

#[track_caller]
fn refuses(pair: &mut ReplicatedState, command: Command, says: &str) {
    let (_, message) = pair.refused(command);
    assert!(message.contains(says), "{message}");
}

#[test]
fn port_has_one_container_on_each_node() {
    let pair = &mut cluster();
    for (ports, says) in [
        ("127.0.0.1:8081:1", "endpoint e1"),
        ("4500:1/udp", "weft's own"),
        ("http", "invalid"),
    ] {
        refuses(
            pair,
            Command::CreateEndpoint(with_ports(2, 1, ports).into()),
            says,
        );
    }
    pair.endpoint(with_ports(2, 1, "8080:80/udp"));
    pair.endpoint(with_ports(3, 2, "8080:80"));
    let attachment = endpoint_spec(1, 1, "e1").attachment;
    pair.endpoint(EndpointSpec {
        attachment,
        ..with_ports(4, 1, "8080:80")
    });
    let change = Box::new(EndpointChange {
        labels_add: with_ports(2, 1, "8081:80").labels,
        ..EndpointChange::default()
    });
    let update = Command::UpdateEndpoint {
        id: endpoint_id(2),
        change,
    };
    refuses(pair, update.clone(), "endpoint e1");
    pair.done(Command::RemoveEndpoint { id: endpoint_id(1) });
    pair.done(update);
}

#[test]
fn ingress_port_excludes_host_ports() {
    let pair = &mut cluster();
    let forced = PublishedPort {
        force: true,
        ..port(8081, 80)
    };
    refuses(
        pair,
        Command::CreateService(service(forced).into()),
        "endpoint e1",
    );
    assert_eq!(
        pair.service(service(port(0, 80))).ports[0].published,
        30_001
    );
    refuses(
        pair,
        Command::CreateEndpoint(with_ports(2, 2, "30001:80").into()),
        "service site",
    );
}

#[test]
fn host_mode_concerns_nodes_with_members() {
    let pair = &mut cluster();
    let id = pair
        .service(service(PublishedPort {
            mode: PublishMode::Host,
            ..port(8080, 80)
        }))
        .id;
    let member = |node| EndpointSpec {
        service: Some(id),
        ..with_ports(2, node, "")
    };
    refuses(
        pair,
        Command::CreateEndpoint(member(1).into()),
        "endpoint e1",
    );
    pair.endpoint(member(2));
    refuses(
        pair,
        Command::CreateEndpoint(with_ports(3, 2, "8080:80").into()),
        "service site",
    );
    let change = Box::new(ServiceChange {
        ports: Some(vec![port(8080, 80)]),
        ..ServiceChange::default()
    });
    refuses(pair, Command::UpdateService { id, change }, "endpoint e1");
}
