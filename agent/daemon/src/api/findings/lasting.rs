//! Tells lasting problems from the moments in which a network is programmed, gets its keys, or an agent restarts.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use weft_api::types::{Cause, Finding, NodeStatus, Role};
use weft_host::checks::{Facts, is_of_path, is_silent, subject};

/// Time for which a problem must last.
const LASTING: Duration = Duration::from_secs(3);

/// Identifies a problem of one node, whatever its current figures.
pub(super) type ProblemKey = (Cause, Option<String>, String);

pub(super) fn key(finding: &Finding) -> ProblemKey {
    (
        finding.cause,
        finding.node.clone(),
        subject(finding).to_owned(),
    )
}

/// When each current cause was first seen. The messages of a lasting one may change.
#[derive(Debug, Default)]
pub(super) struct Sightings(BTreeMap<(Cause, Option<String>), Instant>);

impl Sightings {
    /// Removes the findings that are too new. Returns whether there were any.
    pub(super) fn keep_lasting(&mut self, findings: &mut Vec<Finding>, now: Instant) -> bool {
        let (before, count) = (std::mem::take(&mut self.0), findings.len());
        findings.retain(|finding| {
            let key = (finding.cause, finding.node.clone());
            let since = before.get(&key).copied().unwrap_or(now);
            self.0.insert(key, since);
            // The monitors have confirmed the faults of paths, and even a brief one of the store matters.
            is_of_path(finding.cause) || finding.cause == Cause::Store || now >= since + LASTING
        });
        findings.len() < count
    }
}

/// Since when each node has been silent, by its ID.
#[derive(Debug, Default)]
pub(super) struct Silences(BTreeMap<String, Instant>);

impl Silences {
    /// Counts a node as reachable while its agent may merely be restarting.
    pub(super) fn excuse_restarts(&mut self, facts: &mut Facts, now: Instant) {
        let before = std::mem::take(&mut self.0);
        let Some(status) = &mut facts.status else {
            return;
        };
        for node in &mut facts.nodes {
            if !is_silent(node, status) {
                continue;
            }
            let since = before.get(&node.id).copied().unwrap_or(now);
            self.0.insert(node.id.clone(), since);
            if now >= since + LASTING {
                continue;
            }
            node.status = NodeStatus::Ready;
            for peer in status.peers.iter_mut().filter(|peer| peer.node == node.id) {
                let was_missing = peer.reachable.replace(true) == Some(false);
                status.managers.reachable += u32::from(was_missing && peer.role == Role::Manager);
            }
        }
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "the tests need an instant to count from"
)]
mod tests {
    use weft_api::types::Severity;
    use weft_api::types::samples::{a_node, a_status};

    use super::*;

    #[test]
    fn brief_problems_are_not_reported() {
        let (mut sightings, mut now) = (Sightings::default(), Instant::now());
        let mut see = |causes: &[Cause]| {
            now += Duration::from_secs(2);
            let finding = |cause: &Cause| Finding::caused(Severity::Error, *cause, "", "");
            let mut findings = causes.iter().map(finding).collect();
            sightings.keep_lasting(&mut findings, now);
            findings.len()
        };
        let (keys, none) = (&[Cause::NoKeys][..], &[][..]);
        assert_eq!(
            [keys, keys, none, keys, keys, keys].map(&mut see),
            [0, 0, 0, 0, 0, 1]
        );
        assert_eq!(see(&[Cause::TunnelBlocked]), 1);
    }

    #[test]
    fn restarting_manager_counts_as_reachable() {
        let (mut silences, start) = (Silences::default(), Instant::now());
        for (second, responds, managers) in [
            (0, false, 3),
            (2, false, 3),
            (3, false, 2),
            (4, true, 2),
            (5, false, 3),
        ] {
            let (mut status, mut node) = (a_status(), a_node());
            status.peers[0].reachable = Some(responds);
            node.id.clone_from(&status.peers[0].node);
            node.status = if responds {
                NodeStatus::Ready
            } else {
                NodeStatus::Down
            };
            let mut facts = Facts {
                status: Some(status),
                nodes: vec![node],
                ..Facts::default()
            };
            silences.excuse_restarts(&mut facts, start + Duration::from_secs(second));
            let status = facts.status.unwrap();
            assert_eq!(status.managers.reachable, managers, "{second}");
            assert_eq!(is_silent(&facts.nodes[0], &status), second == 3, "{second}");
        }
    }
}
