use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use clap::ValueEnum;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{EncryptionStage, Labels, NetworkId, Revision, ServiceId, ServiceSettings};
use crate::codec::since::Since;

/// A named set of endpoints ([`super::Endpoint::service`]), reached by one name, by one virtual IP per
/// network, and by published ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Chosen by the proposer.
    pub id: ServiceId,
    /// Unique among the services of the cluster; a DNS label.
    pub name: String,
    /// Networks with its virtual IPs and endpoints; without duplicates. Only a workload's service may have none.
    pub networks: Vec<ServiceNetwork>,
    /// Published ports; `published` is never zero here.
    pub ports: Vec<PublishedPort>,
    /// How its name resolves.
    pub mode: EndpointMode,
    /// How it balances its flows.
    pub settings: ServiceSettings,
    /// Operator annotations.
    pub labels: Labels,
    /// Last change.
    pub revision: Revision,
    /// Created implicitly with an endpoint, and deleted with its last one. With the label [`LABEL_PORTS`], it remains
    /// until [`Command::ExpireService`](crate::command::Command::ExpireService), because its containers may return.
    pub ends_with_endpoints: bool,
    /// The results of [`Self::mesh_port`] that differ from the published number.
    #[serde(with = "Since::<13>")]
    pub mesh_ports: BTreeMap<PortKey, u16>,
    /// Its ports in ingress mode, if it or one of its containers is on an encrypted network.
    #[serde(with = "Since::<14>")]
    pub encrypted_ports: BTreeMap<PortKey, EncryptionStage>,
}

/// A published port on one address of the nodes, or on all (`None`).
pub type PortKey = (Protocol, u16, Option<IpAddr>);

/// Label that lists ports to publish, separated by spaces. An endpoint has those that its container requests, and a
/// service those that were published for this reason.
pub const LABEL_PORTS: &str = "weft.publish";

/// Label of a service that a workload owns.
pub const LABEL_WORKLOAD: &str = "weft.workload";

impl Service {
    /// Whether a client has removed its workload, and it remains only for the connections of stopping tasks.
    pub fn is_retired(&self) -> bool {
        super::retired::is_retired(&self.name, self.id.0, &self.labels)
    }

    /// Returns its name, or its former name if it is retired.
    pub fn given_name(&self) -> &str {
        let former = self.labels.get(super::LABEL_RETIRED);
        former.filter(|_| self.is_retired()).unwrap_or(&self.name)
    }

    /// Returns the published ports that nobody else may take.
    pub fn claimed_ports(&self) -> &[PublishedPort] {
        if self.is_retired() { &[] } else { &self.ports }
    }

    /// Returns the number that identifies a published port between nodes. The second node does not see the address
    /// to which the client connected, so ports that differ only in it need different numbers.
    pub fn mesh_port(&self, port: &PublishedPort) -> u16 {
        let assigned = self.mesh_ports.get(&port.key());
        assigned.copied().unwrap_or(port.published)
    }

    /// Whether clients use the backends of their own site while it has any.
    pub fn prefers_near(&self) -> bool {
        self.labels
            .get(LABEL_PREFER)
            .is_some_and(|value| value == NEAR)
    }

    /// Whether a workload owns it, or did until its removal.
    pub fn has_workload(&self) -> bool {
        self.labels.contains_key(LABEL_WORKLOAD)
    }

    /// Returns the command that changes it, for hints. Only Docker's command changes the service of a workload.
    pub fn update_command(&self) -> &'static str {
        if self.has_workload() {
            "docker service update"
        } else {
            "weft service update"
        }
    }

    /// Returns the command that removes a published port, for hints.
    pub fn unpublish_command(&self, protocol: Protocol, published: u16) -> String {
        let port = self
            .ports
            .iter()
            .find(|port| port.protocol == protocol && port.published == published);
        let selector = match port {
            // Docker selects a port by its target.
            Some(port) if self.has_workload() => {
                format!(
                    "target={},protocol={protocol},mode={}",
                    port.target, port.mode
                )
            }
            _ => format!("{published}/{protocol}"),
        };
        let command = self.update_command();
        format!("{command} --publish-rm {selector} {}", self.name)
    }

    /// Returns its ports in ingress mode.
    pub fn ingress_ports(&self) -> impl Iterator<Item = &PublishedPort> {
        self.ports
            .iter()
            .filter(|port| port.mode == PublishMode::Ingress)
    }
}

impl PublishedPort {
    pub(crate) fn key(&self) -> PortKey {
        (self.protocol, self.published, self.ip)
    }
}

/// Returns the label that lists further names of a workload's service on a network, separated by spaces.
pub fn aliases_label(network: NetworkId) -> String {
    format!("weft.aliases.{network}")
}

/// Returns the further names that a service with these labels has on a network.
pub fn aliases_in(labels: &Labels, network: NetworkId) -> impl Iterator<Item = &str> {
    let listed = labels
        .get(LABEL_WORKLOAD)
        .and_then(|_| labels.get(&aliases_label(network)));
    let names = listed.into_iter().flat_map(|all| all.split(' '));
    names.filter(|name| super::name::is_alias(name))
}

/// A service on one network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceNetwork {
    /// The network.
    pub network: NetworkId,
    /// Virtual IPv4 address, with [`EndpointMode::Vip`] on a network with IPv4. Allocated from the network's
    /// subnets, and unique in the network.
    pub vip: Option<Ipv4Addr>,
    /// Virtual IPv6 address, like `vip`.
    pub vip6: Option<Ipv6Addr>,
}

