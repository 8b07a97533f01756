use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use weft_model::{MacAddr, NetworkSettings, NetworkSettingsChange};

use super::flattened::non_default;
use super::{ApiError, Availability, EncryptionMode, Kind, PublishRequest, Route};

/// Starts a cluster with this node as its only manager.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct InitRequest {
    /// Address or interface at which other nodes connect, with an optional port. Default: the host's only
    /// address outside container networks.
    #[schema(example = "eth0")]
    pub advertise_addr: Option<String>,
    /// Address or interface to listen on, with an optional port.
    #[schema(example = "0.0.0.0:2377")]
    pub listen_addr: Option<String>,
    /// Address or interface of the VTEP. Default: the advertised address.
    pub data_path_addr: Option<String>,
    /// UDP port of VXLAN on every node, 1024-49151. Default: 4789.
    pub data_path_port: Option<u16>,
    /// UDP port of ESP on every node, 1024-49151. Default: 4500.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub esp_port: Option<u16>,
    /// Ranges for automatically assigned subnets. Default: 10.0.0.0/8.
    #[schema(value_type = Vec<String>)]
    pub default_addr_pools: Vec<Ipv4Net>,
    /// Prefix length of assigned subnets. Default: 24.
    pub default_addr_pool_mask_length: Option<u8>,
    /// Lifetime of node certificates in seconds, at least 10. Default: 90 days.
    pub cert_expiry_s: Option<u64>,
    /// Default: `active`.
    pub availability: Option<Availability>,
    /// Require a key to unlock managers after each start of their agents, see `/v1/unlock-key`.
    pub autolock: bool,
    /// When all overlay networks are encrypted. Default: `auto`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionMode>,
    /// Instead of creating a cluster, continue the current one with this manager alone after the loss of too
    /// many managers. Only addresses may be set in addition.
    pub force_new_cluster: bool,
}

/// Addresses of the restored cluster's manager.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RestoreQuery {
    /// See [`InitRequest::advertise_addr`].
    pub advertise_addr: Option<String>,
    /// See [`InitRequest::listen_addr`].
    pub listen_addr: Option<String>,
    /// See [`InitRequest::data_path_addr`].
    pub data_path_addr: Option<String>,
}

/// Joins a cluster. The token determines the role.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct JoinRequest {
    /// `WFTKN-1-...`, from `weft token` on a manager.
    pub token: String,
    /// Managers to contact, `HOST[:PORT]`; the first to respond is used.
    pub remotes: Vec<String>,
    /// Instead of `remotes`, use the manager that invites this host, see `/v1/invitations`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub invited: bool,
    /// See [`InitRequest::advertise_addr`].
    pub advertise_addr: Option<String>,
    /// See [`InitRequest::listen_addr`].
    pub listen_addr: Option<String>,
    /// See [`InitRequest::data_path_addr`].
    pub data_path_addr: Option<String>,
    /// Default: `active`.
    pub availability: Option<Availability>,
}

/// Unlocks a manager after a restart of its agent.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UnlockRequest {
    /// `WFKEY-1-...`, from `weft unlock-key` on another manager.
    pub key: String,
}

impl fmt::Debug for UnlockRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UnlockRequest(..)")
    }
}

/// Change of the key that unlocks managers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyChange {
    /// Keeps the key.
    Keep,
    /// Replaces the key, or introduces one.
    Replace,
    /// Removes the key: managers start without it.
    Remove,
}

/// Removes this node from its cluster and deletes its identity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LeaveRequest {
    /// Leave even if this node is a manager, or if no manager is reachable.
    pub force: bool,
    /// Do not save the state of a manager that may be the last one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skip_backup: bool,
}

