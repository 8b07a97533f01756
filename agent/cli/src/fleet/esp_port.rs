//! Tests before an upgrade whether the hosts can exchange ESP. The clusters that need this test have its default port.

use std::net::IpAddr;

use futures_util::future::{join_all, try_join_all};
use weft_api::types::{Cause, Finding};
use weft_model::limits::ESP_PORT;

use super::beacon::{BeaconSpec, Echo};
use super::host::Host;
use super::problems::problem;
use super::rule_changes::PortHolder;
use super::ssh::new_mark;
use super::step::Step;
use crate::doctor::Survey;

const ALTERNATIVE: &str = "or run 'weft encryption never' on a manager to send in clear";

/// A host's end of its tunnels.
struct End<'a> {
    name: &'a str,
    address: IpAddr,
    /// Whether its agent has the port open. Probes get no answer there.
    runs_esp: bool,
    /// The answers to its probes.
    echoes: Vec<Echo>,
}

/// Returns the reasons why encryption would lack its port.
pub(super) async fn problems(hosts: &[Host<'_>], holder: Option<&PortHolder>) -> Vec<Finding> {
    if let Some(PortHolder { service, port }) = holder {
        let message =
            format!("encryption needs port {port}/udp, which service {service} publishes");
        return vec![problem(
            "encryption",
            message,
            format!("publish another port, {ALTERNATIVE}"),
        )];
    }
    let local = join_all(hosts.iter().map(local_problem)).await;
    let local: Vec<Finding> = local.into_iter().flatten().collect();
    if !local.is_empty() {
        return local;
    }
    match probe(hosts).await {
        Ok(ends) => closed_pairs(&ends),
        Err(reason) => vec![untested(&reason)],
    }
}

fn untested(reason: &str) -> Finding {
    let message = format!("cannot test port {ESP_PORT}/udp: {reason}");
    problem(
        "encryption",
        message,
        format!("remove this cause, {ALTERNATIVE}"),
    )
}

fn runs_esp(host: &Host<'_>) -> bool {
    let data_path = host
        .before
        .status
        .as_ref()
        .and_then(|status| status.encryption.as_ref());
    data_path.is_some_and(|data_path| data_path.error.is_none())
}

/// Reports another program on the port, or the result of the agent's own test.
async fn local_problem(host: &Host<'_>) -> Option<Finding> {
    if runs_esp(host) {
        let mut findings = host.before.findings.iter();
        let blocked = findings.find(|finding| finding.cause == Cause::EspBlocked)?;
        let remedy = format!("{}; {ALTERNATIVE}", blocked.remedy);
        return Some(host.problem("encryption", blocked.message.clone(), remedy));
    }
    let step = Step::Survey {
        address: None,
        ports: vec![ESP_PORT],
        is_encrypted: true,
        esp_port: None,
    };
    let mut survey: Survey = match host.perform(&step).await {
        Ok(survey) => survey,
        Err(reason) => return Some(untested(&reason).of(&host.name)),
    };
    let program = survey.ports.remove(&ESP_PORT)?.program?;
    let message = format!("encryption needs port {ESP_PORT}/udp, which {program} uses");
    Some(host.problem(
        "encryption",
        message,
        format!("stop that program, {ALTERNATIVE}"),
    ))
}

async fn probe<'a>(hosts: &'a [Host<'_>]) -> Result<Vec<End<'a>>, String> {
    let nonce = new_mark().ok_or("the system's random source failed")?;
    let mut ends = Vec::new();
    for host in hosts {
        let node = host.before.own_node().ok_or("a host's node is unknown")?;
        ends.push(End {
            name: &host.name,
            address: node.data_path_addr,
            runs_esp: runs_esp(host),
            echoes: Vec::new(),
        });
    }
    let listeners = ends.iter().filter(|end| !end.runs_esp);
    // All hosts listen before the first probe.
    for targets in [Vec::new(), listeners.map(|end| end.address).collect()] {
        let probes = hosts
            .iter()
            .zip(&mut ends)
            .enumerate()
            .map(async |(index, (host, end))| {
                let step = Step::Probe {
                    beacon: BeaconSpec {
                        nonce: nonce.clone(),
                        host: index,
                        is_member: end.runs_esp,
                        addresses: vec![end.address],
                        esp_port: None,
                    },
                    addresses: targets.clone(),
                    agents: Vec::new(),
                };
                host.perform(&step).await.map(|echoes| end.echoes = echoes)
            });
        try_join_all(probes).await?;
    }
    // Any other step frees the port, which the first upgraded leader may need on all hosts.
    try_join_all(hosts.iter().map(Host::report)).await?;
    Ok(ends)
}

/// An answer has crossed both directions, so one is enough for a pair.
fn closed_pairs(ends: &[End<'_>]) -> Vec<Finding> {
    let reaches = |from: &End<'_>, to: &End<'_>| {
        let mut targets = from.echoes.iter().map(|echo| echo.target);
        targets.any(|target| target == (to.address, ESP_PORT).into())
    };
    let mut problems = Vec::new();
    for (index, end) in ends.iter().enumerate() {
        let is_closed = |other: &&End<'_>| {
            let is_tested = !(end.runs_esp && other.runs_esp)
                && end.address.is_ipv4() == other.address.is_ipv4();
            is_tested && !reaches(end, other) && !reaches(other, end)
        };
        let closed: Vec<&str> = ends[..index]
            .iter()
            .filter(is_closed)
            .map(|other| other.name)
            .collect();
        if !closed.is_empty() {
            let message = format!(
                "encryption needs port {ESP_PORT}/udp, which is closed between this host and {}",
                closed.join(", ")
            );
            let remedy = format!("allow {ESP_PORT}/udp between the hosts, {ALTERNATIVE}");
            problems.push(problem("encryption", message, remedy).of(end.name));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers and ports of the hosts that have answered.
    type Answers = &'static [(u8, u16)];

    /// Each host is its name, whether it runs ESP, and its answers.
    fn closed(hosts: [(&str, bool, Answers); 3]) -> Vec<String> {
        let address = |number| IpAddr::from([192, 0, 2, number]);
        let ends = (1..)
            .zip(hosts)
            .map(|(number, (name, runs_esp, answers))| End {
                name,
                address: address(number),
                runs_esp,
                echoes: answers
                    .iter()
                    .map(|&(other, port)| Echo {
                        host: None,
                        target: (address(other), port).into(),
                        source: address(number),
                        seen: address(number),
                        is_open: false,
                        rtt_us: 0,
                    })
                    .collect(),
            });
        let problems = closed_pairs(&ends.collect::<Vec<_>>()).into_iter();
        problems
            .map(|problem| {
                format!(
                    "{} {}",
                    problem.node.unwrap(),
                    problem.message.split_once(" and ").unwrap().1
                )
            })
            .collect()
    }

    #[test]
    fn each_pair_needs_one_answer_on_the_port() {
        let both = &[(2, 4500), (3, 4500)][..];
        assert_eq!(
            closed([
                ("a", false, both),
                ("b", false, &[(3, 4500)]),
                ("c", false, &[])
            ]),
            [""; 0]
        );
        assert_eq!(
            closed([
                ("a", false, both),
                ("b", false, &[(3, 2377)]),
                ("c", false, &[])
            ]),
            ["c b"]
        );
        assert_eq!(
            closed([("a", true, &[]), ("b", true, &[]), ("c", false, &[])]),
            ["c a, b"]
        );
    }
}
