use super::*;
use crate::command::{HostSpec, NodeChange};
use crate::replay::POD_NETWORKS;
use crate::rows::{Attachment, Driver, EndpointKind};

/// Returns the host's own namespace during one boot.
fn host(boot: &str) -> Option<Attachment> {
    Some(Attachment {
        path: "/proc/self/ns/net".to_owned(),
        device: 4,
        inode: 1,
        boot_id: boot.to_owned(),
    })
}

fn beside(number: u32, name: &str, boot: &str) -> EndpointSpec {
    EndpointSpec {
        host: host(boot),
        ..endpoint_spec(number, 1, name)
    }
}

fn with_hosts(driver: Driver) -> ReplicatedState {
    let mut pair = ReplicatedState::cluster();
    pair.network(NetworkSpec {
        driver,
        ipv6: true,
        ..network_spec(1, "web")
    });
    pair
}

fn hosts(pair: &ReplicatedState) -> Vec<Arc<Endpoint>> {
    let rows = pair.state.view().endpoints.values();
    let hosts = rows.filter(|row| row.kind == EndpointKind::Host);
    hosts.cloned().collect()
}

#[test]
fn host_endpoint_follows_other_endpoints() {
    for driver in [Driver::HostOverlay, Driver::HostGw] {
        let mut pair = with_hosts(driver);
        let first = pair.endpoint(beside(1, "a", "boot"));
        let [row] = hosts(&pair).try_into().unwrap();
        assert_eq!((&*row.name, row.node), ("host-h1", first.node));
        assert!(row.ifname.starts_with("wfh") && row.ifname.len() == 15);
        assert!(row.ipv4.is_some() && row.ipv4 != first.ipv4);
        assert!(row.ipv6.is_some() && row.ipv6 != first.ipv6);
        assert_ne!(row.mac, first.mac);
        let second = pair.endpoint(beside(2, "b", "boot"));
        assert_eq!(hosts(&pair), std::slice::from_ref(&row));

        let refused = pair.refused(Command::RemoveEndpoint { id: row.id });
        assert!(
            refused.1.contains("is removed with the last other"),
            "{refused:?}"
        );
        pair.done(Command::RemoveEndpoint { id: first.id });
        assert_eq!(hosts(&pair), std::slice::from_ref(&row));
        pair.done(Command::RemoveEndpoint { id: second.id });
        assert!(pair.state.view().endpoints.is_empty());
    }
}

#[test]
fn restarted_host_keeps_its_address() {
    let mut pair = with_hosts(Driver::HostGw);
    pair.endpoint(beside(1, "a", "boot"));
    let [before] = hosts(&pair).try_into().unwrap();
    pair.endpoint(beside(2, "b", "another"));
    let [after] = hosts(&pair).try_into().unwrap();
    assert_eq!((after.id, after.ipv4), (before.id, before.ipv4));
    assert_eq!(after.attachment.boot_id, "another");
}

#[test]
fn networks_without_host_access_have_none() {
    let mut pair = with_hosts(Driver::Overlay);
    pair.endpoint(beside(1, "a", "boot"));
    assert!(hosts(&pair).is_empty());
}

#[test]
fn host_networks_cannot_overlap() {
    let mut pair = ReplicatedState::cluster();
    let spec = |number, name, driver, allow_overlap| NetworkSpec {
        driver,
        allow_overlap,
        subnets: vec![subnet("10.50.0.0/24")],
        ..network_spec(number, name)
    };
    let create = |spec| Command::CreateNetwork(Box::new(spec));
    let refused = pair.refused(create(spec(1, "web", Driver::HostGw, true)));
    assert!(
        refused.1.contains("--allow-overlap is not supported for"),
        "{refused:?}"
    );
    pair.network(spec(1, "web", Driver::HostOverlay, false));
    let refused = pair.refused(create(spec(2, "db", Driver::Overlay, true)));
    assert!(refused.1.contains("overlaps network web"), "{refused:?}");
}

