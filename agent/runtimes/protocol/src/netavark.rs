//! netavark's plugin interface, version 1.0.0.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{Container, ContainerInterface, Link, PortRange, SERVICE, decode};

/// Option of a Podman network with the name of weft's network, if it differs.
const NETWORK: &str = "weft.network";

/// Settings of a Podman network that weft cannot honour: the key, Podman's flag, and the alternative.
const UNSUPPORTED: [(&str, &str, &str); 4] = [
    ("subnets", "--subnet", "'weft network create --subnet'"),
    ("routes", "--route", "'weft network create --route'"),
    (
        "network_interface",
        "--interface-name",
        "'weft network create --opt parent=IFACE'",
    ),
    (
        "network_dns_servers",
        "--dns",
        "the host's /etc/resolv.conf",
    ),
];

/// Input of `setup` and `teardown`.
#[derive(Debug, Deserialize)]
pub struct SetupInput {
    container_id: String,
    container_name: String,
    port_mappings: Option<Vec<PortMapping>>,
    /// The network.
    pub network: NetworkConfig,
    network_options: NetworkOptions,
}

impl SetupInput {
    /// Parses standard input.
    pub fn parse(input: &[u8]) -> Result<Self, String> {
        decode(input)
    }

    /// Returns the interface that the call concerns.
    pub fn interface(&self) -> ContainerInterface {
        ContainerInterface {
            container: self.container_id.clone(),
            ifname: self.network_options.interface_name.clone(),
            network: self.network.network().to_owned(),
        }
    }

    /// Returns what Podman requests.
    pub fn container(&self) -> Result<Container, String> {
        let wanted = &self.network_options;
        let options = wanted.options.as_ref();
        check_options(options, SERVICE)?;
        let mut container = Container {
            name: Some(self.container_name.clone()),
            aliases: wanted.aliases.clone().unwrap_or_default(),
            mac: wanted.static_mac.clone().filter(|mac| !mac.is_empty()),
            service: options.and_then(|options| options.get(SERVICE)).cloned(),
            reserves_ports: true,
            ..Container::default()
        };
        for ip in wanted.static_ips.iter().flatten() {
            container.set_address(*ip)?;
        }
        for mapping in self.port_mappings.iter().flatten() {
            // There are only two protocols, so a longer list is refused.
            for protocol in mapping.protocol.splitn(2, ',') {
                container.ports.push(mapping.range(protocol)?);
            }
        }
        Ok(container)
    }
}

/// A network of Podman.
#[derive(Debug, Deserialize)]
pub struct NetworkConfig {
    name: String,
    options: Option<BTreeMap<String, String>>,
    /// `--internal`.
    #[serde(default)]
    pub internal: bool,
    /// `--ipv6`.
    #[serde(default)]
    pub ipv6_enabled: bool,
}

impl NetworkConfig {
    /// Parses the input of `create`, and returns it with the answer. Refuses settings that weft cannot honour.
    pub fn create(input: &[u8]) -> Result<(Self, Value), String> {
        let config: Self = decode(input)?;
        let mut answer = Value::Object(decode::<Map<_, _>>(input)?);
        for (key, flag, alternative) in UNSUPPORTED {
            if ![Value::Null, json!([]), json!("")].contains(&answer[key]) {
                return Err(format!(
                    "weft determines this setting; omit {flag} here, and use {alternative}"
                ));
            }
        }
        let ipam = answer["ipam_options"]["driver"]
            .as_str()
            .unwrap_or_default();
        if !["", "none", "host-local"].contains(&ipam) {
            return Err(format!(
                "the cluster assigns the addresses; omit --ipam-driver {ipam:?}"
            ));
        }
        check_options(config.options.as_ref(), NETWORK).map_err(|why| {
            format!("{why}, and 'weft network create' has the network's settings")
        })?;
        answer["ipam_options"] = json!({"driver": "none"});
        // `--disable-dns` looks like the default of Podman's API, whose clients need names.
        answer["dns_enabled"] = json!(true);
        Ok((config, answer))
    }

    /// Name or id of weft's network.
    pub fn network(&self) -> &str {
        let options = self.options.as_ref();
        options
            .and_then(|options| options.get(NETWORK))
            .unwrap_or(&self.name)
    }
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

impl PortMapping {
    fn range(&self, protocol: &str) -> Result<PortRange, String> {
        let (first, count) = (self.host_port, self.range.unwrap_or(1).max(1));
        let last = first.checked_add(count - 1);
        Ok(PortRange {
            last: last.ok_or_else(|| {
                format!("{count} ports from {first} on are too many; the last is 65535")
            })?,
            ..PortRange::single(
                protocol,
                self.host_ip.as_deref(),
                first,
                self.container_port,
            )?
        })
    }
}

fn check_options(options: Option<&BTreeMap<String, String>>, known: &str) -> Result<(), String> {
    let mut keys = options.into_iter().flat_map(BTreeMap::keys);
    match keys.find(|key| *key != known) {
        None => Ok(()),
        Some(key) => Err(format!(
            "option {key:?} is not supported; the only one is {known}"
        )),
    }
}

/// Describes an attached container. Podman expects one interface for each network.
pub fn result(link: &Link, name_server: Ipv4Addr) -> Value {
    let subnets = link
        .addresses
        .iter()
        .map(|address| match link.gateway(address) {
            Some(gateway) => json!({"ipnet": address, "gateway": gateway}),
            None => json!({"ipnet": address}),
        });
    let subnets: Vec<Value> = subnets.collect();
    json!({
        "dns_search_domains": [],
        "dns_server_ips": [name_server],
        "interfaces": {&link.name: {"mac_address": link.mac, "subnets": subnets}},
    })
}
