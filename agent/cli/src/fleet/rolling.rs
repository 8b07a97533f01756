//! Decides in which order `weft upgrade` changes the hosts, and when the newest protocol may be used.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::BTreeSet;

use weft_api::types::{Finding, Severity};
use weft_api::types::{Node, Status};
use weft_model::cause::some_of;
use weft_model::protocol::{OLDEST_PEER, OLDEST_PEER_RELEASE, UPGRADE_STEP};

use super::plan::missing_managers;
use super::problems::problem;
use super::upgrade::Upgrade;
use crate::doctor::HostReport;

/// Returns the indices of hosts that do not run the package yet: workers, managers, then the leader, so that the
/// leader changes only once.
pub(super) fn order(reports: &[&HostReport]) -> Vec<usize> {
    let old = reports.iter().enumerate();
    let mut old: Vec<(u8, usize)> = old
        .filter(|(_, report)| !report.is_current)
        .map(|(index, report)| {
            let status = report.status.as_ref();
            let leads = |status: &Status| status.leader.is_some() && status.leader == status.node;
            let leads = status.is_some_and(leads);
            (u8::from(report.is_manager()) + u8::from(leads), index)
        })
        .collect();
    old.sort_unstable();
    old.into_iter().map(|(_, index)| index).collect()
}

/// Returns the protocol to which the last host must be limited until all are verified. The cluster uses the newest
/// protocol that all nodes support and never returns to an older one, so one limited node is enough. `None` if the
/// protocol does not change, or if an older node remains anyway.
pub(super) fn limit(reports: &[&HostReport]) -> Option<u16> {
    let first = reports.first()?;
    let oldest = first.nodes.iter().map(|node| node.protocol).min()?;
    let stays = omitted(reports)
        .iter()
        .any(|node| node.protocol < first.protocol);
    (oldest < first.protocol && !stays).then_some(oldest)
}

/// Whether the package replaces agents that have exceptions for old objects.
pub(super) fn changes_rules(reports: &[&HostReport]) -> bool {
    reports.iter().any(|report| {
        let has_exceptions = report
            .own_node()
            .is_some_and(|node| node.protocol == OLDEST_PEER);
        has_exceptions && !report.is_current && report.protocol > OLDEST_PEER
    })
}

/// Refuses a cluster in which a new agent would only wait.
pub(super) fn outdated(report: &HostReport) -> Option<Finding> {
    let old = report
        .nodes
        .iter()
        .filter(|node| node.protocol < OLDEST_PEER);
    let names: BTreeSet<&String> = old.map(|node| &node.name).collect();
    if names.is_empty() {
        return None;
    }
    let message = format!(
        "these nodes are older than weft {OLDEST_PEER_RELEASE}: {}",
        some_of(&names)
    );
    Some(problem("protocol", message, UPGRADE_STEP))
}

/// Returns the nodes of the cluster that are not among the hosts.
pub(super) fn omitted<'a>(reports: &[&'a HostReport]) -> Vec<&'a Node> {
    let listed: BTreeSet<&str> = reports.iter().filter_map(|report| report.node()).collect();
    let nodes = reports.first().into_iter().flat_map(|first| &first.nodes);
    nodes.filter(|node| !listed.contains(&*node.id)).collect()
}

/// Returns the reasons why the hosts cannot be upgraded with this package, with the indices of the hosts.
pub(super) fn problems(reports: &[&HostReport], upgrade: Upgrade) -> Vec<(usize, Finding)> {
    let cluster = reports.iter().find_map(|report| report.cluster());
    let mut seen = BTreeSet::new();
    let mut problems = Vec::new();
    for (index, report) in reports.iter().enumerate() {
        let is_deb = upgrade.format.is_deb(report.is_packaged);
        let mut found: Vec<Finding> = unsuitable(report, cluster, is_deb).into_iter().collect();
        if report.node().is_some_and(|node| !seen.insert(node)) {
            found.push(problem(
                "membership",
                "this host is listed twice",
                "list each host once",
            ));
        }
        if !report.is_current {
            // Neither this version nor the previous one could start.
            let is_fatal = |finding: &&Finding| {
                finding.check == "start" && finding.severity == Severity::Error
            };
            found.extend(
                report
                    .findings
                    .iter()
                    .filter(is_fatal)
                    .chain(&report.obstacles)
                    .cloned(),
            );
            found.extend(quorum(report).filter(|_| !upgrade.force));
        }
        problems.extend(found.into_iter().map(|problem| (index, problem)));
    }
    problems
}

