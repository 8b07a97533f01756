//! Selects the data-path port and the address pool of a cluster, beside other overlays such as Docker Swarm.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use weft_api::types::{EncryptionMode, Finding, Severity};
use weft_host::ports::{DATA_PATH_PORT, OTHER_PORTS};
use weft_model::state::overlap;
use weft_raft::control::DEFAULT_POOL;

use super::plan::Candidate;
use super::problems::problem;
use super::request::Request;
use crate::doctor::{PortSurvey, Survey};

/// Settings of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClusterSettings {
    /// `None` if the cluster's agent does not report it.
    pub(super) port: Option<u16>,
    /// Empty for the default, and for an existing cluster.
    pub(super) pools: Vec<Ipv4Net>,
    /// Explanations of values that were neither given nor are the default.
    pub(super) notes: Vec<String>,
    /// Options without an effect, and firewalls that would drop the cluster's packets.
    pub(super) warnings: Vec<Finding>,
    /// The setting of a new cluster.
    pub(super) encryption: Option<EncryptionMode>,
    /// The port of ESP of a new cluster; `None` for the default.
    pub(super) esp_port: Option<u16>,
}

/// A new host and its survey.
pub(super) type Surveyed<'a> = (&'a Candidate<'a>, Survey);

/// Returns the ports to survey. `member` belongs to the existing cluster.
pub(super) fn ports(member: Option<&Candidate<'_>>, request: &Request) -> Vec<u16> {
    match member {
        Some(member) => member.report.data_path_port.into_iter().collect(),
        // The others provide the remedy if the given one is taken.
        None => {
            let first = request.args.data_path_port.unwrap_or(DATA_PATH_PORT);
            let others = OTHER_PORTS.into_iter().filter(|port| *port != first);
            [first].into_iter().chain(others).collect()
        }
    }
}

