use super::*;
use crate::command::{ServiceChange, ServiceSpec};
use crate::rows::{
    Affinity, BackendState, EndpointMode, HealthCheck, Labels, Probe, Role, Scheduler, Service,
    ServiceSettings, ServiceSettingsChange,
};

fn create(spec: ServiceSpec) -> Command {
    Command::CreateService(Box::new(spec))
}

fn update(number: u8, change: ServiceChange) -> Command {
    Command::UpdateService {
        id: service_id(number),
        change: Box::new(change),
    }
}

fn remove(number: u8) -> Command {
    Command::RemoveService {
        id: service_id(number),
    }
}

/// Creates a cluster with networks 1 (`web`, 10.0.1.0/29) and 2 (`db`, 10.0.2.0/24).
fn cluster() -> ReplicatedState {
    let mut pair = ReplicatedState::cluster();
    for (number, name, cidr) in [(1, "web", "10.0.1.0/29"), (2, "db", "10.0.2.0/24")] {
        pair.network(NetworkSpec {
            subnets: vec![subnet(cidr)],
            ..network_spec(number, name)
        });
    }
    pair
}

fn member(number: u32, network: u8, service: u8) -> EndpointSpec {
    EndpointSpec {
        service: Some(service_id(service)),
        ..endpoint_spec(number, network, &format!("c{number}"))
    }
}

#[test]
fn service_has_a_vip_per_network() {
    let mut pair = cluster();
    pair.endpoint(endpoint_spec(1, 1, "c1"));
    let shop = pair.service(service_spec(1, &[1, 2], "shop"));
    assert_eq!(vips(&shop), ["10.0.1.3", "10.0.2.2"]);
    assert_eq!(shop.revision, pair.state.view().revision);
    assert_eq!(
        pair.endpoint(endpoint_spec(2, 1, "c2"))
            .ipv4
            .unwrap()
            .octets()[3],
        4
    );

    pair.done(remove(1));
    assert!(pair.state.view().services.is_empty());
    let next: Vec<u8> = (3..6)
        .map(|number| pair.endpoint(endpoint_spec(number, 1, &format!("c{number}"))))
        .map(|endpoint| endpoint.ipv4.unwrap().octets()[3])
        .collect();
    assert_eq!(next, [5, 6, 3]);
}

#[test]
fn dnsrr_service_has_no_vip() {
    let mut pair = cluster();
    let shop = pair.service(ServiceSpec {
        mode: EndpointMode::DnsRr,
        ..service_spec(1, &[1, 2], "shop")
    });
    assert_eq!(vips(&shop), ["none", "none"]);
    assert_eq!(
        pair.endpoint(endpoint_spec(1, 1, "c1"))
            .ipv4
            .unwrap()
            .octets()[3],
        2
    );
    // An endpoint may have the same name as a service.
    pair.endpoint(endpoint_spec(2, 1, "shop"));
}

#[test]
fn service_has_a_vip_per_family() {
    let mut pair = ReplicatedState::cluster();
    let both = vec![subnet("10.0.1.0/29"), subnet("fd00:1::/125")];
    let networks = [both, vec![subnet("fd00:2::/64")]];
    for (number, subnets) in (1..).zip(networks) {
        pair.network(NetworkSpec {
            subnets,
            ..network_spec(number, &format!("n{number}"))
        });
    }
    let shop = pair.service(service_spec(1, &[1, 2], "shop"));
    assert_eq!(vips(&shop), ["10.0.1.2 fd00:1::2", "fd00:2::2"]);
    // The network has seven IPv6 addresses; two are left when its five IPv4 addresses are in use.
    pair.endpoint(EndpointSpec {
        ipv6: Some("fd00:1::7".parse().unwrap()),
        ..member(1, 1, 1)
    });
    let held = Command::CreateEndpoint(Box::new(EndpointSpec {
        ipv6: Some("fd00:1::2".parse().unwrap()),
        ..endpoint_spec(2, 1, "c2")
    }));
    let (_, message) = pair.refused(held);
    assert!(message.starts_with("address fd00:1::2 is in use by service shop; choose another"));
    // Freed addresses are reused after all unused ones.
    pair.done(remove(1));
    let next: Vec<String> = (3..7)
        .map(|number| pair.endpoint(endpoint_spec(number, 1, &format!("c{number}"))))
        .map(|endpoint| endpoint.ipv6.unwrap().to_string())
        .collect();
    assert_eq!(next, ["fd00:1::3", "fd00:1::4", "fd00:1::5", "fd00:1::6"]);
}

