//! Reports MTUs that are too small for the agents and routes that are missing behind NAT, and corrects the findings
//! that they cause.

use weft_api::types::{Problem, SmallMtu, Status};
use weft_host::finding::{Finding, Severity};

use crate::doctor::Facts;

/// Returns the finding for a problem of the underlay; `None` for other problems.
pub(super) fn finding(problem: &Problem) -> Option<Finding> {
    let mut checks = [Problem::MTU, Problem::ROUTE].into_iter();
    let check = checks.find(|check| *check == problem.object)?;
    let (message, remedy) = problem.message.split_once("; ")?;
    Some(Finding::new(Severity::Error, check, message, remedy))
}

/// Adds the findings of the underlay to the others.
pub(super) fn explain(facts: &Facts, status: &Status, findings: &mut Vec<Finding>) {
    let small = &facts.diagnosis.small_mtus;
    let is_cut_off = |name: &String| {
        let mut nodes = facts.nodes.iter().filter(|node| node.name == *name);
        let hits = |small: &SmallMtu, to| small.interface.is_some() || small.address == to;
        nodes.any(|node| small.iter().any(|small| hits(small, node.addr.ip())))
    };
    findings.retain(|it| !(it.check == "control-port" && it.node.as_ref().is_some_and(is_cut_off)));
    findings.extend(status.problems.iter().filter_map(finding));
    let measured = |small: &SmallMtu| {
        Finding::new(
            Severity::Error,
            Problem::MTU,
            small.message(),
            small.remedy(),
        )
    };
    findings.extend(small.iter().map(measured));
    // The managers may be intact, and a new cluster would discard them.
    let is_cause = |it: &Finding| it.check == Problem::MTU && it.severity == Severity::Error;
    if findings.iter().any(is_cause) {
        for quorum in findings.iter_mut().filter(|it| it.check == "quorum") {
            "raise the MTU first: the managers may be running".clone_into(&mut quorum.remedy);
        }
    }
}
