//! The checks: facts in, findings out.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

mod cluster;
mod host;
mod installation;
mod paths;
#[cfg(test)]
mod tests;
mod underlay;

use weft_host::finding::Finding;

use super::Facts;

/// Remedy for a wrong clock.
pub(crate) const SYNCHRONISE: &str = "synchronise the clock: 'timedatectl set-ntp true'";

/// Everything that is wrong, most severe first.
pub(super) fn examine(facts: &Facts) -> Vec<Finding> {
    let mut findings = host::examine(facts);
    match &facts.status {
        Ok(status) => {
            findings.extend(cluster::examine(facts, status));
            findings.extend(paths::examine(facts, status));
            underlay::explain(facts, status, &mut findings);
        }
        Err(why) => findings.extend(installation::examine(&facts.installation, why)),
    }
    let start = &facts.installation.next_start;
    findings.extend(installation::next_start(start, facts.status.is_ok()));
    findings.sort();
    findings.dedup();
    findings
}