#[test]
fn service_and_endpoint_addresses_differ() {
    let mut pair = ReplicatedState::cluster();
    pair.network(NetworkSpec {
        subnets: vec![subnet("10.0.1.0/29"), subnet("fd00:1::/64")],
        ..network_spec(1, "web")
    });
    let first = pair.endpoint(EndpointSpec {
        ipv4: Some([10, 0, 1, 2].into()),
        new_service: Some(Box::new(service_spec(1, &[1], "shop"))),
        ..endpoint_spec(1, 1, "c1")
    });
    let shop = &pair.state.view().services[&service_id(1)];
    assert_eq!(vips(shop), ["10.0.1.3 fd00:1::2"]);
    assert_eq!(first.ipv6, Some("fd00:1::3".parse().unwrap()));
}

#[test]
fn address_in_use_is_rejected() {
    let mut pair = cluster();
    pair.service(service_spec(1, &[1], "shop"));
    let at = |network: u8, host: u8| {
        Command::CreateEndpoint(Box::new(EndpointSpec {
            ipv4: Some([10, 0, network, host].into()),
            ..endpoint_spec(1, network, "c1")
        }))
    };
    assert_eq!(
        pair.refused(at(1, 2)),
        (
            RefusalKind::Conflict,
            "address 10.0.1.2 is in use by service shop; choose another from 10.0.1.2 to 10.0.1.6, \
             or omit it to get a free one"
                .to_owned()
        )
    );
    assert_eq!(
        pair.refused(at(0, 3)),
        (
            RefusalKind::Conflict,
            "address 10.0.0.3 is in use by node h2; choose another from 10.0.0.2 to 10.0.0.254, or \
             omit it to get a free one"
                .to_owned()
        )
    );
}

#[test]
fn full_network_accepts_no_service() {
    let mut pair = cluster();
    for number in 1..=5 {
        pair.service(service_spec(number, &[1], &format!("s{number}")));
    }
    let full = "network web has no free IPv4 address: 5 of 5 are in use; detach endpoints, remove \
         services, or add a subnet with `weft network update --subnet-add CIDR web`";
    assert_eq!(
        pair.refused(create(service_spec(6, &[2, 1], "s6"))),
        (RefusalKind::Exhausted, full.to_owned())
    );
    pair.done(remove(3));
    let shop = pair.service(service_spec(6, &[2, 1], "s6"));
    assert_eq!(vips(&shop), ["10.0.2.2", "10.0.1.4"]);
}

#[test]
fn nodes_have_ingress_addresses() {
    let mut pair = ReplicatedState::cluster();
    let ingress =
        |pair: &ReplicatedState, number| pair.node(number).ingress.map(|ip| ip.to_string());
    assert_eq!(ingress(&pair, 1).as_deref(), Some("10.0.0.2"));
    assert_eq!(ingress(&pair, 2).as_deref(), Some("10.0.0.3"));
    // A repeated request gets the same address.
    pair.done(Command::AddNode(Box::new(node_spec(2, Role::Worker))));
    assert_eq!(ingress(&pair, 2).as_deref(), Some("10.0.0.3"));
    pair.done(Command::RemoveNode { id: node_id(2) });
    pair.done(Command::AddNode(Box::new(node_spec(3, Role::Worker))));
    assert_eq!(ingress(&pair, 3).as_deref(), Some("10.0.0.4"));
}

#[test]
fn full_ingress_still_accepts_nodes() {
    let mut pair = ReplicatedState::new();
    pair.done(Command::Init(Box::new(small_cluster())));
    let add = |number| Command::AddNode(Box::new(node_spec(number, Role::Worker)));
    for number in 2..=7 {
        pair.done(add(number));
    }
    assert_eq!(pair.node(5).ingress, Some([10, 0, 0, 6].into()));
    assert_eq!(pair.node(6).ingress, None);
    assert_eq!(pair.node(7).ingress, None);
    pair.done(Command::RemoveNode { id: node_id(3) });
    pair.done(Command::UpdateNode {
        id: node_id(7),
        change: Box::default(),
    });
    assert_eq!(pair.node(7).ingress, Some([10, 0, 0, 4].into()));
    pair.done(add(6));
    assert_eq!(pair.node(6).ingress, None);
}

#[test]
fn invalid_service_is_rejected() {
    let mut pair = cluster();
    pair.service(service_spec(1, &[1], "shop"));
    let named = |name: &str| service_spec(2, &[1], name);
    let on = |networks: &[u8]| service_spec(2, networks, "other");
    let cases = [
        (
            named("shop"),
            RefusalKind::Conflict,
            "service name `shop` is already taken; choose another",
        ),
        (
            named("a.b"),
            RefusalKind::Invalid,
            "service name `a.b` is not a DNS label; use 1 to 63 of a-z, A-Z, 0-9, _ and -, not \
             beginning or ending with -",
        ),
        (
            service_spec(1, &[1], "other"),
            RefusalKind::Conflict,
            "service id aqaqaaaaaaaaaaaa is already taken; generate another",
        ),
        (
            on(&[]),
            RefusalKind::Invalid,
            "a service needs a network; specify at least one",
        ),
        (
            on(&[1; 17]),
            RefusalKind::Invalid,
            "too many networks of one service: 17; at most 16 are accepted",
        ),
        (
            on(&[2, 1, 2]),
            RefusalKind::Invalid,
            "network db is specified twice; specify each network of a service once",
        ),
        (
            on(&[9]),
            RefusalKind::NotFound,
            "network aieqaaaaaaaaaaaa not found; `weft network ls` lists all networks",
        ),
        (
            on(&[1, 0]),
            RefusalKind::Invalid,
            "network ingress is the ingress network and does not support services; choose another \
             network",
        ),
    ];
    for (spec, kind, message) in cases {
        assert_eq!(pair.refused(create(spec)), (kind, message.to_owned()));
    }
}

