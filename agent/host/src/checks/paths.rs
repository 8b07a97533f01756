//! Checks the paths between nodes.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

mod connectivity;
#[cfg(test)]
mod tests;

use weft_api::types::{Cause, Finding, Severity};
use weft_api::types::{Node, Status, TunnelReport};

pub use self::connectivity::is_silent;
use super::Facts;

/// Tolerated clock difference: smaller ones are harmless and may be measurement errors on a slow path.
const CLOCK_TOLERANCE_MS: u64 = 2000;

/// Returns the faults of this node's tunnels.
pub(super) fn tunnels(facts: &Facts, status: &Status) -> Vec<Finding> {
    let nodes = facts.nodes.iter();
    let faults = nodes.flat_map(|node| connectivity::tunnels(node, facts, status));
    faults.chain(untested(facts)).collect()
}

pub(super) fn examine(facts: &Facts, status: &Status) -> Vec<Finding> {
    let mut findings = clocks(facts);
    for node in &facts.nodes {
        findings.extend(connectivity::silence(node, facts, status));
        findings.extend(expired(node, facts));
        findings.extend(firewall(node, facts));
        findings.extend(path_mtu(node, facts));
    }
    findings
}

fn report<'a>(node: &Node, facts: &'a Facts) -> Option<&'a TunnelReport> {
    let mut reports = facts.diagnosis.tunnels.iter();
    reports.find(|report| report.node == node.id)
}

fn untested(facts: &Facts) -> Option<Finding> {
    let why = facts.diagnosis.tunnels_error.as_ref()?;
    Some(Finding::caused(
        Severity::Warning,
        Cause::TunnelUntested,
        format!("tunnels could not be tested: {why}"),
        "remove the stated cause; the agent retries every second",
    ))
}

/// Reports clock differences: this host's clock if it disagrees with most others, otherwise theirs.
fn clocks(facts: &Facts) -> Vec<Finding> {
    let known = facts.nodes.iter().filter_map(|node| {
        let ahead = report(node, facts)?.clock_ahead_ms?;
        Some((node, ahead))
    });
    let known: Vec<(&Node, i64)> = known.collect();
    let wrong = known.iter().copied();
    let wrong = wrong.filter(|(_, ahead)| ahead.unsigned_abs() >= CLOCK_TOLERANCE_MS);
    let wrong: Vec<(&Node, i64)> = wrong.collect();
    let finding = |ahead: i64, of: &str| {
        let seconds = ahead.unsigned_abs() / 1000;
        let place = if ahead > 0 { "ahead of" } else { "behind" };
        Finding::caused(
            Severity::Warning,
            Cause::Clock,
            format!("the clock is {seconds} s {place} {of}"),
            weft_model::fault::SYNCHRONISE,
        )
    };
    match wrong.first() {
        Some((_, ahead)) if wrong.len() > 1 && wrong.len() * 2 > known.len() => {
            vec![finding(-ahead, "the clocks of most other nodes")]
        }
        _ => { wrong.iter() }
            .map(|(node, ahead)| finding(*ahead, "this host's").of(&node.name))
            .collect(),
    }
}

fn expired(node: &Node, facts: &Facts) -> Option<Finding> {
    let end = node
        .certificate_not_after
        .filter(|end| *end < facts.now_s)?;
    // For this node, `certificate` in the agent's status covers this.
    (!node.is_self).then(|| {
        let minutes = (facts.now_s - end) / 60;
        Finding::caused(
            Severity::Error,
            Cause::Certificate,
            format!("by this host's clock, the node's certificate expired {minutes} minutes ago"),
            "correct this host's clock if it is wrong ('timedatectl'); otherwise start the node's \
             agent, or let the node leave and join again",
        )
        .of(&node.name)
    })
}

/// Reports drops by packet filters: the published notices of other nodes, and a current check of this one.
fn firewall(node: &Node, facts: &Facts) -> Vec<Finding> {
    let obstacles = if node.is_self {
        &facts.diagnosis.obstacles
    } else {
        &node.obstacles
    };
    let all = obstacles.iter().map(|obstacle| obstacle.advice());
    let findings = all.map(|mut advice| {
        if advice.cause == Cause::UnmanagedFirewall {
            advice.remedy += "; also add the rule to the firewall's configuration file";
        }
        Finding::advised(Severity::Warning, advice).of(&node.name)
    });
    findings.collect()
}

/// Reports paths with a smaller MTU than the devices at both ends.
fn path_mtu(node: &Node, facts: &Facts) -> Vec<Finding> {
    // Lines to the internet are often narrow, and the operator cannot change them.
    if facts
        .status
        .as_ref()
        .is_some_and(|status| status.cluster_encryption.connects_sites)
    {
        return Vec::new();
    }
    let narrow = node.narrow_paths.iter().filter_map(|(id, mtu)| {
        let other = facts.nodes.iter().find(|other| other.id == *id)?;
        let devices = node.underlay_mtu.min(other.underlay_mtu);
        let message = format!(
            "the path to {} carries packets of {mtu} bytes, the interfaces at its ends {devices}; shared \
             networks use a smaller MTU",
            other.name
        );
        let remedy = format!(
            "raise the MTU of the routers and tunnels between the hosts to {devices}, or lower that of \
             the interfaces to {mtu}"
        );
        let mut finding = Finding::caused(Severity::Warning, Cause::NarrowPath, message, remedy).of(&node.name);
        finding.nodes.push(other.name.clone());
        finding.nodes.sort();
        Some(finding)
    });
    narrow.collect()
}
