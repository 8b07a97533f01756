//! Arguments of the commands that create and change networks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

#[cfg(doc)]
use super::Command;
use crate::codec::since::Since;
use crate::rows::{
    Attachment, Driver, EndpointId, Labels, NetworkId, NetworkSettings, NetworkSettingsChange,
    NodeId, Route, Vni,
};
#[cfg(doc)]
use crate::rows::{Cluster, Network};

/// Network to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSpec {
    /// Random ID.
    pub id: NetworkId,
    /// Requested name; must be unused.
    pub name: String,
    /// Driver that connects the endpoints.
    pub driver: Driver,
    /// Subnets. Without an IPv4 subnet, one is assigned from the cluster's pools, unless all given
    /// subnets are IPv6 and `ipv6` is not set.
    pub subnets: Vec<SubnetSpec>,
    /// Gives endpoints addresses of both families. Without an IPv6 subnet, one is assigned from
    /// [`Cluster::ula_prefix`].
    pub ipv6: bool,
    /// See [`Network::aux_addresses`].
    pub aux_addresses: BTreeMap<String, IpAddr>,
    /// VNI, only for drivers with tunnels. `None` assigns the lowest free one from [`Vni::FIRST`], or
    /// [`Vni::INGRESS`] to the ingress network.
    pub vni: Option<Vni>,
    /// See [`Network::routes`].
    pub routes: Vec<Route>,
    /// MTU of endpoints; `None` derives it.
    pub mtu: Option<u32>,
    /// See [`Network::settings`].
    pub settings: NetworkSettings,
    /// Allow subnets that overlap another network's.
    pub allow_overlap: bool,
    /// Annotations.
    pub labels: Labels,
    /// Create the ingress network, which carries published ports and gives every node an address.
    /// Refused if there is one already.
    pub ingress: bool,
    /// See [`Network::grows`]; `None`: only if the cluster assigns the IPv4 subnet.
    #[serde(with = "Since::<13>")]
    pub grows: Option<bool>,
}

/// Changes for [`Command::UpdateNetwork`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedNetworkChange", into = "EncodedNetworkChange")]
pub struct NetworkChange {
    /// Changes of [`Network::settings`].
    pub settings: NetworkSettingsChange,
    /// Routes to add.
    pub routes_add: Vec<Route>,
    /// Destinations of routes to remove; removals are applied before additions.
    pub routes_remove: Vec<IpNet>,
    /// New MTU in bytes; `Some(None)` derives it again.
    pub mtu: Option<Option<u32>>,
    /// Subnets to add, of an address family that the network already has.
    pub subnets_add: Vec<SubnetSpec>,
    /// Reserved addresses in the added subnets, never assigned to endpoints, keyed by names that are
    /// new to the network.
    pub aux_addresses: BTreeMap<String, IpAddr>,
    /// Labels to set.
    pub labels_add: Labels,
    /// Labels to remove.
    pub labels_remove: Vec<String>,
}

/// [`NetworkChange`] in the order of protocol 7, when its settings were separate fields.
#[derive(Serialize, Deserialize)]
struct EncodedNetworkChange {
    encrypted: Option<bool>,
    routes_add: Vec<Route>,
    routes_remove: Vec<IpNet>,
    multicast: Option<bool>,
    mtu: Option<Option<u32>>,
    subnets_add: Vec<SubnetSpec>,
    aux_addresses: BTreeMap<String, IpAddr>,
    labels_add: Labels,
    labels_remove: Vec<String>,
    /// All settings except those above.
    #[serde(with = "Since::<10>")]
    later: NetworkSettingsChange,
}

impl From<NetworkChange> for EncodedNetworkChange {
    fn from(mut change: NetworkChange) -> Self {
        Self {
            encrypted: change.settings.encrypted.take(),
            routes_add: change.routes_add,
            routes_remove: change.routes_remove,
            multicast: change.settings.multicast.take(),
            mtu: change.mtu,
            subnets_add: change.subnets_add,
            aux_addresses: change.aux_addresses,
            labels_add: change.labels_add,
            labels_remove: change.labels_remove,
            later: change.settings,
        }
    }
}

impl From<EncodedNetworkChange> for NetworkChange {
    fn from(encoded: EncodedNetworkChange) -> Self {
        Self {
            settings: NetworkSettingsChange {
                encrypted: encoded.encrypted,
                multicast: encoded.multicast,
                ..encoded.later
            },
            routes_add: encoded.routes_add,
            routes_remove: encoded.routes_remove,
            mtu: encoded.mtu,
            subnets_add: encoded.subnets_add,
            aux_addresses: encoded.aux_addresses,
            labels_add: encoded.labels_add,
            labels_remove: encoded.labels_remove,
        }
    }
}

/// Subnet chosen by the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubnetSpec {
    /// Host bits must be zero.
    pub cidr: IpNet,
    /// Gateway address; `None` selects the first address.
    pub gateway: Option<IpAddr>,
    /// See [`Subnet::range`](crate::rows::Subnet::range).
    pub range: Option<IpNet>,
}

/// A host for [`Command::AttachHost`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSpec {
    /// ID of the endpoint, unless the host has one already.
    pub id: EndpointId,
    /// The network.
    pub network: NetworkId,
    /// The host's node.
    pub node: NodeId,
    /// Its network namespace.
    pub attachment: Attachment,
}
