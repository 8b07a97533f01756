//! Converts between netavark's plugin interface and weft's API.

#![deny(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use serde::Deserialize;
use serde_json::{Value, json};
use weft_lb::dns::OWN_ADDRESS;

use crate::api::types::{
    AttachRequest, Endpoint, Network, Port, Protocol, PublishMode, PublishRequest, Service,
    SourceMode,
};
use crate::exit::CliError;
use crate::name;
use crate::runtime::{self, ContainerInterface};

/// Option of a Podman network with the name of weft's network, if it differs.
const NETWORK: &str = "weft.network";

/// Option of a container's network with the service that it joins.
const SERVICE: &str = "weft.service";

/// Input of `setup` and `teardown`.
#[derive(Debug, Deserialize)]
pub(super) struct SetupInput {
    container_id: String,
    container_name: String,
    port_mappings: Option<Vec<PortMapping>>,
    network: NetworkConfig,
    network_options: NetworkOptions,
}

/// A network of Podman.
#[derive(Debug, Deserialize)]
pub(super) struct NetworkConfig {
    name: String,
    options: Option<BTreeMap<String, String>>,
    subnets: Option<Vec<Value>>,
}

/// A container's settings on a network.
#[derive(Debug, Deserialize)]
struct NetworkOptions {
    interface_name: String,
    aliases: Option<Vec<String>>,
    static_ips: Option<Vec<IpAddr>>,
    static_mac: Option<String>,
    options: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Deserialize)]
struct PortMapping {
    container_port: u16,
    host_port: u16,
    host_ip: Option<String>,
    /// One or more protocols, separated by commas.
    protocol: String,
    /// Number of consecutive ports.
    range: Option<u16>,
}

impl NetworkConfig {
    /// Parses a new network and refuses settings that belong to weft's network.
    pub(super) fn parse(config: &Value) -> Result<Self, CliError> {
        let config: Self = Deserialize::deserialize(config)
            .map_err(|error| CliError::failed(format!("invalid network from Podman: {error}")))?;
        if config
            .subnets
            .as_ref()
            .is_some_and(|subnets| !subnets.is_empty())
        {
            return Err(CliError::failed(
                "the cluster assigns the addresses; omit --subnet here, and set it with 'weft network create'",
            ));
        }
        Ok(config)
    }

    /// Name or id of weft's network.
    pub(super) fn network(&self) -> &str {
        let options = self.options.as_ref();
        options
            .and_then(|options| options.get(NETWORK))
            .unwrap_or(&self.name)
    }
}

impl SetupInput {
    pub(super) fn interface(&self) -> ContainerInterface {
        ContainerInterface {
            container: self.container_id.clone(),
            ifname: self.network_options.interface_name.clone(),
        }
    }
}

/// Completes the configuration of a new network: Podman must not assign addresses.
pub(super) fn created(mut config: Value) -> Value {
    config["ipam_options"] = json!({"driver": "none"});
    config
}

/// Returns the container's name, and the request that attaches it.
pub(super) fn attach_request(
    input: &SetupInput,
    netns: &Path,
) -> Result<(String, AttachRequest), CliError> {
    let named = name::to_alias(&input.container_name);
    let named = named.or_else(|| runtime::name_of_container(&input.container_id));
    let named = named.ok_or_else(|| CliError::failed("the container has neither name nor id"))?;
    let wanted = &input.network_options;
    let mut request = AttachRequest {
        netns: Some(netns.to_owned()),
        ..AttachRequest::new(input.network.network())
    };
    for ip in wanted.static_ips.iter().flatten() {
        match ip {
            IpAddr::V4(ip) => request.ip = Some(*ip),
            IpAddr::V6(ip) => request.ip6 = Some(*ip),
        }
    }
    let mac = wanted.static_mac.as_ref().filter(|mac| !mac.is_empty());
    request.mac = mac
        .map(|mac| mac.parse().map_err(CliError::Failed))
        .transpose()?;
    request.aliases = runtime::aliases(wanted.aliases.as_deref().unwrap_or_default());
    let options = wanted.options.as_ref();
    request.service = options.and_then(|options| options.get(SERVICE)).cloned();
    let ports = input.port_mappings.as_deref().unwrap_or_default();
    if !ports.is_empty() {
        if let Some(service) = &request.service {
            return Err(CliError::failed(format!(
                "a container of service {service} cannot publish its own ports; omit --publish, and use \
                 'weft service update {service} --publish-add ..'"
            )));
        }
        request.publish = Some(PublishRequest {
            ports: host_ports(ports)?,
            ..PublishRequest::default()
        });
    }
    Ok((named, request))
}

/// Converts port mappings into ports of this host only.
fn host_ports(mappings: &[PortMapping]) -> Result<Vec<Port>, CliError> {
    let mut ports = Vec::new();
    for mapping in mappings {
        let ip = mapping.host_ip.as_deref().filter(|ip| !ip.is_empty());
        let ip: Option<IpAddr> = ip.map(str::parse).transpose().map_err(|_| {
            CliError::failed(format!(
                "host address {:?} is not an IP address",
                mapping.host_ip
            ))
        })?;
        let range = mapping.range.unwrap_or(1).max(1);
        for protocol in mapping.protocol.split(',') {
            let protocol = match protocol {
                "tcp" => Protocol::Tcp,
                "udp" => Protocol::Udp,
                other => {
                    let message = format!("cannot publish protocol {other:?}; use tcp or udp");
                    return Err(CliError::failed(message));
                }
            };
            let numbers = (mapping.host_port..=u16::MAX).zip(mapping.container_port..=u16::MAX);
            ports.extend(numbers.take(range.into()).map(|(published, target)| Port {
                published,
                target,
                protocol,
                mode: PublishMode::Host,
                ip: ip.filter(|ip| !ip.is_unspecified()),
                source: SourceMode::default(),
                allow_from: Vec::new(),
                // Podman itself listens on the port, to reserve it.
                force: true,
            }));
        }
    }
    Ok(ports)
}

/// Whether a service belongs to containers that publish the same ports.
pub(super) fn is_replicated(service: &Service, ports: &[Port]) -> bool {
    service.ends_with_endpoints
        && service.ports.len() == ports.len()
        && ports.iter().all(|port| service.ports.contains(port))
}

/// Describes an attached container.
pub(super) fn result(endpoint: &Endpoint, network: &Network) -> Value {
    let subnets = endpoint.addresses().filter_map(|address| {
        let subnet = network
            .subnets
            .iter()
            .find(|subnet| subnet.cidr.contains(&address))?;
        let mut found = json!({"ipnet": format!("{address}/{}", subnet.cidr.prefix_len())});
        if !network.settings.internal {
            found["gateway"] = json!(subnet.gateway);
        }
        Some(found)
    });
    let subnets: Vec<Value> = subnets.collect();
    let mac = endpoint.mac.as_deref().unwrap_or_default();
    json!({
        "dns_search_domains": [],
        "dns_server_ips": [OWN_ADDRESS],
        "interfaces": {&endpoint.ifname: {"mac_address": mac, "subnets": subnets}},
    })
}
