//! Checks the agent's status and the cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_api::types::{Feature, Node, Problem, ProtectionState, Status, TaskWarning, Warning};
use weft_encrypt::datapath::ESP_PORT;
use weft_host::finding::{Finding, Severity};
use weft_overlay::IPV6;
use weft_raft::control::ControlProblem;

use crate::doctor::Facts;
use crate::doctor::checks::{SYNCHRONISE, underlay};

pub(super) fn examine(facts: &Facts, status: &Status) -> Vec<Finding> {
    let mut findings: Vec<Finding> = membership(status).into_iter().collect();
    findings.extend(quorum(status));
    findings.extend(features(&status.features));
    findings.extend(certificate(status));
    let causes = [stalled_dataplane(facts), esp_port_user(facts)];
    // Report a known cause instead of its symptoms.
    let explained = causes.iter().flatten().flat_map(|(_, objects)| *objects);
    let explained: Vec<&str> = explained.copied().collect();
    if explained.is_empty() {
        findings.extend(encryption(status));
    }
    if !explained.contains(&Problem::NAMES) {
        findings.extend(resolvers(status));
    }
    findings.extend(problems(status, &explained));
    findings.extend(causes.into_iter().flatten().map(|(cause, _)| cause));
    findings.extend(identities(facts));
    findings.extend(published_ports(facts));
    findings.extend(hung_engines(status));
    findings.extend(tasks(status));
    findings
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
    Some(Finding::new(severity, "membership", message, remedy))
}

fn quorum(status: &Status) -> Option<Finding> {
    let managers = status.managers;
    // The other side of a split is unreachable too, and another recovery would add a third.
    let is_split = status.problems.iter().any(|it| it.object == "split");
    (managers.reachable < managers.needed && !is_split).then(|| {
        Finding::new(
            Severity::Error,
            "quorum",
            format!(
                "{} of {} managers are reachable and {} are needed: the cluster accepts no changes",
                managers.reachable, managers.total, managers.needed
            ),
            "start the missing managers, or restore the paths to them; if they are permanently lost, run 'weft init \
             --force-new-cluster' on a remaining one",
        )
    })
}

pub(super) fn features(features: &[Feature]) -> impl Iterator<Item = Finding> {
    let missing = features.iter().filter(|feature| !feature.present);
    missing.map(|feature| {
        let hint = feature.hint.as_deref().unwrap_or_default();
        let (why, remedy) = hint
            .rsplit_once(": ")
            .unwrap_or((hint, "use another kernel"));
        let message = format!("the kernel lacks {}: {why}", feature.name);
        // Everything else works without IPv6.
        let severity = match feature.name == IPV6 {
            true => Severity::Warning,
            false => Severity::Error,
        };
        Finding::new(severity, "kernel", message, remedy)
    })
}

fn certificate(status: &Status) -> Option<Finding> {
    let expired = status.certificate.filter(|found| found.expires_in_s < 0)?;
    Some(Finding::new(
        Severity::Error,
        "certificate",
        format!(
            "by this host's clock, this node's certificate expired {} minutes ago",
            expired.expires_in_s.unsigned_abs() / 60
        ),
        "correct the clock if it is wrong ('timedatectl'); otherwise leave the cluster and join again",
    ))
}

fn resolvers(status: &Status) -> Option<Finding> {
    let dns = status.dns.as_ref()?;
    let finding = |message| {
        let remedy = "check the name servers in /etc/resolv.conf";
        Some(Finding::new(Severity::Warning, "resolver", message, remedy))
    };
    if let Some(error) = &dns.error {
        return finding(format!("containers cannot resolve external names: {error}"));
    }
    let count = |name| dns.queries.get(name).copied().unwrap_or_default();
    let (failed, answered) = (count("failed"), count("forwarded"));
    if failed <= answered {
        return None;
    }
    finding(format!(
        "{failed} of {} external DNS queries from containers got no answer from {}",
        failed + answered,
        dns.upstreams.join(", ")
    ))
}

/// A finding, and the objects whose problems it explains.
type Cause = (Finding, &'static [&'static str]);

fn stalled_dataplane(facts: &Facts) -> Option<Cause> {
    let pid = facts.diagnosis.stalled_dataplane?;
    let finding = Finding::new(
        Severity::Error,
        "data-plane",
        format!(
            "the data-plane process (weft-dataplane, PID {pid}) does not respond: DNS in containers, \
             encrypted networks and ports with source=proxy-v2 depend on it"
        ),
        format!("end it with 'kill -KILL {pid}'; the agent starts a new one"),
    );
    let objects = &[
        Problem::DATAPLANE,
        Problem::ENCRYPTION,
        Problem::NAMES,
        Problem::PORTS,
    ];
    Some((finding, objects))
}

fn esp_port_user(facts: &Facts) -> Option<Cause> {
    let program = facts.diagnosis.esp_port_user.as_ref()?;
    let finding = Finding::new(
        Severity::Error,
        "port",
        format!("{program} uses port {ESP_PORT}/udp, and encrypted networks need it"),
        format!(
            "stop that program ('ss -ulpn sport = :{ESP_PORT}' shows its process), or bind it to another \
             address; the agent retries automatically"
        ),
    );
    Some((finding, &[Problem::ENCRYPTION]))
}

