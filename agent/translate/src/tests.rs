use std::sync::Arc;

use weft_model::samples::{endpoint, network, node, view};
use weft_model::*;

use super::*;

#[test]
fn sandbox_needs_local_endpoints() {
    let view = view();
    let index = EndpointIndex::of(&view);
    let here = |number| {
        sandbox(
            &view,
            &index,
            NetworkId::new([1; 10]),
            NodeId::new([number; 10]),
        )
    };
    assert!(here(1).is_some());
    assert!(here(2).is_none());
    assert!(here(3).is_some());
    assert!(sandbox(&view, &index, NetworkId::new([7; 10]), NodeId::new([1; 10])).is_none());
}

#[test]
fn remote_endpoints_are_behind_their_vtep() {
    let view = view();
    let spec = sandbox(
        &view,
        &EndpointIndex::of(&view),
        NetworkId::new([1; 10]),
        NodeId::new([1; 10]),
    )
    .unwrap();
    assert_eq!((spec.vni, spec.vtep.port), (4097, 4789));
    assert_eq!(spec.vtep.local, IpAddr::from([198, 18, 0, 1]));
    let locals: Vec<_> = spec
        .locals
        .values()
        .map(|l| l.addresses[0].to_string())
        .collect();
    assert_eq!(locals, ["10.0.1.2/24"]);
    let remote = &spec.remotes[&Mac([2, 0x42, 10, 0, 1, 3])];
    assert_eq!(remote.addresses, [IpAddr::from([10, 0, 1, 3])]);
    assert_eq!(remote.vtep, IpAddr::from([198, 18, 0, 3]));
}

#[test]
fn mtu_is_the_minimum_of_the_nodes() {
    let mut view = view();
    let mtu = |view: &View| {
        let index = EndpointIndex::of(view);
        sandbox(view, &index, NetworkId::new([1; 10]), NodeId::new([1; 10]))
            .unwrap()
            .mtu
    };
    assert_eq!(mtu(&view), 1450);
    view.apply(6, &[Change::Endpoint(Arc::new(endpoint(4, 1, 2)))]);
    assert_eq!(mtu(&view), 1350);
    view.apply(
        7,
        &[Change::Network(Arc::new(Network {
            mtu: Some(1200),
            ..network(1)
        }))],
    );
    assert_eq!(mtu(&view), 1200);
}

#[test]
fn node_status_change_affects_no_network() {
    let view = view();
    let mut index = EndpointIndex::of(&view);
    let down = Node {
        status: NodeStatus::Down,
        ..node(3, 9000)
    };
    assert!(Dirty::of(&mut index, &view, &[Change::Node(Arc::new(down))]).is_clean());
    let moved = Node {
        data_path_addr: [198, 18, 0, 9].into(),
        ..node(3, 9000)
    };
    let dirty = Dirty::of(&mut index, &view, &[Change::Node(Arc::new(moved))]);
    assert!(dirty.members && dirty.networks.contains(&NetworkId::new([1; 10])));
}

#[test]
fn service_state_affects_no_network() {
    let view = view();
    let mut index = EndpointIndex::of(&view);
    let mut row = endpoint(2, 1, 1);
    (row.weight, row.backend) = (7, BackendState::Draining);
    let mut change = |row: &Endpoint| {
        let change = [Change::Endpoint(Arc::new(row.clone()))];
        Dirty::of(&mut index, &view, &change)
    };
    assert!(change(&row).is_clean());
    row.attachment.inode += 1;
    assert!(change(&row).endpoints.keys().eq([&row.id]));
}

#[test]
fn endpoint_change_affects_its_network() {
    let mut view = view();
    let mut index = EndpointIndex::of(&view);
    let gone = [Change::EndpointGone(EndpointId::new([2; 10]))];
    let dirty = Dirty::of(&mut index, &view, &gone);
    view.apply(6, &gone);
    assert_eq!(dirty.networks, BTreeSet::from([NetworkId::new([1; 10])]));
    assert_eq!(index.endpoints(NetworkId::new([1; 10])).count(), 1);
    assert!(sandbox(&view, &index, NetworkId::new([1; 10]), NodeId::new([1; 10])).is_none());
}

pub(crate) fn encrypted_settings() -> NetworkSettings {
    NetworkSettings {
        encrypted: true,
        ..NetworkSettings::default()
    }
}

fn encrypted(mtu: Option<u32>) -> Change {
    Change::Network(Arc::new(Network {
        settings: encrypted_settings(),
        mtu,
        ..network(1)
    }))
}

#[test]
fn encrypted_network_has_own_port_and_mtu() {
    let mut view = view();
    view.apply(6, &[encrypted(None)]);
    let index = EndpointIndex::of(&view);
    let here = NodeId::new([1; 10]);
    let spec = sandbox(&view, &index, NetworkId::new([1; 10]), here).unwrap();
    assert_eq!(
        (spec.vtep.port, spec.mtu, spec.tunnel),
        (4790, 1408, Tunnel::Vxlan)
    );
    let over_ipv6 = Node {
        data_path_addr: "2001:db8::3".parse().unwrap(),
        ..node(3, 1500)
    };
    view.apply(7, &[Change::Node(Arc::new(over_ipv6))]);
    let spec = sandbox(&view, &index, NetworkId::new([1; 10]), here).unwrap();
    assert_eq!(spec.mtu, 1388);
}

#[test]
fn oversized_mtu_is_kept_with_a_warning() {
    let mut view = view();
    let index = EndpointIndex::of(&view);
    let network = |view: &View| view.networks[&NetworkId::new([1; 10])].clone();
    let warning = |view: &View| mtu_warning(view, &index, &network(view), None);
    view.apply(6, &[encrypted(Some(1408))]);
    assert_eq!(warning(&view), None);
    view.apply(7, &[encrypted(Some(1409))]);
    assert_eq!(network_mtu(&view, &index, &network(&view), None), 1409);
    let said = warning(&view).unwrap();
    assert!(
        said.contains("leaves 1408") && said.contains("h1"),
        "{said}"
    );
    view.apply(8, &[Change::Node(Arc::new(node(3, 600)))]);
    let said = warning(&view).unwrap();
    assert!(
        said.starts_with("the underlay of h3 is too small"),
        "{said}"
    );
    let clear = Network {
        settings: NetworkSettings::default(),
        ..Network::clone(&network(&view))
    };
    assert_eq!(mtu_warning(&view, &index, &clear, None), None);
}

#[test]
fn routers_and_hosts_have_no_source_filter() {
    let mut view = view();
    let host = Endpoint {
        kind: EndpointKind::Host,
        ..endpoint(5, 1, 1)
    };
    let routed = Network {
        routes: vec![Route {
            destination: "203.0.113.0/24".parse().unwrap(),
            via: [10, 0, 1, 4].into(),
        }],
        aux_addresses: [("floating".to_owned(), [10, 0, 1, 200].into())].into(),
        ..network(1)
    };
    let rows = [endpoint(4, 1, 1), host].map(|row| Change::Endpoint(Arc::new(row)));
    let network = Change::Network(Arc::new(routed));
    view.apply(6, &[&rows[..], &[network]].concat());
    let (network, here) = (NetworkId::new([1; 10]), NodeId::new([1; 10]));
    let spec = sandbox(&view, &EndpointIndex::of(&view), network, here).unwrap();
    let any = { spec.locals.values() }.map(|local| (local.mac.0[5], local.any_source));
    let any: BTreeSet<(u8, bool)> = any.collect();
    assert_eq!(any, [(2, false), (4, true), (5, true)].into());
    assert_eq!(spec.reserved, [[10, 0, 1, 200].into()].into());
}
