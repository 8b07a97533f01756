//! Permissions of workers, and ports in use on hosts.

use super::*;
use crate::codec::NEWEST_VERSION;
use crate::command::{EndpointChange, NetworkChange, NodeChange, ServiceChange};
use crate::rows::{
    BackendState, Driver, EndpointKind, Hold, LABEL_PORTS, Labels, Listener, NodeId, Protocol,
    PublishMode, PublishedPort, REPLICA_SET, Role, Route, ServiceSettingsChange,
};

/// Node 1 (manager) and workers 2 and 3, all with the newest protocol. Networks `web` and `own`: node 1 has
/// endpoint `db` (alias `store`) of service `site` on the first, node 2 has one on the second.
fn cluster() -> ReplicatedState {
    let mut pair = ReplicatedState::cluster();
    pair.done(Command::AddNode(Box::new(node_spec(3, Role::Worker))));
    for number in 1..=3 {
        pair.done(update_node(number, |change| {
            change.protocol = Some(NEWEST_VERSION)
        }));
    }
    pair.network(network_spec(1, "web"));
    pair.network(network_spec(2, "own"));
    pair.service(service_spec(1, &[1], "site"));
    pair.endpoint(EndpointSpec {
        aliases: vec!["store".to_owned()],
        service: Some(service_id(1)),
        ..endpoint_spec(1, 1, "db")
    });
    pair.endpoint(on(2, 2, 2, "mine"));
    pair
}

fn update_node(number: u8, change: impl FnOnce(&mut NodeChange)) -> Command {
    let mut changes = NodeChange::default();
    change(&mut changes);
    Command::UpdateNode {
        id: node_id(number),
        change: Box::new(changes),
    }
}

fn on(node: u8, number: u32, network: u8, name: &str) -> EndpointSpec {
    EndpointSpec {
        node: node_id(node),
        ..endpoint_spec(number, network, name)
    }
}

/// Applies a command on behalf of a node, without changing the state.
fn asked(pair: &mut ReplicatedState, by: NodeId, command: Command) -> Result<(), String> {
    let index = pair.state.view().revision + 1;
    let proposal = Proposal {
        by: Some(by),
        ..proposal(1_000_000 + index, command)
    };
    let (outcome, _) = pair.state.clone().apply(index, &proposal);
    outcome.map(drop).map_err(|refusal| refusal.message)
}

#[test]
fn only_managers_change_policy_labels() {
    let labels = Labels::from([("weft.allow-to".to_owned(), "none".to_owned())]);
    let spec = ServiceSpec {
        labels,
        ..service_spec(2, &[2], "jail")
    };
    let command = Command::CreateService(Box::new(spec));
    only_managers(&mut cluster(), command, &["may not change policies"]);
}

/// Checks that a command is rejected for worker 2 with these words, and accepted for a manager.
#[track_caller]
fn only_managers(pair: &mut ReplicatedState, command: Command, says: &[&str]) {
    let refused = asked(pair, node_id(2), command.clone()).unwrap_err();
    for word in says.iter().chain(&["run this on a manager, such as h1"]) {
        assert!(refused.contains(word), "{refused}");
    }
    assert_eq!(asked(pair, node_id(1), command), Ok(()));
}

#[track_caller]
fn allowed(pair: &mut ReplicatedState, command: Command) {
    assert_eq!(asked(pair, node_id(2), command), Ok(()));
}

fn update_network(number: u8, change: NetworkChange) -> Command {
    Command::UpdateNetwork {
        id: network_id(number),
        change: Box::new(change),
    }
}

fn update_service(number: u8, change: ServiceChange) -> Command {
    Command::UpdateService {
        id: service_id(number),
        change: Box::new(change),
    }
}

