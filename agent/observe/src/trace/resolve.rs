//! Resolves a trace's destination in the cluster's state.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::net::IpAddr;
use std::sync::Arc;

use weft_api::lookup;
use weft_api::types::ApiError;
use weft_model::{Endpoint, Network, Protocol, Service, View, aliases_in};

use crate::containers;

/// `NAME:PORT[/PROTOCOL]`.
#[derive(Debug, PartialEq)]
pub(super) struct Destination<'a> {
    pub(super) name: &'a str,
    pub(super) port: u16,
    pub(super) protocol: Protocol,
}

impl<'a> Destination<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, ApiError> {
        let (rest, protocol) = match text.strip_suffix("/udp") {
            Some(rest) => (rest, Protocol::Udp),
            None => (text.strip_suffix("/tcp").unwrap_or(text), Protocol::Tcp),
        };
        let parsed = rest.rsplit_once(':').and_then(|(name, port)| {
            let name = match name.strip_prefix('[') {
                Some(address) => address
                    .strip_suffix(']')
                    .filter(|it| it.parse::<IpAddr>().is_ok())?,
                None => {
                    Some(name.trim_end_matches('.')).filter(|it| weft_model::name::is_alias(it))?
                }
            };
            let port = port.parse().ok().filter(|port| *port > 0)?;
            Some(Self {
                name,
                port,
                protocol,
            })
        });
        parsed.ok_or_else(|| {
            ApiError::invalid(format!(
                "invalid destination `{}`; use NAME:PORT, ADDRESS:PORT or [IPV6]:PORT with a port from 1 to 65535, \
                 and append /udp for UDP",
                text.escape_debug()
            ))
        })
    }

    pub(super) fn address(&self) -> Option<IpAddr> {
        self.name.parse().ok().map(|ip: IpAddr| ip.to_canonical())
    }

    /// Returns the meanings of the name or address on one network: services, then other containers.
    pub(super) fn on<'v>(&self, view: &'v View, network: &'v Network) -> Vec<Resolved<'v>> {
        let address = self.address();
        let short = self
            .name
            .rsplit_once('.')
            .filter(|(_, suffix)| suffix.eq_ignore_ascii_case(&network.name));
        let forms = [self.name, short.map_or(self.name, |(name, _)| name)];
        let is_meant = |name: &str| forms.iter().any(|form| form.eq_ignore_ascii_case(name));
        let is_here = |row: &&Arc<Endpoint>| row.network == network.id;
        let services = view.services.values().filter_map(|service| {
            let on = service
                .networks
                .iter()
                .find(|on| on.network == network.id)?;
            let names = || aliases_in(&service.labels, network.id).chain([service.name.as_str()]);
            let vips = if names().any(is_meant) || on.vips().any(|vip| Some(vip) == address) {
                on.vips().collect()
            } else if names().any(|name| is_meant(&format!("tasks.{name}"))) {
                Vec::new()
            } else {
                return None;
            };
            Some(Resolved {
                network,
                service: Some(service),
                vips,
                endpoints: lookup::members(view, service.id).filter(is_here).collect(),
            })
        });
        let mut found: Vec<Resolved<'v>> = services.collect();
        found.sort_by_key(|it| {
            it.service
                .map(|service| (!is_meant(&service.name), &service.name))
        });
        let is_member = |row: &Endpoint| {
            found
                .iter()
                .any(|it| it.service.map(|service| service.id) == row.service)
        };
        let rows = view.endpoints.values().filter(is_here).filter(|row| {
            let is_named = containers::names(row).any(is_meant);
            (is_named || row.addresses().any(|own| Some(own) == address)) && !is_member(row)
        });
        let mut rows: Vec<_> = rows.collect();
        rows.sort_by_key(|row| view.is_down(row.node));
        found.extend(rows.into_iter().map(|row| Resolved {
            network,
            service: None,
            vips: Vec::new(),
            endpoints: vec![row],
        }));
        found
    }
}

/// A service or container on one network.
pub(super) struct Resolved<'a> {
    pub(super) network: &'a Network,
    pub(super) service: Option<&'a Arc<Service>>,
    /// Empty if clients connect to an endpoint's own address.
    pub(super) vips: Vec<IpAddr>,
    pub(super) endpoints: Vec<&'a Arc<Endpoint>>,
}

impl Resolved<'_> {
    /// Returns `service NAME` or `container NAME`.
    pub(super) fn meaning(&self) -> String {
        match self.service {
            Some(service) => format!("service {}", service.name),
            None => format!("container {}", self.endpoints[0].display_name()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_need_a_port() {
        for (text, name, port, protocol) in [
            ("shop_db:5432", "shop_db", 5432, Protocol::Tcp),
            ("example.org.:443/tcp", "example.org", 443, Protocol::Tcp),
            ("[fd00::1]:53/udp", "fd00::1", 53, Protocol::Udp),
        ] {
            assert_eq!(
                Destination::parse(text),
                Ok(Destination {
                    name,
                    port,
                    protocol
                })
            );
        }
        for text in [
            "db",
            "db:0",
            "db:65536",
            ":80",
            "fd00::1:80",
            "[db]:80",
            "db:80/sctp",
            "http://db:80",
        ] {
            assert!(Destination::parse(text).is_err(), "{text}");
        }
    }
}