/// Creates a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NetworkCreateRequest {
    /// A DNS label, unique among networks.
    pub name: String,
    /// `overlay` (default), `bridge`, `host-gw`, `macvlan`, `ipvlan` or `vlan`.
    pub driver: Option<String>,
    /// Options of the driver. The error for an unknown option lists the valid ones.
    pub options: BTreeMap<String, String>,
    /// Subnets. Default for IPv4: the next free subnet of the cluster's pools, unless all given subnets are
    /// IPv6 and `ipv6` is not set.
    #[schema(value_type = Vec<String>)]
    pub subnets: Vec<IpNet>,
    /// Gateway addresses, each in one of `subnets`. Default: the first address of the subnet.
    #[schema(value_type = Vec<String>)]
    pub gateways: Vec<IpAddr>,
    /// Ranges from which addresses are assigned, at most one in each of `subnets`.
    #[schema(value_type = Vec<String>)]
    pub ip_ranges: Vec<IpNet>,
    /// Addresses in `subnets` that are never assigned to endpoints, by name.
    #[schema(value_type = BTreeMap<String, String>)]
    pub aux_addresses: BTreeMap<String, IpAddr>,
    /// Enable IPv6 in addition to IPv4. Default subnet: a /64 of the cluster's own prefix.
    pub ipv6: bool,
    /// Additional static routes of the endpoints.
    pub routes: Vec<Route>,
    /// MTU of the endpoints in bytes. Default: derived from the underlay.
    pub mtu: Option<u32>,
    /// VXLAN network identifier, 1-16777215. Default: the smallest free one from 4097 up; 4096 for the
    /// ingress network.
    pub vni: Option<u32>,
    /// Options that the network keeps.
    #[serde(flatten, serialize_with = "non_default")]
    pub settings: NetworkSettings,
    /// Sets `fast_path_mode` to `on` or `off`.
    // Hides the field of `settings`, where `false` could not be told from the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fast_path: Option<bool>,
    /// Allow subnets that overlap another network's.
    pub allow_overlap: bool,
    /// Operator annotations.
    pub labels: BTreeMap<String, String>,
    /// Use this network for published ports. At most one network can be used; every node gets an address from
    /// it.
    pub ingress: bool,
    /// Add subnets from the cluster's pools before it is full. Default: only if `subnets` has none of IPv4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grows: Option<bool>,
}

/// Changes a network. Omitted fields keep their value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NetworkUpdateRequest {
    /// Changes of the network's options.
    #[serde(flatten, serialize_with = "non_default")]
    pub settings: NetworkSettingsChange,
    /// Routes to add.
    pub routes_add: Vec<Route>,
    /// Destinations of routes to remove, before any is added.
    #[schema(value_type = Vec<String>)]
    pub routes_rm: Vec<IpNet>,
    /// New MTU in bytes of endpoints; 0 to derive it from the underlay.
    pub mtu: Option<u32>,
    /// Subnets to add, of an IP version that the network already has. Endpoints keep their addresses.
    #[schema(value_type = Vec<String>)]
    pub subnets_add: Vec<IpNet>,
    /// Like [`NetworkCreateRequest::gateways`], for `subnets_add`.
    #[schema(value_type = Vec<String>)]
    pub gateways: Vec<IpAddr>,
    /// Like [`NetworkCreateRequest::ip_ranges`], for `subnets_add`.
    #[schema(value_type = Vec<String>)]
    pub ip_ranges: Vec<IpNet>,
    /// Additional addresses in `subnets_add` that are never assigned to endpoints, by name.
    #[schema(value_type = BTreeMap<String, String>)]
    pub aux_addresses: BTreeMap<String, IpAddr>,
    /// Labels to set.
    pub labels_add: BTreeMap<String, String>,
    /// Labels to remove, before any is set.
    pub labels_rm: Vec<String>,
}

/// Attaches a network namespace of this node to a network. Requires exactly one of `pid` and `netns`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AttachRequest {
    /// Name, id or unique id prefix.
    pub network: String,
    /// Id of a process in the namespace, as seen by the agent.
    #[serde(default)]
    pub pid: Option<u32>,
    /// Path of the namespace, as seen by the agent.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub netns: Option<PathBuf>,
    /// A DNS label, unique in the network. Default: derived from the endpoint's id.
    #[serde(default)]
    pub name: Option<String>,
    /// IPv4 address. Default: the next free one.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub ip: Option<Ipv4Addr>,
    /// IPv6 address. Default: the next free one.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub ip6: Option<Ipv6Addr>,
    /// MAC address. Default: derived from the IP address.
    #[serde(default, with = "super::text")]
    #[schema(value_type = Option<String>)]
    pub mac: Option<MacAddr>,
    /// Interface name. Default: the first free of eth0, eth1, ..
    #[serde(default)]
    pub ifname: Option<String>,
    /// Additional DNS names.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// Service to join: name, id or unique id prefix.
    #[serde(default)]
    pub service: Option<String>,
    /// Share of the service's new flows relative to the other endpoints; 0 receives none. Default: 1.
    #[serde(default)]
    pub weight: Option<u16>,
    /// Operator annotations. `weft.host-ports` lists ports of this node that lead to the container, as
    /// `[IP:]FIRST[-LAST]:TARGET[/udp]`, separated by spaces.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// What manages the container.
    #[serde(default = "attached")]
    pub kind: Kind,
    /// Service to create with this endpoint as its first one. Cannot be combined with `service`.
    #[serde(default)]
    pub publish: Option<PublishRequest>,
    /// The container, if a runtime manages it. Cannot be combined with `name`, `aliases` and `publish`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<RuntimeContainer>,
}