#[test]
fn out_of_range_values_are_rejected() {
    fn checked(probe: Probe) -> Option<HealthCheck> {
        Some(HealthCheck {
            probe,
            interval_ms: 1000,
            timeout_ms: 500,
            retries: 3,
        })
    }
    type EditService = fn(&mut ServiceSpec);
    let cases: [(EditService, &str); 10] = [
        (
            |spec| spec.settings.affinity = Some(Affinity { timeout_s: 0 }),
            "affinity timeout 0 is out of range; 1 to 604800 seconds are accepted",
        ),
        (
            |spec| spec.settings.drain_timeout_ms = 3_600_001,
            "drain timeout 3600001 is out of range; 0 to 3600000 milliseconds are accepted",
        ),
        (
            |spec| spec.settings.idle_timeout_s = Some(0),
            "idle timeout 0 is out of range; 1 to 2073600 seconds are accepted",
        ),
        (
            |spec| {
                spec.labels.insert("a b".to_owned(), String::new());
            },
            "invalid label key `a b`; use printable characters without spaces and =",
        ),
        (
            |spec| {
                spec.settings.health = checked(Probe::Tcp { port: 80 });
                spec.settings.health.as_mut().unwrap().interval_ms = 99;
            },
            "health check interval 99 is out of range; 100 to 3600000 milliseconds are accepted",
        ),
        (
            |spec| {
                spec.settings.health = checked(Probe::Tcp { port: 80 });
                spec.settings.health.as_mut().unwrap().timeout_ms = 9;
            },
            "health check timeout 9 is out of range; 10 to 600000 milliseconds are accepted",
        ),
        (
            |spec| {
                spec.settings.health = checked(Probe::Tcp { port: 80 });
                spec.settings.health.as_mut().unwrap().retries = 0;
            },
            "health check retries 0 is out of range; 1 to 1000 are accepted",
        ),
        (
            |spec| spec.settings.health = checked(Probe::Tcp { port: 0 }),
            "health check port 0 is invalid; use a port on which the service listens",
        ),
        (
            |spec| {
                spec.settings.health = checked(Probe::Http {
                    port: 80,
                    path: "ready".to_owned(),
                });
            },
            "invalid health check path `ready`; use a path that starts with / and has at most 1024 \
             printable characters",
        ),
        (
            |spec| {
                spec.settings.health = checked(Probe::Exec {
                    command: Vec::new(),
                });
            },
            "command is empty; specify a program to run",
        ),
    ];
    for (change, message) in cases {
        let mut spec = service_spec(1, &[1], "shop");
        change(&mut spec);
        let refused = cluster().refused(create(spec));
        assert_eq!(refused, (RefusalKind::Invalid, message.to_owned()));
    }
}

#[test]
fn outdated_update_is_rejected() {
    let mut pair = cluster();
    let base = pair.service(service_spec(1, &[1], "shop")).revision;
    let to = |scheduler, base| {
        let change = ServiceChange {
            base: Some(base),
            settings: ServiceSettingsChange {
                scheduler: Some(scheduler),
                ..ServiceSettingsChange::default()
            },
            ..ServiceChange::default()
        };
        update(1, change)
    };
    let Object::Service(changed) = pair.done(to(Scheduler::Maglev, base)) else {
        panic!("not a service");
    };
    let message = "service shop was changed in the meantime; inspect it and try again";
    for stale in [base, changed.revision + 1] {
        let refused = pair.refused(to(Scheduler::Random, stale));
        assert_eq!(refused, (RefusalKind::Outdated, message.to_owned()));
    }
    pair.done(to(Scheduler::Random, changed.revision));
}

