//! Rows for tests.
#![allow(missing_docs, clippy::unwrap_used, reason = "test fixtures")]

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use crate::codec::NEWEST_VERSION;
use crate::rows::*;

pub fn node(number: u8, mtu: u32) -> Node {
    let ip = Ipv4Addr::new(198, 18, 0, number);
    Node {
        id: NodeId::new([number; 10]),
        name: format!("h{number}"),
        role: Role::Manager,
        raft_id: u64::from(number),
        addr: SocketAddr::from((ip, 2377)),
        data_path_addr: ip.into(),
        underlay_mtu: mtu,
        host_routes: Vec::new(),
        ingress: None,
        availability: Availability::Active,
        status: NodeStatus::Ready,
        labels: Labels::new(),
        version: String::new(),
        revision: 1,
        addresses: Vec::new(),
        notices: Vec::new(),
        paths: BTreeMap::new(),
        certificate: None,
        protocol: NEWEST_VERSION,
        listeners: Vec::new(),
        demoted: 0,
        created_ms: 0,
        updated_ms: 0,
        links: Arc::default(),
        port_encryption: Default::default(),
        task_ports: Default::default(),
        swarm: Default::default(),
        surroundings: Vec::new(),
        interfaces: BTreeMap::new(),
        readiness: Default::default(),
        dns_name: None,
        is_isolated: false,
        site: Default::default(),
    }
}

pub fn network(number: u8) -> Network {
    Network {
        id: NetworkId::new([number; 10]),
        name: format!("n{number}"),
        driver: Driver::Overlay,
        vni: Vni::new(4096 + u32::from(number)),
        subnets: vec![Subnet {
            cidr: format!("10.0.{number}.0/24").parse().unwrap(),
            gateway: IpAddr::from([10, 0, number, 1]),
            range: None,
        }],
        routes: Vec::new(),
        aux_addresses: BTreeMap::new(),
        mtu: None,
        settings: Default::default(),
        ingress: false,
        allow_overlap: false,
        grows: None,
        created_ms: 0,
        labels: Labels::new(),
        revision: 1,
    }
}

pub fn endpoint(number: u8, network: u8, node: u8) -> Endpoint {
    let ipv4 = Ipv4Addr::new(10, 0, network, number);
    Endpoint {
        id: EndpointId::new([number; 10]),
        name: format!("e{number}"),
        network: NetworkId::new([network; 10]),
        node: NodeId::new([node; 10]),
        ipv4: Some(ipv4),
        ipv6: None,
        mac: MacAddr::from_ipv4(ipv4),
        ifname: "eth0".to_owned(),
        aliases: Vec::new(),
        labels: Labels::new(),
        attachment: Attachment {
            path: format!("/proc/{number}/ns/net"),
            device: 4,
            inode: u64::from(number),
            boot_id: String::new(),
        },
        kind: EndpointKind::Attached,
        service: None,
        weight: 1,
        backend: BackendState::Starting,
        hold: None,
        revision: 1,
    }
}

pub fn view() -> View {
    let cluster = Cluster {
        id: ClusterId::new([9; 10]),
        data_path_port: 4789,
        pools: Vec::new(),
        pool_mask_length: 24,
        cert_expiry_s: 1,
        ca_cert: Vec::new(),
        created_ms: 0,
        former_ca: None,
        protocol: NEWEST_VERSION,
        autolock: None,
        encryption: Default::default(),
        required_protocol: None,
        kept: Vec::new(),
        custom_esp_port: None,
    };
    let mut changes = vec![
        Change::Cluster(cluster),
        Change::Network(Arc::new(network(1))),
    ];
    changes
        .extend([node(1, 1500), node(2, 1400), node(3, 9000)].map(|n| Change::Node(Arc::new(n))));
    changes.extend([endpoint(2, 1, 1), endpoint(3, 1, 3)].map(|e| Change::Endpoint(Arc::new(e))));
    let mut view = View::default();
    view.apply(5, &changes);
    view
}

pub const BOOT: &str = "this boot";

pub const PORT: PublishedPort = PublishedPort {
    published: 8080,
    target: 80,
    protocol: Protocol::Tcp,
    mode: PublishMode::Ingress,
    ip: None,
    source: SourceMode::Preserve,
    allow_from: Vec::new(),
    force: false,
};

/// A service on the given networks, with address `.200` on each.
pub fn service(number: u8, networks: &[u8]) -> Service {
    Service {
        id: ServiceId::new([number; 10]),
        name: format!("s{number}"),
        networks: networks.iter().map(|n| on(*n, number)).collect(),
        ports: Vec::new(),
        mode: EndpointMode::Vip,
        settings: ServiceSettings {
            scheduler: Scheduler::RoundRobin,
            affinity: None,
            drain_timeout_ms: 0,
            idle_timeout_s: None,
            health: None,
        },
        labels: Labels::new(),
        revision: 1,
        ends_with_endpoints: false,
        mesh_ports: Default::default(),
        encrypted_ports: Default::default(),
    }
}

pub fn on(network: u8, service: u8) -> ServiceNetwork {
    ServiceNetwork {
        network: NetworkId::new([network; 10]),
        vip: Some(address(network, service)),
        vip6: None,
    }
}

pub fn address(network: u8, service: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, network, 200 + service)
}

/// An endpoint of a container whose namespace has the same number.
pub fn client(number: u8, network: u8, on: u8) -> Endpoint {
    let mut row = endpoint(number, network, on);
    row.attachment.boot_id = BOOT.to_owned();
    row
}

pub fn member(number: u8, network: u8, on: u8, service: u8) -> Endpoint {
    Endpoint {
        service: Some(ServiceId::new([service; 10])),
        backend: BackendState::Ready,
        ..client(number, network, on)
    }
}
