//! Merges the findings of one cause into one entry, which keeps the text of the first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use weft_api::types::{Cause, Finding};
use weft_model::cause::first_of;

use crate::causes::row;
use crate::symptoms::without_symptoms;

/// Names of further nodes in a message. The field `nodes` has all.
const NAMES_MAX: usize = 10;
/// Silent nodes from which they probably have a common cause.
const SILENT_TOGETHER: usize = 3;

/// Returns the list of problems: no symptoms, one entry for each problem, the most severe first. Of two findings about
/// one problem, the earlier one gives its text.
pub fn list(findings: &[Finding]) -> Vec<Finding> {
    let mut entries = merge(without_symptoms(findings));
    entries.sort();
    entries
}

fn merge(findings: Vec<Finding>) -> Vec<Finding> {
    let mut groups: BTreeMap<_, Vec<Finding>> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for mut finding in findings {
        finding.pairs = finding.nodes.clone().try_into().into_iter().collect();
        // Otherwise an entry could hide the details of another node, such as its firewall's rule.
        let details = (!row(finding.cause).is_uniform).then(|| finding.message.clone());
        let key = (
            finding.cause,
            finding.subject.clone(),
            details,
            finding.nodes.len(),
        );
        // Both ends report a path.
        if seen.insert((key.clone(), finding.nodes.clone())) {
            groups.entry(key).or_default().push(finding);
        }
    }
    let merged = groups
        .into_iter()
        .flat_map(|((cause, _, _, nodes), group)| match nodes {
            1 if cause == Cause::AgentUnreachable && group.len() < SILENT_TOGETHER => group,
            1 => Vec::from_iter(combine(group, "on")),
            2 => merge_paths(group),
            _ => group,
        });
    merged.collect()
}

/// Merges the paths that have an end in common, beginning with the node that has the most.
fn merge_paths(mut paths: Vec<Finding>) -> Vec<Finding> {
    let mut merged = Vec::new();
    loop {
        let mut counts: BTreeMap<&String, usize> = BTreeMap::new();
        for end in paths.iter().flat_map(|path| &path.nodes) {
            *counts.entry(end).or_default() += 1;
        }
        let busiest = counts.into_iter().min_by_key(|(_, count)| Reverse(*count));
        let Some((hub, 2..)) = busiest.map(|(end, count)| (end.clone(), count)) else {
            merged.append(&mut paths);
            return merged;
        };
        let group = paths.extract_if(.., |path| path.nodes.contains(&hub));
        merged.extend(combine(group.collect(), &format!("between {hub} and")));
    }
}

/// Adds the nodes of the other findings to the most severe one. `place` precedes their names.
fn combine(mut group: Vec<Finding>, place: &str) -> Option<Finding> {
    group.sort_by_key(|finding| finding.severity);
    let mut group = group.into_iter();
    let mut first = group.next()?;
    let others: Vec<Finding> = group.collect();
    first
        .pairs
        .extend(others.iter().flat_map(|finding| finding.pairs.clone()));
    let further = others.into_iter().flat_map(|finding| finding.nodes);
    let further: BTreeSet<String> = further.filter(|name| !first.nodes.contains(name)).collect();
    if further.is_empty() {
        return Some(first);
    }
    first.message += &format!(" (likewise {place} {})", first_of(&further, NAMES_MAX));
    first.nodes.extend(further);
    Some(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding;

    fn merged(findings: &[(Cause, &str, &str)]) -> Vec<String> {
        let findings = findings.iter().map(|(cause, nodes, message)| Finding {
            nodes: nodes.split(' ').map(str::to_owned).collect(),
            ..finding(*cause, *message)
        });
        let merged = merge(findings.collect()).into_iter();
        merged
            .map(|it| format!("{}: {}", it.nodes.join(" "), it.message))
            .collect()
    }

    #[test]
    fn one_cause_is_one_entry() {
        let found = merged(&[
            (Cause::ConntrackFull, "h1", "91 %"),
            (Cause::ConntrackFull, "h2", "99 %"),
            (Cause::NotProgrammed, "h1", "network a"),
            (Cause::NotProgrammed, "h2", "network b"),
            (Cause::NotProgrammed, "h3", "network a"),
        ]);
        let expected = [
            "h1 h3: network a (likewise on h3)",
            "h2: network b",
            "h1 h2: 91 % (likewise on h2)",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn paths_merge_at_their_common_end() {
        let pairs = ["h1 h3", "h1 h2", "h2 h3", "h1 h3", "h3 h4"];
        let found = merged(&pairs.map(|pair| (Cause::TunnelBlocked, pair, pair)));
        let expected = [
            "h1 h3 h2 h4: h1 h3 (likewise between h3 and h2, h4)",
            "h1 h2: h1 h2",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn merged_entry_keeps_its_pairs() {
        let lost = |far, near| finding(Cause::TunnelBlocked, "").of(far).and(near);
        let [entry] = list(&[lost("h3", "h1"), lost("h1", "h3"), lost("h2", "h3")])
            .try_into()
            .unwrap();
        assert_eq!(entry.pairs, [["h1", "h3"], ["h2", "h3"]]);
    }

    #[test]
    fn errors_come_before_warnings() {
        let found = list(&[finding(Cause::Task, ""), finding(Cause::Timing, "")]);
        assert_eq!(
            [found[0].cause, found[1].cause],
            [Cause::Timing, Cause::Task]
        );
    }

    #[test]
    fn long_lists_are_shortened() {
        let names: Vec<_> = (10..40).map(|number| format!("h{number}")).collect();
        let silent = |count| {
            let names = names.iter().take(count);
            merged(&Vec::from_iter(
                names.map(|it| (Cause::AgentUnreachable, &**it, "silent")),
            ))
        };
        assert_eq!(silent(2).len(), 2);
        let [all] = silent(30).try_into().unwrap();
        assert!(
            all.contains("h39: silent") && all.ends_with("h20 and 19 more)"),
            "{all}"
        );
    }
}
