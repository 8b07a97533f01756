//! Reports MTUs that are too small for the agents, and corrects the findings that they cause.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use weft_api::types::{Cause, Finding, Severity, SmallMtu};

use super::Facts;

/// Adds the measured MTUs to the other findings.
pub(super) fn explain(facts: &Facts, findings: &mut Vec<Finding>) {
    let small = &facts.diagnosis.small_mtus;
    let is_cut_off = |name: &String| {
        let mut nodes = facts.nodes.iter().filter(|node| node.name == *name);
        let hits = |small: &SmallMtu, to| small.interface.is_some() || small.address == to;
        nodes.any(|node| small.iter().any(|small| hits(small, node.addr.ip())))
    };
    findings.retain(|it| {
        !(it.cause == Cause::AgentUnreachable && it.node.as_ref().is_some_and(is_cut_off))
    });
    findings.extend(small.iter().map(|small| Finding {
        nodes: Vec::from_iter(facts.this().map(|this| this.name.clone())),
        ..Finding::caused(
            Severity::Error,
            Cause::SmallMtu,
            small.message(),
            small.remedy(),
        )
    }));
    // The managers may be intact, and a new cluster would discard them.
    if findings.iter().any(|it| it.cause == Cause::SmallMtu) {
        for quorum in findings.iter_mut().filter(|it| it.cause == Cause::NoQuorum) {
            "raise the MTU first: the managers may be running".clone_into(&mut quorum.remedy);
        }
    }
}
