use std::collections::BTreeMap;
use std::fmt;
use std::iter::Sum;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use weft_base::duration;
use weft_model::{BackendNumbers, EndpointMode, Scheduler, limits};

use super::{Advice, Cause, HealthCheck, Port, Warning, Workload};

/// Default affinity timeout, as in Kubernetes.
const AFFINITY_TIMEOUT: &str = "3h";

/// A group of endpoints with a common name and virtual IP addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Service {
    /// Never reused.
    pub id: String,
    /// Unique in the cluster.
    pub name: String,
    /// Networks that its endpoints may use and on which its name resolves.
    pub networks: Vec<ServiceNetwork>,
    /// Published host ports.
    pub ports: Vec<Port>,
    /// Whether its name resolves to virtual IP addresses or to endpoint addresses.
    pub mode: EndpointMode,
    /// How new flows are distributed over the endpoints.
    pub scheduler: Scheduler,
    /// Whether later flows of a client go to the same endpoint.
    pub affinity: Affinity,
    /// Time for connection draining, in milliseconds.
    pub drain_timeout_ms: u32,
    /// Seconds until an idle flow expires; `null` means five days for TCP and five minutes for UDP.
    pub idle_timeout_s: Option<u32>,
    /// `null`: an endpoint is ready as soon as it is programmed.
    pub health: Option<HealthCheck>,
    /// Its endpoints, by node and name.
    pub endpoints: Vec<ServiceEndpoint>,
    /// Current flows of all endpoints; `null` if unknown for one of them.
    pub connections: Option<u64>,
    /// Sum of the current endpoints' traffic counters, without removed endpoints; `null` if unknown for one
    /// of them.
    pub totals: Option<Totals>,
    /// Operator annotations.
    pub labels: BTreeMap<String, String>,
    /// Created by `weft run --publish`: the service is removed with its last endpoint.
    pub ends_with_endpoints: bool,
    /// Log index of the last change.
    pub revision: u64,
    /// Obstacles to its published ports, by node.
    pub warnings: Vec<Warning>,
    /// Its tasks, if `docker service` has created it; `null` on workers and in events.
    pub workload: Option<Workload>,
}

/// A network of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceNetwork {
    /// Name of the network.
    pub name: String,
    /// Id of the network.
    pub id: String,
    /// Virtual IP address: IPv4, or IPv6 on a network without IPv4; `null` in mode `dnsrr`.
    #[schema(value_type = Option<String>, example = "10.0.1.2")]
    pub vip: Option<IpAddr>,
    /// IPv6 virtual IP address; `null` on a network without IPv6 and in mode `dnsrr`.
    #[schema(value_type = Option<String>, example = "fd00::2")]
    pub vip6: Option<Ipv6Addr>,
}

/// An endpoint of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceEndpoint {
    /// Id of the endpoint.
    pub id: String,
    /// Name of the endpoint.
    pub name: String,
    /// `SERVICE.SLOT` if it belongs to a task.
    #[serde(default)]
    pub task: Option<String>,
    /// Name of its network.
    pub network: String,
    /// Name of its node.
    pub node: String,
    /// Network namespace on the node, which all endpoints of a container share. Empty until the container exists.
    #[serde(default)]
    pub netns: String,
    /// IPv4 address; `null` on a network without IPv4.
    #[schema(value_type = Option<String>, example = "10.0.1.3")]
    pub ipv4: Option<Ipv4Addr>,
    /// IPv6 address; `null` on a network without IPv6.
    #[schema(value_type = Option<String>, example = "fd00::3")]
    pub ipv6: Option<Ipv6Addr>,
    /// Share of new flows relative to the other endpoints; 0 receives none.
    pub weight: u16,
    /// Whether it receives new flows.
    pub state: BackendState,
    /// Ports on which it refuses or ignores clients, such as `80/tcp`. There it receives no new flows while another
    /// endpoint works.
    #[serde(default)]
    pub failing_ports: Vec<String>,
    /// Current flows; `null` if unknown.
    pub connections: Option<u64>,
    /// Traffic counters since it was attached; `null` if unknown.
    pub totals: Option<Totals>,
    /// Why `connections` and `totals` are unknown, in one line.
    pub numbers_error: Option<String>,
}

/// Traffic counters from the kernel of the endpoint's node; they continue while no agent runs. Connections
/// that the container opened and its traffic with itself are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Totals {
    /// Connections from clients; for protocols other than TCP, flows.
    pub connections: u64,
    /// Packets from clients, as the kernel handles them: TCP segments merged on receipt count as one.
    pub packets_in: u64,
    /// Bytes of these packets, with IP headers.
    pub bytes_in: u64,
    /// Packets to clients.
    pub packets_out: u64,
    /// Bytes of these packets, with IP headers.
    pub bytes_out: u64,
}

