use std::collections::BTreeMap;
use std::fmt::Write;

use proptest::prelude::*;

use crate::codec::*;
use crate::command::workload::{Definition, Hidden, WorkloadCommand};
use crate::command::{
    Command, EndpointChange, EndpointSpec, NetworkChange, NetworkSpec, NewCa, NodeChange, Proposal,
    ServiceChange, ServiceSpec, SubnetSpec, UnlockSecret,
};
use crate::rows::{
    Affinity, Attachment, Availability, BackendState, CaDigest, Change, Driver, EndpointKind,
    EndpointMode, HealthCheck, Ipvlan, IpvlanMode, MacAddr, Macvlan, MacvlanMode, NetworkSettings,
    NetworkSettingsChange, NodeCertificate, NodeStatus, Notice, Probe, Protocol, PublishMode,
    PublishedPort, Role, Route, Scheduler, ServiceNetwork, ServiceSettings, ServiceSettingsChange,
    SourceMode, Vlan, Vni,
};
use crate::state::State;
use crate::state::strategies::any_command;
use crate::state::testing::{
    endpoint_id, endpoint_spec, floating_ip, init_cluster, network_id, network_spec, node_id,
    node_spec, policy, port, proposal, service_id, service_spec, settings, settings_change,
};

/// Name and bytes in hexadecimal, one per line: a proposal with each command, then the changes and
/// the snapshot of [`history`].
const GOLDEN: &str = include_str!("codec/golden.txt");

fn route() -> Route {
    Route {
        destination: "172.17.0.0/16".parse().unwrap(),
        via: [192, 168, 7, 3].into(),
    }
}

fn not_attachable() -> NetworkSpec {
    NetworkSpec {
        settings: settings(|settings| settings.attachable = false),
        ..network_spec(1, "web")
    }
}

fn reserved() -> EndpointSpec {
    EndpointSpec {
        attachment: Attachment::reserved(endpoint_id(1)),
        kind: EndpointKind::Docker {
            endpoint: "585e92c6".to_owned(),
        },
        ..endpoint_spec(1, 1, "e-1")
    }
}

