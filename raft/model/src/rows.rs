//! Data model of the replicated state.
//!
//! Every row has the revision (Raft log index) that last changed it. Rows are plain values; only the state
//! machine decides which combinations are valid.

mod alias;
mod backup;
mod ca_digest;
mod driver;
mod encryption;
mod endpoint;
mod endpoint_index;
mod floating_ip;
mod host_port;
mod id;
mod kept;
mod mac;
pub mod name;
mod network;
mod network_settings;
mod node;
mod numbers;
mod policy;
mod port_range;
mod required_protocol;
mod retired;
mod route;
mod service;
mod service_settings;
mod site;
mod swarm;
mod target_port;
mod task_port;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use crate::codec::since::Since;

pub use backup::BackupFile;
pub use ca_digest::CaDigest;
pub use driver::{Driver, Ipvlan, IpvlanMode, Macvlan, MacvlanMode, Vlan};
pub use encryption::{
    ClusterEncryption, EncryptionMode, EncryptionObstacle, EncryptionReadiness, EncryptionStage,
};
pub use endpoint::{
    Attachment, CONTAINER, CONTAINER_NAME, Endpoint, EndpointKind, Hold, LABEL_LISTED,
    LABEL_LISTENS, LABEL_TASK, MISSING_NAMES, POD_NAMESPACE, REPLICA_SET, pod_replicas,
};
pub use endpoint_index::EndpointIndex;
pub use floating_ip::{FloatingIp, NodeLinks};
pub use host_port::{HostPort, LABEL_HOST_PORTS};
pub use id::{
    ClusterId, EndpointId, FileId, Id, IdError, NetworkId, NodeId, PolicyId, ServiceId, TaskId,
};
pub(crate) use kept::reachability;
pub use kept::{KeptGroup, KeptSetting, LabelKind, LostChange, SettingKey};
pub use mac::MacAddr;
pub use network::{GROWS_OPTION, IpFamily, Network, Subnet, TASK_NETWORK, Vni};
pub use network_settings::{FastPathMode, NetworkSettings, NetworkSettingsChange};
pub use node::{Availability, Listener, Node, NodeCertificate, NodeStatus, Notice, Role};
pub use numbers::{BackendNumbers, NumbersOf};
pub use policy::{
    COMPOSE_PROJECT, HIDDEN_LABELS, LABEL_COVERS_BRIDGES, LABEL_DIGEST, LABEL_STACK, POLICY_LABELS,
    Policy, PolicyRules, shown_labels,
};
pub use port_range::PortRange;
pub use required_protocol::RequiredProtocol;
pub use retired::{LABEL_RETIRED, retired_name};
pub use route::Route;
pub use service::{
    Affinity, BackendState, EndpointMode, HealthCheck, LABEL_PORTS, LABEL_PREFER, LABEL_WORKLOAD,
    PortKey, Probe, Protocol, PublishMode, PublishedPort, Scheduler, Service, ServiceNetwork,
    SourceMode, aliases_in, aliases_label, check_preference,
};
pub use service_settings::{ServiceSettings, ServiceSettingsChange};
pub use site::{LABEL_RELAY, NodeSite, PathEnds, is_public, may_relay};
pub use swarm::{SwarmNames, SwarmService};
pub use target_port::{FAILING_PORTS_MAX, LABEL_FAILING, TargetPort};
pub use task_port::{TaskPort, TaskPortState, TaskPorts};
pub use view::{Change, View, WatchItem, has_address, is_of_a_node};

/// Position in the Raft log. State at revision `r` includes every command up to index `r`.
pub type Revision = u64;

/// Free-form operator annotations.
pub type Labels = BTreeMap<String, String>;

/// Cluster-wide settings that every node may read. Secrets are separate, in [`crate::command::Secrets`], and
/// never leave the managers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Created by `weft init`; never changes.
    pub id: ClusterId,
    /// UDP port of every node's VXLAN device, 1024-49151.
    pub data_path_port: u16,
    /// Pools for the subnets of networks without `--subnet`, in order of preference.
    pub pools: Vec<Ipv4Net>,
    /// Prefix length of a subnet from `pools`.
    pub pool_mask_length: u8,
    /// Lifetime of node certificates, in seconds.
    pub cert_expiry_s: u64,
    /// Root certificate, DER.
    pub ca_cert: Vec<u8>,
    /// Creation time in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The previous CA, while any node has a certificate from it.
    pub former_ca: Option<FormerCa>,
    /// Newest [protocol version](crate::codec) that all nodes support. Features of later versions are
    /// rejected until then. Never decreases.
    pub protocol: u16,
    /// Revision that set the managers' unlock key; `None` if autolock is off.
    #[serde(with = "Since::<8>")]
    pub autolock: Option<Revision>,
    /// The encryption of all overlay networks.
    #[serde(with = "Since::<14>")]
    pub encryption: ClusterEncryption,
    /// Keeps older agents from reading the state. It follows `protocol` with the leader's next entry.
    #[serde(with = "Since::<15>")]
    pub required_protocol: Option<RequiredProtocol>,
    /// Settings that the cluster has lost in a restore, and that nodes keep until a manager settles them.
    #[serde(with = "Since::<15>")]
    pub kept: Vec<Arc<KeptGroup>>,
    /// UDP port of ESP on every node, unless it is the default. See [`View::esp_port`].
    #[serde(with = "Since::<15>")]
    pub custom_esp_port: Option<u16>,
}

/// A replaced CA, trusted until every node has a certificate from the new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerCa {
    /// Its root certificate, DER.
    pub cert: Vec<u8>,
    /// Certificate (DER) for the next CA's key, signed by this CA: nodes that trust only the former CA use it
    /// to trust the next.
    pub successor: Vec<u8>,
}

impl Cluster {
    /// Returns the UDP port of ESP on every node.
    pub fn esp_port(&self) -> u16 {
        self.custom_esp_port.unwrap_or(crate::limits::ESP_PORT)
    }

    /// Inner UDP port of ESP packets: the data-path port plus one. It never appears on the underlay.
    pub fn inner_port(&self) -> u16 {
        // Data-path ports end at 49151.
        self.data_path_port.saturating_add(1)
    }

    /// Pool for automatic IPv6 subnets: a /48 of locally assigned addresses, whose global ID (RFC 4193
    /// section 3.2) is the first 40 bits of the cluster's random id.
    pub fn ula_prefix(&self) -> Ipv6Net {
        let [a, b, c, d, e, ..] = self.id.0.bytes();
        let mut octets = [0; 16];
        octets[..6].copy_from_slice(&[0xfd, a, b, c, d, e]);
        Ipv6Net::new_assert(octets.into(), 48)
    }
}
