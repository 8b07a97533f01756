//! Removes the failures of requests that another finding explains.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use weft_api::types::{Cause, Finding};

use super::is_of_path;

/// A fault of one node makes the requests of all others fail there too.
pub(super) fn remove_symptoms(findings: &mut Vec<Finding>) {
    if !findings.iter().any(Finding::is_of_requests) {
        return;
    }
    let all = findings.clone();
    findings.retain(|it| !it.is_of_requests() || !all.iter().any(|other| explains(other, it)));
    for root in findings.iter_mut().filter(|it| it.is_of_requests()) {
        if all
            .iter()
            .any(|other| other.cause == root.cause && explains(root, other))
        {
            root.message += "; connections through other hosts to its backends fail too";
            root.remedy +=
                "; until then, 'weft node update --availability drain' moves its backends";
        }
    }
}

fn explains(other: &Finding, failure: &Finding) -> bool {
    let is_there = other.nodes == failure.node.as_slice();
    let crosses_hosts = failure.nodes.len() > 1;
    match other.cause {
        Cause::AgentUnreachable => is_there,
        Cause::DataplaneStalled => is_there && (crosses_hosts || failure.cause == Cause::NameFails),
        cause if cause == failure.cause => is_there && crosses_hosts,
        cause => {
            crosses_hosts
                && other.nodes == failure.nodes
                && (is_of_path(cause) || [Cause::NoKeys, Cause::NoRoute].contains(&cause))
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_api::types::Severity;

    use super::*;

    #[test]
    fn only_causes_on_the_path_explain_a_failure() {
        let finding = |cause, nodes: &[&str]| Finding {
            nodes: nodes.iter().map(ToString::to_string).collect(),
            ..Finding::caused(Severity::Error, cause, "", "").of("h2")
        };
        for (cause, nodes, remaining) in [
            (Cause::PortFails, &["h2"][..], 1),
            (Cause::Offload, &["h1", "h2"], 1),
            (Cause::Offload, &["h2", "h3"], 2),
            (Cause::DiskFull, &["h2"], 2),
        ] {
            let mut findings = vec![
                finding(cause, nodes),
                finding(Cause::PortFails, &["h1", "h2"]),
            ];
            remove_symptoms(&mut findings);
            assert_eq!((findings.len(), findings[0].cause), (remaining, cause));
        }
    }
}