#[test]
fn worker_changes_only_its_own_networks() {
    let pair = &mut cluster();
    let mtu = || NetworkChange {
        mtu: Some(Some(1300)),
        ..NetworkChange::default()
    };
    let encrypted = settings_change(|change| change.encrypted = Some(true));
    for change in [mtu(), encrypted.clone()] {
        let says = ["network web is in use by endpoint db on node h1"];
        only_managers(pair, update_network(1, change), &says);
    }
    let ingress = pair.state.index.ingress.unwrap();
    let of_ingress = Command::UpdateNetwork {
        id: ingress,
        change: Box::new(mtu()),
    };
    only_managers(pair, of_ingress, &["is the ingress network"]);
    let remove = Command::RemoveNetwork { id: ingress };
    only_managers(pair, remove.clone(), &["is the ingress network"]);
    allowed(pair, update_network(2, mtu()));
    allowed(pair, update_network(2, encrypted));
    allowed(
        pair,
        Command::CreateNetwork(Box::new(network_spec(3, "new"))),
    );
    // Only nodes with endpoints on a network count as its users.
    pair.done(Command::RemoveEndpoint { id: endpoint_id(1) });
    allowed(pair, update_network(1, mtu()));
    pair.done(remove);
    let new = NetworkSpec {
        ingress: true,
        ..network_spec(3, "ingress")
    };
    only_managers(
        pair,
        Command::CreateNetwork(Box::new(new)),
        &["may not create"],
    );
}

fn attachable(attachable: bool) -> NetworkChange {
    settings_change(|change| change.attachable = Some(attachable))
}

#[test]
fn only_managers_use_networks_that_are_not_attachable() {
    let pair = &mut cluster();
    let create = |spec| Command::CreateEndpoint(Box::new(spec));
    pair.done(update_network(2, attachable(false)));
    let says = [
        "network own is not attachable",
        "such as h1, or permit workers there with `weft network update own --attachable true`",
    ];
    only_managers(pair, create(on(2, 9, 2, "new")), &says);
    let of_service = EndpointSpec {
        new_service: Some(Box::new(service_spec(2, &[2], "new"))),
        ..on(2, 9, 2, "new")
    };
    only_managers(pair, create(of_service), &says);
    // Otherwise a worker could remove the restriction from a network that no other node uses.
    only_managers(pair, update_network(2, attachable(true)), &says);
    pair.done(Command::RemoveEndpoint { id: endpoint_id(2) });
    let remove = Command::RemoveNetwork { id: network_id(2) };
    only_managers(pair, remove, &says);
    allowed(pair, create(on(2, 9, 1, "new")));
    pair.done(update_network(2, attachable(true)));
    allowed(pair, create(on(2, 9, 2, "new")));
}

#[test]
fn endpoints_stay_on_a_network_that_becomes_unattachable() {
    let pair = &mut cluster();
    pair.network(NetworkSpec {
        driver: Driver::HostOverlay,
        ..network_spec(3, "hosts")
    });
    let with_host = |spec: EndpointSpec| EndpointSpec {
        host: Some(endpoint_spec(99, 3, "").attachment),
        ..spec
    };
    let hosts = |pair: &ReplicatedState| -> Vec<NodeId> {
        let rows = pair.state.view().endpoints.values();
        let hosts = rows.filter(|row| row.kind == EndpointKind::Host);
        hosts.map(|row| row.node).collect()
    };
    pair.endpoint(with_host(on(2, 7, 3, "old")));
    pair.done(update_network(3, attachable(false)));
    assert_eq!(hosts(pair), [node_id(2)]);
    let weight = Command::UpdateEndpoint {
        id: endpoint_id(7),
        change: Box::new(EndpointChange {
            weight: Some(2),
            ..Default::default()
        }),
    };
    allowed(pair, weight);
    let more = Command::CreateEndpoint(Box::new(with_host(on(2, 8, 3, "more"))));
    only_managers(pair, more, &["network hosts is not attachable"]);
    // The host leaves the network with its last container, as usual.
    let remove = Command::RemoveEndpoint { id: endpoint_id(7) };
    allowed(pair, remove.clone());
    pair.done(remove);
    assert_eq!(hosts(pair), []);
}