fn commands() -> Vec<Command> {
    let labels = BTreeMap::from([("tier".to_owned(), "web".to_owned())]);
    let network = |driver| {
        Command::CreateNetwork(Box::new(NetworkSpec {
            driver,
            subnets: vec![SubnetSpec {
                cidr: "192.168.7.0/24".parse().unwrap(),
                gateway: Some(std::net::IpAddr::from([192, 168, 7, 254])),
                range: Some("192.168.7.0/25".parse().unwrap()),
            }],
            ipv6: true,
            aux_addresses: [("router".to_owned(), "192.168.7.9".parse().unwrap())].into(),
            vni: Vni::new(70_000),
            routes: vec![route()],
            mtu: Some(1400),
            settings: NetworkSettings {
                internal: true,
                multicast: true,
                encrypted: true,
                ..NetworkSettings::default()
            },
            allow_overlap: true,
            labels: labels.clone(),
            ingress: true,
            ..network_spec(1, "web")
        }))
    };
    vec![
        Command::Init(Box::new(init_cluster())),
        Command::AddNode(Box::new(node_spec(2, Role::Worker))),
        Command::UpdateNode {
            id: node_id(2),
            change: Box::new(NodeChange {
                links: None,
                port_encryption: None,
                task_ports: None,
                addr: Some("[2001:db8::2]:2377".parse().unwrap()),
                data_path_addr: Some("198.18.0.22".parse().unwrap()),
                underlay_mtu: Some(9000),
                host_routes: Some(vec!["2001:db8::/32".parse().unwrap()]),
                availability: Some(Availability::Drain),
                version: Some("0.2.0".to_owned()),
                labels_add: labels.clone(),
                labels_remove: vec!["old".to_owned()],
                addresses: Some(vec!["198.18.0.22".parse().unwrap()]),
                notices: Some(vec![Notice {
                    service: Some(service_id(1)),
                    message: "no".to_owned(),
                    explanation: None,
                }]),
                paths: Some(BTreeMap::from([(node_id(1), 1400)])),
                certificate: Some(NodeCertificate {
                    ca: CaDigest([3; 32]),
                    not_after_s: 1_800_000_000,
                }),
                protocol: Some(8),
                listeners: None,
                surroundings: None,
                interfaces: None,
                name: None,
                swarm: None,
                public_addr: Default::default(),
                readiness: Default::default(),
                dns_name: None,
                is_isolated: None,
                is_remote: false,
            }),
        },
        Command::RemoveNode { id: node_id(2) },
        Command::SetNodeStatus(vec![
            (node_id(1), NodeStatus::Ready),
            (node_id(2), NodeStatus::Down),
        ]),
        Command::RotateToken {
            role: Role::Worker,
            secret: crate::command::JoinSecret([0xcc; 16]),
        },
        network(Driver::Overlay),
        network(Driver::Macvlan(Macvlan {
            parent: "eth1".to_owned(),
            mode: MacvlanMode::Vepa,
            host_access: true,
        })),
        network(Driver::Ipvlan(Ipvlan {
            parent: "eth1".to_owned(),
            mode: IpvlanMode::L3s,
            host_access: true,
        })),
        network(Driver::Vlan(Vlan {
            parent: "eth1".to_owned(),
            id: 4094,
        })),
        Command::RemoveNetwork { id: network_id(1) },
        Command::CreateEndpoint(Box::new(EndpointSpec {
            ipv4: Some([192, 168, 7, 9].into()),
            ipv6: Some("fd00::9".parse().unwrap()),
            mac: Some(MacAddr([6, 0, 0, 0, 0, 9])),
            ifname: Some("eth7".to_owned()),
            aliases: vec!["db-1".to_owned()],
            labels: labels.clone(),
            kind: EndpointKind::Run {
                command: vec!["sleep".to_owned(), "1".to_owned()],
                detached: true,
            },
            weight: 300,
            new_service: Some(Box::new(service_spec(2, &[1], "db"))),
            host: None,
            ..endpoint_spec(1, 1, "db")
        })),
        Command::RemoveEndpoint { id: endpoint_id(1) },
        Command::CreateService(Box::new(ServiceSpec {
            ports: vec![PublishedPort {
                protocol: Protocol::Udp,
                mode: PublishMode::Host,
                ip: Some("2001:db8::1".parse().unwrap()),
                source: SourceMode::Snat,
                allow_from: vec!["198.18.0.0/24".parse().unwrap()],
                ..port(0, 53)
            }],
            mode: EndpointMode::DnsRr,
            settings: ServiceSettings {
                scheduler: Scheduler::LeastConnections,
                affinity: Some(Affinity { timeout_s: 300 }),
                idle_timeout_s: Some(86_400),
                health: Some(HealthCheck {
                    probe: Probe::Exec {
                        command: vec!["true".to_owned()],
                    },
                    interval_ms: 1000,
                    timeout_ms: 500,
                    retries: 3,
                }),
                ..service_spec(1, &[1], "web").settings
            },
            labels: labels.clone(),
            ends_with_endpoints: true,
            ..service_spec(1, &[1], "web")
        })),
        Command::UpdateService {
            id: service_id(1),
            change: Box::new(ServiceChange {
                base: Some(7),
                ports: Some(vec![port(8080, 80)]),
                settings: ServiceSettingsChange {
                    scheduler: Some(Scheduler::Maglev),
                    affinity: Some(None),
                    drain_timeout_ms: Some(0),
                    idle_timeout_s: Some(Some(60)),
                    health: Some(Some(HealthCheck {
                        probe: Probe::Http {
                            port: 80,
                            path: "/ready".to_owned(),
                        },
                        interval_ms: 100,
                        timeout_ms: 10,
                        retries: 1,
                    })),
                },
                networks_add: vec![network_id(2)],
                networks_remove: vec![network_id(1)],
                labels_add: labels.clone(),
                labels_remove: vec!["old".to_owned()],
                mode: Some(EndpointMode::DnsRr),
            }),
        },
        Command::RemoveService { id: service_id(1) },
        Command::UpdateEndpoint {
            id: endpoint_id(1),
            change: Box::new(EndpointChange {
                weight: Some(0),
                ..EndpointChange::default()
            }),
        },
        Command::SetBackends(vec![
            (endpoint_id(1), BackendState::Ready),
            (endpoint_id(2), BackendState::Draining),
        ]),
        Command::UpdateNetwork {
            id: network_id(1),
            change: Box::new(NetworkChange {
                settings: NetworkSettingsChange {
                    encrypted: Some(false),
                    multicast: Some(true),
                    attachable: None,
                    flows: None,
                    fast_path: None,
                    fast_path_mode: None,
                },
                routes_add: vec![route()],
                routes_remove: vec!["172.18.0.0/16".parse().unwrap()],
                mtu: Some(Some(1400)),
                subnets_add: vec![SubnetSpec {
                    cidr: "192.168.8.0/24".parse().unwrap(),
                    gateway: Some([192, 168, 8, 254].into()),
                    range: Some("192.168.8.0/25".parse().unwrap()),
                }],
                aux_addresses: [("nas".to_owned(), [192, 168, 8, 9].into())].into(),
                labels_add: labels,
                labels_remove: vec!["old".to_owned()],
            }),
        },
        Command::SetRole {
            id: node_id(2),
            role: Role::Manager,
        },
        Command::DismissNode {
            id: node_id(2),
            force: true,
        },
        Command::RotateCa(Box::new(NewCa {
            replaces: CaDigest([3; 32]),
            cert: vec![0x30, 0x83],
            successor: vec![0x30, 0x84],
            secrets: init_cluster().secrets,
        })),
        Command::RejoinManager { id: node_id(2) },
        Command::SetUnlockKey(Some(UnlockSecret([0xdd; 32]))),
        Command::CreateNetwork(Box::new(not_attachable())),
        Command::UpdateNetwork {
            id: network_id(1),
            change: Box::new(settings_change(|change| {
                (change.encrypted, change.attachable) = (Some(true), Some(false));
            })),
        },
        Command::CreateEndpoint(Box::new(reserved())),
        Command::UpdateEndpoint {
            id: endpoint_id(1),
            change: Box::new(EndpointChange {
                weight: Some(2),
                name: Some("api".to_owned()),
                aliases_add: vec!["backend".to_owned()],
                aliases_remove: vec!["old".to_owned()],
                labels_add: BTreeMap::from([("tier".to_owned(), "web".to_owned())]),
                labels_remove: vec!["owner".to_owned()],
                service: Some(Some(service_id(1))),
                attachment: Some(endpoint_spec(1, 1, "").attachment),
                check_only: true,
                hold: None,
            }),
        },
        Command::RestoreService(
            Box::new(service_spec(1, &[1], "web")),
            vec![ServiceNetwork {
                network: network_id(1),
                vip: Some([10, 0, 1, 2].into()),
                vip6: None,
            }],
        ),
        Command::RestoreHost(Box::new(endpoint_spec(1, 1, "host-h1"))),
        Command::Workload(Box::new(WorkloadCommand::Put {
            base: Some(3),
            definition: Box::new(Definition {
                spec: Hidden(b"{}"[..].into()),
                registry_auth: Hidden(b"e30="[..].into()),
                service: service_spec(1, &[1], "web"),
                files: [(crate::rows::FileId::MAX, 2)].into(),
                pin: None,
                is_safe_by_default: false,
                release: None,
            }),
        })),
        Command::PutPolicy(Box::new(policy(1, "db"))),
        Command::RemovePolicy(policy(1, "db").id),
        Command::PutFloatingIp(Box::new(floating_ip("192.0.2.100"))),
        Command::RemoveFloatingIp([192, 0, 2, 100].into()),
        Command::SetEncryption(crate::command::EncryptionChange::Begin),
        Command::AttachHost(Box::new(crate::command::HostSpec {
            id: endpoint_spec(1, 1, "").id,
            network: network_id(1),
            node: endpoint_spec(1, 1, "").node,
            attachment: endpoint_spec(1, 1, "").attachment,
        })),
        Command::RequireProtocol(crate::rows::RequiredProtocol::of(15).unwrap()),
        Command::KeepSettings(Box::new(crate::command::KeptClaim {
            node: node_id(2),
            own: vec![crate::KeptSetting::RemovedNode(node_id(3))],
            shared: vec![crate::KeptSetting::Policy("db".to_owned(), None)],
        })),
        Command::DiscardSettings([crate::SettingKey::Encryption].into()),
    ]
}