#[test]
fn update_changes_only_given_fields() {
    let mut pair = cluster();
    let mut expected = Service::clone(&pair.service(ServiceSpec {
        settings: ServiceSettings {
            affinity: Some(Affinity { timeout_s: 60 }),
            ..service_spec(1, &[1], "shop").settings
        },
        ports: vec![port(8080, 80)],
        ..service_spec(1, &[1], "shop")
    }));
    let change = ServiceChange {
        settings: ServiceSettingsChange {
            scheduler: Some(Scheduler::Maglev),
            affinity: Some(None),
            idle_timeout_s: Some(Some(60)),
            ..ServiceSettingsChange::default()
        },
        labels_add: Labels::from([("tier".to_owned(), "front".to_owned())]),
        labels_remove: vec!["never".to_owned()],
        ..ServiceChange::default()
    };
    pair.done(update(1, change.clone()));
    expected.settings.scheduler = Scheduler::Maglev;
    expected.settings.affinity = None;
    expected.settings.idle_timeout_s = Some(60);
    expected.labels = change.labels_add.clone();
    expected.revision = pair.state.view().revision;
    assert_eq!(*pair.state.view().services[&service_id(1)], expected);

    pair.done(update(1, change));
    pair.done(update(1, ServiceChange::default()));
    let kept = &pair.state.view().services[&service_id(1)];
    assert_eq!(**kept, expected, "no change, no new revision");

    let unknown = "service aqeqaaaaaaaaaaaa not found; `weft service ls` lists all services";
    for command in [update(9, ServiceChange::default()), remove(9)] {
        let refused = pair.refused(command);
        assert_eq!(refused, (RefusalKind::NotFound, unknown.to_owned()));
    }
}

#[test]
fn service_can_change_networks() {
    let mut pair = cluster();
    pair.service(service_spec(1, &[1], "shop"));
    let moved = |add: &[u8], remove: &[u8]| {
        let ids = |numbers: &[u8]| numbers.iter().map(|number| network_id(*number)).collect();
        update(
            1,
            ServiceChange {
                networks_add: ids(add),
                networks_remove: ids(remove),
                ..ServiceChange::default()
            },
        )
    };
    pair.done(moved(&[2], &[]));
    let now = |pair: &ReplicatedState| vips(&pair.state.view().services[&service_id(1)]);
    assert_eq!(now(&pair), ["10.0.1.2", "10.0.2.2"]);

    pair.endpoint(member(1, 1, 1));
    let cases = [
        (
            moved(&[], &[1]),
            RefusalKind::InUse,
            "network web has endpoints of service shop (such as endpoint c1 on node h1); detach them \
             first",
        ),
        (
            moved(&[2], &[]),
            RefusalKind::Conflict,
            "service shop is already on network db; choose another network",
        ),
        (
            moved(&[2], &[2]),
            RefusalKind::Conflict,
            "service shop is already on network db; choose another network",
        ),
        (
            moved(&[], &[2, 2]),
            RefusalKind::Invalid,
            "service shop is not on network db; choose one of its networks",
        ),
        (
            moved(&[0], &[]),
            RefusalKind::Invalid,
            "network ingress is the ingress network and does not support services; choose another \
             network",
        ),
    ];
    for (command, kind, message) in cases {
        assert_eq!(pair.refused(command), (kind, message.to_owned()));
    }
    pair.done(Command::RemoveEndpoint { id: endpoint_id(1) });
    pair.done(moved(&[], &[1]));
    assert_eq!(now(&pair), ["10.0.2.2"]);
    assert_eq!(
        pair.refused(moved(&[], &[2])),
        (
            RefusalKind::Invalid,
            "a service needs a network; specify at least one".to_owned()
        )
    );
}

#[test]
fn network_with_service_cannot_be_removed() {
    let mut pair = cluster();
    pair.service(ServiceSpec {
        mode: EndpointMode::DnsRr,
        ..service_spec(1, &[1], "shop")
    });
    let network = || Command::RemoveNetwork { id: network_id(1) };
    assert_eq!(
        pair.refused(network()),
        (
            RefusalKind::InUse,
            "network web is in use by service shop; remove the service, or detach it from the \
             network with `weft service update --network-rm web shop`"
                .to_owned()
        )
    );
    pair.done(remove(1));
    pair.done(network());
}

#[test]
fn endpoints_survive_service_removal() {
    let mut pair = cluster();
    pair.service(service_spec(1, &[1], "shop"));
    pair.endpoint(member(1, 1, 1));
    pair.endpoint(endpoint_spec(2, 1, "c2"));
    pair.done(Command::SetBackends(vec![(
        endpoint_id(1),
        BackendState::Ready,
    )]));
    let before = pair.state.view().endpoints.clone();
    pair.done(remove(1));
    let after = &pair.state.view().endpoints;
    assert_eq!(after[&endpoint_id(2)], before[&endpoint_id(2)]);
    let expected = Endpoint {
        service: None,
        backend: BackendState::Starting,
        revision: pair.state.view().revision,
        ..Endpoint::clone(&before[&endpoint_id(1)])
    };
    assert_eq!(*after[&endpoint_id(1)], expected);
}