#[test]
fn unattachable_ingress_network_includes_workers() {
    let pair = &mut cluster();
    let ingress = pair.state.index.ingress.unwrap();
    pair.done(Command::RemoveNetwork { id: ingress });
    pair.network(NetworkSpec {
        ingress: true,
        settings: settings(|settings| settings.attachable = false),
        ..network_spec(9, "ingress")
    });
    let mut late = node_spec(4, Role::Worker);
    late.protocol = NEWEST_VERSION;
    pair.done(Command::AddNode(Box::new(late)));
    for number in 2..=4 {
        assert!(pair.node(number).ingress.is_some());
    }
    let attach = Command::CreateEndpoint(Box::new(on(2, 9, 9, "new")));
    only_managers(pair, attach, &["network ingress is not attachable"]);
}

#[test]
fn only_managers_set_routes() {
    let pair = &mut cluster();
    let own = pair.state.view().networks[&network_id(2)].subnets[0].cidr;
    let route = Route {
        destination: "172.16.0.0/16".parse().unwrap(),
        via: own.hosts().nth(99).unwrap(),
    };
    let add = NetworkChange {
        routes_add: vec![route],
        ..NetworkChange::default()
    };
    only_managers(pair, update_network(2, add.clone()), &["routes"]);
    pair.done(update_network(2, add));
    let remove = NetworkChange {
        routes_remove: vec![route.destination],
        ..NetworkChange::default()
    };
    only_managers(pair, update_network(2, remove), &["routes"]);
    let new = NetworkSpec {
        subnets: vec![subnet("10.77.0.0/24")],
        routes: vec![Route {
            via: "10.77.0.9".parse().unwrap(),
            ..route
        }],
        ..network_spec(3, "new")
    };
    only_managers(pair, Command::CreateNetwork(Box::new(new)), &["routes"]);
}

#[test]
fn worker_changes_only_its_own_services() {
    let pair = &mut cluster();
    let used = "service site is in use by endpoint db on node h1";
    let ports = |ports: Vec<PublishedPort>| ServiceChange {
        ports: Some(ports),
        ..ServiceChange::default()
    };
    let label = ServiceChange {
        labels_add: Labels::from([("a".to_owned(), "b".to_owned())]),
        ..ServiceChange::default()
    };
    for change in [ports(vec![port(8080, 80)]), label] {
        only_managers(pair, update_service(1, change), &[used]);
    }
    let remove = Command::RemoveService { id: service_id(1) };
    only_managers(pair, remove.clone(), &[used]);
    // Workers may join any service and attach to any network.
    let join = EndpointSpec {
        service: Some(service_id(1)),
        ..on(2, 9, 1, "site2")
    };
    allowed(pair, Command::CreateEndpoint(Box::new(join)));
    pair.done(Command::RemoveEndpoint { id: endpoint_id(1) });
    allowed(pair, update_service(1, ports(vec![port(8080, 80)])));
    allowed(pair, remove);
}

#[test]
fn worker_cannot_take_over_a_name() {
    let pair = &mut cluster();
    let create = |spec| Command::CreateEndpoint(Box::new(spec));
    let called = |alias: &str, network| EndpointSpec {
        aliases: vec![alias.to_owned()],
        ..on(2, 9, network, "new")
    };
    for name in ["db", "store", "site"] {
        let says = [
            &format!("name `{name}` is in use by endpoint db"),
            "--service",
        ];
        only_managers(pair, create(called(name, 1)), &says);
    }
    for name in ["db", "store"] {
        let service = service_spec(2, &[1], name);
        only_managers(
            pair,
            Command::CreateService(Box::new(service.clone())),
            &["--service"],
        );
        let made = EndpointSpec {
            new_service: Some(Box::new(service)),
            ..on(2, 9, 1, "new")
        };
        only_managers(pair, create(made), &["--service"]);
        pair.service(service_spec(3, &[2], name));
        let join = ServiceChange {
            networks_add: vec![network_id(1)],
            ..ServiceChange::default()
        };
        only_managers(pair, update_service(3, join), &["--service"]);
        pair.done(Command::RemoveService { id: service_id(3) });
    }
    // A worker may use its own names, and names on networks that share no container with this one.
    allowed(pair, create(called("mine", 2)));
    allowed(pair, create(called("db", 2)));
    // DNS searches networks in the order of their names: `own` before `web`.
    let both = EndpointSpec {
        attachment: endpoint_spec(7, 1, "").attachment,
        ..on(3, 8, 2, "client")
    };
    pair.endpoint(on(3, 7, 1, "client"));
    pair.endpoint(both);
    only_managers(pair, create(called("db", 2)), &["on network web"]);
    allowed(pair, create(called("mine", 1)));
}

