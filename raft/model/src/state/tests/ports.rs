use std::net::IpAddr;

use super::*;
use crate::command::{ServiceChange, ServiceSpec};
use crate::rows::{EndpointMode, Protocol, PublishMode, PublishedPort, SourceMode};

fn cluster() -> ReplicatedState {
    let mut pair = ReplicatedState::cluster();
    pair.network(network_spec(1, "web"));
    pair
}

fn create(number: u8, ports: &[PublishedPort]) -> Command {
    Command::CreateService(Box::new(ServiceSpec {
        ports: ports.to_vec(),
        ..service_spec(number, &[1], &format!("s{number}"))
    }))
}

fn update(number: u8, ports: &[PublishedPort]) -> Command {
    Command::UpdateService {
        id: service_id(number),
        change: Box::new(ServiceChange {
            ports: Some(ports.to_vec()),
            ..ServiceChange::default()
        }),
    }
}

/// Applies a command, and returns the published port numbers of its service.
fn numbers(pair: &mut ReplicatedState, command: Command) -> Vec<u16> {
    match pair.done(command) {
        Object::Service(service) => service.ports.iter().map(|port| port.published).collect(),
        other => panic!("not a service: {other:?}"),
    }
}

fn udp(published: u16, target: u16) -> PublishedPort {
    PublishedPort {
        protocol: Protocol::Udp,
        ..port(published, target)
    }
}

fn host(published: u16, target: u16) -> PublishedPort {
    PublishedPort {
        mode: PublishMode::Host,
        ..port(published, target)
    }
}

fn at(ip: &str, published: u16, target: u16) -> PublishedPort {
    PublishedPort {
        ip: Some(ip.parse().unwrap()),
        ..port(published, target)
    }
}

#[test]
fn unspecified_port_is_the_lowest_free() {
    let mut pair = cluster();
    // Requested numbers take precedence, wherever they are in the request.
    let first = create(1, &[port(0, 80), udp(0, 80), port(0, 81), port(30_000, 82)]);
    assert_eq!(numbers(&mut pair, first), [30_001, 30_000, 30_002, 30_000]);
    let second = create(2, &[port(0, 80), udp(0, 80)]);
    assert_eq!(numbers(&mut pair, second), [30_003, 30_001]);
    pair.done(Command::RemoveService { id: service_id(1) });
    let third = create(3, &[host(0, 80), host(0, 80), port(0, 80), port(0, 80)]);
    assert_eq!(numbers(&mut pair, third), [30_000, 30_001, 30_002, 30_004]);
}

#[test]
fn assigned_port_survives_updates() {
    let mut pair = cluster();
    numbers(&mut pair, create(1, &[port(0, 70)]));
    numbers(
        &mut pair,
        create(2, &[port(0, 80), udp(0, 80), port(0, 81)]),
    );
    pair.done(Command::RemoveService { id: service_id(1) });
    // 30000 is free again, but existing ports keep their numbers.
    let more = update(2, &[port(0, 82), port(0, 81), port(0, 80), udp(0, 80)]);
    assert_eq!(numbers(&mut pair, more), [30_000, 30_002, 30_001, 30_000]);
    let less = update(2, &[port(0, 80)]);
    assert_eq!(numbers(&mut pair, less), [30_001]);
    assert_eq!(numbers(&mut pair, update(2, &[port(0, 80)])), [30_001]);
    // A second port with the same target gets a new number; a requested number does not affect the rest.
    let twice = update(2, &[port(0, 80), port(0, 80), port(30_000, 80)]);
    assert_eq!(numbers(&mut pair, twice), [30_001, 30_002, 30_000]);
    let named = update(2, &[port(0, 80), port(30_001, 81)]);
    assert_eq!(numbers(&mut pair, named), [30_002, 30_001]);
    assert!(numbers(&mut pair, update(2, &[])).is_empty());
    assert_eq!(numbers(&mut pair, create(3, &[port(0, 80)])), [30_000]);
}

