//! Converts between CNI and weft's API.

#![deny(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use serde_json::{Value, json};
use weft_lb::dns::OWN_ADDRESS;

use super::call::Call;
use super::error::{CniError, Code};
use super::version::CniVersion;
use crate::api::types::{AttachRequest, Endpoint, Network};
use crate::name;
use crate::runtime::{self, ContainerInterface};

/// Annotation of a pod with the service that it joins.
const SERVICE: &str = "weft.service";

/// Arguments with a container's name, by preference: of Kubernetes and Podman, and of nerdctl.
const NAMES: [&str; 2] = ["K8S_POD_NAME", "NERDCTL_CNI_DHCP_HOSTNAME"];

/// Label and argument with a pod's Kubernetes namespace.
const POD_NAMESPACE: (&str, &str) = ("io.kubernetes.pod.namespace", "K8S_POD_NAMESPACE");

/// Returns the container's name, and the request that attaches it.
pub(super) fn attach_request(
    call: &Call,
    interface: &ContainerInterface,
    netns: &Path,
) -> Result<(String, AttachRequest), CniError> {
    let runtime = call.config.runtime();
    let named = NAMES
        .iter()
        .find_map(|key| name::to_alias(call.args.get(*key)?));
    let named = named.or_else(|| runtime::name_of_container(&interface.container));
    let named = named.ok_or_else(|| {
        let message = format!(
            "CNI_CONTAINERID {:?} has no letter or digit",
            interface.container
        );
        CniError::new(Code::InvalidEnvironment, message)
    })?;
    let mut request = AttachRequest {
        netns: Some(PathBuf::from(netns)),
        ..AttachRequest::new(call.config.network())
    };
    let ips = runtime.ips.unwrap_or_default();
    let ips = match call.args.get("IP") {
        Some(ip) if ips.is_empty() => ip.split(',').map(str::to_owned).collect(),
        _ => ips,
    };
    for ip in ips {
        match address(&ip)? {
            IpAddr::V4(ip) => request.ip = Some(ip),
            IpAddr::V6(ip) => request.ip6 = Some(ip),
        }
    }
    let mac = runtime.mac.filter(|mac| !mac.is_empty());
    let mac = mac.as_ref().or(call.args.get("MAC"));
    request.mac = mac.map(|mac| mac.parse().map_err(invalid)).transpose()?;
    let aliases = runtime
        .aliases
        .unwrap_or_default()
        .remove(call.config.name());
    let aliases = aliases.flatten().unwrap_or_default();
    request.aliases = runtime::aliases(&aliases);
    let annotations = runtime.annotations.unwrap_or_default();
    request.service = annotations
        .get(SERVICE)
        .filter(|name| !name.is_empty())
        .cloned();
    let (label, argument) = POD_NAMESPACE;
    let namespace = call.args.get(argument);
    request.labels = namespace
        .map(|value| (label.to_owned(), value.clone()))
        .into_iter()
        .collect();
    Ok((named, request))
}

/// Parses an address with or without a prefix length.
fn address(text: &str) -> Result<IpAddr, CniError> {
    let address = text.split_once('/').map_or(text, |(address, _)| address);
    address.parse().map_err(|_| {
        invalid(format!(
            "{text:?} is not an IP address; write it like 10.0.1.9/24"
        ))
    })
}

fn invalid(message: String) -> CniError {
    CniError::new(Code::InvalidConfig, message)
}

/// Describes an attached container in the form of a version.
pub(super) fn result(
    version: CniVersion,
    netns: &Path,
    endpoint: &Endpoint,
    network: &Network,
) -> Value {
    let mut interface = json!({"name": endpoint.ifname, "sandbox": netns});
    if let Some(mac) = &endpoint.mac {
        interface["mac"] = json!(mac);
    }
    let ips = endpoint.addresses().map(|address| {
        let subnet = network
            .subnets
            .iter()
            .find(|subnet| subnet.cidr.contains(&address));
        let len = subnet.map_or_else(
            || IpNet::from(address).prefix_len(),
            |s| s.cidr.prefix_len(),
        );
        let mut ip = json!({"address": format!("{address}/{len}"), "interface": 0});
        if let Some(subnet) = subnet.filter(|_| !network.settings.internal) {
            ip["gateway"] = json!(subnet.gateway);
        }
        if version < CniVersion::V1_0_0 {
            ip["version"] = json!(if address.is_ipv4() { "4" } else { "6" });
        }
        ip
    });
    json!({
        "cniVersion": version.text(),
        "interfaces": [interface],
        "ips": ips.collect::<Vec<_>>(),
        "routes": routes(endpoint, network),
        "dns": {"nameservers": [OWN_ADDRESS], "options": ["ndots:0"]},
    })
}

/// Lists the network's static routes, and the default routes unless these replace them.
fn routes(endpoint: &Endpoint, network: &Network) -> Vec<Value> {
    let fixed = network
        .routes
        .iter()
        .filter(|route| !endpoint.addresses().any(|a| a == route.via));
    let mut routes: BTreeMap<String, Value> = fixed
        .map(|route| {
            (
                route.destination.to_string(),
                json!({"dst": route.destination, "gw": route.via}),
            )
        })
        .collect();
    let defaults = endpoint.addresses().map(|address| match address {
        IpAddr::V4(_) => "0.0.0.0/0",
        IpAddr::V6(_) => "::/0",
    });
    for default in defaults.filter(|_| !network.settings.internal) {
        routes
            .entry(default.to_owned())
            .or_insert_with(|| json!({"dst": default}));
    }
    routes.into_values().collect()
}