#[test]
fn renaming_follows_the_rules_for_new_endpoints() {
    let pair = &mut cluster();
    pair.endpoint(on(2, 9, 1, "new"));
    let update = |set: &dyn Fn(&mut EndpointChange)| {
        let mut change = EndpointChange::default();
        set(&mut change);
        Command::UpdateEndpoint {
            id: endpoint_id(9),
            change: Box::new(change),
        }
    };
    for name in ["store", "site"] {
        let in_use = [&*format!("name `{name}` is in use"), "--service"];
        only_managers(pair, update(&|c| c.name = Some(name.to_owned())), &in_use);
        let alias = update(&|c| c.aliases_add = vec![name.to_owned()]);
        only_managers(pair, alias, &in_use);
    }
    allowed(pair, update(&|c| c.name = Some("free".to_owned())));
    // A member may have the name of its service, but not keep it when it leaves.
    let join = update(&|c| {
        c.service = Some(Some(service_id(1)));
        c.aliases_add = vec!["site".to_owned()];
    });
    allowed(pair, join.clone());
    pair.done(join);
    let leave = update(&|c| c.service = Some(None));
    only_managers(pair, leave, &["name `site` is in use"]);
    let clean = |c: &mut EndpointChange| {
        c.service = Some(None);
        c.aliases_remove = vec!["site".to_owned()];
    };
    allowed(pair, update(&clean));
    pair.done(update_network(1, attachable(false)));
    only_managers(pair, update(&clean), &["network web is not attachable"]);
    allowed(pair, update(&|c| c.weight = Some(0)));
}

fn listens(port: u16, protocol: Protocol, ip: Option<&str>) -> Listener {
    Listener {
        port,
        protocol,
        ip: ip.map(|ip| ip.parse().unwrap()),
        program: "sshd".to_owned(),
    }
}

fn create(ports: Vec<PublishedPort>) -> Command {
    Command::CreateService(Box::new(ServiceSpec {
        ports,
        ..service_spec(2, &[2], "new")
    }))
}

/// Node 3 has programs that listen on some ports.
fn with_programs() -> ReplicatedState {
    let mut pair = cluster();
    pair.done(update_node(3, |change| {
        change.listeners = Some(vec![
            listens(22, Protocol::Tcp, None),
            listens(53, Protocol::Udp, Some("198.18.0.3")),
            listens(5432, Protocol::Tcp, Some("127.0.0.1")),
            listens(30_000, Protocol::Tcp, None),
        ]);
    }));
    pair
}

#[test]
fn port_in_use_is_not_published() {
    let pair = &mut with_programs();
    let at = |ip: &str, number, protocol| PublishedPort {
        ip: Some(ip.parse().unwrap()),
        protocol,
        ..port(number, 80)
    };
    let (tcp, udp) = (Protocol::Tcp, Protocol::Udp);
    let says = "sshd listens on port 22/tcp on h3; publish another port, or take over the port \
                with --force";
    assert_eq!(
        pair.refused(create(vec![port(80, 80), port(22, 80)])).1,
        says
    );
    for taken in [
        at("198.18.0.3", 22, tcp),
        at("127.0.0.1", 22, tcp),
        at("127.0.0.1", 5432, tcp),
        at("198.18.0.3", 53, udp),
        PublishedPort {
            protocol: udp,
            ..port(53, 53)
        },
    ] {
        let (_, refused) = pair.refused(create(vec![taken.clone()]));
        assert!(refused.contains("on h3"), "{taken:?}: {refused}");
        let forced = PublishedPort {
            force: true,
            ..taken
        };
        assert_eq!(asked(pair, node_id(1), create(vec![forced])), Ok(()));
    }
    for free in [
        // Clients on 127.0.0.1 still reach the program.
        port(5432, 80),
        port(53, 53),
        at("198.18.0.1", 22, tcp),
        at("198.18.0.1", 53, udp),
    ] {
        assert_eq!(asked(pair, node_id(1), create(vec![free])), Ok(()));
    }
    let Object::Service(service) = pair.done(create(vec![port(0, 80)])) else {
        panic!("no service");
    };
    assert_eq!(service.ports[0].published, 30_001);
}

