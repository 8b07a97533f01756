//! Commands that change the replicated state, and their outcomes.
//!
//! A [`Proposal`] is the payload of a log entry. It carries the time and random bytes, because the
//! state machine must be deterministic.

mod network;
mod outcome;
pub mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

pub use self::network::{HostSpec, NetworkChange, NetworkSpec, SubnetSpec};
pub use self::outcome::{CommandResult, Object, Outcome, Refusal, RefusalKind};
use crate::codec::since::{Requires, Since};
use crate::codec::{self, OLDEST_VERSION};
use crate::protocol::Feature;
use crate::replay::{
    ADDRESS_RANGES, ENCRYPTED_PORTS, FLOATING_IPS, GROWING_NETWORKS, HISTORIES, HOST_PORTS,
    POD_NETWORKS, POLICIES, REPLICAS, REQUESTS, SITES, SWARM_REPORTS, TASKS, WRITTEN_NAMES,
};
use crate::rows::name::{is_alias, is_name, is_plain};
use crate::rows::{
    Attachment, Availability, BackendState, CaDigest, Cluster, EncryptionMode, EncryptionReadiness,
    EncryptionStage, EndpointId, EndpointKind, EndpointMode, FloatingIp, Hold, KeptSetting, Labels,
    Listener, MacAddr, NetworkId, NodeCertificate, NodeId, NodeLinks, NodeSite, NodeStatus, Notice,
    Policy, PolicyId, PublishedPort, RequiredProtocol, Revision, Role, ServiceId, ServiceNetwork,
    ServiceSettings, ServiceSettingsChange, SettingKey, SwarmNames, TaskPorts,
};
#[cfg(doc)]
use crate::rows::{Endpoint, Node, Service};

/// Idempotent command. If `request` was applied before, the state machine returns the first outcome and
/// changes nothing, so a client that lost the response can retry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// Worker that sent the request, authenticated by the leader; `None` for a manager. A worker's
    /// permissions are checked against the state at the time the command is applied.
    #[serde(with = "Since::<9>")]
    pub by: Option<NodeId>,
    /// Random request ID, chosen once by the first proposer and kept across retries.
    pub request: [u8; 16],
    /// Proposer's clock, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Command to apply.
    pub command: Command,
}

