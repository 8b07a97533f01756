use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use weft_model::NetworkSettings;
use weft_model::state::AddressUsage;

/// An isolated layer-2 segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Network {
    /// Never reused.
    pub id: String,
    /// Unique in the cluster.
    pub name: String,
    /// How endpoints are connected: `overlay` (across nodes, through VXLAN), `bridge` (within one node),
    /// `host-gw` (across nodes on one segment, through routes), `macvlan`, `ipvlan` and `vlan` (as hosts on
    /// the segment of a node interface).
    pub driver: String,
    /// Options of the driver, including defaults.
    pub options: BTreeMap<String, String>,
    /// VXLAN network identifier; `null` for a driver without tunnels.
    pub vni: Option<u32>,
    /// Address ranges.
    pub subnets: Vec<Subnet>,
    /// Additional static routes of its endpoints.
    pub routes: Vec<Route>,
    /// Addresses that are never assigned to endpoints, by name.
    #[schema(value_type = BTreeMap<String, String>)]
    pub aux_addresses: BTreeMap<String, IpAddr>,
    /// MTU of the endpoints in bytes.
    pub mtu: u32,
    /// Options that an operator chose.
    #[serde(flatten)]
    pub settings: NetworkSettings,
    /// Whether it carries published ports; at most one network does.
    pub ingress: bool,
    /// Whether its subnets may overlap another network's.
    pub allow_overlap: bool,
    /// Whether the cluster's setting encrypts it, whatever `encrypted` says.
    #[serde(default)]
    pub encrypted_by_cluster: bool,
    /// Whether it gets further subnets from the cluster's pools before it is full.
    #[serde(default)]
    pub grows: bool,
    /// Operator annotations.
    pub labels: BTreeMap<String, String>,
    /// Why it does not work on the responding node, in one line; `null` if it does.
    pub error: Option<String>,
    /// Warnings about the network, one line each.
    pub warnings: Vec<String>,
    /// Log index of the last change.
    pub revision: u64,
}

/// A static route of a network. All endpoints have it, except the next hop itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// Destination range.
    #[schema(value_type = String, example = "172.16.0.0/12")]
    pub destination: IpNet,
    /// Next hop, an address in the network.
    #[schema(value_type = String, example = "10.0.1.9")]
    pub via: IpAddr,
}

impl From<&weft_model::Route> for Route {
    fn from(row: &weft_model::Route) -> Self {
        Self {
            destination: row.destination,
            via: row.via,
        }
    }
}

impl From<Route> for weft_model::Route {
    fn from(route: Route) -> Self {
        Self {
            destination: route.destination,
            via: route.via,
        }
    }
}

/// One address range of a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Subnet {
    /// The range.
    #[schema(value_type = String, example = "10.0.1.0/24")]
    pub cidr: IpNet,
    /// Address of the default gateway.
    #[schema(value_type = String, example = "10.0.1.1")]
    pub gateway: IpAddr,
    /// Range from which addresses are assigned; `null`: the whole subnet.
    #[schema(value_type = Option<String>, example = "10.0.1.128/25")]
    pub ip_range: Option<IpNet>,
    /// Addresses in use by endpoints, services and nodes.
    pub used: u64,
    /// Addresses that can still be assigned, at most 2^53 - 1.
    pub free: u64,
}

impl Network {
    /// Converts a network. `mtu` is in bytes, and used addresses are counted from the endpoints of `view`.
    /// The caller sets `error`.
    pub fn from_row(row: &weft_model::Network, mtu: u32, view: &weft_model::View) -> Self {
        let subnets = row
            .subnets
            .iter()
            .map(|subnet| Subnet::from_row(subnet, row, view))
            .collect();
        Self {
            id: row.id.to_string(),
            name: row.name.clone(),
            driver: row.driver.to_string(),
            options: row.driver.options(),
            vni: row.vni.map(weft_model::Vni::get),
            subnets,
            routes: row.routes.iter().map(Route::from).collect(),
            aux_addresses: row.aux_addresses.clone(),
            mtu,
            settings: NetworkSettings {
                fast_path_mode: Some(row.settings.fast_mode()),
                ..row.settings
            },
            ingress: row.ingress,
            encrypted_by_cluster: row.driver.has_tunnels() && view.encryption().is_complete(),
            allow_overlap: row.allow_overlap,
            grows: view
                .cluster
                .as_ref()
                .is_some_and(|cluster| row.may_grow(cluster)),
            labels: row.labels.clone(),
            error: None,
            warnings: Vec::new(),
            revision: row.revision,
        }
    }
}

impl Subnet {
    fn from_row(
        row: &weft_model::Subnet,
        network: &weft_model::Network,
        view: &weft_model::View,
    ) -> Self {
        let room = AddressUsage::of(network, row, view.held_addresses(network.id));
        Self {
            cidr: row.cidr,
            gateway: row.gateway,
            ip_range: row.range,
            used: room.used,
            free: room.free,
        }
    }
}
