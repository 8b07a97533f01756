use weft_model::{PublishMode, PublishedPort};
use weft_overlay::host::{DefaultRoute, HostAddress, HostLink};

use super::*;
use crate::trace::tests::{edit, scope};

/// Returns the clients of h1's attempts at the port, and the reasons for omissions.
fn clients(has_router: bool, change: impl FnOnce(&mut PublishedPort)) -> (String, String) {
    let mut scope = scope();
    change(&mut edit(scope.view.services.values_mut().next()).ports[0]);
    let address: ipnet::IpNet = "192.168.1.1/24".parse().unwrap();
    edit(scope.view.nodes.get_mut(&scope.this))
        .addr
        .set_ip(address.addr());
    let mut host = LocalHost::default();
    host.facts.addresses.push(HostAddress {
        ifname: "eth0".into(),
        ifindex: 2,
        address,
        global: true,
        stable: true,
    });
    host.facts.links.push(HostLink {
        index: 2,
        name: "eth0".into(),
        mtu: 1500,
        up: true,
        carrier: true,
        loopback: false,
        kind: None,
        controller: None,
        mac: None,
    });
    host.facts
        .defaults
        .extend(has_router.then_some(DefaultRoute {
            family: Family::V4,
            metric: 0,
            ifindex: 2,
        }));
    let plan = RequestPlan::new(&scope, &host, &BTreeSet::new());
    let clients = plan.attempts.iter().filter_map(|it| match &it.way {
        Way::Port(entry) => Some(entry.client.to_string()),
        _ => None,
    });
    (
        Vec::from_iter(clients).join(" "),
        Vec::from_iter(plan.untested.0.into_keys()).join(", "),
    )
}

#[test]
fn far_client_needs_a_router() {
    assert_eq!(clients(true, |_| {}).0, "192.168.1.254 203.0.113.213");
    assert_eq!(clients(false, |_| {}).0, "192.168.1.254");
}

#[test]
fn clients_follow_allow_from() {
    for (allowed, expected) in [
        ("192.168.1.7/32", "192.168.1.7"),
        ("192.168.0.0/16", "192.168.1.254"),
        ("198.51.100.0/28", "198.51.100.14"),
        ("192.168.1.1/32", ""),
        ("2001:db8::/32", ""),
    ] {
        let (clients, untested) = clients(true, |port| {
            port.allow_from = vec![allowed.parse().unwrap()]
        });
        assert_eq!(clients, expected);
        assert_eq!(
            untested.contains("no permitted client"),
            expected.is_empty(),
            "{untested}"
        );
    }
}

#[test]
fn datagrams_and_ports_of_other_hosts_are_left_out() {
    let (probed, untested) = clients(true, |port| port.protocol = Protocol::Udp);
    assert!(
        probed.is_empty() && untested.contains("datagram"),
        "{untested}"
    );
    assert_eq!(clients(true, |port| port.mode = PublishMode::Host).0, "");
}