/// Change to the replicated state. Append new variants at the end only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Initialises a cluster: settings, secrets, first manager and ingress network.
    Init(Box<InitCluster>),
    /// Adds a node; the entry's index becomes a manager's Raft ID. An existing member keeps its row and
    /// gets the new addresses: it joined before but lost the response.
    AddNode(Box<NodeSpec>),
    /// Updates properties that the node reports or an operator sets.
    UpdateNode {
        /// Node ID.
        id: NodeId,
        /// Fields to change; `None` keeps the current value.
        change: Box<NodeChange>,
    },
    /// Removes a node and its endpoints, and services with `ends_with_endpoints` that have no endpoints
    /// left.
    RemoveNode {
        /// Node ID.
        id: NodeId,
    },
    /// Sets the status of several nodes, as observed by the leader.
    SetNodeStatus(Vec<(NodeId, NodeStatus)>),
    /// Replaces the join secret of one role; the old secret becomes invalid immediately.
    RotateToken {
        /// Role that the secret admits.
        role: Role,
        /// New secret.
        secret: JoinSecret,
    },
    /// Creates a network and assigns the values that the specification omits.
    CreateNetwork(Box<NetworkSpec>),
    /// Removes a network without endpoints or services. The ingress network can be removed when no
    /// service publishes a port in ingress mode; the nodes' addresses on it are removed too.
    RemoveNetwork {
        /// Network ID.
        id: NetworkId,
    },
    /// Creates an endpoint and assigns its address; optionally creates a service with it.
    CreateEndpoint(Box<EndpointSpec>),
    /// Removes an endpoint and frees its address. Removing the last endpoint of a service with
    /// `ends_with_endpoints` removes the service too.
    RemoveEndpoint {
        /// Endpoint ID.
        id: EndpointId,
    },
    /// Creates a service and assigns its addresses and any unspecified published ports.
    CreateService(Box<ServiceSpec>),
    /// Changes a service.
    UpdateService {
        /// Service ID.
        id: ServiceId,
        /// Fields to change; `None` or empty keeps the current value.
        change: Box<ServiceChange>,
    },
    /// Removes a service and frees its addresses and ports. Its endpoints remain, without a service.
    RemoveService {
        /// Service ID.
        id: ServiceId,
    },
    /// Changes an endpoint. If its last endpoint leaves a service with `ends_with_endpoints`, the service is
    /// removed.
    UpdateEndpoint {
        /// Endpoint ID.
        id: EndpointId,
        /// Fields to change; `None` or empty keeps the current value.
        change: Box<EndpointChange>,
    },
    /// Sets the health of several service backends, as observed by nodes. Endpoints that were removed
    /// or have left their service are skipped. [`BackendState::Draining`] is final.
    SetBackends(Vec<(EndpointId, BackendState)>),
    /// Changes a network.
    UpdateNetwork {
        /// Network ID.
        id: NetworkId,
        /// Fields to change; `None` or empty keeps the current value.
        change: Box<NetworkChange>,
    },
    /// Changes a node's role. A new manager's Raft ID is the index of the entry. Refused if the
    /// remaining managers would have no quorum.
    SetRole {
        /// Node ID.
        id: NodeId,
        /// New role.
        role: Role,
    },
    /// Like [`Command::RemoveNode`], at an operator's request: refused while the node is up, unless
    /// `force` is set, and if the remaining managers would have no quorum.
    DismissNode {
        /// Node ID.
        id: NodeId,
        /// Remove the node even if it is up.
        force: bool,
    },
    /// Replaces the cluster's CA. The former CA stays trusted until every node has a certificate from
    /// the new one.
    RotateCa(Box<NewCa>),
    /// Readmits a manager that lost its log, with the index of the entry as its new Raft ID. Refused if
    /// the other managers would have no quorum.
    RejoinManager {
        /// Node ID.
        id: NodeId,
    },
    /// Sets the key that unlocks managers after a restart; `None` disables locking.
    SetUnlockKey(#[serde(with = "Requires::<8>")] Option<UnlockSecret>),
    /// Removes a service with `ends_with_endpoints` that has no endpoints. Has no effect otherwise.
    ExpireService(#[serde(with = "Requires::<12>")] ServiceId),
    /// Like [`Command::CreateService`], with the virtual IPs that the service had before the cluster lost it.
    RestoreService(
        #[serde(with = "Requires::<12>")] Box<ServiceSpec>,
        Vec<ServiceNetwork>,
    ),
    /// Creates the endpoint that a host had on a network before the cluster lost it. Has no effect if the host
    /// has one there.
    RestoreHost(#[serde(with = "Requires::<12>")] Box<EndpointSpec>),
    /// Changes workloads, tasks, secrets or configs.
    Workload(#[serde(with = "Requires::<12>")] Box<workload::WorkloadCommand>),
    /// Creates a policy if its revision is 0. Otherwise replaces the policy, unless that has another revision.
    PutPolicy(#[serde(with = "Requires::<13>")] Box<Policy>),
    /// Removes a policy.
    RemovePolicy(#[serde(with = "Requires::<13>")] PolicyId),
    /// Creates a floating IP if its revision is 0. Otherwise replaces it, unless it has another revision.
    PutFloatingIp(#[serde(with = "Requires::<13>")] Box<FloatingIp>),
    /// Removes a floating IP on which no service publishes a port.
    RemoveFloatingIp(#[serde(with = "Requires::<13>")] IpAddr),
    /// Changes [`Cluster::encryption`].
    SetEncryption(#[serde(with = "Requires::<14>")] EncryptionChange),
    /// Creates a host's endpoint on a network for pods, or updates its namespace.
    AttachHost(#[serde(with = "Requires::<14>")] Box<HostSpec>),
    /// Sets [`Cluster::required_protocol`], and keeps older agents from reading the log from here on.
    RequireProtocol(RequiredProtocol),
    /// Adds to [`Cluster::kept`].
    KeepSettings(#[serde(with = "Requires::<15>")] Box<KeptClaim>),
    /// Removes settings from [`Cluster::kept`], so that the restored values apply.
    DiscardSettings(#[serde(with = "Requires::<15>")] BTreeSet<SettingKey>),
}

/// The settings that a node knows from a state that the cluster has lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptClaim {
    /// The node.
    pub node: NodeId,
    /// The settings that only this node enforces.
    pub own: Vec<KeptSetting>,
    /// The settings that all nodes enforce. Only the leader fills this list.
    pub shared: Vec<KeptSetting>,
}

impl Command {
    /// Returns the protocol version that introduced the command, see [`Cluster::protocol`].
    pub fn protocol(&self) -> u16 {
        if self.has_written_names() {
            return self.protocol_of_fields().max(WRITTEN_NAMES);
        }
        self.protocol_of_fields()
    }

    /// Whether the command assigns a name or alias that is invalid before [`WRITTEN_NAMES`].
    fn has_written_names(&self) -> bool {
        let name = |text: &String| is_name(text) && !is_plain(text);
        let alias = |text: &String| is_alias(text) && !is_plain(text);
        match self {
            Self::CreateNetwork(spec) => name(&spec.name),
            Self::CreateService(spec) => name(&spec.name),
            Self::CreateEndpoint(spec) => {
                name(&spec.name)
                    || spec.aliases.iter().any(alias)
                    || spec.new_service.iter().any(|service| name(&service.name))
            }
            Self::UpdateEndpoint { change, .. } => {
                change.name.iter().any(name) || change.aliases_add.iter().any(alias)
            }
            _ => false,
        }
    }

    fn protocol_of_fields(&self) -> u16 {
        let forced = |ports: &[PublishedPort]| ports.iter().any(|port| port.force);
        let needs_host_ports = match self {
            Self::SetUnlockKey(_) => return 8,
            Self::RequireProtocol(required) => return required.get(),
            Self::KeepSettings(_) | Self::DiscardSettings(_) => {
                return Feature::KeptSettings.protocol();
            }
            Self::SetEncryption(EncryptionChange::Port(_)) => return Feature::EspPort.protocol(),
            Self::UpdateNode { change, .. }
                if change.dns_name.is_some() || change.is_isolated.is_some() =>
            {
                return Feature::MovedNodes.protocol();
            }
            Self::SetEncryption(_) => return SITES,
            Self::AttachHost(_) => return POD_NETWORKS,
            Self::CreateNetwork(spec) if spec.driver.is_for_pods() => return POD_NETWORKS,
            Self::UpdateNode { change, .. }
                if change.public_addr.is_some() || change.readiness.is_some() =>
            {
                return SITES;
            }
            Self::UpdateNode { change, .. } if change.port_encryption.is_some() => {
                return ENCRYPTED_PORTS;
            }
            Self::UpdateNode { change, .. }
                if change.task_ports.is_some()
                    || change.links.as_ref().is_some_and(|it| {
                        !it.routed.is_empty() || !it.of_containers.is_empty()
                    }) =>
            {
                return REQUESTS;
            }
            Self::PutPolicy(_) | Self::RemovePolicy(_) => return POLICIES,
            Self::PutFloatingIp(_) | Self::RemoveFloatingIp(_) => return FLOATING_IPS,
            Self::UpdateNode { change, .. } if change.links.is_some() => return FLOATING_IPS,
            Self::CreateNetwork(spec) if spec.grows.is_some() => return GROWING_NETWORKS,
            Self::Workload(command) => return command.protocol(),
            Self::UpdateNode { change, .. } if change.swarm.is_some() => return SWARM_REPORTS,
            Self::UpdateNode { change, .. } if change.availability == Some(Availability::Pause) => {
                return TASKS;
            }
            Self::ExpireService(_) => return REPLICAS,
            Self::RestoreService(..) | Self::RestoreHost(_) => return HISTORIES,
            Self::CreateNetwork(spec) => return codec::required_version(&spec.settings),
            Self::UpdateNetwork { change, .. } => return codec::required_version(change),
            Self::UpdateNode { change, .. }
                if change.surroundings.is_some() || change.interfaces.is_some() =>
            {
                return ADDRESS_RANGES;
            }
            Self::UpdateNode { change, .. } => change.listeners.is_some() || change.name.is_some(),
            Self::CreateService(spec) => forced(&spec.ports),
            Self::UpdateService { change, .. } => change.ports.as_deref().is_some_and(forced),
            Self::UpdateEndpoint { change, .. } => return codec::required_version(change),
            Self::CreateEndpoint(spec) if matches!(spec.kind, EndpointKind::Docker { .. }) => {
                return codec::required_version(&spec.kind);
            }
            Self::CreateEndpoint(spec) => {
                let made = spec.new_service.as_ref();
                made.is_some_and(|service| forced(&service.ports))
            }
            _ => false,
        };
        match needs_host_ports {
            true => HOST_PORTS,
            false => OLDEST_VERSION,
        }
    }
}

/// Key that unlocks managers, see [`Secrets::unlock_key`]. `Debug` output is redacted.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnlockSecret(pub [u8; 32]);

impl fmt::Debug for UnlockSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UnlockSecret(..)")
    }
}

/// Change for [`Command::SetEncryption`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EncryptionChange {
    /// An operator's choice.
    Mode(EncryptionMode),
    /// A host at another site asks to join.
    Begin,
    /// Ends a test that `Begin` has started, and that has not succeeded.
    Cancel,
    /// Moves ESP to another UDP port.
    Port(#[serde(with = "Requires::<15>")] u16),
}

/// Replacement CA for [`Command::RotateCa`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCa {
    /// Digest of the CA to replace. If the current CA differs, the command is refused as
    /// [`RefusalKind::Outdated`].
    pub replaces: CaDigest,
    /// Root certificate, DER.
    pub cert: Vec<u8>,
    /// See [`FormerCa::successor`](crate::rows::FormerCa::successor).
    pub successor: Vec<u8>,
    /// Private key of the new CA, and new join secrets, because join tokens contain the CA's digest.
    pub secrets: Secrets,
}

/// Initial state for [`Command::Init`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitCluster {
    /// Cluster settings.
    pub cluster: Cluster,
    /// Secrets that only managers hold.
    pub secrets: Secrets,
    /// The first manager; its Raft id is 1.
    pub node: NodeSpec,
    /// ID of the ingress network.
    pub ingress: NetworkId,
}

/// Secret part of a join token, 128 random bits. `Debug` output is redacted.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinSecret(pub [u8; 16]);

impl fmt::Debug for JoinSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinSecret(..)")
    }
}

/// Secrets that only managers hold. `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secrets {
    /// The CA's private key, PKCS #8 DER.
    pub ca_key: Vec<u8>,
    /// Join secret for managers.
    pub manager_token: [u8; 16],
    /// Join secret for workers.
    pub worker_token: [u8; 16],
    /// Unlocks managers after a restart; `None` if locking is disabled.
    #[serde(with = "Since::<8>")]
    pub unlock_key: Option<UnlockSecret>,
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets(..)")
    }
}

/// Node to add. If `name` is taken, `-2`, `-3` and so on is appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpec {
    /// Derived from the node's public key.
    pub id: NodeId,
    /// Requested name.
    pub name: String,
    /// Role granted by the join token.
    pub role: Role,
    /// Control address.
    pub addr: SocketAddr,
    /// VTEP address.
    pub data_path_addr: IpAddr,
    /// Underlay MTU in bytes.
    pub underlay_mtu: u32,
    /// Prefixes in the host's routing table, except default routes.
    pub host_routes: Vec<IpNet>,
    /// Availability; active by default.
    pub availability: Availability,
    /// Agent version.
    pub version: String,
    /// See [`Node::protocol`].
    pub protocol: u16,
    /// See [`Node::surroundings`].
    #[serde(with = "Since::<9>")]
    pub surroundings: Vec<Ipv4Net>,
    /// See [`Node::site`].
    #[serde(with = "Since::<14>")]
    pub site: NodeSite,
}

/// Changes for [`Command::UpdateNode`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeChange {
    /// New control address.
    pub addr: Option<SocketAddr>,
    /// New VTEP address.
    pub data_path_addr: Option<IpAddr>,
    /// New MTU in bytes.
    pub underlay_mtu: Option<u32>,
    /// New prefixes in the host's routing table.
    pub host_routes: Option<Vec<IpNet>>,
    /// New availability.
    pub availability: Option<Availability>,
    /// New agent version.
    pub version: Option<String>,
    /// Labels to set.
    pub labels_add: Labels,
    /// Labels to remove.
    pub labels_remove: Vec<String>,
    /// Replaces all addresses.
    pub addresses: Option<Vec<IpAddr>>,
    /// Replaces all notices.
    pub notices: Option<Vec<Notice>>,
    /// Replaces all paths with a reduced MTU.
    pub paths: Option<BTreeMap<NodeId, u32>>,
    /// New certificate.
    pub certificate: Option<NodeCertificate>,
    /// See [`Node::protocol`].
    pub protocol: Option<u16>,
    /// Replaces all listeners.
    #[serde(with = "Since::<9>")]
    pub listeners: Option<Vec<Listener>>,
    /// Replaces all surroundings, see [`Node::surroundings`].
    #[serde(with = "Since::<9>")]
    pub surroundings: Option<Vec<Ipv4Net>>,
    /// See [`Node::interfaces`].
    #[serde(with = "Since::<9>")]
    pub interfaces: Option<BTreeMap<IpAddr, String>>,
    /// Requested name; a number is appended if another node has it.
    #[serde(with = "Since::<9>")]
    pub name: Option<String>,
    /// See [`Node::swarm`].
    #[serde(with = "Since::<13>")]
    pub swarm: Option<Arc<SwarmNames>>,
    /// See [`Node::links`].
    #[serde(with = "Since::<13>")]
    pub links: Option<Arc<NodeLinks>>,
    /// See [`Node::port_encryption`].
    #[serde(with = "Since::<14>")]
    pub port_encryption: Option<EncryptionStage>,
    /// See [`Node::task_ports`].
    #[serde(with = "Since::<14>")]
    pub task_ports: Option<Arc<TaskPorts>>,
    /// See [`NodeSite::public_addr`].
    #[serde(with = "Since::<14>")]
    pub public_addr: Option<Option<SocketAddr>>,
    /// See [`Node::readiness`].
    #[serde(with = "Since::<14>")]
    pub readiness: Option<EncryptionReadiness>,
    /// Sets [`NodeSite::is_remote`].
    #[serde(with = "Since::<15>")]
    pub is_remote: bool,
    /// See [`Node::dns_name`].
    #[serde(with = "Since::<15>")]
    pub dns_name: Option<Option<String>>,
    /// See [`Node::is_isolated`].
    #[serde(with = "Since::<15>")]
    pub is_isolated: Option<bool>,
}

