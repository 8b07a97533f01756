//! Detects the problems that a host's files, disk, addresses and routes show. `weft doctor` needs no agent for most.

mod neighbours;
mod saved;

use std::collections::BTreeSet;

use ipnet::IpNet;
use weft_api::types::{Cause, Disk, Finding, Subject};
use weft_diagnosis::finding;
use weft_model::state::overlap;
use weft_model::{Driver, View};
use weft_overlay::host::{HostFacts, is_own_link};

/// Minimum free disk space: with less, a manager cannot write a snapshot of a large cluster.
const DISK_FULL: u64 = 32 << 20;
const DISK_LOW: u64 = 512 << 20;

/// Examines `/etc` and `/proc` of a host in a cluster of so many nodes. Blocks.
pub fn files(nodes: usize) -> Vec<Finding> {
    let tables = neighbours::small();
    let shortages = tables.iter().filter_map(|table| table.shortage(nodes));
    let shortages = shortages.map(|shortage| {
        finding(
            Cause::NeighboursFull,
            format!("{shortage}; containers may fail to reach each other"),
        )
    });
    saved::find().into_iter().chain(shortages).collect()
}

/// Reports a disk with little room for the agent's state.
pub fn disk_space(Disk { path, free }: &Disk) -> Option<Finding> {
    let message = format!(
        "only {} MiB are free for the agent's state in {path}",
        free >> 20
    );
    let found = finding(Cause::DiskFull, message)
        .with_remedy(format!("free or add space on the file system of {path}"));
    match *free {
        ..DISK_FULL => Some(found),
        DISK_FULL..DISK_LOW => Some(found.mild()),
        _ => None,
    }
}

/// Reports the networks that overlap with other addresses or routes of this host.
pub fn address_ranges(view: &View, host: &HostFacts) -> Vec<Finding> {
    // Networks of other drivers use the addresses of a physical segment.
    let networks = view.networks.values();
    let networks = networks
        .filter(|row| matches!(row.driver, Driver::Overlay | Driver::Bridge) && !row.allow_overlap);
    let findings = networks.filter_map(|row| {
        let subnets = row.subnets.iter();
        let places: BTreeSet<String> = subnets
            .flat_map(|subnet| overlaps(host, subnet.cidr))
            .collect();
        let places: Vec<String> = places.into_iter().collect();
        if places.is_empty() {
            return None;
        }
        let message = format!(
            "network {} overlaps with other addresses or routes of this host: {}",
            row.name,
            places.join(", ")
        );
        Some(finding(Cause::AddressRange, message).about(&Subject::Network(row.name.clone())))
    });
    findings.collect()
}

fn overlaps(host: &HostFacts, subnet: IpNet) -> Vec<String> {
    let addresses = host.addresses.iter();
    let addresses =
        addresses.filter(|found| !is_own_link(&found.ifname) && overlap(found.address, subnet));
    let named: Vec<String> = addresses
        .map(|found| format!("{} on {}", found.address, found.ifname))
        .collect();
    if !named.is_empty() {
        return named;
    }
    // A host may route the whole subnet into the network on purpose.
    let routes = host.routes.iter();
    let routes = routes.filter(|route| overlap(**route, subnet) && **route != subnet);
    routes.map(|route| format!("route {route}")).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_api::types::Severity;
    use weft_model::samples::view;
    use weft_overlay::host::samples::facts;

    use super::*;

    /// The network n1 has 10.0.1.0/24.
    fn found(view: &View, addresses: &[(&str, &str)], routes: &[&str]) -> Vec<String> {
        let host = facts(addresses, routes);
        let findings = address_ranges(view, &host).into_iter();
        findings.map(|finding| finding.message).collect()
    }

    #[test]
    fn subnet_overlaps_with_host_are_found() {
        let mut view = view();
        assert_eq!(
            found(&view, &[("tun0", "10.0.1.77/16")], &[]),
            [
                "network n1 overlaps with other addresses or routes of this host: 10.0.1.77/16 on tun0"
            ]
        );
        assert!(found(&view, &[], &["10.0.0.0/8"])[0].ends_with("route 10.0.0.0/8"));
        // weft's own link, and a route into the network that the host's administrator has added.
        assert_eq!(
            found(&view, &[("weft-gw", "10.0.1.0/24")], &["10.0.1.0/24"]),
            [""; 0]
        );
        for row in view.networks.values_mut() {
            Arc::make_mut(row).allow_overlap = true;
        }
        assert_eq!(found(&view, &[], &["10.0.0.0/8"]), [""; 0]);
    }

    /// The pure crate cannot import the name of that feature.
    #[test]
    fn missing_ipv6_is_only_a_warning() {
        let missing = [weft_api::types::Feature {
            name: weft_overlay::IPV6.to_owned(),
            present: false,
            hint: None,
            remedy: None,
        }];
        let found = weft_diagnosis::detect::features(&missing).next();
        assert_eq!(found.unwrap().severity, Severity::Warning);
    }

    #[test]
    fn low_disk_is_a_warning_and_full_disk_an_error() {
        let severity = |mebibytes: u64| {
            let disk = Disk {
                path: "/var/lib/weft".into(),
                free: mebibytes << 20,
            };
            disk_space(&disk).map(|finding| finding.severity)
        };
        assert_eq!(
            [20, 100, 512].map(severity),
            [Some(Severity::Error), Some(Severity::Warning), None]
        );
    }
}
