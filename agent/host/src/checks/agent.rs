//! Checks of this node's agent and its status.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::BTreeSet;

use weft_api::types::{
    Advice, Cause, Feature, Finding, ProtectionState, Severity, Status, Subject,
};
use weft_overlay::IPV6;

use super::Facts;

/// Unanswered DNS queries from which the name servers are reported.
const DNS_FAILURES: u64 = 3;

pub(super) fn examine(facts: &Facts, status: &Status) -> Vec<Finding> {
    let mut findings = Vec::from_iter(membership(status));
    findings.extend(features(&status.features));
    findings.extend(certificate(status));
    let causes = [stalled_dataplane(facts), esp_port_user(facts, status)];
    // Report a known cause instead of its symptoms.
    let explained = causes.iter().flatten().flat_map(|(_, objects)| *objects);
    let explained: Vec<Subject> = explained.cloned().collect();
    if explained.is_empty() {
        findings.extend(encryption(status));
    }
    if !explained.contains(&Subject::Names) {
        findings.extend(resolvers(status));
    }
    findings.extend(problems(status, &explained));
    findings.extend(causes.into_iter().flatten().map(|(cause, _)| cause));
    let warnings = facts.diagnosis.warnings.iter();
    findings.extend(warnings.map(|warning| {
        let advice = warning.advice();
        let severity = match advice.cause {
            Cause::AddressLost if lacks_vtep(facts) => Severity::Error,
            _ => Severity::Warning,
        };
        Finding::advised(severity, advice)
    }));
    findings
}

/// Whether no interface has the address of this node's tunnels.
fn lacks_vtep(facts: &Facts) -> bool {
    facts
        .this()
        .is_some_and(|this| !facts.host.is_local(this.data_path_addr))
}

fn membership(status: &Status) -> Option<Finding> {
    let (severity, message, remedy) = if status.locked {
        let message = "this manager has been locked since its agent started".to_owned();
        (Severity::Error, message, "run 'weft unlock'")
    } else if let Some(cluster) = &status.removed_from {
        let message = format!("this host was removed from cluster {cluster}");
        (Severity::Error, message, "join a cluster with 'weft join'")
    } else if status.node.is_none() {
        let message = "this host is not in a cluster".to_owned();
        let remedy = "create one with 'weft init', or join one with 'weft join'";
        (Severity::Warning, message, remedy)
    } else {
        return None;
    };
    let cause = if status.locked {
        Cause::Locked
    } else {
        Cause::Membership
    };
    Some(Finding::caused(severity, cause, message, remedy))
}

/// Reports the missing features of a kernel.
pub fn features(features: &[Feature]) -> impl Iterator<Item = Finding> {
    let missing = features.iter().filter(|feature| !feature.present);
    missing.map(|feature| {
        let hint = feature.hint.as_deref().unwrap_or_default();
        let remedy = feature.remedy.as_deref().unwrap_or("use another kernel");
        let why = Advice::of_message(Cause::KernelFeature, hint, Some(remedy)).reason;
        let message = format!("the kernel lacks {}: {why}", feature.name);
        // Everything else works without IPv6.
        let severity = match feature.name == IPV6 {
            true => Severity::Warning,
            false => Severity::Error,
        };
        Finding::caused(severity, Cause::KernelFeature, message, remedy)
    })
}

fn certificate(status: &Status) -> Option<Finding> {
    let expired = status.certificate.filter(|found| found.expires_in_s < 0)?;
    Some(Finding::caused(
        Severity::Error,
        Cause::Certificate,
        format!(
            "by this host's clock, this node's certificate expired {} minutes ago",
            expired.expires_in_s.unsigned_abs() / 60
        ),
        "correct the clock if it is wrong ('timedatectl'); otherwise leave the cluster and join again", ).about("expiry"))
}

fn resolvers(status: &Status) -> Option<Finding> {
    let dns = status.dns.as_ref()?;
    let finding = |message| {
        let remedy = "check the name servers in /etc/resolv.conf";
        Some(Finding::caused(
            Severity::Warning,
            Cause::Resolver,
            message,
            remedy,
        ))
    };
    if let Some(error) = &dns.error {
        return finding(format!("containers cannot resolve external names: {error}"));
    }
    if dns.recent_failures < DNS_FAILURES {
        return None;
    }
    finding(format!(
        "{} recent external DNS queries from containers got no answer from {}",
        dns.recent_failures,
        dns.upstreams.join(", ")
    ))
}