#[test]
fn service_keeps_its_ports() {
    let pair = &mut with_programs();
    pair.done(create(vec![port(8080, 80)]));
    pair.done(update_node(1, |change| {
        change.listeners = Some(vec![listens(8080, Protocol::Tcp, None)]);
    }));
    let ports = |ports| ServiceChange {
        ports: Some(ports),
        ..ServiceChange::default()
    };
    pair.done(update_service(
        2,
        ports(vec![port(8080, 81), port(8081, 80)]),
    ));
    let (_, refused) = pair.refused(update_service(2, ports(vec![port(22, 80)])));
    assert!(refused.contains("sshd"), "{refused}");
}

#[test]
fn host_mode_checks_only_endpoint_hosts() {
    let pair = &mut with_programs();
    let of_host = || PublishedPort {
        mode: PublishMode::Host,
        ..port(22, 80)
    };
    pair.refused(create(vec![of_host()]));
    let first_on = |node| {
        let service = ServiceSpec {
            ports: vec![of_host()],
            ..service_spec(2, &[2], "new")
        };
        Command::CreateEndpoint(Box::new(EndpointSpec {
            new_service: Some(Box::new(service)),
            ..on(node, 9, 2, "new")
        }))
    };
    assert_eq!(asked(pair, node_id(1), first_on(1)), Ok(()));
    pair.refused(first_on(3));
}

#[test]
fn worker_takes_ports_only_on_its_host() {
    let pair = &mut with_programs();
    let forced = |number| PublishedPort {
        force: true,
        ..port(number, 80)
    };
    let take = create(vec![forced(22)]);
    only_managers(pair, take.clone(), &["sshd listens on port 22/tcp on h3"]);
    assert_eq!(asked(pair, node_id(3), take), Ok(()));
    pair.done(create(vec![port(81, 80)]));
    let add = ServiceChange {
        ports: Some(vec![forced(22)]),
        ..ServiceChange::default()
    };
    only_managers(pair, update_service(2, add), &["on h3"]);
}

#[test]
fn cluster_ports_are_never_published() {
    let pair = &mut cluster();
    let udp = |number| PublishedPort {
        protocol: Protocol::Udp,
        force: true,
        ..port(number, 80)
    };
    pair.done(update_node(3, |change| {
        change.addr = Some("198.18.0.3:30001".parse().unwrap());
    }));
    for number in [2377, 4789, 4790, 4500, 30_001] {
        let (_, refused) = pair.refused(create(vec![udp(number)]));
        assert!(refused.contains("weft's own"), "{refused}");
    }
    let open = || udp(0);
    let Object::Service(made) = pair.done(create(vec![open(), open(), udp(5000)])) else {
        panic!("no service");
    };
    let numbers: Vec<u16> = made.ports.iter().map(|port| port.published).collect();
    assert_eq!(numbers, [30_000, 30_002, 5000]);
    let moved = update_node(3, |change| {
        change.addr = Some("198.18.0.3:5000".parse().unwrap());
    });
    let (_, refused) = pair.refused(moved);
    assert!(
        refused.contains("service new publishes port 5000/udp"),
        "{refused}"
    );
}

#[test]
fn old_protocol_disables_these_checks() {
    let mut pair = ReplicatedState::cluster();
    pair.network(network_spec(1, "web"));
    pair.done(Command::CreateService(Box::new(ServiceSpec {
        ports: vec![PublishedPort {
            protocol: Protocol::Udp,
            ..port(4500, 80)
        }],
        ..service_spec(1, &[1], "site")
    })));
    let forced = PublishedPort {
        force: true,
        ..port(80, 80)
    };
    let (_, refused) = pair.refused(Command::CreateService(Box::new(ServiceSpec {
        ports: vec![forced],
        ..service_spec(2, &[1], "new")
    })));
    assert!(refused.contains("protocol 9"), "{refused}");
}