/// Endpoint to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointSpec {
    /// Random ID.
    pub id: EndpointId,
    /// Requested name; must be unused in the network.
    pub name: String,
    /// Network to attach to.
    pub network: NetworkId,
    /// Node that hosts the endpoint.
    pub node: NodeId,
    /// IPv4 address. `None` assigns a never used address in order, or else the one that has been free
    /// for longest.
    pub ipv4: Option<Ipv4Addr>,
    /// IPv6 address, assigned like `ipv4`.
    pub ipv6: Option<Ipv6Addr>,
    /// MAC address; `None` derives it from the IP address, see [`MacAddr::from_ipv4`] and
    /// [`MacAddr::from_ipv6`].
    pub mac: Option<MacAddr>,
    /// Interface name; `None` selects the first of `eth0`, `eth1`, .. that no endpoint with the same
    /// attachment uses.
    pub ifname: Option<String>,
    /// Additional DNS names.
    pub aliases: Vec<String>,
    /// Annotations.
    pub labels: Labels,
    /// Network namespace to attach.
    pub attachment: Attachment,
    /// Component that manages the endpoint.
    pub kind: EndpointKind,
    /// Service to join, which must be on `network`.
    pub service: Option<ServiceId>,
    /// Weight for the service's new flows; 0 receives none.
    pub weight: u16,
    /// Service to create with this endpoint as its first one. Its networks must include `network`, and
    /// `service` must be `None`.
    pub new_service: Option<Box<ServiceSpec>>,
    /// The host's own network namespace, which also gets an endpoint on networks that include hosts.
    pub host: Option<Attachment>,
}

