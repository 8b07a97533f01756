//! Small clusters for tests.
#![allow(missing_docs, clippy::unwrap_used, reason = "test fixtures")]

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::IpNet;

use crate::codec::{NEWEST_VERSION, OLDEST_VERSION};
use crate::command::{
    Command, EndpointSpec, InitCluster, NetworkChange, NetworkSpec, NodeSpec, Proposal, Secrets,
    ServiceSpec, SubnetSpec,
};
use crate::rows::{
    Attachment, Availability, Cluster, ClusterId, Driver, EndpointId, EndpointKind, EndpointMode,
    FloatingIp, Labels, NetworkId, NetworkSettings, NetworkSettingsChange, NodeId, Policy,
    PolicyId, PolicyRules, Protocol, PublishMode, PublishedPort, Role, Scheduler, ServiceId,
    ServiceSettings, SourceMode,
};

/// The state machine's own tests begin with the rules of the oldest data, and raise the protocol where they need to.
const PROTOCOL: u16 = if cfg!(test) {
    OLDEST_VERSION
} else {
    NEWEST_VERSION
};

pub fn proposal(request: u64, command: Command) -> Proposal {
    let mut id = [0; 16];
    id[8..].copy_from_slice(&request.to_be_bytes());
    Proposal {
        by: None,
        request: id,
        time_ms: 1_700_000_000_000 + request,
        command,
    }
}

pub fn node_id(number: u8) -> NodeId {
    NodeId::new([1, number, 0, 0, 0, 0, 0, 0, 0, 0])
}

pub fn network_id(number: u8) -> NetworkId {
    NetworkId::new([2, number, 0, 0, 0, 0, 0, 0, 0, 0])
}

pub fn endpoint_id(number: u32) -> EndpointId {
    let [a, b, c, d] = number.to_be_bytes();
    EndpointId::new([3, a, b, c, d, 0, 0, 0, 0, 0])
}

pub fn service_id(number: u8) -> ServiceId {
    ServiceId::new([4, number, 0, 0, 0, 0, 0, 0, 0, 0])
}

pub fn node_spec(number: u8, role: Role) -> NodeSpec {
    let address = Ipv4Addr::new(198, 18, 0, number);
    NodeSpec {
        id: node_id(number),
        name: format!("h{number}"),
        role,
        addr: (address, 2377).into(),
        data_path_addr: address.into(),
        underlay_mtu: 1500,
        host_routes: vec!["198.18.0.0/24".parse().unwrap()],
        availability: Availability::Active,
        version: "0.1.0".to_owned(),
        protocol: PROTOCOL,
        surroundings: Vec::new(),
        site: Default::default(),
    }
}

pub fn init_cluster() -> InitCluster {
    InitCluster {
        cluster: Cluster {
            id: ClusterId::new([9; 10]),
            data_path_port: 4789,
            pools: vec!["10.0.0.0/8".parse().unwrap()],
            pool_mask_length: 24,
            cert_expiry_s: 7_776_000,
            ca_cert: vec![0x30, 0x82],
            created_ms: 1_700_000_000_000,
            former_ca: None,
            protocol: PROTOCOL,
            autolock: None,
            encryption: Default::default(),
            required_protocol: None,
            kept: Vec::new(),
            custom_esp_port: None,
        },
        secrets: Secrets {
            ca_key: vec![0x30, 0x81],
            manager_token: [0xaa; 16],
            worker_token: [0xbb; 16],
            unlock_key: None,
        },
        node: node_spec(1, Role::Manager),
        ingress: network_id(0),
    }
}

pub fn network_spec(number: u8, name: &str) -> NetworkSpec {
    NetworkSpec {
        id: network_id(number),
        name: name.to_owned(),
        driver: Driver::Overlay,
        subnets: Vec::new(),
        ipv6: false,
        aux_addresses: BTreeMap::new(),
        vni: None,
        routes: Vec::new(),
        mtu: None,
        settings: Default::default(),
        allow_overlap: false,
        labels: Labels::new(),
        ingress: false,
        grows: None,
    }
}