#[test]
fn renamed_host_keeps_former_names() {
    let mut pair = with_hosts(Driver::HostOverlay);
    pair.endpoint(beside(1, "a", "boot"));
    let update = |number, change| Command::UpdateNode {
        id: node_id(number),
        change: Box::new(change),
    };
    for number in [1, 2] {
        let knows = NodeChange {
            protocol: Some(HOST_PORTS),
            ..NodeChange::default()
        };
        pair.done(update(number, knows));
    }
    let rename = |name: &str| {
        let change = NodeChange {
            name: Some(name.to_owned()),
            ..NodeChange::default()
        };
        update(1, change)
    };
    let named = |pair: &ReplicatedState| {
        let [host] = hosts(pair).try_into().unwrap();
        let node = pair.state.view().nodes[&node_id(1)].name.clone();
        (node, host.name.clone(), host.aliases.join(" "))
    };
    let expected = |node: &str, host: &str, aliases: &str| {
        (node.to_owned(), host.to_owned(), aliases.to_owned())
    };
    pair.done(rename("DB7"));
    assert_eq!(named(&pair), expected("DB7", "host-db7", "host-h1"));
    pair.done(rename("db8"));
    assert_eq!(
        named(&pair),
        expected("db8", "host-db8", "host-db7 host-h1")
    );
    pair.done(rename("h1"));
    assert_eq!(named(&pair), expected("h1", "host-h1", "host-db8 host-db7"));
    for number in 0..2 * limits::ALIASES {
        pair.done(rename(&format!("n{number}")));
    }
    assert_eq!(hosts(&pair)[0].aliases.len(), limits::ALIASES);
    // Another node has the new name, so the node gets a number. The host's endpoint keeps its name, because
    // another endpoint already has the new one.
    pair.endpoint(endpoint_spec(3, 1, "host-h2-2"));
    let before = hosts(&pair)[0].name.clone();
    pair.done(rename("H2"));
    assert_eq!(pair.state.view().nodes[&node_id(1)].name, "H2-2");
    assert_eq!(hosts(&pair)[0].name, before);
    let refused = pair.refused(rename("a b"));
    assert!(refused.1.contains("is not a host name"), "{refused:?}");
}

fn upgraded(driver: Driver) -> ReplicatedState {
    let mut pair = ReplicatedState::cluster();
    pair.upgrade(POD_NETWORKS);
    pair.network(NetworkSpec {
        driver,
        ..network_spec(1, "pods")
    });
    pair
}

fn attach_host(boot: &str) -> Command {
    let spec = endpoint_spec(9, 1, "");
    Command::AttachHost(Box::new(HostSpec {
        id: spec.id,
        network: spec.network,
        node: spec.node,
        attachment: host(boot).unwrap(),
    }))
}

#[test]
fn host_stays_in_a_network_for_pods() {
    let mut pair = upgraded(Driver::PodOverlay(()));
    pair.done(attach_host("boot"));
    let [row] = hosts(&pair).try_into().unwrap();
    assert_eq!(row.name, "host-h1");
    let pod = pair.endpoint(beside(1, "a", "boot"));
    let removal = || Command::RemoveNetwork { id: row.network };
    let refused = pair.refused(removal());
    assert!(
        refused.1.contains("has 1 endpoint (such as a "),
        "{refused:?}"
    );
    let refused = pair.refused(Command::RemoveEndpoint { id: row.id });
    assert!(refused.1.contains("routes the packets of a"), "{refused:?}");
    pair.done(Command::RemoveEndpoint { id: pod.id });
    pair.done(attach_host("boot"));
    assert_eq!(hosts(&pair), std::slice::from_ref(&row));

    pair.done(attach_host("later"));
    let [rebooted] = hosts(&pair).try_into().unwrap();
    assert_eq!(rebooted.attachment.boot_id, "later");
    assert_eq!((rebooted.id, rebooted.ipv4), (row.id, row.ipv4));
    pair.done(removal());
    assert!(pair.state.view().endpoints.is_empty());
}

#[test]
fn host_joins_no_other_network_alone() {
    let refused = upgraded(Driver::HostOverlay).refused(attach_host("boot"));
    assert!(refused.1.contains("only with a container"), "{refused:?}");
}

#[test]
fn networks_for_pods_need_their_protocol() {
    let create = Command::CreateNetwork(Box::new(NetworkSpec {
        driver: Driver::PodOverlay(()),
        grows: Some(true),
        ..network_spec(1, "pods")
    }));
    assert_eq!(create.protocol(), POD_NETWORKS);
}