/// A finding, and the objects whose problems it explains.
type RootCause = (Finding, &'static [Subject]);

fn stalled_dataplane(facts: &Facts) -> Option<RootCause> {
    let pid = facts.diagnosis.stalled_dataplane?;
    let finding = Finding::caused(
        Severity::Error,
        Cause::DataplaneStalled,
        format!(
            "the data-plane process (weft-dataplane, PID {pid}) does not respond: DNS in containers, \
             encrypted networks, floating IPs and ports with source=proxy-v2 depend on it"
        ),
        format!("end it with 'kill -KILL {pid}'; the agent starts a new one"),
    );
    let objects = &[
        Subject::Dataplane,
        Subject::Encryption,
        Subject::Names,
        Subject::Ports,
    ];
    Some((finding, objects))
}

fn esp_port_user(facts: &Facts, status: &Status) -> Option<RootCause> {
    let program = facts.diagnosis.esp_port_user.as_ref()?;
    let port = status.cluster_encryption.esp_port();
    let finding = Finding::caused(
        Severity::Error,
        Cause::PortInUse,
        format!("{program} uses port {port}/udp, and encrypted networks need it"),
        format!(
            "stop that program ('ss -ulpn sport = :{port}' shows its process), bind it to another \
             address, or select another port with 'weft encryption --port PORT'; the agent retries automatically"
        ),
    );
    Some((finding, &[Subject::Encryption]))
}

/// Removes the failures of tunnels that a problem at one of their ends explains.
pub(super) fn remove_symptoms(findings: &mut Vec<Finding>) {
    let causes = findings
        .iter()
        .filter(|it| matches!(it.cause, Cause::DataplaneStalled | Cause::PortInUse));
    let impaired: BTreeSet<String> = causes.flat_map(|it| it.nodes.clone()).collect();
    let has_lost_vtep = |finding: &&Finding| {
        finding.cause == Cause::AddressLost && finding.severity == Severity::Error
    };
    let moved = findings.iter().filter(has_lost_vtep);
    let moved: BTreeSet<String> = moved.flat_map(|finding| finding.nodes.clone()).collect();
    findings.retain(|it| {
        let explains =
            |causes: &BTreeSet<String>| it.nodes.iter().any(|node| causes.contains(node));
        match it.cause {
            Cause::EspBlocked | Cause::NoKeys | Cause::NoPath => {
                !explains(&impaired) && !explains(&moved)
            }
            Cause::TunnelBlocked => !explains(&moved),
            _ => true,
        }
    });
}

fn encryption(status: &Status) -> impl Iterator<Item = Finding> {
    // An error of this node's data path blocks all peers, and is among the problems.
    let working = status.encryption.iter().filter(|it| it.error.is_none());
    let peers = working.flat_map(|known| &known.peers);
    let blocked = peers.filter(|peer| peer.state == ProtectionState::Blocked);
    let this = status.name.as_deref().unwrap_or("this host");
    let port = status.cluster_encryption.esp_port();
    blocked.map(move |peer| {
        let other = &peer.name;
        let reason = peer.reason.as_deref().unwrap_or("no keys");
        Finding::caused(Severity::Error, Cause::NoKeys,
            format!("encrypted networks have no traffic between {this} and {other}: {reason}"),
            format!(
                "run 'weft doctor' on both nodes: keys need their agents, their data-plane processes with port \
                 {port}/udp free of other programs, and the control port between both hosts"
            ),
        )
        .of(&peer.name)
    })
}

fn problems(status: &Status, explained: &[Subject]) -> impl Iterator<Item = Finding> {
    let problems = status.problems.iter();
    let problems =
        problems.filter(|problem| explained.iter().all(|it| it.to_string() != problem.object));
    problems.map(|problem| {
        let mut advice = problem.advice();
        advice.reason.insert_str(
            0,
            &match advice.cause {
                Cause::Certificate => expiry(status),
                Cause::EngineHung => "Docker ".to_owned(),
                Cause::NotProgrammed | Cause::FloatingIp | Cause::AddressConflict => {
                    format!("{}: ", problem.object)
                }
                _ => String::new(),
            },
        );
        let finding = Finding::advised(Severity::Error, advice);
        match finding.cause {
            // Their messages contain a time or an error that changes with each attempt.
            Cause::Store
            | Cause::Certificate
            | Cause::NoLeader
            | Cause::DiskFailing
            | Cause::Clock => finding.about(&problem.object),
            _ => finding,
        }
    })
}

/// Introduces a failed renewal. Usually, a node renews its certificate long before the expiry.
fn expiry(status: &Status) -> String {
    let left = status.certificate.map_or(0, |found| found.expires_in_s);
    format!(
        "this node's certificate expires in {} minutes: ",
        left.max(0) / 60
    )
}