/// Returns default settings of a network, except those that `set` changes.
pub fn settings(set: impl FnOnce(&mut NetworkSettings)) -> NetworkSettings {
    let mut settings = NetworkSettings::default();
    set(&mut settings);
    settings
}

/// Returns a change of a network's settings.
pub fn settings_change(set: impl FnOnce(&mut NetworkSettingsChange)) -> NetworkChange {
    let mut change = NetworkChange::default();
    set(&mut change.settings);
    change
}

pub fn subnet(cidr: &str) -> SubnetSpec {
    SubnetSpec {
        cidr: cidr.parse().unwrap(),
        gateway: None,
        range: None,
    }
}

/// Returns the spec of an endpoint on node 1 in a separate namespace.
pub fn endpoint_spec(number: u32, network: u8, name: &str) -> EndpointSpec {
    EndpointSpec {
        id: endpoint_id(number),
        name: name.to_owned(),
        network: network_id(network),
        node: node_id(1),
        ipv4: None,
        ipv6: None,
        mac: None,
        ifname: None,
        aliases: Vec::new(),
        labels: Labels::new(),
        attachment: Attachment {
            path: format!("/proc/{number}/ns/net"),
            device: 4,
            inode: 4_026_530_000 + u64::from(number),
            boot_id: "b8d4ab2e-6a0c-4b52-8a3f-0c7bb0c1a9c0".to_owned(),
        },
        kind: EndpointKind::Attached,
        service: None,
        weight: 1,
        new_service: None,
        host: None,
    }
}

/// Returns the spec of a service on `networks`, with an address on each and without ports.
pub fn service_spec(number: u8, networks: &[u8], name: &str) -> ServiceSpec {
    ServiceSpec {
        id: service_id(number),
        name: name.to_owned(),
        networks: networks
            .iter()
            .map(|network| network_id(*network))
            .collect(),
        ports: Vec::new(),
        mode: EndpointMode::Vip,
        settings: ServiceSettings {
            scheduler: Scheduler::RoundRobin,
            affinity: None,
            drain_timeout_ms: 10_000,
            idle_timeout_s: None,
            health: None,
        },
        labels: Labels::new(),
        ends_with_endpoints: false,
    }
}

/// Returns a new floating IP that every node of its subnet may hold.
pub fn floating_ip(address: &str) -> FloatingIp {
    FloatingIp {
        address: address.parse().unwrap(),
        nodes: Default::default(),
        node_labels: Labels::new(),
        revision: 0,
    }
}

pub fn policy(number: u8, name: &str) -> Policy {
    Policy {
        covers_bridges: false,
        id: PolicyId::new([number; 10]),
        name: name.to_owned(),
        rules: PolicyRules {
            selectors: vec!["service=db".to_owned()],
            allow_from: vec!["service=api,port=5432".to_owned()],
            audit: true,
            ..PolicyRules::default()
        },
        revision: 0,
    }
}

/// Returns a TCP port that is published on every node; 0 requests a free port.
pub fn port(published: u16, target: u16) -> PublishedPort {
    PublishedPort {
        published,
        target,
        protocol: Protocol::Tcp,
        mode: PublishMode::Ingress,
        ip: None,
        source: SourceMode::Preserve,
        allow_from: Vec::new(),
        force: false,
    }
}

/// Returns a cluster with pools for ten subnets, each with five usable addresses.
pub fn small_cluster() -> InitCluster {
    let mut init = init_cluster();
    init.cluster.pools = ["10.0.0.0/26", "10.1.0.0/28"]
        .map(|pool| pool.parse().unwrap())
        .to_vec();
    init.cluster.pool_mask_length = 29;
    init
}

pub fn net(cidr: &str) -> IpNet {
    cidr.parse().unwrap()
}
