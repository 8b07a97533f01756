//! Prints findings, and what they do not cover.

use std::collections::BTreeMap;
use std::io::{self, Write};

use weft_api::types::{Examination, Finding, Unexamined};
use weft_model::cause::first_of;

use crate::screen;

const HEALTHY: &str = "No problems found.";
/// Names of nodes in one sentence of the brief form.
const NAMES_MAX: usize = 8;

/// Prints the findings, and one line about the gaps. Without findings, that line is the whole output.
pub(super) fn brief(examination: &Examination, out: &mut dyn Write) -> io::Result<()> {
    print(&examination.findings, "", out)?;
    let mut sentences = Vec::new();
    if examination.findings.is_empty() {
        sentences.push(HEALTHY.to_owned());
    }
    sentences.extend(unexamined(&examination.unexamined, NAMES_MAX));
    if !examination.without_requests.is_empty() {
        let names = first_of(&examination.without_requests, NAMES_MAX);
        sentences.push(format!(
            "No requests were tested on {names}; see 'weft doctor --verbose'."
        ));
    } else if !examination.untested.is_empty() {
        sentences.push("Some requests were not tested; see 'weft doctor --verbose'.".to_owned());
    }
    if sentences.is_empty() {
        return Ok(());
    }
    screen::print_line(&sentences.join(" "), out)
}

/// Prints the findings, and a line for each gap.
pub(super) fn verbose(examination: &Examination, out: &mut dyn Write) -> io::Result<()> {
    if examination.findings.is_empty() {
        writeln!(out, "{HEALTHY}")?;
    }
    print(&examination.findings, "", out)?;
    print_unexamined(&examination.unexamined, out)?;
    for requests in &examination.untested {
        screen::print_line(&format!("Not tested: {requests}."), out)?;
    }
    Ok(())
}

/// Prints each finding with its node and its remedy.
pub(crate) fn print(findings: &[Finding], indent: &str, out: &mut dyn Write) -> io::Result<()> {
    for finding in findings {
        let place = finding.node.as_ref().or(finding.nodes.first());
        let place = place.map_or_else(String::new, |node| format!("{node}: "));
        let line = format!("{indent}{}: {place}{}", finding.severity, finding.message);
        screen::print_line(&line, out)?;
        screen::print_line(&format!("{indent}  remedy: {}", finding.remedy), out)?;
    }
    Ok(())
}

/// Names all nodes that a list does not cover, in one line for each reason.
pub(crate) fn print_unexamined(nodes: &[Unexamined], out: &mut dyn Write) -> io::Result<()> {
    unexamined(nodes, usize::MAX).try_for_each(|sentence| screen::print_line(&sentence, out))
}

/// Returns a sentence for each reason.
fn unexamined(nodes: &[Unexamined], names_max: usize) -> impl Iterator<Item = String> {
    let mut names: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for Unexamined { node, reason } in nodes {
        names.entry(reason).or_default().push(node.clone());
    }
    names.into_iter().map(move |(reason, names)| {
        format!("Not examined: {} ({reason}).", first_of(&names, names_max))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(
        page: fn(&Examination, &mut dyn Write) -> io::Result<()>,
        examination: &Examination,
    ) -> String {
        let mut out = Vec::new();
        page(examination, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn healthy_line_names_its_gaps() {
        let mut examination = Examination::default();
        assert_eq!(text(brief, &examination), "No problems found.\n");
        examination.untested = vec!["port 53/udp (a)".into(), "port 80 (b)".into()];
        assert_eq!(
            text(brief, &examination),
            "No problems found. Some requests were not tested; see 'weft doctor --verbose'.\n"
        );
        examination.without_requests = vec!["h2".into()];
        examination.unexamined = vec![Unexamined {
            node: "h3".into(),
            reason: "down".into(),
        }];
        assert_eq!(
            text(brief, &examination),
            "No problems found. Not examined: h3 (down). No requests were tested on h2; see 'weft doctor --verbose'.\n"
        );
        assert_eq!(
            text(verbose, &examination),
            "No problems found.\nNot examined: h3 (down).\nNot tested: port 53/udp (a).\nNot tested: port 80 (b).\n"
        );
    }

    #[test]
    fn long_list_of_nodes_is_counted() {
        let names = ["h1", "h2", "h3"].map(str::to_owned);
        assert_eq!(first_of(&names, 2), "h1, h2 and 1 more");
    }
}
