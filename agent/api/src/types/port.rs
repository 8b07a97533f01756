use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use weft_model::{Protocol, PublishMode, SourceMode};

/// A host port that leads to a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Port {
    /// Port on the hosts. In a request, 0 or an omitted value lets the cluster choose one from 30000-32767.
    #[serde(default)]
    pub published: u16,
    /// Port that the service's endpoints listen on, 1-65535.
    pub target: u16,
    /// Default: `tcp`.
    #[serde(default)]
    pub protocol: Protocol,
    /// Default: `ingress`.
    #[serde(default)]
    pub mode: PublishMode,
    /// Publish only on this host address. Default: all addresses.
    #[serde(default)]
    #[schema(value_type = Option<String>, example = "192.0.2.1")]
    pub ip: Option<IpAddr>,
    /// Default: `preserve`.
    #[serde(default)]
    pub source: SourceMode,
    /// Allowed client ranges. Default: all clients.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub allow_from: Vec<IpNet>,
    /// Publish the port even if a host program uses it; the program then receives no traffic from clients. A
    /// worker can override only programs of its own host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Identifies a published port of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PortKey {
    /// Port on the hosts.
    pub published: u16,
    /// Default: `tcp`.
    #[serde(default)]
    pub protocol: Protocol,
}

impl From<&weft_model::PublishedPort> for Port {
    fn from(port: &weft_model::PublishedPort) -> Self {
        Self {
            published: port.published,
            target: port.target,
            protocol: port.protocol,
            mode: port.mode,
            ip: port.ip,
            source: port.source,
            allow_from: port.allow_from.clone(),
            force: port.force,
        }
    }
}

impl From<Port> for weft_model::PublishedPort {
    fn from(port: Port) -> Self {
        Self {
            published: port.published,
            target: port.target,
            protocol: port.protocol,
            mode: port.mode,
            ip: port.ip,
            source: port.source,
            allow_from: port.allow_from,
            force: port.force,
        }
    }
}
