//! Plans the actions of `weft bootstrap` from the hosts' reports.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::BTreeSet;
use std::fmt;

use weft_api::types::{Finding, Severity};
use weft_api::types::{Node, Role, Status};
use weft_model::limits::ESP_PORT;

use super::request::Request;
use crate::doctor::{HostReport, Survey};

/// Clock difference at which a host is refused. Smaller ones are findings of `weft doctor`.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// A host that was examined.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) name: &'a str,
    pub(super) destination: &'a str,
    /// Difference to a common clock.
    pub(super) clock_ahead_ms: i64,
    pub(super) report: &'a HostReport,
}

/// Action on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Install weft and create the cluster.
    Create,
    /// Install weft and join the cluster.
    Join(Role),
    /// Make the worker a manager.
    Promote,
    /// Nothing: the host is in the cluster already.
    Keep,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create => f.write_str("install, create the cluster"),
            Self::Join(role) => write!(f, "install, join as {role}"),
            Self::Promote => f.write_str("promote to manager"),
            Self::Keep => f.write_str("none, in the cluster already"),
        }
    }
}

impl Candidate<'_> {
    /// Whether neither its agent nor its disk knows a cluster.
    pub(super) fn is_new(&self) -> bool {
        let report = self.report;
        report.cluster().is_none() && (report.status.is_some() || !report.installed.is_member)
    }

    pub(super) fn problem(
        &self,
        check: &'static str,
        message: String,
        remedy: impl Into<String>,
    ) -> Finding {
        Finding::new(Severity::Error, check, message, remedy).of(self.name)
    }
}

/// Returns the host whose view of an existing cluster counts: a manager, if there is one.
pub(super) fn informant<'a>(hosts: &'a [Candidate<'a>]) -> Option<&'a Candidate<'a>> {
    let manager = hosts.iter().find(|host| host.report.is_manager());
    manager.or_else(|| hosts.iter().find(|host| host.report.cluster().is_some()))
}