/// A container of a runtime. Its endpoint gets a similar name if its own is taken, and replaces an earlier endpoint
/// with the same container, network and interface name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RuntimeContainer {
    /// The runtime's id of it.
    pub id: String,
    /// Its name, in any form. Default: derived from `id`.
    #[serde(default)]
    pub name: Option<String>,
    /// Further names, in any form.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// Whether the runtime listens on the container's host ports, to reserve them.
    #[serde(default)]
    pub reserves_ports: bool,
}

/// Changes an endpoint. Omitted fields keep their value. Removals are applied before additions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct EndpointUpdateRequest {
    /// A DNS label, unique in the network.
    pub name: Option<String>,
    /// Additional DNS names to add.
    pub aliases_add: Vec<String>,
    /// Additional DNS names to remove.
    pub aliases_rm: Vec<String>,
    /// Labels to set.
    pub labels_add: BTreeMap<String, String>,
    /// Labels to remove.
    pub labels_rm: Vec<String>,
    /// Service to join: name, id or unique id prefix. The endpoint leaves its current service after draining.
    pub service: Option<String>,
    /// Leave the current service after draining. Cannot be combined with `service`.
    pub service_rm: bool,
    /// Share of the service's new flows relative to the other endpoints; 0 receives none.
    pub weight: Option<u16>,
}

/// Selects endpoints. All given conditions must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct EndpointsQuery {
    /// Endpoints on this node: name, id or unique id prefix, or `self`.
    pub node: Option<String>,
    /// Endpoints with this label: `KEY=VALUE`, or `KEY` for any value.
    pub label: Option<String>,
}

impl EndpointsQuery {
    /// Whether an endpoint's labels match.
    pub fn accepts_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        self.label
            .as_ref()
            .is_none_or(|wanted| has_label(labels, wanted))
    }
}

/// Options for detaching an endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DetachQuery {
    /// Detach even if the endpoint is on another node or its namespace is gone. Skips draining for a member
    /// of a service.
    pub force: bool,
}

/// Waits until every ready node's kernel reflects a change. Requires exactly one of `revision`, `endpoint`
/// and
/// `service`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct WaitRequest {
    /// Log index.
    pub revision: Option<u64>,
    /// `NAME.NETWORK`, a unique name, or an id.
    pub endpoint: Option<String>,
    /// Name, id or unique id prefix. Includes the service's endpoints.
    pub service: Option<String>,
    /// Timeout in milliseconds, at most an hour. Default: 30 seconds.
    pub timeout_ms: Option<u64>,
}

impl AttachRequest {
    /// Creates a request for one namespace, with defaults for everything else.
    pub fn new(network: impl Into<String>) -> Self {
        Self {
            network: network.into(),
            pid: None,
            netns: None,
            name: None,
            ip: None,
            ip6: None,
            mac: None,
            ifname: None,
            aliases: Vec::new(),
            service: None,
            weight: None,
            labels: BTreeMap::new(),
            kind: Kind::Attached,
            publish: None,
            container: None,
        }
    }

    /// Returns the path of the namespace.
    pub fn netns_path(&self) -> Result<PathBuf, ApiError> {
        match (self.pid, &self.netns) {
            (Some(pid), None) if pid > 0 => Ok(PathBuf::from(format!("/proc/{pid}/ns/net"))),
            (None, Some(path)) if path.is_absolute() => Ok(path.clone()),
            (None, Some(path)) => Err(ApiError::invalid(format!(
                "the namespace path `{}` is not absolute; give a path such as /run/netns/blue",
                path.display()
            ))),
            _ => Err(ApiError::invalid(
                "the namespace is missing or ambiguous; give either a process ID above 0 or a path",
            )),
        }
    }
}

impl fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRequest")
            .field("remotes", &self.remotes)
            .field("invited", &self.invited)
            .field("advertise_addr", &self.advertise_addr)
            .field("listen_addr", &self.listen_addr)
            .field("data_path_addr", &self.data_path_addr)
            .field("availability", &self.availability)
            .finish_non_exhaustive()
    }
}

fn attached() -> Kind {
    Kind::Attached
}

/// Whether there is the label `KEY=VALUE`, or `KEY` with any value.
pub fn has_label(labels: &BTreeMap<String, String>, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|found| found == value),
        None => labels.contains_key(wanted),
    }
}