#[test]
fn ports_are_unique_per_address() {
    let mut pair = cluster();
    let (one, two) = (at("198.18.0.1", 0, 80), at("198.18.0.2", 0, 80));
    let other = at("198.18.0.1", 30_000, 80);
    numbers(&mut pair, create(1, &[other]));
    let both = create(2, &[one.clone(), two.clone()]);
    assert_eq!(numbers(&mut pair, both), [30_001, 30_000]);
    pair.done(Command::RemoveService { id: service_id(1) });
    let turned = update(2, &[two, one]);
    assert_eq!(numbers(&mut pair, turned), [30_000, 30_001]);
    let all = update(2, &[port(0, 80)]);
    assert_eq!(numbers(&mut pair, all), [30_000]);
}

#[test]
fn taken_port_is_rejected() {
    let mut pair = cluster();
    pair.done(create(
        1,
        &[port(8080, 80), udp(53, 53), at("198.18.0.1", 443, 443)],
    ));
    let taken = |port: &str| {
        format!(
            "port {port} is already published by service s1; choose another, or omit it to get a \
             free one"
        )
    };
    for (wanted, port) in [
        (port(8080, 81), "8080/tcp"),
        (host(8080, 80), "8080/tcp"),
        (at("198.18.0.1", 8080, 80), "8080/tcp"),
        (udp(53, 53), "53/udp"),
        (port(443, 443), "443/tcp"),
        (at("198.18.0.1", 443, 443), "443/tcp"),
    ] {
        let refused = pair.refused(create(2, std::slice::from_ref(&wanted)));
        assert_eq!(refused, (RefusalKind::Conflict, taken(port)), "{wanted:?}");
    }
    pair.done(create(2, &[at("198.18.0.2", 443, 443), port(53, 53)]));
    let mut clash = |ports: &[PublishedPort]| pair.refused(update(2, ports)).1;
    assert_eq!(clash(&[port(53, 53), udp(53, 53)]), taken("53/udp"));
}

#[test]
fn duplicate_port_is_rejected() {
    let twice = |port: &str| {
        format!("port {port} is specified twice; publish it once, or on different addresses (ip=)")
    };
    for (ports, port) in [
        ([port(8080, 80), port(8080, 81)], "8080/tcp"),
        ([port(8080, 80), host(8080, 80)], "8080/tcp"),
        ([at("198.18.0.1", 443, 443), port(443, 443)], "443/tcp"),
        ([udp(53, 53), udp(53, 53)], "53/udp"),
    ] {
        let refused = cluster().refused(create(1, &ports));
        assert_eq!(refused, (RefusalKind::Invalid, twice(port)));
    }
    let (one, two) = (at("198.18.0.1", 443, 443), at("2001:db8::1", 443, 443));
    cluster().done(create(1, &[one, two, udp(443, 443)]));
}

#[test]
fn service_can_replace_its_ports() {
    let mut pair = cluster();
    numbers(&mut pair, create(1, &[port(8080, 80), port(8081, 81)]));
    let turned = update(1, &[port(8081, 80), at("198.18.0.1", 8080, 81)]);
    assert_eq!(numbers(&mut pair, turned), [8081, 8080]);
    // Other services can use the address that it no longer publishes on, and only that one.
    assert_eq!(
        pair.refused(create(2, &[port(8080, 80)])).0,
        RefusalKind::Conflict
    );
    pair.done(create(2, &[at("198.18.0.2", 8080, 80)]));
}