/// Changes for [`Command::UpdateEndpoint`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointChange {
    /// New weight.
    pub weight: Option<u16>,
    /// New name; must be unused in the network.
    #[serde(with = "Since::<11>")]
    pub name: Option<String>,
    /// Additional DNS names to add.
    #[serde(with = "Since::<11>")]
    pub aliases_add: Vec<String>,
    /// Additional DNS names to remove; removals are applied before additions.
    #[serde(with = "Since::<11>")]
    pub aliases_remove: Vec<String>,
    /// Labels to set.
    #[serde(with = "Since::<11>")]
    pub labels_add: Labels,
    /// Labels to remove.
    #[serde(with = "Since::<11>")]
    pub labels_remove: Vec<String>,
    /// Service to join, which must be on the endpoint's network; `Some(None)` leaves the current one. Naming
    /// the current one ends its draining.
    #[serde(with = "Since::<11>")]
    pub service: Option<Option<ServiceId>>,
    /// Network namespace of a reserved endpoint. If the endpoint's interface name is taken there, it gets the
    /// next free number.
    #[serde(with = "Since::<11>")]
    pub attachment: Option<Attachment>,
    /// Only check whether the change is possible.
    #[serde(with = "Since::<11>")]
    pub check_only: bool,
    /// New [`Endpoint::hold`].
    #[serde(with = "Since::<12>")]
    pub hold: Option<Option<Hold>>,
}

