use std::net::Ipv4Addr;
use std::sync::Arc;

use weft_model::samples::{PORT, endpoint, network, node, service, view};
use weft_model::{Change, Network, Node, NodeStatus, Service};

use super::*;
use crate::tests::encrypted_settings;

fn id(number: u8) -> NodeId {
    NodeId::new([number; 10])
}

fn vtep(number: u8) -> IpAddr {
    [198, 18, 0, number].into()
}

fn encrypted(number: u8) -> Change {
    Change::Network(Arc::new(Network {
        settings: encrypted_settings(),
        ..network(number)
    }))
}

fn on(number: u8, network: u8, node: u8) -> Change {
    Change::Endpoint(Arc::new(endpoint(number, network, node)))
}

/// Returns the peers of node 1, with their VNIs.
fn peers(view: &View) -> Option<Vec<(IpAddr, Vec<u32>)>> {
    let made = encryption(view, &EndpointIndex::of(view), id(1))?;
    let known: BTreeSet<IpAddr> = made.peers.values().copied().collect();
    assert_eq!(known, made.path.peers.keys().copied().collect());
    let vnis = |peer: PeerSpec| peer.networks.into_iter().collect();
    let peers = made.path.peers.into_iter();
    Some(peers.map(|(at, peer)| (at, vnis(peer))).collect())
}

#[test]
fn unencrypted_network_needs_no_datapath() {
    assert_eq!(peers(&view()), None);
}

#[test]
fn peers_share_an_encrypted_network() {
    let mut view = view();
    // Network 1 has endpoints on nodes 1 and 3.
    view.apply(6, &[encrypted(1)]);
    assert_eq!(peers(&view), Some(vec![(vtep(3), vec![4097])]));
    // Another encrypted network with node 3, an unencrypted one with node 2, and one between nodes 2 and 3.
    let more = [
        encrypted(2),
        on(4, 2, 1),
        on(5, 2, 3),
        Change::Network(Arc::new(network(3))),
        on(6, 3, 1),
        on(7, 3, 2),
        encrypted(4),
        on(8, 4, 2),
        on(9, 4, 3),
    ];
    view.apply(7, &more);
    assert_eq!(peers(&view), Some(vec![(vtep(3), vec![4097, 4098])]));
    let made = encryption(&view, &EndpointIndex::of(&view), id(1)).unwrap();
    assert_eq!(made.peers, BTreeMap::from([(id(3), vtep(3))]));
    let path = made.path;
    assert_eq!((path.local, path.underlay_mtu), (vtep(1), 1500));
    assert_eq!((path.esp_port, path.inner_port), (4500, 4790));
}

#[test]
fn port_lists_remote_endpoints() {
    let mut view = view();
    view.apply(6, &[encrypted(1)]);
    let index = EndpointIndex::of(&view);
    let network = *view.networks.keys().next().unwrap();
    let mut sandbox = crate::sandbox(&view, &index, network, id(1)).unwrap();
    let made = port(&sandbox, "/run/weft/netns/x".into());
    assert_eq!(made.netns, PathBuf::from("/run/weft/netns/x"));
    assert!(!made.multicast && made.flood == BTreeSet::from([vtep(3)]));
    let remotes: Vec<_> = made.remotes.iter().collect();
    let [(mac, remote)] = remotes.as_slice() else {
        panic!("{remotes:?}");
    };
    assert_eq!(remote.vtep, vtep(3));
    assert_eq!(sandbox.remotes[&Mac(**mac)].addresses, remote.addresses);
    // If a local endpoint has the same MAC address, the remote one is ignored.
    let local = sandbox.locals.values_mut().next().unwrap();
    local.mac = Mac(**mac);
    assert!(port(&sandbox, "/x".into()).remotes.is_empty());
}

/// Makes a node claim another node's VTEP.
fn posing(number: u8, as_number: u8, status: NodeStatus) -> Change {
    Change::Node(Arc::new(Node {
        data_path_addr: vtep(as_number),
        status,
        ..node(number, 1500)
    }))
}

#[test]
fn duplicate_vtep_gets_no_traffic() {
    let mut view = view();
    // Network 1 is between nodes 1 and 3, network 2 between nodes 1 and 2.
    view.apply(6, &[encrypted(1), encrypted(2), on(4, 2, 1), on(5, 2, 2)]);
    let both = vec![(vtep(2), vec![4098]), (vtep(3), vec![4097])];
    assert_eq!(peers(&view), Some(both.clone()));
    view.apply(7, &[posing(2, 3, NodeStatus::Ready)]);
    assert_eq!(peers(&view), Some(Vec::new()));
    let made = encryption(&view, &EndpointIndex::of(&view), id(1)).unwrap();
    let clashing = [id(2), id(3)].map(|node| (node, vtep(3)));
    assert_eq!(made.clashing, clashing.into());
    // The former node of a reinstalled host causes no conflict, but gets no traffic.
    view.apply(8, &[posing(2, 3, NodeStatus::Down)]);
    assert_eq!(peers(&view), Some(vec![(vtep(3), vec![4097])]));
    // Nor does a node without a shared encrypted network. This node's own VTEP is never a peer's.
    view.apply(
        9,
        &[
            posing(2, 2, NodeStatus::Ready),
            posing(4, 3, NodeStatus::Ready),
        ],
    );
    assert_eq!(peers(&view), Some(both));
    view.apply(10, &[posing(3, 1, NodeStatus::Down)]);
    assert_eq!(peers(&view), Some(vec![(vtep(2), vec![4098])]));
}

#[test]
fn single_node_network_has_no_peers() {
    let mut view = view();
    view.apply(6, &[encrypted(2), on(4, 2, 1)]);
    assert_eq!(peers(&view), Some(Vec::new()));
    assert!(encryption(&view, &EndpointIndex::of(&view), id(2)).is_none());
}

#[test]
fn published_port_makes_all_nodes_peers() {
    let mut view = view();
    let ingress = Change::Network(Arc::new(Network {
        settings: encrypted_settings(),
        ingress: true,
        ..network(0)
    }));
    let at = |number: u8| Node {
        ingress: Some(Ipv4Addr::new(10, 0, 0, number)),
        ..node(number, 1500)
    };
    let nodes = [1, 2, 3].map(|number| Change::Node(Arc::new(at(number))));
    view.apply(6, &[ingress]);
    view.apply(7, &nodes);
    assert_eq!(peers(&view), None);
    let published = Service {
        ports: vec![PORT],
        ..service(1, &[1])
    };
    view.apply(8, &[Change::Service(Arc::new(published))]);
    let expected = [2, 3].map(|number| (vtep(number), vec![4096]));
    assert_eq!(peers(&view), Some(expected.to_vec()));
}