/// Whether later flows of a client go to the same endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Affinity {
    /// Each flow is scheduled independently.
    #[default]
    None,
    /// All flows from one client address go to the same endpoint.
    ClientIp {
        /// Seconds after the client's last flow until its endpoint may change.
        timeout_s: u32,
    },
}

/// Whether an endpoint of a service receives new flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BackendState {
    /// No: not ready yet.
    Starting,
    /// Yes.
    Ready,
    /// No: its health check fails.
    Unhealthy,
    /// No: its connections are being drained before removal.
    Draining,
    /// No: its node is down.
    Down,
}

impl Service {
    /// Converts a service with its endpoints, resolving ids to names with `view`. `numbers` returns the
    /// statistics of an endpoint, or why they are unknown.
    pub fn from_row<'a>(
        row: &weft_model::Service,
        members: impl IntoIterator<Item = &'a Arc<weft_model::Endpoint>>,
        view: &weft_model::View,
        numbers: impl Fn(&weft_model::Endpoint) -> Result<BackendNumbers, String>,
    ) -> Self {
        let mut endpoints: Vec<ServiceEndpoint> = members
            .into_iter()
            .map(|member| ServiceEndpoint::from_row(member, view, numbers(member)))
            .collect();
        endpoints.sort_by(|a, b| (&a.node, &a.name, &a.id).cmp(&(&b.node, &b.name, &b.id)));
        Self {
            id: row.id.to_string(),
            name: row.name.clone(),
            networks: row
                .networks
                .iter()
                .map(|network| ServiceNetwork::from_row(network, view))
                .collect(),
            ports: row.ports.iter().map(Port::from).collect(),
            mode: row.mode,
            scheduler: row.settings.scheduler,
            affinity: row.settings.affinity.into(),
            drain_timeout_ms: row.settings.drain_timeout_ms,
            idle_timeout_s: row.settings.idle_timeout_s,
            health: row.settings.health.as_ref().map(HealthCheck::from),
            connections: endpoints.iter().map(|endpoint| endpoint.connections).sum(),
            totals: endpoints.iter().map(|endpoint| endpoint.totals).sum(),
            endpoints,
            labels: weft_model::shown_labels(&row.labels),
            ends_with_endpoints: row.ends_with_endpoints,
            revision: row.revision,
            warnings: port_warnings(row, view),
            workload: None,
        }
    }

    /// Number of endpoints that receive new flows.
    pub fn ready(&self) -> usize {
        let ready = |endpoint: &&ServiceEndpoint| endpoint.state == BackendState::Ready;
        self.endpoints.iter().filter(ready).count()
    }
}

/// Returns the obstacles that live nodes report, published addresses that no node has, and missing encryption.
fn port_warnings(row: &weft_model::Service, view: &weft_model::View) -> Vec<Warning> {
    if row.ports.is_empty() {
        return Vec::new();
    }
    let nodes = view.nodes.values();
    let up = nodes.filter(|node| node.status == weft_model::NodeStatus::Ready);
    let told = up.flat_map(|node| {
        let notices = node.notices.iter();
        let concern = notices.filter(|notice| notice.service.is_none_or(|id| id == row.id));
        concern.map(|notice| Warning::of_notice(node, notice))
    });
    let mut warnings: Vec<Warning> = told.collect();
    warnings.extend(port_advice(row, view).map(|advice| Warning::advised(None, &advice)));
    warnings.sort();
    warnings
}

/// Describes the ports of a service whose address no node has, or which lack their encryption.
pub fn port_advice(
    row: &weft_model::Service,
    view: &weft_model::View,
) -> impl Iterator<Item = Advice> {
    let unassigned = weft_model::PortRange::split(&row.ports).filter_map(|range| {
        let ip = range.first.ip?;
        if weft_model::is_of_a_node(view, ip) {
            return None;
        }
        let reason = format!(
            "no node has the address {ip}, so port {}/{} is unreachable there until a node gets the address",
            range.published(),
            range.first.protocol
        );
        let remedy = "give a node that address, or publish the port at another one";
        Some(Advice::new(Cause::PublishedPort, reason, remedy))
    });
    unassigned.chain(super::clear_ports::advice(row, view))
}

impl ServiceNetwork {
    fn from_row(row: &weft_model::ServiceNetwork, view: &weft_model::View) -> Self {
        let id = row.network.to_string();
        Self {
            name: view
                .networks
                .get(&row.network)
                .map_or_else(|| id.clone(), |network| network.name.clone()),
            id,
            vip: row.vips().next(),
            vip6: row.vip6,
        }
    }