/// Service to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSpec {
    /// Random ID.
    pub id: ServiceId,
    /// Requested name; must be unique among services.
    pub name: String,
    /// Networks of the service; at least one.
    pub networks: Vec<NetworkId>,
    /// Published ports; port 0 requests a free one.
    pub ports: Vec<PublishedPort>,
    /// See [`Service::mode`].
    pub mode: EndpointMode,
    /// See [`Service::settings`].
    pub settings: ServiceSettings,
    /// Annotations.
    pub labels: Labels,
    /// See [`Service::ends_with_endpoints`].
    pub ends_with_endpoints: bool,
}

/// Changes for [`Command::UpdateService`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceChange {
    /// Revision of the service that the change is based on. If the service has changed since, the
    /// command is refused as [`RefusalKind::Outdated`]. `None` skips the check.
    pub base: Option<Revision>,
    /// Replaces all ports. Published port 0 keeps the port already published for the same target and
    /// protocol, if any.
    pub ports: Option<Vec<PublishedPort>>,
    /// Changed settings.
    pub settings: ServiceSettingsChange,
    /// Networks to join.
    pub networks_add: Vec<NetworkId>,
    /// Networks to leave; the service must have no endpoints there.
    pub networks_remove: Vec<NetworkId>,
    /// Labels to set.
    pub labels_add: Labels,
    /// Labels to remove.
    pub labels_remove: Vec<String>,
    /// New endpoint mode; virtual IPs are released, or assigned on each of the service's networks.
    pub mode: Option<EndpointMode>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_debug_hides_secrets() {
        // openraft prints log entries at its detailed log levels.
        let rotate = Command::RotateToken {
            role: Role::Worker,
            secret: JoinSecret([203; 16]),
        };
        let shown = format!("{rotate:?}");
        assert!(!shown.contains("203"), "{shown}");
    }

    #[test]
    fn only_new_fields_need_newest_version() {
        let version = |command: Command, by| {
            let proposal = Proposal {
                by,
                request: [0; 16],
                time_ms: 0,
                command,
            };
            let bytes = codec::encode(&proposal).unwrap();
            u16::from_be_bytes([bytes[0], bytes[1]])
        };
        let node = NodeId::new([1; 10]);
        let remove = || Command::RemoveNode { id: node };
        assert_eq!(version(remove(), None), OLDEST_VERSION);
        assert_eq!(version(remove(), Some(node)), 9);
        let report = |listeners| Command::UpdateNode {
            id: node,
            change: Box::new(NodeChange {
                listeners,
                ..NodeChange::default()
            }),
        };
        for listeners in [None, Some(Vec::new())] {
            let needed = report(listeners.clone()).protocol();
            assert_eq!(version(report(listeners), None), needed);
        }
        let update = |change| Command::UpdateEndpoint {
            id: EndpointId::new([1; 10]),
            change: Box::new(change),
        };
        let weight = EndpointChange {
            weight: Some(0),
            ..EndpointChange::default()
        };
        let leave = EndpointChange {
            service: Some(None),
            ..weight.clone()
        };
        for (change, needed) in [(weight, OLDEST_VERSION), (leave, 11)] {
            assert_eq!(update(change.clone()).protocol(), needed);
            assert_eq!(version(update(change), None), needed);
        }
    }
}