#[test]
fn program_names_are_printable() {
    let pair = &mut cluster();
    for name in ["", "a\u{9b}1m", "a\nb", &"x".repeat(65)] {
        let report = update_node(3, |change| {
            change.listeners = Some(vec![Listener {
                program: name.to_owned(),
                ..listens(22, Protocol::Tcp, None)
            }]);
        });
        assert!(pair.refused(report).1.contains("program name"));
    }
    let many = vec![listens(22, Protocol::Tcp, None); 129];
    pair.refused(update_node(3, |change| change.listeners = Some(many)));
}

#[test]
fn demotion_is_recorded() {
    let pair = &mut cluster();
    let role = |role| Command::SetRole {
        id: node_id(2),
        role,
    };
    pair.done(role(Role::Manager));
    pair.done(role(Role::Worker));
    assert_eq!(pair.node(2).demoted, pair.state.view().revision);
    pair.done(role(Role::Manager));
    assert_eq!(pair.node(2).demoted, 0);
}

fn of_set(set: &str) -> Labels {
    [(REPLICA_SET.to_owned(), set.to_owned())].into()
}

#[test]
fn replicas_on_workers_share_names() {
    let pair = &mut cluster();
    let replica = |node, number, set| EndpointSpec {
        aliases: vec!["api".to_owned()],
        labels: of_set(set),
        ..on(node, number, 1, &format!("api-{number}"))
    };
    let create = |spec| Command::CreateEndpoint(Box::new(spec));
    pair.endpoint(replica(3, 3, "shop/api"));
    allowed(pair, create(replica(2, 4, "shop/api")));
    only_managers(pair, create(replica(2, 4, "blog/api")), &["`api`"]);
    let of_other = EndpointSpec {
        aliases: vec!["store".to_owned()],
        ..replica(2, 4, "shop/api")
    };
    only_managers(pair, create(of_other), &["`store`"]);
    pair.endpoint(replica(1, 5, "shop/api"));
    only_managers(pair, create(replica(2, 4, "shop/api")), &["on node h1"]);
}

#[test]
fn pod_of_an_earlier_release_is_a_replica() {
    let pair = &mut cluster();
    let labels = [(crate::rows::POD_NAMESPACE.to_owned(), "prod".to_owned())].into();
    pair.endpoint(EndpointSpec {
        labels,
        ..on(3, 3, 1, "pg-0")
    });
    let moved = |set| {
        let aliases = vec!["pg-0".to_owned()];
        Command::CreateEndpoint(Box::new(EndpointSpec {
            aliases,
            labels: of_set(set),
            ..on(2, 4, 1, "pg-0-h2")
        }))
    };
    allowed(pair, moved("pod:prod/pg-0"));
    only_managers(pair, moved("pod:test/pg-0"), &["`pg-0`"]);
}

#[test]
fn replicas_on_workers_change_their_ports() {
    let pair = &mut cluster();
    pair.service(ServiceSpec {
        labels: of_set("shop/web"),
        ends_with_endpoints: true,
        ..service_spec(2, &[1], "shop")
    });
    let replica = |node, number| EndpointSpec {
        labels: of_set("shop/web"),
        service: Some(service_id(2)),
        ..on(node, number, 1, &format!("shop-{number}"))
    };
    let publish = ServiceChange {
        ports: Some(vec![port(8443, 80)]),
        ..ServiceChange::default()
    };
    pair.endpoint(replica(3, 3));
    only_managers(pair, update_service(2, publish.clone()), &["on node h3"]);
    pair.endpoint(replica(2, 4));
    allowed(pair, update_service(2, publish.clone()));
    let more = ServiceChange {
        settings: ServiceSettingsChange {
            drain_timeout_ms: Some(5),
            ..publish.clone().settings
        },
        ..publish.clone()
    };
    only_managers(pair, update_service(2, more), &["on node h3"]);
    only_managers(
        pair,
        Command::RemoveService { id: service_id(2) },
        &["on node h3"],
    );
    pair.endpoint(replica(1, 5));
    only_managers(pair, update_service(2, publish), &["on node h1"]);
}