// Without a wildcard: a new variant has to come with a line in the golden file.
fn name(command: &Command) -> &'static str {
    match command {
        Command::Init(_) => "Init",
        Command::AddNode(_) => "AddNode",
        Command::UpdateNode { .. } => "UpdateNode",
        Command::RemoveNode { .. } => "RemoveNode",
        Command::SetNodeStatus(_) => "SetNodeStatus",
        Command::RotateToken { .. } => "RotateToken",
        Command::CreateNetwork(_) => "CreateNetwork",
        Command::RemoveNetwork { .. } => "RemoveNetwork",
        Command::CreateEndpoint(_) => "CreateEndpoint",
        Command::RemoveEndpoint { .. } => "RemoveEndpoint",
        Command::CreateService(_) => "CreateService",
        Command::UpdateService { .. } => "UpdateService",
        Command::RemoveService { .. } => "RemoveService",
        Command::UpdateEndpoint { .. } => "UpdateEndpoint",
        Command::SetBackends(_) => "SetBackends",
        Command::UpdateNetwork { .. } => "UpdateNetwork",
        Command::SetRole { .. } => "SetRole",
        Command::DismissNode { .. } => "DismissNode",
        Command::RotateCa(_) => "RotateCa",
        Command::SetUnlockKey(_) => "SetUnlockKey",
        Command::RejoinManager { .. } => "RejoinManager",
        Command::ExpireService(_) => "ExpireService",
        Command::RestoreService(..) => "RestoreService",
        Command::RestoreHost(_) => "RestoreHost",
        Command::Workload(_) => "Workload",
        Command::PutPolicy(_) => "PutPolicy",
        Command::RemovePolicy(_) => "RemovePolicy",
        Command::PutFloatingIp(_) => "PutFloatingIp",
        Command::RemoveFloatingIp(_) => "RemoveFloatingIp",
        Command::SetEncryption(_) => "SetEncryption",
        Command::AttachHost(_) => "AttachHost",
        Command::RequireProtocol(_) => "RequireProtocol",
        Command::KeepSettings(_) => "KeepSettings",
        Command::DiscardSettings(_) => "DiscardSettings",
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

/// A state that has held and freed something, and every kind of change that led there.
fn history() -> (State, Vec<Change>) {
    let log = [
        Command::Init(Box::new(init_cluster())),
        Command::AddNode(Box::new(node_spec(2, Role::Worker))),
        Command::CreateNetwork(Box::new(network_spec(1, "web"))),
        Command::CreateNetwork(Box::new(network_spec(2, "gone"))),
        Command::RemoveNetwork { id: network_id(2) },
        Command::UpdateNetwork {
            id: network_id(1),
            change: Box::new(settings_change(|change| change.encrypted = Some(true))),
        },
        Command::CreateService(Box::new(ServiceSpec {
            ports: vec![port(0, 80)],
            ..service_spec(1, &[1], "web")
        })),
        Command::CreateService(Box::new(service_spec(2, &[1], "gone"))),
        Command::CreateEndpoint(Box::new(EndpointSpec {
            service: Some(service_id(1)),
            ..endpoint_spec(1, 1, "db")
        })),
        Command::SetBackends(vec![(endpoint_id(1), BackendState::Ready)]),
        Command::RemoveService { id: service_id(2) },
        Command::CreateEndpoint(Box::new(endpoint_spec(2, 1, "gone"))),
        Command::RemoveEndpoint { id: endpoint_id(2) },
        Command::RemoveNode { id: node_id(2) },
        Command::RemoveNode { id: node_id(2) },
    ];
    let mut state = State::new();
    let mut all = Vec::new();
    for (index, command) in (1..).zip(log) {
        let (_, changes) = state.apply(index, &proposal(index, command));
        all.extend(changes);
    }
    (state, all)
}

fn golden() -> String {
    let (state, changes) = history();
    let mut lines: Vec<(&str, Vec<u8>)> = commands()
        .into_iter()
        .map(|command| (name(&command), encode(&proposal(7, command)).unwrap()))
        .collect();
    lines.push(("Changes", encode(&changes).unwrap()));
    lines.push(("Snapshot", encode(&state).unwrap()));
    lines
        .into_iter()
        .map(|(name, bytes)| format!("{name} {}\n", hex(&bytes)))
        .collect()
}

#[test]
fn encoded_bytes_are_stable() {
    let written = golden();
    assert_eq!(
        written, GOLDEN,
        "old logs and other agents would not be understood; new bytes:\n{written}"
    );
}

#[test]
fn old_encodings_are_decoded() {
    let bytes: Vec<Vec<u8>> = GOLDEN
        .lines()
        .filter_map(|line| line.split_once(' '))
        .map(|(_, bytes)| unhex(bytes))
        .collect();
    let [proposals @ .., changes, snapshot] = bytes.as_slice() else {
        panic!("lines are missing")
    };
    let read: Vec<Proposal> = (proposals.iter())
        .map(|bytes| decode(bytes).unwrap())
        .collect();
    let expected: Vec<_> = (commands().into_iter())
        .map(|command| proposal(7, command))
        .collect();
    assert_eq!(read, expected);

    let (state, all) = history();
    assert_eq!(decode::<Vec<Change>>(changes).unwrap(), all);
    let restored: State = decode(snapshot).unwrap();
    assert_eq!(restored.view(), state.view());
    assert_eq!(restored.secrets(), state.secrets());
}

#[test]
fn truncated_message_is_rejected() {
    for command in commands() {
        let bytes = encode(&proposal(7, command)).unwrap();
        for len in 0..bytes.len() {
            let cut = decode::<Proposal>(&bytes[..len]);
            assert!(
                matches!(cut, Err(CodecError::Truncated { len: l }) if l == len),
                "{len} of {}: {cut:?}",
                bytes.len()
            );
        }
    }
}

#[test]
fn trailing_bytes_are_rejected() {
    let mut bytes = encode(&7u32).unwrap();
    bytes.extend([0, 0]);
    assert!(matches!(
        decode::<u32>(&bytes),
        Err(CodecError::Trailing { extra: 2 })
    ));
}

#[test]
fn unsupported_version_is_rejected() {
    let mut bytes = encode(&7u32).unwrap();
    bytes[..2].copy_from_slice(&1u16.to_be_bytes());
    let error = decode::<u32>(&bytes).unwrap_err();
    assert_eq!(
        error.to_string(),
        "message of protocol 1 refused: this agent supports protocols 7 to 15; install the version \
         of weft that the other hosts use"
    );
}

#[test]
fn oldest_sufficient_version_is_used() {
    let version = |bytes: &[u8]| u16::from_be_bytes([bytes[0], bytes[1]]);
    let (mut state, _) = history();
    let old = encode(&state).unwrap();
    assert_eq!(version(&old), OLDEST_VERSION);
    let nodes: Vec<_> = state.view().nodes.keys().copied().collect();
    for (number, id) in (1..).zip(nodes) {
        let knows = Command::UpdateNode {
            id,
            change: Box::new(NodeChange {
                // The next one would encrypt a port of this state.
                protocol: Some(crate::replay::ENCRYPTED_PORTS - 1),
                ..NodeChange::default()
            }),
        };
        state
            .apply(100 + number, &proposal(100 + number, knows))
            .0
            .unwrap();
    }
    assert_eq!(version(&encode(&state).unwrap()), OLDEST_VERSION);

    let lock = Command::SetUnlockKey(Some(UnlockSecret([7; 32])));
    let lock = proposal(200, lock);
    assert_eq!(version(&encode(&lock).unwrap()), 8);
    state.apply(200, &lock).0.unwrap();
    let new = encode(&state).unwrap();
    assert_eq!(version(&new), 8);
    let read: State = decode(&new).unwrap();
    assert_eq!(
        (read.view(), read.secrets()),
        (state.view(), state.secrets())
    );
    // Data written by an older agent does not contain the key.
    assert_eq!(
        decode::<State>(&old).unwrap().secrets().unwrap().unlock_key,
        None
    );
}

#[test]
fn state_without_new_option_is_readable_by_older_nodes() {
    let mut state = history().0;
    let old = encode(&state).unwrap();
    let node = Command::UpdateNode {
        id: node_id(1),
        change: Box::new(NodeChange {
            protocol: Some(10),
            ..NodeChange::default()
        }),
    };
    state.apply(100, &proposal(100, node)).0.unwrap();
    let create = Command::CreateNetwork(Box::new(NetworkSpec {
        id: network_id(7),
        name: "new".to_owned(),
        ..not_attachable()
    }));
    state.apply(101, &proposal(101, create)).0.unwrap();
    let new = encode(&state).unwrap();
    assert_eq!(
        (old[..2].to_vec(), new[..2].to_vec()),
        (vec![0, 7], vec![0, 10])
    );
    let attachable = |bytes| {
        let read: State = decode(bytes).unwrap();
        let networks = read.view().networks.values();
        networks
            .map(|network| network.settings.attachable)
            .collect::<Vec<_>>()
    };
    assert_eq!(attachable(&old), [true, true]);
    assert_eq!(attachable(&new), [true, true, false]);
}

#[test]
fn oversized_message_is_not_decoded() {
    // Zeroed pages that are never read use no memory.
    let bytes = vec![0; MAX_LEN + 1];
    assert!(matches!(
        decode::<Vec<u8>>(&bytes),
        Err(CodecError::TooLarge { len, limit: MAX_LEN }) if len == MAX_LEN + 1
    ));
}

#[test]
fn oversized_value_is_not_encoded() {
    let text = "x".repeat(100);
    // Two bytes of version, one of length.
    assert_eq!(
        encode_within(&text, OLDEST_VERSION, 103).unwrap().len(),
        103
    );
    assert!(matches!(
        encode_within(&text, OLDEST_VERSION, 102),
        Err(CodecError::TooLarge {
            len: 103,
            limit: 102
        })
    ));
}

#[test]
fn excessive_length_allocates_nothing() {
    // A string of 2^62 bytes, and one of 200 MiB, in messages of some bytes.
    for len in [1u64 << 62, 200 << 20] {
        let mut bytes = OLDEST_VERSION.to_be_bytes().to_vec();
        bytes.push(253);
        bytes.extend(len.to_le_bytes());
        assert!(matches!(
            decode::<String>(&bytes),
            Err(CodecError::Malformed(_))
        ));
    }
}

proptest! {
    #[test]
    fn random_bytes_never_panic(
        mut bytes in proptest::collection::vec(any::<u8>(), 0..300),
        versioned: bool,
    ) {
        if versioned && bytes.len() >= 2 {
            bytes[..2].copy_from_slice(&NEWEST_VERSION.to_be_bytes());
        }
        let _ = decode::<Proposal>(&bytes);
        let _ = decode::<State>(&bytes);
    }

    #[test]
    fn values_round_trip(request: u64, command in any_command()) {
        let written = proposal(request, command);
        prop_assert_eq!(decode::<Proposal>(&encode(&written).unwrap()).unwrap(), written);
    }

    #[test]
    fn damaged_byte_never_panics(
        which: prop::sample::Index,
        at: prop::sample::Index,
        value: u8,
    ) {
        let mut commands = commands();
        let command = commands.swap_remove(which.index(commands.len()));
        let mut bytes = encode(&proposal(7, command)).unwrap();
        let at = at.index(bytes.len());
        bytes[at] = value;
        if let Ok(read) = decode::<Proposal>(&bytes) {
            // It may be another proposal; then the state machine has to cope with it.
            let mut state = State::new();
            let init = proposal(1, Command::Init(Box::new(init_cluster())));
            state.apply(1, &init).0.unwrap();
            let _ = state.apply(2, &read);
        }
    }
}