/// Returns one action for each host, or all problems.
pub(super) fn plan(
    hosts: &[Candidate<'_>],
    request: &Request,
) -> Result<Vec<Action>, Vec<Finding>> {
    let mut problems: Vec<Finding> = hosts
        .iter()
        .flat_map(|host| unsuitable(host, request))
        .collect();
    problems.extend(clocks(hosts));
    problems.extend(memberships(hosts, request));
    let member = informant(hosts);
    let nodes = member.map_or(&[][..], |member| &member.report.nodes);
    let managers = managers(hosts, nodes, request).unwrap_or_else(|problem| {
        problems.push(*problem);
        0
    });
    if !problems.is_empty() {
        return Err(problems);
    }
    let mut missing = managers.saturating_sub(count_managers(nodes));
    let mut take = || {
        let is_missing = missing > 0;
        missing = missing.saturating_sub(1);
        is_missing
    };
    let action = |(index, host): (usize, &Candidate<'_>)| match host.report.node() {
        None if member.is_none() && index == 0 => {
            take();
            Action::Create
        }
        None if take() => Action::Join(Role::Manager),
        None => Action::Join(Role::Worker),
        Some(_) => Action::Keep,
    };
    let mut actions: Vec<Action> = hosts.iter().enumerate().map(action).collect();
    // Existing workers change their role only on request.
    for (host, action) in hosts.iter().zip(&mut actions) {
        let own = nodes
            .iter()
            .find(|node| Some(&*node.id) == host.report.node());
        let is_worker = own.is_some_and(|node| node.role == Role::Worker);
        if request.args.managers.is_some() && is_worker && missing > 0 {
            missing -= 1;
            *action = Action::Promote;
        }
    }
    Ok(actions)
}

/// Gives new hosts their roles in Swarm, on which the constraints of stacks depend.
pub(super) fn follow_swarm(
    actions: &mut [Action],
    surveys: &[(&Candidate<'_>, Survey)],
    request: &Request,
) -> Result<(), Box<Finding>> {
    let new = actions
        .iter_mut()
        .filter(|action| matches!(action, Action::Create | Action::Join(_)));
    for (action, (host, survey)) in new.zip(surveys) {
        let manages = survey.swarm.as_ref().is_some_and(|swarm| swarm.is_manager);
        match action {
            Action::Create if !manages => {
                let message = "--migrate: the first host is no manager of Docker Swarm".to_owned();
                return Err(host
                    .problem("swarm", message, "name one of Swarm's managers first")
                    .into());
            }
            Action::Join(role) if request.args.managers.is_none() => {
                *role = if manages { Role::Manager } else { Role::Worker };
            }
            _ => {}
        }
    }
    Ok(())
}

/// Number of managers: the smallest odd one that tolerates as many failures as the cluster's size allows, up to
/// two.
fn suitable(nodes: usize) -> usize {
    match nodes {
        ..3 => 1,
        3..5 => 3,
        _ => 5,
    }
}

fn count_managers(nodes: &[Node]) -> usize {
    let managers = nodes.iter().filter(|node| node.role == Role::Manager);
    managers.count()
}

fn managers(
    hosts: &[Candidate<'_>],
    nodes: &[Node],
    request: &Request,
) -> Result<usize, Box<Finding>> {
    let new = hosts
        .iter()
        .filter(|host| host.report.node().is_none())
        .count();
    let (total, existing) = (nodes.len() + new, count_managers(nodes));
    let Some(wanted) = request.args.managers.map(usize::from) else {
        let possible = suitable(total).min(existing + new);
        // An even number tolerates no more failures than one less.
        let is_useful = possible % 2 == 1 || possible <= existing;
        return Ok(if is_useful { possible } else { possible - 1 });
    };
    let (message, remedy) = if wanted > total {
        let message = format!("--managers {wanted} exceeds the number of hosts, {total}");
        let command = request.command(|args| args.managers = None);
        (message, format!("add hosts, or run: {command}"))
    } else if wanted < existing {
        let message = format!("--managers {wanted}: the cluster has {existing} managers already");
        let command = request.command(|args| args.managers = None);
        (
            message,
            format!("make managers workers with 'weft node demote', or run: {command}"),
        )
    } else {
        return Ok(wanted);
    };
    Err(Finding::new(Severity::Error, "managers", message, remedy).into())
}

/// Errors that `weft doctor` finds on a host outside a cluster, and packages that it does not accept.
fn unsuitable(host: &Candidate<'_>, request: &Request) -> Vec<Finding> {
    let report = host.report;
    if host.report.cluster().is_some() {
        return Vec::new();
    }
    let errors = report.findings.iter().chain(&report.obstacles);
    // A host that a cluster has removed may join again.
    let errors = errors
        .filter(|finding| finding.severity == Severity::Error && finding.check != "membership");
    let mut problems: Vec<Finding> = errors
        .map(|finding| finding.clone().of(host.name))
        .collect();
    let is_deb = request.format.is_deb(report.is_packaged);
    if report.is_packaged && !is_deb && !report.is_current {
        let message = "a package maintains weft on this host".to_owned();
        problems.push(host.problem("package", message, "use --package with a .deb"));
    }
    if report.is_installed && !report.is_packaged && is_deb {
        let message = "weft was installed without a package on this host".to_owned();
        let remedy = "use a program, or install the .deb once with apt";
        problems.push(host.problem("package", message, remedy));
    }
    problems
}

/// Compares the clocks with the median.
fn clocks(hosts: &[Candidate<'_>]) -> Vec<Finding> {
    let mut clocks: Vec<i64> = hosts.iter().map(|host| host.clock_ahead_ms).collect();
    clocks.sort_unstable();
    let Some(median) = clocks.get(clocks.len().saturating_sub(1) / 2) else {
        return Vec::new();
    };
    let wrong = hosts.iter().filter_map(|host| {
        let ahead = host.clock_ahead_ms.saturating_sub(*median);
        let place = if ahead > 0 { "ahead of" } else { "behind" };
        let seconds = ahead.unsigned_abs() / 1000;
        let message = format!("the clock is {seconds} s {place} those of other hosts");
        (ahead.unsigned_abs() >= CLOCK_TOLERANCE_MS)
            .then(|| host.problem("clock", message, weft_model::fault::SYNCHRONISE))
    });
    wrong.collect()
}

/// Checks that the hosts are in no other cluster. Without `--join`, a cluster is continued only if it consists of
/// these hosts.
fn memberships(hosts: &[Candidate<'_>], request: &Request) -> Vec<Finding> {
    let mut problems = Vec::new();
    let first = hosts.iter().find_map(|host| host.report.cluster());
    if let (true, Some(manager)) = (request.args.join.is_some(), hosts.first())
        && manager.is_new()
    {
        let message = "--join: this host is in no cluster".to_owned();
        let command =
            request.command(|args| args.hosts.splice(..0, args.join.take()).for_each(drop));
        let remedy = format!("name a manager of the cluster, or create one: {command}");
        problems.push(manager.problem("membership", message, remedy));
        return problems;
    }
    let listed: BTreeSet<&str> = hosts.iter().filter_map(|host| host.report.node()).collect();
    // A stopped agent has its own problem, and may be that of any node.
    if hosts
        .iter()
        .any(|host| host.report.status.is_none() && !host.is_new())
    {
        return problems;
    }
    for host in hosts {
        let (Some(cluster), Some(status)) = (host.report.cluster(), &host.report.status) else {
            continue;
        };
        let mut others = host.report.nodes.iter();
        let other = others.find(|node| !listed.contains(&*node.id));
        if first != Some(cluster) {
            let message = format!("this host is in another cluster, {cluster}");
            let remedy = "omit this host, or run 'weft uninstall --leave' on it";
            problems.push(host.problem("membership", message, remedy));
        } else if let (Some(other), false) = (other, request.args.join.is_some()) {
            let message = format!(
                "this host is in a cluster with {}, which is not listed",
                other.name
            );
            let remedy = format!(
                "to add the other hosts to that cluster, run: {}",
                joining(hosts, request)
            );
            problems.push(host.problem("membership", message, remedy));
        } else if status.locked {
            let message = "this manager is locked".to_owned();
            problems.push(host.problem("membership", message, "run 'weft unlock' on this host"));
        } else if status.managers.reachable < status.managers.needed {
            let message = "too few managers are reachable to change the cluster".to_owned();
            let remedy = format!("run 'systemctl start weft' on {}", missing_managers(status));
            problems.push(host.problem("quorum", message, remedy));
        }
    }
    // Join tokens come from a manager.
    let has_manager = hosts.iter().any(|host| host.report.is_manager());
    if let (Some(_), false, true, Some(host)) =
        (first, has_manager, problems.is_empty(), hosts.first())
    {
        let message = "this host is a worker".to_owned();
        let remedy = format!("name a manager: {}", joining(hosts, request));
        problems.push(host.problem("membership", message, remedy));
    }
    problems
}

/// Returns the command that adds the other hosts to the cluster of a member, through one of its managers.
fn joining(hosts: &[Candidate<'_>], request: &Request) -> String {
    let manager = informant(hosts).map(|member| {
        let mut nodes = member.report.nodes.iter();
        match nodes
            .find(|node| node.role == Role::Manager)
            .filter(|_| !member.report.is_manager())
        {
            Some(node) => {
                let user = member
                    .destination
                    .rfind('@')
                    .map_or("", |at| &member.destination[..=at]);
                format!("{user}{}", node.addr.ip())
            }
            None => member.destination.to_owned(),
        }
    });
    request.command(|args| {
        if args.hosts.len() > 1 {
            args.hosts.retain(|host| Some(host) != manager.as_ref());
        }
        args.join = manager;
    })
}

/// Names the managers that a node does not reach.
pub(super) fn missing_managers(status: &Status) -> String {
    let missing = status
        .peers
        .iter()
        .filter(|peer| peer.role == Role::Manager && peer.reachable != Some(true));
    missing
        .map(|peer| &*peer.name)
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns the port of ESP that the cluster has, or will have.
pub(super) fn esp_port(hosts: &[Candidate<'_>], request: &Request) -> u16 {
    match informant(hosts).and_then(|member| member.report.status.as_ref()) {
        Some(status) => status.cluster_encryption.esp_port(),
        None => request.args.esp_port.unwrap_or(ESP_PORT),
    }
}

#[cfg(test)]
pub(super) mod tests;
