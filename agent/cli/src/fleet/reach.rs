//! Lets the hosts of `weft bootstrap` probe each other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures_util::future::join_all;
use weft_model::is_public;
use weft_model::limits::{CONTROL_PORT, NODE_ADDRESSES};

use super::addresses::offered;
use super::beacon::{BeaconSpec, Echo};
use super::host::Host;
use super::plan::{self, Candidate};
use super::request::Request;
use super::ssh::new_mark;
use super::step::Step;
use super::topology::Paths;

/// The addresses of the interfaces; then those of `ssh` and of NAT; then those that these have revealed.
const ROUNDS: usize = 3;

/// Returns the paths between the hosts. `None` if no host needs one, or if the package's program has no such test.
pub(super) async fn test(
    hosts: &[Host<'_>],
    candidates: &[Candidate<'_>],
    request: &Request,
) -> Option<Paths> {
    let mut members = candidates.iter().filter_map(|host| host.report.own_node());
    if hosts.len() < 2
        || !candidates.iter().any(Candidate::is_new)
        || members.any(|node| node.addr.port() != CONTROL_PORT)
    {
        return None;
    }
    let nonce = new_mark()?;
    let mut addresses = Vec::from_iter(candidates.iter().map(|host| own_addresses(host, request)));
    if request.args.advertise_addr.is_none() {
        add_second_versions(candidates, &mut addresses);
    }
    let beacon = |(host, own): (usize, &BTreeSet<IpAddr>)| BeaconSpec {
        nonce: nonce.clone(),
        host,
        is_member: !candidates[host].is_new(),
        addresses: own.iter().copied().collect(),
        esp_port: Some(plan::esp_port(candidates, request)),
    };
    let beacons = Vec::from_iter(addresses.iter().enumerate().map(beacon));
    // All hosts listen before the first probe.
    let mut paths = probe(hosts, candidates, &beacons, &[]).await?;
    for round in 0..ROUNDS {
        paths = probe(hosts, candidates, &beacons, &addresses).await?;
        if paths.is_one_network() {
            break;
        }
        let former = addresses.clone();
        for (index, host) in hosts.iter().enumerate() {
            let mut found = paths.sources_of(index);
            if round == 0 {
                found.extend(host.ssh_targets().await);
            }
            // An interface that is missing so far was excluded by the operator.
            found.retain(|ip| ip.is_ipv4() && is_public(*ip) && !host.before.has_address(*ip));
            addresses[index].extend(found);
        }
        if addresses == former {
            break;
        }
    }
    Some(paths)
}

/// Lets hosts with both IP versions meet those that have only IPv6.
fn add_second_versions(hosts: &[Candidate<'_>], addresses: &mut [BTreeSet<IpAddr>]) {
    if addresses.iter().all(|own| own.iter().any(IpAddr::is_ipv4)) {
        return;
    }
    for (host, own) in hosts.iter().zip(addresses) {
        let all = host.report.interfaces.iter().map(|(_, net)| net.addr());
        own.extend(all.filter(IpAddr::is_ipv6).take(NODE_ADDRESSES));
    }
}

fn own_addresses(host: &Candidate<'_>, request: &Request) -> BTreeSet<IpAddr> {
    let own = offered(host, request.args.advertise_addr.as_ref());
    let advertised = host.report.own_node().map(|node| node.addr.ip());
    own.iter()
        .map(|net| net.addr())
        .take(NODE_ADDRESSES)
        .chain(advertised)
        .collect()
}

async fn probe(
    hosts: &[Host<'_>],
    candidates: &[Candidate<'_>],
    beacons: &[BeaconSpec],
    addresses: &[BTreeSet<IpAddr>],
) -> Option<Paths> {
    let owned = addresses
        .iter()
        .enumerate()
        .flat_map(|(host, own)| own.iter().map(move |ip| (*ip, host)));
    let (new, agents): (BTreeMap<_, _>, BTreeMap<_, _>) =
        owned.partition(|(_, host)| candidates[*host].is_new());
    let probes = hosts.iter().zip(beacons).map(async |(host, beacon)| {
        let step = Step::Probe {
            beacon: beacon.clone(),
            addresses: new.keys().copied().collect(),
            agents: agents.keys().copied().collect(),
        };
        let mut echoes: Vec<Echo> = host.perform(&step).await.ok()?;
        for echo in &mut echoes {
            echo.host = echo.host.or(agents.get(&echo.target.ip()).copied());
        }
        Some(echoes)
    });
    let echoes: Option<Vec<_>> = join_all(probes).await.into_iter().collect();
    Some(Paths::new(candidates, &echoes?))
}