#[test]
fn held_endpoint_never_becomes_ready() {
    let pair = &mut cluster();
    let hold = |hold| Command::UpdateEndpoint {
        id: endpoint_id(1),
        change: Box::new(EndpointChange {
            hold: Some(hold),
            ..EndpointChange::default()
        }),
    };
    let ready = || Command::SetBackends(vec![(endpoint_id(1), BackendState::Ready)]);
    for (command, state) in [
        (hold(Some(Hold::Starting)), BackendState::Starting),
        (ready(), BackendState::Starting),
        (hold(None), BackendState::Starting),
        (ready(), BackendState::Ready),
        (hold(Some(Hold::Stopping)), BackendState::Unhealthy),
        (ready(), BackendState::Unhealthy),
    ] {
        pair.done(command);
        assert_eq!(pair.state.view().endpoints[&endpoint_id(1)].backend, state);
    }
}

#[test]
fn service_of_labels_expires_only_while_idle() {
    let pair = &mut cluster();
    pair.service(ServiceSpec {
        labels: [(LABEL_PORTS.to_owned(), "80".to_owned())].into(),
        ends_with_endpoints: true,
        ..service_spec(2, &[1], "shop")
    });
    pair.service(service_spec(3, &[1], "by-hand"));
    pair.endpoint(EndpointSpec {
        service: Some(service_id(2)),
        ..endpoint_spec(3, 1, "shop-1")
    });
    let expire = |number| Command::ExpireService(service_id(number));
    for (command, services) in [
        (expire(3), 3),
        (expire(2), 3),
        (Command::RemoveEndpoint { id: endpoint_id(3) }, 3),
        (expire(2), 2),
    ] {
        pair.done(command);
        assert_eq!(pair.state.view().services.len(), services);
    }
}

#[test]
fn only_managers_label_nodes() {
    let label = update_node(2, |change| {
        change
            .labels_add
            .insert("vault".to_owned(), "yes".to_owned());
    });
    only_managers(
        &mut cluster(),
        label.clone(),
        &["may not change its labels"],
    );
    // A log of 0.5.0 keeps its meaning.
    let mut old = ReplicatedState::cluster();
    old.upgrade(crate::protocol::OLDEST_PEER);
    allowed(&mut old, label);
}

#[test]
fn worker_has_no_service_on_a_closed_network() {
    let pair = &mut cluster();
    pair.network(network_spec(3, "closed"));
    pair.done(update_network(3, attachable(false)));
    pair.service(service_spec(2, &[2], "open"));
    pair.service(service_spec(3, &[3], "idle"));
    let enter = ServiceChange {
        networks_add: vec![network_id(3)],
        ..ServiceChange::default()
    };
    let publish = ServiceChange {
        ports: Some(vec![port(8080, 80)]),
        ..ServiceChange::default()
    };
    for command in [
        Command::CreateService(Box::new(service_spec(4, &[3], "new"))),
        update_service(2, enter),
        update_service(3, publish),
    ] {
        only_managers(pair, command, &["network closed is not attachable"]);
    }
}

#[test]
fn worker_forges_no_part_of_a_workload() {
    let pair = &mut cluster();
    let probes = NetworkSpec {
        vni: Some(crate::rows::Vni::MAX),
        ..network_spec(9, "probes")
    };
    only_managers(
        pair,
        Command::CreateNetwork(Box::new(probes)),
        &["reserved"],
    );
    let network = network_spec(3, crate::rows::TASK_NETWORK);
    only_managers(
        pair,
        Command::CreateNetwork(Box::new(network)),
        &["is reserved"],
    );
    let mut service = service_spec(2, &[2], "bank_cache");
    service
        .labels
        .insert(crate::rows::LABEL_WORKLOAD.to_owned(), String::new());
    only_managers(
        pair,
        Command::CreateService(Box::new(service)),
        &["may not set it"],
    );
}
