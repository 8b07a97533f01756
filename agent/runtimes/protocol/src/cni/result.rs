//! Results, which each plugin of a chain extends.

use std::net::Ipv4Addr;
use std::path::Path;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::call::{Call, part};
use super::error::CniError;
use super::version::CniVersion;
use crate::Link;

/// Result of earlier plugins, or for `CHECK` of the whole chain.
#[derive(Debug, Default, Deserialize)]
pub struct CniResult {
    interfaces: Option<Vec<Value>>,
    ips: Option<Vec<Value>>,
    routes: Option<Vec<Value>>,
    dns: Option<Map<String, Value>>,
}

impl CniResult {
    /// Returns the addresses of an interface in the container.
    pub fn addresses(&self, ifname: &str) -> impl Iterator<Item = IpNet> {
        self.ips.iter().flatten().filter_map(move |ip| {
            let at = usize::try_from(ip["interface"].as_u64()?).ok()?;
            let interface = self.interfaces.as_ref()?.get(at)?;
            let address = ip["address"].as_str()?.parse().ok()?;
            (interface["name"] == ifname && interface["sandbox"].is_string()).then_some(address)
        })
    }

    fn add(&mut self, link: &Link, netns: &Path, version: CniVersion) {
        let interfaces = self.interfaces.get_or_insert_default();
        for address in &link.addresses {
            let mut ip = json!({"address": address, "interface": interfaces.len()});
            if let Some(gateway) = link.gateway(address) {
                ip["gateway"] = json!(gateway);
            }
            if version < CniVersion::V1_0_0 {
                ip["version"] = json!(if address.addr().is_ipv4() { "4" } else { "6" });
            }
            self.ips.get_or_insert_default().push(ip);
        }
        interfaces
            .push(json!({"name": link.name, "mac": link.mac, "sandbox": netns.to_string_lossy()}));
        let routes = link.routes.iter().map(|(to, via)| match via {
            Some(via) => json!({"dst": to, "gw": via}),
            None => json!({"dst": to}),
        });
        self.routes.get_or_insert_default().extend(routes);
    }
}

impl Call {
    /// Returns `prevResult`.
    pub fn previous(&self) -> Result<CniResult, CniError> {
        part("prevResult", &self.config.prev_result)
    }

    /// Adds a container's interface and its gateway interface to the result of earlier plugins.
    pub fn result(
        &self,
        mut result: CniResult,
        netns: &Path,
        (own, gateway): (&Link, Option<&Link>),
        name_server: Ipv4Addr,
    ) -> Value {
        result.add(own, netns, self.version);
        // Podman takes a random interface for the network's, and requests its address at a reload.
        if let Some(gateway) = gateway.filter(|_| !self.is_of_podman()) {
            result.add(gateway, netns, self.version);
        }
        let mut dns = result.dns.unwrap_or_default();
        if !dns.contains_key("nameservers") {
            dns.insert("nameservers".to_owned(), json!([name_server]));
            dns.entry("options").or_insert_with(|| json!(["ndots:0"]));
        }
        json!({
            "cniVersion": self.version.text(),
            "interfaces": result.interfaces,
            "ips": result.ips,
            "routes": result.routes,
            "dns": dns,
        })
    }
}