fn unsuitable(report: &HostReport, cluster: Option<&str>, is_deb: bool) -> Option<Finding> {
    let Some(status) = &report.status else {
        let silent = report
            .findings
            .iter()
            .find(|finding| finding.check == "agent");
        let absent = || {
            problem(
                "agent",
                "this host is in no cluster",
                "add it with 'weft bootstrap'",
            )
        };
        return Some(silent.cloned().unwrap_or_else(absent));
    };
    let oldest = report.nodes.iter().map(|node| node.protocol).min();
    let (check, message, remedy) = if report.cluster().is_none() || report.cluster() != cluster {
        let message = "this host is not in the same cluster as the first one".to_owned();
        ("membership", message, "list only hosts of one cluster")
    } else if status.locked {
        let message = "this manager is locked".to_owned();
        ("membership", message, "run 'weft unlock' on this host")
    } else if report.is_packaged && !is_deb {
        let message = "a package maintains weft on this host".to_owned();
        ("package", message, "use a .deb")
    } else if !report.is_packaged && is_deb {
        let message = "weft was installed without a package on this host".to_owned();
        (
            "package",
            message,
            "use a program, or install the .deb once with apt",
        )
    } else {
        let oldest = oldest.filter(|oldest| *oldest > report.protocol)?;
        let message = format!(
            "the package supports protocols up to {}, and the cluster uses {oldest}",
            report.protocol
        );
        ("protocol", message, "use a newer version")
    };
    Some(problem(check, message, remedy))
}

/// Refuses to restart a manager whose vote the cluster needs because others are down. With one or two managers, every
/// restart interrupts changes for a moment.
pub(super) fn quorum(report: &HostReport) -> Option<Finding> {
    let status = report.status.as_ref().filter(|_| report.is_manager())?;
    let managers = status.managers;
    let is_needed = managers.total > managers.needed && managers.reachable <= managers.needed;
    is_needed.then(|| {
        let message = format!(
            "only {} of {} managers are reachable: without this one, the cluster has no quorum",
            managers.reachable, managers.total
        );
        let remedy = format!(
            "start the agents on {0}, or remove lost hosts with 'weft node rm {0}'; --force upgrades nevertheless",
            missing_managers(status)
        );
        problem("quorum", message, remedy)
    })
}

#[cfg(test)]
mod tests {
    use weft_api::types::Role;

    use super::*;
    use crate::fleet::plan::tests::{member, report};
    use crate::fleet::release::Format;

    fn cluster() -> Vec<HostReport> {
        let ids = ["n1", "n2", "n3"];
        let mut reports: Vec<HostReport> = ids.iter().map(|id| member(id, &ids)).collect();
        for report in &mut reports {
            report.protocol = 15;
            let status = report.status.as_mut().unwrap();
            status.leader = Some("n1".into());
            for node in &mut report.nodes {
                node.protocol = 14;
            }
        }
        reports[2].status.as_mut().unwrap().role = Some(Role::Worker);
        reports
    }

    fn all(reports: &[HostReport]) -> Vec<&HostReport> {
        reports.iter().collect()
    }

    #[test]
    fn leader_is_upgraded_last() {
        let mut reports = cluster();
        assert_eq!(order(&all(&reports)), [2, 1, 0]);
        reports[1].is_current = true;
        assert_eq!(order(&all(&reports)), [2, 0]);
    }

    #[test]
    fn new_protocol_waits_for_all_listed_hosts() {
        let mut reports = cluster();
        assert_eq!(limit(&all(&reports)), Some(14));
        assert_eq!(limit(&all(&reports[..2])), None);
        reports[0].protocol = 14;
        assert_eq!(limit(&all(&reports)), None);
    }

    #[test]
    fn agents_before_the_previous_release_are_refused() {
        let mut reports = cluster();
        assert_eq!(outdated(&reports[0]), None);
        assert!(changes_rules(&all(&reports)));
        reports[0].nodes[1].protocol = 13;
        reports[0].nodes[1].name = "h2".into();
        let refusal = outdated(&reports[0]).unwrap();
        assert_eq!(refusal.message, "these nodes are older than weft 0.5.0: h2");
        assert!(refusal.remedy.contains("reboot each host"));
    }

    #[test]
    fn needed_manager_is_not_restarted() {
        let is_refused = |total: u32, reachable, force| {
            let mut reports = cluster();
            reports[0].status.as_mut().unwrap().managers = weft_api::types::Managers {
                total,
                reachable,
                needed: total / 2 + 1,
            };
            let upgrade = Upgrade {
                force,
                ..Upgrade::default()
            };
            !problems(&all(&reports), upgrade).is_empty()
        };
        assert!(is_refused(3, 2, false) && is_refused(5, 3, false));
        assert!(!is_refused(3, 2, true) && !is_refused(3, 3, false) && !is_refused(5, 4, false));
        assert!(!is_refused(1, 1, false) && !is_refused(2, 2, false));
    }

    #[test]
    fn unsuitable_hosts_and_packages_are_refused() {
        let checks = |reports: &[HostReport], format| {
            let found = problems(
                &all(reports),
                Upgrade {
                    format,
                    ..Upgrade::default()
                },
            )
            .into_iter();
            found
                .map(|(index, problem)| (index, problem.check.into_owned()))
                .collect::<Vec<_>>()
        };
        let mut reports = cluster();
        assert_eq!(checks(&reports, Format::Program), []);
        assert_eq!(checks(&reports, Format::Deb).len(), 3);
        reports[0].is_packaged = true;
        assert_eq!(checks(&reports, Format::AsInstalled), []);
        reports[0].is_packaged = false;
        reports[1].protocol = 13;
        reports[2] = report();
        let expected = [(1, "protocol".to_owned()), (2, "agent".to_owned())];
        assert_eq!(checks(&reports, Format::Program), expected);
    }
}