fn encryption(status: &Status) -> impl Iterator<Item = Finding> {
    // An error of this node's data path blocks all peers, and is among the problems.
    let working = status.encryption.iter().filter(|it| it.error.is_none());
    let peers = working.flat_map(|known| &known.peers);
    let blocked = peers.filter(|peer| peer.state == ProtectionState::Blocked);
    blocked.map(|peer| {
        let reason = peer.reason.as_deref().unwrap_or("no keys");
        Finding::new(
            Severity::Error,
            "encryption",
            format!("encrypted networks have no traffic with this node: {reason}"),
            format!(
                "run 'weft doctor' on that node: keys need its agent, its data-plane process with port \
                 {ESP_PORT}/udp free of other programs, and the control port between both hosts"
            ),
        )
        .of(&peer.name)
    })
}

fn problems(status: &Status, explained: &[&str]) -> impl Iterator<Item = Finding> {
    let problems = status.problems.iter();
    let problems = problems.filter(|problem| underlay::finding(problem).is_none());
    let problems = problems.filter(|problem| !explained.contains(&problem.object.as_str()));
    problems.map(|problem| {
        let message = &problem.message;
        let mut objects = ControlProblem::OBJECTS.into_iter();
        if let Some(check) = objects.find(|object| *object == problem.object)
            && let Some((message, remedy)) = message.rsplit_once("; ")
        {
            return Finding::new(Severity::Error, check, message, remedy);
        }
        let (check, message, remedy) = match problem.object.as_str() {
            "certificate" => return renewal(status, message),
            "identity" => (
                "identity",
                message.clone(),
                "run 'weft join' on the host with the copy",
            ),
            Problem::ENGINE => (
                "docker",
                format!("Docker {message}"),
                "see 'journalctl -u docker -u containerd', and restart them",
            ),
            "clock" => ("clock", message.clone(), SYNCHRONISE),
            object => (
                "kernel-state",
                format!("{object}: {message}"),
                "remove the cause, which 'journalctl -u weft' shows; the agent retries automatically",
            ),
        };
        Finding::new(Severity::Error, check, message, remedy)
    })
}

/// Reports a certificate near its expiry. Usually, a node renews it long before.
fn renewal(status: &Status, why: &str) -> Finding {
    let left = status.certificate.map_or(0, |found| found.expires_in_s);
    Finding::new(
        Severity::Error,
        "certificate",
        format!(
            "this node's certificate expires in {} minutes: {why}",
            left.max(0) / 60
        ),
        "make a manager reachable from this host, and correct the clocks of both if they differ; the agent \
         retries automatically",
    )
}

fn hung_engines(status: &Status) -> impl Iterator<Item = Finding> {
    status.hung_engines.iter().map(|name| {
        let message = format!("Docker on node {name} does not answer, so the node takes no tasks");
        Finding::new(
            Severity::Warning,
            "docker",
            message,
            format!("run 'weft doctor' on {name}"),
        )
    })
}

/// Reports the problems of tasks as warnings: they are no fault of this host, and must not stop an upgrade.
fn tasks(status: &Status) -> impl Iterator<Item = Finding> {
    let warnings = status.tasks.iter().flat_map(|tasks| &tasks.warnings);
    warnings.map(|TaskWarning { service, message }| {
        let remedy = format!(
            "see 'docker service ps --no-trunc {service}', then correct the service or its nodes"
        );
        let message = format!("service {service}: {message}");
        Finding::new(Severity::Warning, "task", message, remedy)
    })
}

/// Reports published ports that do not work everywhere, for example because a program uses them.
fn published_ports(facts: &Facts) -> Vec<Finding> {
    // `firewall` covers conditions that affect all services of a host.
    let is_host_wide = |warning: &Warning| {
        let mut nodes = facts.nodes.iter();
        nodes.any(|node| node.warnings.contains(&warning.message))
    };
    let warnings = facts.services.iter().flat_map(|service| &service.warnings);
    let warnings = warnings.filter(|warning| !is_host_wide(warning));
    let findings = warnings.map(|warning| {
        let message = &warning.message;
        let (message, remedy) = message
            .split_once("; ")
            .unwrap_or((message, "see the message"));
        let finding = Finding::new(Severity::Warning, "published-port", message, remedy);
        match &warning.node {
            Some(node) => finding.of(node),
            None => finding,
        }
    });
    findings.collect()
}

/// Reports nodes that share an address, and hosts that share an identity.
fn identities(facts: &Facts) -> Vec<Finding> {
    let mut ends: BTreeMap<IpAddr, Vec<&str>> = BTreeMap::new();
    for node in &facts.nodes {
        ends.entry(node.data_path_addr)
            .or_default()
            .push(&node.name);
    }
    let shared = ends.into_iter().filter(|(_, names)| names.len() > 1);
    let shared = shared.map(|(address, names)| {
        let names = names.join(" and ");
        Finding::new(
            Severity::Error,
            "identity",
            format!("nodes {names} have the same address {address}"),
            "give each host its own address, and remove nodes that no longer exist with 'weft node rm'",
        )
    });
    let own = facts.nodes.iter().find(|node| node.is_self);
    shared
        .chain(own.and_then(|own| copied(own, facts)))
        .collect()
}

/// Detects a copied state directory: this node's row lists only addresses of another host.
fn copied(own: &Node, facts: &Facts) -> Option<Finding> {
    let here = |ip: &IpAddr| { facts.host.addresses.iter() }.any(|a| a.address.addr() == *ip);
    let known = !own.addresses.is_empty() && !facts.host.addresses.is_empty();
    (known && !own.addresses.iter().any(here)).then(|| {
        Finding::new(
            Severity::Error,
            "identity",
            format!(
                "another host, at {}, uses the identity of this node",
                own.addr.ip()
            ),
            "on the host with the copy, stop the agent, empty /var/lib/weft, start it and run 'weft join'",
        )
    })
}