pub(super) fn select(
    member: Option<&Candidate<'_>>,
    hosts: &[Surveyed<'_>],
    request: &Request,
) -> Result<ClusterSettings, Vec<Finding>> {
    let mut network = match member {
        Some(member) => existing(member, hosts, request)?,
        None => new(hosts, request)?,
    };
    let has_peers = member.is_some() || hosts.len() > 1;
    for (host, survey) in hosts.iter().filter(|_| has_peers) {
        let surveyed = network.port.and_then(|port| survey.ports.get(&port));
        let findings = surveyed.into_iter().flat_map(|surveyed| &surveyed.firewall);
        network
            .warnings
            .extend(findings.map(|finding| finding.clone().of(host.name)));
    }
    Ok(network)
}

fn existing(
    member: &Candidate<'_>,
    hosts: &[Surveyed<'_>],
    request: &Request,
) -> Result<ClusterSettings, Vec<Finding>> {
    let port = member.report.data_path_port;
    if let Some((wanted, port)) = request
        .args
        .data_path_port
        .zip(port)
        .filter(|(wanted, port)| wanted != port)
    {
        let message =
            format!("--data-path-port {wanted}: the cluster exists, and uses port {port}");
        let remedy = format!(
            "run: {}",
            request.command(|args| args.data_path_port = None)
        );
        return Err(vec![problem("port", message, remedy)]);
    }
    if let Some(wanted) = request.args.encryption
        && member
            .report
            .status
            .as_ref()
            .is_some_and(|it| it.cluster_encryption.mode != Some(wanted))
    {
        let message = format!("--encryption {wanted}: the cluster exists, and has another setting");
        return Err(vec![problem(
            "sites",
            message,
            format!("run 'weft encryption {wanted}' on {} first", member.name),
        )]);
    }
    let status = member.report.status.as_ref();
    if let Some(wanted) = request.args.esp_port
        && status.is_some_and(|status| status.cluster_encryption.esp_port() != wanted)
    {
        let message = format!("--esp-port {wanted}: the cluster exists, and uses another port");
        let remedy = format!(
            "run 'weft encryption --port {wanted}' on {} first",
            member.name
        );
        return Err(vec![problem("port", message, remedy)]);
    }
    let remedy = "move it to another port, because the cluster's port cannot change";
    let problems = port.map_or_else(Vec::new, |port| conflicts(hosts, port, remedy));
    if !problems.is_empty() {
        return Err(problems);
    }
    let ignored = (!request.args.default_addr_pool.is_empty()).then(|| {
        let message = "the cluster exists and keeps its address pools";
        Finding::new(
            Severity::Warning,
            "address-range",
            message,
            "omit --default-addr-pool",
        )
    });
    Ok(ClusterSettings {
        port,
        warnings: ignored.into_iter().collect(),
        ..ClusterSettings::default()
    })
}

fn new(hosts: &[Surveyed<'_>], request: &Request) -> Result<ClusterSettings, Vec<Finding>> {
    let ports = ports(None, request);
    let (first, mut notes) = (ports[0], Vec::new());
    let free = ports
        .into_iter()
        .find(|port| conflicts(hosts, *port, "").is_empty());
    let port = free.filter(|free| *free == first || request.args.data_path_port.is_none());
    let Some(port) = port else {
        let other = free.unwrap_or(OTHER_PORTS[0] + 2);
        let command = request.command(|args| args.data_path_port = Some(other));
        return Err(conflicts(
            hosts,
            first,
            &format!("select another port: {command}"),
        ));
    };
    if let Some(conflict) = conflicts(hosts, first, "").first() {
        let host = conflict.node.as_deref().unwrap_or_default();
        notes.push(format!(
            "On {host}, {}. The cluster uses --data-path-port {port}: firewalls between the hosts must allow \
             {port}/udp.",
            conflict.message
        ));
    }
    let mut pools = request.args.default_addr_pool.clone();
    if let Some(reason) = given_pool_conflict(hosts, &pools) {
        let command = request.command(|args| args.default_addr_pool.clear());
        let remedy = format!("select another range, or run: {command}");
        return Err(vec![problem("address-range", reason, remedy)]);
    }
    if let Some(reason) = default_pool_conflict(hosts).filter(|_| pools.is_empty()) {
        let pool = free_pool(hosts).ok_or_else(|| {
            let example = Ipv4Net::new_assert(Ipv4Addr::new(100, 96, 0, 0), 12);
            let command = request.command(|args| args.default_addr_pool = vec![example]);
            let message = format!("{reason}, and the hosts use the other private ranges too");
            vec![problem(
                "address-range",
                message,
                format!("select a free range, for example: {command}"),
            )]
        })?;
        notes.push(format!(
            "{reason}. The cluster uses --default-addr-pool {pool}."
        ));
        pools.push(pool);
    }
    Ok(ClusterSettings {
        port: Some(port),
        pools,
        encryption: request.args.encryption,
        esp_port: request.args.esp_port,
        notes,
        ..ClusterSettings::default()
    })
}

/// Returns the hosts that cannot use a port.
fn conflicts(hosts: &[Surveyed<'_>], port: u16, remedy: &str) -> Vec<Finding> {
    let conflict = |(host, survey): &Surveyed<'_>| {
        let (check, user) = match survey.ports.get(&port)? {
            PortSurvey {
                program: Some(program),
                ..
            } => ("port", program.as_str()),
            PortSurvey {
                has_overlay: true, ..
            } if survey.swarm.is_some() => ("other-overlay", "Docker Swarm"),
            PortSurvey {
                has_overlay: true, ..
            } => (
                "other-overlay",
                "another VXLAN overlay, such as Docker Swarm,",
            ),
            _ => return None,
        };
        Some(host.problem(check, format!("{user} uses port {port}/udp"), remedy))
    };
    hosts.iter().filter_map(conflict).collect()
}

/// Returns why the given pools have no subnet for the cluster.
fn given_pool_conflict(hosts: &[Surveyed<'_>], pools: &[Ipv4Net]) -> Option<String> {
    let covered = pools.iter().map(|pool| {
        hosts.iter().find_map(|(host, _)| {
            let route = host
                .report
                .routes
                .iter()
                .find(|route| route.contains(&IpNet::from(*pool)))?;
            Some(format!(
                "--default-addr-pool {pool} lies within the route {route} of {}",
                host.name
            ))
        })
    });
    covered.collect::<Option<Vec<String>>>()?.pop()
}

/// Returns why the default pool does not suit.
fn default_pool_conflict(hosts: &[Surveyed<'_>]) -> Option<String> {
    let default = IpNet::from(DEFAULT_POOL);
    hosts.iter().find_map(|(host, survey)| {
        let has_overlay = survey.ports.values().any(|port| port.has_overlay);
        if survey.swarm.is_some() || has_overlay {
            return Some(format!(
                "Docker Swarm takes its subnets from {default} by default"
            ));
        }
        // The first network avoids only the ranges of the first host. Several clouds assign the same one.
        let first = IpNet::from(Ipv4Net::new_assert(DEFAULT_POOL.addr(), 24));
        let has_first = |host: &Candidate<'_>| {
            host.report
                .addresses
                .iter()
                .any(|net| overlap(net.trunc(), first))
        };
        if has_first(host) && !hosts.iter().all(|(other, _)| has_first(other)) {
            return Some(format!("Host {} uses addresses of {first}", host.name));
        }
        let route = host
            .report
            .routes
            .iter()
            .find(|route| route.contains(&default))?;
        Some(format!("Host {} has a route to {route}", host.name))
    })
}

/// Returns the first large private range that neither the hosts nor Swarm use. Swarm fills the default pool from its
/// start, and would need 16,384 networks to get here.
fn free_pool(hosts: &[Surveyed<'_>]) -> Option<Ipv4Net> {
    let used = hosts.iter().flat_map(|(host, survey)| {
        let swarm = survey.swarm.iter().flat_map(|swarm| {
            let pools = swarm
                .pools
                .iter()
                .filter(|pool| **pool != IpNet::from(DEFAULT_POOL));
            pools.chain(&swarm.subnets)
        });
        let addresses = host.report.interfaces.iter().map(|(_, net)| net);
        swarm.chain(addresses).chain(&host.report.routes)
    });
    let used: Vec<IpNet> = used.copied().collect();
    let tens = (64..=240).step_by(16).map(|second| (10, second, 12));
    // Docker takes the subnets of its bridges from the start of 172.17.0.0.
    let pools = tens.chain([(172, 28, 14), (172, 24, 14)]);
    let mut pools = pools
        .map(|(first, second, bits)| Ipv4Net::new_assert(Ipv4Addr::new(first, second, 0, 0), bits));
    pools.find(|pool| !used.iter().any(|range| overlap(*range, (*pool).into())))
}

#[cfg(test)]
mod tests {
    use weft_docker::Swarm;

    use super::*;
    use crate::fleet::plan::tests::{candidates, member, report, request};

    /// Selects for one new host on which another overlay uses port 4789, beside a member with `existing` as its port.
    fn selected(
        existing: Option<u16>,
        swarm: Option<Swarm>,
        line: &str,
    ) -> Result<ClusterSettings, String> {
        let mut reports = [member("n1", &["n1"]), report()];
        reports[0].data_path_port = existing;
        reports[1].routes = vec!["192.168.0.0/16".parse().unwrap()];
        let hosts = candidates(&reports);
        let taken = PortSurvey {
            has_overlay: true,
            ..PortSurvey::default()
        };
        let ports = [(4789, taken), (14789, PortSurvey::default())].into();
        let surveyed = [(&hosts[1], Survey { swarm, ports })];
        let selected = select(existing.map(|_| &hosts[0]), &surveyed, &request(line));
        selected.map_err(|found| found[0].remedy.clone())
    }

    #[test]
    fn free_port_and_pool_are_selected_beside_swarm() {
        let network = selected(None, None, "h2").unwrap();
        assert_eq!((network.port, network.notes.len()), (Some(14789), 2));
        assert_eq!(network.pools, ["10.64.0.0/12".parse().unwrap()]);
        let swarm = Swarm {
            is_manager: true,
            port: None,
            pools: vec![DEFAULT_POOL.into(), "10.64.0.0/16".parse().unwrap()],
            subnets: vec!["10.80.3.0/24".parse().unwrap()],
        };
        let pools = selected(None, Some(swarm), "h2").unwrap().pools;
        assert_eq!(pools, ["10.96.0.0/12".parse().unwrap()]);
    }

    #[test]
    fn given_values_are_kept_or_refused() {
        let given = selected(
            None,
            None,
            "h2 --data-path-port 5000 --default-addr-pool 10.1.0.0/16",
        )
        .unwrap();
        assert_eq!(
            (given.port, given.pools.len(), given.notes.len()),
            (Some(5000), 1, 0)
        );
        let routed = selected(None, None, "h2 --default-addr-pool 192.168.8.0/22");
        assert!(routed.unwrap_err().ends_with("run: weft bootstrap h2"));
        let taken = selected(None, None, "h2 --data-path-port 4789").unwrap_err();
        assert!(
            taken.ends_with("weft bootstrap h2 --data-path-port 14789"),
            "{taken}"
        );
    }

    #[test]
    fn new_host_needs_the_clusters_port() {
        assert_eq!(selected(Some(14789), None, "h2").unwrap().port, Some(14789));
        assert!(
            selected(Some(4789), None, "h2")
                .unwrap_err()
                .contains("cannot change")
        );
        let other = selected(Some(14789), None, "h2 --data-path-port 5000").unwrap_err();
        assert_eq!(other, "run: weft bootstrap h2");
    }
}