#[test]
fn invalid_ports_are_rejected() {
    type EditPort = fn(&mut PublishedPort);
    let cases: [(EditPort, &str); 6] = [
        (
            |port| port.target = 0,
            "target port 0 is invalid; use the port on which the service listens, 1 to 65535",
        ),
        (
            |port| {
                port.protocol = Protocol::Udp;
                port.source = SourceMode::ProxyV2;
            },
            "source=proxy-v2 supports only TCP; use preserve or snat for udp",
        ),
        (
            |port| port.ip = Some(IpAddr::from([0; 4])),
            "publish address 0.0.0.0 is not a host address; use a node's address, or omit it to \
             publish on all addresses",
        ),
        (
            |port| port.ip = Some("::ffff:198.18.0.1".parse().unwrap()),
            "publish address ::ffff:198.18.0.1 is an IPv4-mapped address; use 198.18.0.1",
        ),
        (
            |port| port.allow_from = vec!["198.18.0.1/24".parse().unwrap()],
            "client range 198.18.0.1/24 has host bits set; use 198.18.0.0/24",
        ),
        (
            |port| port.allow_from = vec!["198.18.0.0/24".parse().unwrap(); 65],
            "too many client ranges of one port: 65; at most 64 are accepted",
        ),
    ];
    for (change, message) in cases {
        let mut wanted = port(8080, 80);
        change(&mut wanted);
        let refused = cluster().refused(create(1, &[wanted]));
        assert_eq!(refused, (RefusalKind::Invalid, message.to_owned()));
    }
}

#[test]
fn number_of_ports_is_limited() {
    let range = |count: u16| Vec::from_iter((1..=count).map(|number| port(number, number)));
    let (kind, message) = cluster().refused(create(1, &range(1025)));
    assert!(
        kind == RefusalKind::Conflict && message.contains("0.6.0 on all nodes"),
        "{message}"
    );

    let mut pair = cluster();
    pair.upgrade(crate::protocol::Feature::PortRanges.protocol());
    let (_, message) = pair.refused(create(1, &range(17_001)));
    assert_eq!(
        message,
        "too many published ports: 17001; at most 17000 are accepted"
    );
    let mut relayed = range(1025);
    relayed
        .iter_mut()
        .for_each(|port| port.source = SourceMode::ProxyV2);
    let (_, message) = pair.refused(create(1, &relayed));
    assert_eq!(
        message,
        "too many ports with source=proxy-v2: 1025; at most 1024 are accepted"
    );
    assert_eq!(numbers(&mut pair, create(1, &range(17_000))).len(), 17_000);
}

#[test]
fn dnsrr_service_needs_mode_host() {
    let mut pair = cluster();
    let dnsrr = |port| {
        Command::CreateService(Box::new(ServiceSpec {
            mode: EndpointMode::DnsRr,
            ports: vec![port],
            ..service_spec(1, &[1], "s1")
        }))
    };
    let refused = (
        RefusalKind::Invalid,
        "endpoint mode dnsrr has no virtual IP for published ports; use endpoint mode vip, or \
         publish with mode=host"
            .to_owned(),
    );
    assert_eq!(pair.refused(dnsrr(port(8080, 80))), refused);
    assert_eq!(numbers(&mut pair, dnsrr(host(0, 80))), [30_000]);
    assert_eq!(pair.refused(update(1, &[port(8080, 80)])), refused);
}

#[test]
fn assignable_ports_can_run_out() {
    let mut pair = cluster();
    let range = limits::DYNAMIC_PORTS;
    let all: Vec<_> = range.clone().map(|_| port(0, 80)).collect();
    let mut given = Vec::new();
    for (number, ports) in (1..).zip(all.chunks(limits::SOCKETS_PER_SERVICE)) {
        given.extend(numbers(&mut pair, create(number, ports)));
    }
    assert_eq!(given, range.collect::<Vec<_>>());
    assert_eq!(
        pair.refused(create(9, &[udp(0, 80), port(0, 80)])),
        (
            RefusalKind::Exhausted,
            "no free tcp port from 30000 to 32767; specify a port outside this range, or remove a \
             service"
                .to_owned()
        )
    );
    pair.done(update(2, &[]));
    assert_eq!(numbers(&mut pair, create(9, &[port(0, 80)])), [31_024]);
}
