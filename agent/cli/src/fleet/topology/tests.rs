use weft_model::limits::ESP_PORT;

use super::*;
use crate::doctor::HostReport;
use crate::fleet::plan::tests::{candidates, report, request};

/// Hosts with one address each.
fn hosts(addresses: &[&str]) -> Vec<HostReport> {
    let host = |ip: &&str| {
        let net = ip.parse::<IpAddr>().unwrap().into();
        HostReport {
            addresses: vec![net],
            interfaces: vec![("eth0".to_owned(), net)],
            ..report()
        }
    };
    addresses.iter().map(host).collect()
}

/// Each answer has the sender, the receiver, the target and the source as seen there.
fn paths(hosts: &[HostReport], ports: &[u16], answers: &[(usize, usize, &str, &str)]) -> Paths {
    let mut echoes = vec![Vec::new(); hosts.len()];
    for &(from, to, target, seen) in answers {
        echoes[from].extend(ports.iter().map(|port| Echo {
            host: Some(to),
            target: SocketAddr::new(target.parse().unwrap(), *port),
            source: hosts[from].addresses[0].addr(),
            seen: seen.parse().unwrap(),
            is_open: true,
            rtt_us: 1,
        }));
    }
    Paths::new(&candidates(hosts), &echoes)
}

fn problems(hosts: &[HostReport], paths: &Paths, is_encrypted: bool) -> Vec<String> {
    let found = paths.problems(&candidates(hosts), is_encrypted, &request("h"));
    found.into_iter().map(|it| it.message).collect()
}

#[test]
fn cluster_begins_in_the_cloud_whatever_the_order() {
    let hosts = hosts(&["10.1.0.1", "10.2.0.2"]);
    let answers = [(0, 1, "192.0.2.2", "203.0.113.1")];
    let both = paths(&hosts, &[CONTROL_PORT, ESP_PORT], &answers);
    assert_eq!((both.hub(), both.is_one_network()), (Some(1), false));
    assert_eq!(
        [0, 1].map(|host| both.public_address(host)),
        [None, "192.0.2.2".parse().ok()]
    );
    assert!(problems(&hosts, &both, true).is_empty());
    assert!(problems(&hosts, &both, false)[0].starts_with("NAT separates h1 and h2"));
    assert!(
        problems(&hosts, &paths(&hosts, &[CONTROL_PORT], &answers), true)[0].contains("4500/udp")
    );
}

#[test]
fn two_homes_need_a_relay() {
    let hosts = hosts(&["192.0.2.1", "10.1.0.2", "10.1.0.2"]);
    let answers = [
        (1, 0, "192.0.2.1", "203.0.113.1"),
        (2, 0, "192.0.2.1", "198.51.100.1"),
    ];
    let both = paths(&hosts, &[CONTROL_PORT, ESP_PORT], &answers);
    assert!(problems(&hosts, &both, true).is_empty() && both.are_apart([1, 2]));
    let relayed = both.describe(&candidates(&hosts), true).pop().unwrap();
    assert_eq!(
        [relayed.from, relayed.to, relayed.relay.unwrap().node],
        ["h2", "h3", "h1"]
    );
    let refusal = "h2 and h3 cannot reach each other, because both are behind NAT";
    assert!(problems(&hosts, &both, false)[0].starts_with(refusal));
    assert!(
        problems(&hosts, &paths(&hosts, &[CONTROL_PORT], &answers), true)[0].starts_with(refusal)
    );
}

#[test]
fn managers_meet_each_other() {
    let addresses = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"];
    let roles = |pairs: &[(usize, usize)]| {
        let answers = Vec::from_iter(
            pairs
                .iter()
                .map(|&(from, to)| (from, to, addresses[to], addresses[from])),
        );
        let [manager, worker] = [Role::Manager, Role::Worker].map(Action::Join);
        let mut actions = [Action::Create, manager, manager, worker];
        paths(&hosts(&addresses), &[CONTROL_PORT], &answers).select_managers(0, &mut actions);
        actions.map(|it| it != worker)
    };
    assert_eq!(
        roles(&[(1, 0), (2, 0), (3, 0), (3, 1)]),
        [true, true, false, true]
    );
    assert_eq!(
        roles(&[(1, 0), (2, 0), (3, 0)]),
        [true, false, false, false]
    );
}
