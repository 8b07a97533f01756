//! The demo's name resolution step.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_api::types::{self, Endpoint};

use super::page::listed;
use super::service;
use super::steps::{Checked, check, first, read};
use crate::Host;

/// Command that a user would type to resolve names.
pub(super) const COMMAND: &str = "weft exec c1 -- getent hosts c2 web";

/// Resolves all containers and the service by name, in a container on each host.
pub(super) fn found(hosts: &[Host], endpoints: &[Endpoint]) -> Checked<()> {
    let inspect = ["service", "inspect", service::NAME, "--format", "json"];
    let service: types::Service = read(first(hosts)?, &inspect)?;
    let vips = { service.networks.iter() }
        .flat_map(|on| on.vip.into_iter().chain(on.vip6.map(IpAddr::from)))
        .collect();
    let mut names: Vec<String> = endpoints.iter().map(|one| one.name.clone()).collect();
    let mut wanted: Vec<BTreeSet<IpAddr>> = { endpoints.iter() }
        .map(|endpoint| endpoint.addresses().collect())
        .collect();
    names.push(service.name);
    wanted.push(vips);
    for (host, from) in hosts.iter().zip(endpoints) {
        let found = host.look_up(&from.name, &names)?;
        check(found == wanted, || {
            format!(
                "{} resolves them to {found:?} instead of {wanted:?}",
                from.name
            )
        })?;
    }
    let text = format!(
        "{} resolve by name in a container on each host",
        listed(&names)
    );
    Ok(((), text))
}
