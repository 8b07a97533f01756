//! Checks whether packets reach another node: routes, the control port, and plain and encrypted tunnels.

use std::net::IpAddr;

use weft_api::types::{EspReport, Node, NodeStatus, Status, TestPackets, TunnelReport};
use weft_host::finding::{Finding, Severity};

use super::report;
use crate::doctor::Facts;

/// Smallest loss that is reported. A busy host may drop a few test packets.
const LOSS_PERCENT: u64 = 5;
const LOSS_PACKETS: u64 = 5;
/// Places where a port may be closed.
const FIREWALLS: &str = "in both directions in the firewalls of both hosts and of the network between them, \
                         such as a cloud's security group";

pub(super) fn examine(node: &Node, facts: &Facts, status: &Status) -> Vec<Finding> {
    let there = node.data_path_addr;
    let tunnel = report(node, facts);
    let esp = facts.diagnosis.esp.iter().find(|esp| esp.node == node.id);
    let esp = esp.and_then(|esp| encrypted_tunnel(esp, there));
    let findings = if is_silent(node, status) {
        // Without an agent, a node does not respond to tunnel tests.
        vec![route(node.addr.ip(), facts).unwrap_or_else(|| control_port(node))]
    } else if let Some(dead) = tunnel.filter(|tunnel| !tunnel.works) {
        let blocked = || {
            [blocked_tunnel(dead, there)]
                .into_iter()
                .chain(esp)
                .collect()
        };
        route(there, facts).map_or_else(blocked, |route| vec![route])
    } else {
        let lossy = tunnel.and_then(|tunnel| lossy_tunnel(tunnel, there));
        lossy.into_iter().chain(esp).collect()
    };
    findings.into_iter().map(|it| it.of(&node.name)).collect()
}

fn is_silent(node: &Node, status: &Status) -> bool {
    let peer = status.peers.iter().find(|peer| peer.node == node.id);
    peer.is_some_and(|peer| node.status == NodeStatus::Down || peer.reachable == Some(false))
}

/// Explains a failure. Without one, rules for the source address may select a route that the lookup misses.
fn route(to: IpAddr, facts: &Facts) -> Option<Finding> {
    let mut missing = facts.diagnosis.missing_routes.iter();
    let missing = missing.find(|route| route.address == to)?;
    let ip = if to.is_ipv4() { "ip" } else { "ip -6" };
    let (message, remedy) = match &missing.rejected_by {
        Some(route) => (
            format!("this host's route '{route}' discards packets to {to}"),
            format!(
                "delete it with '{ip} route del {route}', or add a more specific route to {to}"
            ),
        ),
        None => (
            format!("this host has no route to {to}"),
            format!(
                "add one, or bring up the interface that leads there; if a route exists, '{ip} rule' shows \
                 the rule that overrides it"
            ),
        ),
    };
    Some(Finding::new(Severity::Error, "route", message, remedy))
}

fn control_port(node: &Node) -> Finding {
    Finding::new(
        Severity::Error,
        "control-port",
        format!("the agent does not respond at {} (UDP)", node.addr),
        format!(
            "start the agent there ('systemctl start weft'); if it runs, allow {}/udp on both hosts and \
             between them, check that host's route to this one with 'weft doctor' there, and {}",
            node.addr.port(),
            duplicate(node.addr.ip())
        ),
    )
}

/// Returns the remedy for an address conflict, which looks like a closed port from here.
fn duplicate(there: IpAddr) -> String {
    format!(
        "make sure that no other machine has the address of either host (on a common segment, 'ip neigh \
         show {there}' must show the node's MAC address)"
    )
}

fn way(there: IpAddr, arrives: Option<bool>, returns: Option<bool>) -> String {
    match (arrives, returns) {
        (Some(false), Some(false)) => format!("between this host and {there}, in both directions"),
        (Some(false), _) => format!("from this host to {there}"),
        (_, Some(false)) => format!("from {there} to this host"),
        _ => format!("between this host and {there}, in at least one direction"),
    }
}

fn blocked_tunnel(tunnel: &TunnelReport, there: IpAddr) -> Finding {
    let (port, way) = (tunnel.port, way(there, tunnel.arrives, tunnel.returns));
    let mut remedy = format!(
        "allow {port}/udp {FIREWALLS}; the rules must also accept source ports below 1024, which the \
         tunnels use"
    );
    // The node's agent has not responded either.
    if tunnel.arrives.is_none() {
        remedy += &format!("; also run 'weft doctor' there, and {}", duplicate(there));
    }
    let message = format!("VXLAN packets ({port}/udp) are lost {way}");
    Finding::new(Severity::Error, "tunnel", message, remedy)
}

fn lossy_tunnel(tunnel: &TunnelReport, there: IpAddr) -> Option<Finding> {
    let (share, port) = (share(tunnel.round_trips?)?, tunnel.port);
    let message = format!(
        "VXLAN packets ({port}/udp) suffer packet loss: {share} on the round trip to {there} and back"
    );
    Some(loss(message, there))
}

fn encrypted_tunnel(esp: &EspReport, there: IpAddr) -> Option<Finding> {
    let port = esp.port;
    let passes = |packets: TestPackets| packets.sent == 0 || packets.lost < packets.sent;
    let (arrives, returns) = (passes(esp.outbound), passes(esp.inbound));
    if !(arrives && returns) {
        let way = way(there, Some(arrives), Some(returns));
        let message =
            format!("encrypted networks do not work: ESP packets ({port}/udp) are lost {way}");
        let remedy = format!("allow {port}/udp {FIREWALLS}");
        return Some(Finding::new(Severity::Error, "encryption", message, remedy));
    }
    let shares = [(esp.outbound, "to"), (esp.inbound, "from")].into_iter();
    let shares =
        shares.filter_map(|(packets, way)| Some(format!("{} {way} {there}", share(packets)?)));
    let shares = shares.reduce(|first, second| format!("{first}, and {second}"))?;
    let message = format!("ESP packets ({port}/udp) suffer packet loss: {shares}");
    Some(loss(message, there))
}

/// Describes a loss that is worth reporting.
fn share(TestPackets { sent, lost }: TestPackets) -> Option<String> {
    let percent = lost.saturating_mul(100).checked_div(sent)?;
    let matters = percent >= LOSS_PERCENT && lost >= LOSS_PACKETS;
    matters.then(|| format!("{percent} % of {sent} test packets"))
}

fn loss(message: String, there: IpAddr) -> Finding {
    let remedy = format!(
        "look for an overloaded or faulty link ('ip -s link' on both hosts, 'ping -c 100 -i 0.2 {there}') \
         and for rate limits on UDP between the hosts, and {}",
        duplicate(there)
    );
    Finding::new(Severity::Warning, "packet-loss", message, remedy)
}