/// A port on the nodes that forwards to a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPort {
    /// Port on the nodes. In a request, zero allocates a free one from
    /// [`crate::limits::DYNAMIC_PORTS`].
    pub published: u16,
    /// Port on the endpoints.
    pub target: u16,
    /// Transport.
    pub protocol: Protocol,
    /// Nodes that accept connections.
    pub mode: PublishMode,
    /// The only node address or floating IP that accepts connections; `None`: all addresses.
    pub ip: Option<IpAddr>,
    /// Source address that the endpoint sees.
    pub source: SourceMode,
    /// Prefixes of allowed clients, without host bits; empty allows all.
    pub allow_from: Vec<IpNet>,
    /// Takes the port over from any program on the host that listens on it, instead of rejecting the request.
    #[serde(with = "Since::<9>")]
    pub force: bool,
}

/// How a service's name resolves.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
pub enum EndpointMode {
    /// To a virtual IP address on each network.
    #[default]
    Vip,
    /// To the addresses of its endpoints.
    DnsRr,
}

/// How new flows are distributed over endpoints. Endpoints with weight zero get none.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
pub enum Scheduler {
    /// Round robin.
    #[default]
    #[serde(rename = "rr")]
    #[value(name = "rr")]
    RoundRobin,
    /// Weighted round robin: in proportion to the weights.
    #[serde(rename = "wrr")]
    #[value(name = "wrr")]
    WeightedRoundRobin,
    /// Random, in proportion to the weights.
    Random,
    /// By a hash of the client's address.
    SourceHash,
    /// By a consistent hash of the flow (Eisenbud et al., NSDI 2016): few flows move when an endpoint is
    /// added or removed.
    Maglev,
    /// To the endpoint with the fewest flows relative to its weight.
    #[serde(rename = "least-conn")]
    #[value(name = "least-conn")]
    LeastConnections,
}

/// Session affinity by client address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    /// How long a client keeps its endpoint after its last new flow, in seconds.
    pub timeout_s: u32,
}

/// Transport protocol.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    ToSchema,
    ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// TCP (RFC 9293).
    #[default]
    Tcp,
    /// UDP (RFC 768).
    Udp,
}

/// Which hosts accept connections to a published port.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum PublishMode {
    /// Every host, for endpoints on any host.
    #[default]
    Ingress,
    /// Every host with an endpoint of the service, for its own endpoints only.
    Host,
}

/// Source address that endpoints see.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
pub enum SourceMode {
    /// The client's address.
    #[default]
    Preserve,
    /// An address of the host that the client connected to.
    Snat,
    /// An address of the host. The connection starts with a PROXY protocol version 2 header that contains the
    /// client's address. TCP only.
    ProxyV2,
}

/// How a node checks its own endpoints of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// The probe.
    pub probe: Probe,
    /// Interval between probes, in milliseconds.
    pub interval_ms: u32,
    /// Timeout of a probe, in milliseconds.
    pub timeout_ms: u32,
    /// Consecutive failures after which an endpoint is unhealthy.
    pub retries: u16,
}

/// Probe of a health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Probe {
    /// Succeeds if a TCP connection is accepted.
    Tcp {
        /// Port of the endpoint.
        port: u16,
    },
    /// Succeeds if `GET` returns a status from 200 to 399.
    Http {
        /// Port of the endpoint.
        port: u16,
        /// Begins with `/`.
        path: String,
    },
    /// Succeeds if a program of the host, run in the endpoint's network namespace, exits with status 0.
    Exec {
        /// The command line.
        command: Vec<String>,
    },
}

/// State of an endpoint in its service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackendState {
    /// Not reported ready by its node yet; gets no flows.
    #[default]
    Starting,
    /// Gets flows.
    Ready,
    /// Fails its health check; gets no flows.
    Unhealthy,
    /// About to leave: keeps its flows and gets no new ones. Final.
    Draining,
}

impl ServiceNetwork {
    /// Virtual IPs on this network, IPv4 first.
    pub fn vips(&self) -> impl Iterator<Item = IpAddr> + Clone + use<> {
        let v4 = self.vip.map(IpAddr::V4).into_iter();
        v4.chain(self.vip6.map(IpAddr::V6))
    }
}

impl fmt::Display for EndpointMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Vip => "vip",
            Self::DnsRr => "dnsrr",
        })
    }
}

impl fmt::Display for Scheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::RoundRobin => "rr",
            Self::WeightedRoundRobin => "wrr",
            Self::Random => "random",
            Self::SourceHash => "source-hash",
            Self::Maglev => "maglev",
            Self::LeastConnections => "least-conn",
        })
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}

impl fmt::Display for PublishMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ingress => "ingress",
            Self::Host => "host",
        })
    }
}

impl fmt::Display for SourceMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Preserve => "preserve",
            Self::Snat => "snat",
            Self::ProxyV2 => "proxy-v2",
        })
    }
}

impl fmt::Display for BackendState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Starting => "starting",
            Self::Ready => "ready",
            Self::Unhealthy => "unhealthy",
            Self::Draining => "draining",
        })
    }
}

/// Label of a service that prefers some backends.
pub const LABEL_PREFER: &str = "weft.prefer";
const NEAR: &str = "near";

/// Checks the value of [`LABEL_PREFER`], if the labels have it.
pub fn check_preference(labels: &Labels) -> Result<(), String> {
    match labels.get(LABEL_PREFER) {
        Some(value) if value != NEAR => Err(format!(
            "label {LABEL_PREFER}={:.40} names no preference; write {NEAR}, or omit the label",
            value.escape_debug().to_string()
        )),
        _ => Ok(()),
    }
}