    /// Returns the virtual IP addresses, IPv4 first.
    pub fn vips(&self) -> impl Iterator<Item = IpAddr> + use<> {
        let v4 = self.vip.filter(IpAddr::is_ipv4).into_iter();
        v4.chain(self.vip6.map(IpAddr::V6))
    }
}

impl ServiceEndpoint {
    /// Returns the name for people: that of its task, else its own.
    pub fn display_name(&self) -> &str {
        self.task.as_ref().unwrap_or(&self.name)
    }

    /// Formats the addresses for display, IPv4 first.
    pub fn address_text(&self) -> String {
        let v4 = self.ipv4.map(|v4| v4.to_string());
        let v6 = self.ipv6.map(|v6| v6.to_string());
        v4.into_iter().chain(v6).collect::<Vec<_>>().join(",")
    }

    fn from_row(
        row: &weft_model::Endpoint,
        view: &weft_model::View,
        numbers: Result<BackendNumbers, String>,
    ) -> Self {
        let network = view.networks.get(&row.network).map(|n| n.name.clone());
        let node = view.nodes.get(&row.node).map(|n| n.name.clone());
        Self {
            id: row.id.to_string(),
            name: row.name.clone(),
            task: row.task_name().map(str::to_owned),
            network: network.unwrap_or_else(|| row.network.to_string()),
            node: node.unwrap_or_else(|| row.node.to_string()),
            netns: super::endpoint::netns(row),
            ipv4: row.ipv4,
            ipv6: row.ipv6,
            weight: row.weight,
            state: BackendState::of(row, view),
            failing_ports: row.failing_ports().map(|port| port.to_string()).collect(),
            connections: numbers.as_ref().ok().map(|numbers| numbers.connections),
            totals: numbers.as_ref().ok().map(Totals::from),
            numbers_error: numbers.err(),
        }
    }
}

impl From<&BackendNumbers> for Totals {
    fn from(numbers: &BackendNumbers) -> Self {
        Self {
            connections: numbers.connections_total,
            packets_in: numbers.packets_in,
            bytes_in: numbers.bytes_in,
            packets_out: numbers.packets_out,
            bytes_out: numbers.bytes_out,
        }
    }
}

impl Sum for Totals {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            connections: sum.connections.saturating_add(one.connections),
            packets_in: sum.packets_in.saturating_add(one.packets_in),
            bytes_in: sum.bytes_in.saturating_add(one.bytes_in),
            packets_out: sum.packets_out.saturating_add(one.packets_out),
            bytes_out: sum.bytes_out.saturating_add(one.bytes_out),
        })
    }
}

impl BackendState {
    /// Returns the state that the endpoint's node reports, or `Down` if the node is down.
    pub fn of(row: &weft_model::Endpoint, view: &weft_model::View) -> Self {
        let node = view.nodes.get(&row.node);
        if node.is_none_or(|node| node.status == weft_model::NodeStatus::Down) {
            return Self::Down;
        }
        match row.backend {
            weft_model::BackendState::Starting => Self::Starting,
            weft_model::BackendState::Ready => Self::Ready,
            weft_model::BackendState::Unhealthy => Self::Unhealthy,
            weft_model::BackendState::Draining => Self::Draining,
        }
    }
}

impl FromStr for Affinity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let timeout = match (text, text.split_once('=')) {
            ("none", _) => return Ok(Self::None),
            ("client-ip", _) => AFFINITY_TIMEOUT,
            (_, Some(("client-ip", timeout))) => timeout,
            _ => return Err("not an affinity; write none, client-ip or client-ip=10m".to_owned()),
        };
        let timeout = duration::seconds(timeout, &limits::AFFINITY_TIMEOUTS_S)?;
        // The valid range fits into 32 bits.
        let timeout_s = u32::try_from(timeout.as_secs()).unwrap_or(u32::MAX);
        Ok(Self::ClientIp { timeout_s })
    }
}

impl From<Option<weft_model::Affinity>> for Affinity {
    fn from(affinity: Option<weft_model::Affinity>) -> Self {
        match affinity {
            None => Self::None,
            Some(weft_model::Affinity { timeout_s }) => Self::ClientIp { timeout_s },
        }
    }
}

impl From<Affinity> for Option<weft_model::Affinity> {
    fn from(affinity: Affinity) -> Self {
        match affinity {
            Affinity::None => None,
            Affinity::ClientIp { timeout_s } => Some(weft_model::Affinity { timeout_s }),
        }
    }
}

impl fmt::Display for BackendState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Starting => "starting",
            Self::Ready => "ready",
            Self::Unhealthy => "unhealthy",
            Self::Draining => "draining",
            Self::Down => "down",
        })
    }
}
