//! Checks whether packets reach another node: routes, the control port, and plain and encrypted tunnels.

use std::net::IpAddr;

use weft_api::types::{
    Cause, Finding, Node, NodeStatus, PathFault, PathReport, Role, Severity, Status, Subject,
    TestPackets,
};

use crate::checks::Facts;

/// Places where a port may be closed.
const FIREWALLS: &str = "in both directions in the firewalls of both hosts and of the network between them, \
                         such as a cloud's security group";

/// Explains why a node's agent does not respond, if so.
pub(super) fn silence(node: &Node, facts: &Facts, status: &Status) -> Option<Finding> {
    // The node's own report replaces this finding.
    if status
        .peers
        .iter()
        .any(|peer| peer.node == node.id && peer.abstains)
    {
        let remedy = format!("run 'weft doctor' on {}", node.name);
        let finding = Finding::caused(
            Severity::Error,
            Cause::Store,
            "this manager runs, but does not vote",
            remedy,
        );
        return Some(finding.about(Subject::Store).of(&node.name));
    }
    // A problem of the status names the nodes with another certificate authority.
    let mut estranged = status.peers.iter().filter(|peer| peer.has_other_authority);
    if !is_silent(node, status) || estranged.any(|peer| peer.node == node.id) {
        return None;
    }
    let finding = route(node.addr.ip(), facts).unwrap_or_else(|| control_port(node, status));
    Some(finding.of(&node.name))
}

/// Reports the faulty tunnels to a node. Other nodes show these findings too, so they name both ends.
pub(super) fn tunnels(node: &Node, facts: &Facts, status: &Status) -> Vec<Finding> {
    // Without an agent, a node does not respond to tunnel tests.
    let (Some(this), false) = (facts.this(), is_silent(node, status)) else {
        return Vec::new();
    };
    let link = facts.host.link_for(this.data_path_addr);
    let mut paths = status.paths.iter();
    let path = paths.find(|path| path.from == this.name && path.to == node.name);
    let ends = Ends {
        this,
        other: node,
        next_hop: path.map_or(node.data_path_addr, |path| path.address.ip()),
        uplink: link.map_or("INTERFACE", |link| &link.name),
    };
    let mut findings = Vec::new();
    for path in facts
        .diagnosis
        .paths
        .iter()
        .filter(|path| path.node == node.id)
    {
        let mut finding = ends.faulty(path);
        if path.avoided {
            finding.message += "; new connections to services use other backends, if there are any";
        }
        findings.push(finding);
    }
    let is_blocked = |it: &Finding| {
        matches!(
            it.cause,
            Cause::TunnelBlocked | Cause::EspBlocked | Cause::Firewall
        )
    };
    if findings.iter().any(is_blocked)
        && let Some(route) = route(node.data_path_addr, facts)
    {
        findings = vec![route];
    }
    findings.into_iter().map(|it| it.of(&node.name)).collect()
}

/// Whether a node is down, or does not respond to this one.
pub fn is_silent(node: &Node, status: &Status) -> bool {
    let peer = status.peers.iter().find(|peer| peer.node == node.id);
    peer.is_some_and(|peer| {
        !peer.abstains && (node.status == NodeStatus::Down || peer.reachable == Some(false))
    })
}

/// Explains a failure. Without one, rules for the source address may select a route that the lookup misses.
fn route(to: IpAddr, facts: &Facts) -> Option<Finding> {
    let mut missing = facts.diagnosis.missing_routes.iter();
    let missing = missing.find(|route| route.address == to)?;
    let host = &facts.this()?.name;
    let ip = if to.is_ipv4() { "ip" } else { "ip -6" };
    let (message, remedy) = match &missing.rejected_by {
        Some(route) => (
            format!("the route '{route}' of {host} discards packets to {to}"),
            format!(
                "delete it on {host} with '{ip} route del {route}', or add a more specific route to {to}"
            ),
        ),
        None => (
            format!("{host} has no route to {to}"),
            format!(
                "add one on {host}, or bring up the interface that leads there; if a route exists, '{ip} rule' \
                 shows the rule that overrides it"
            ),
        ),
    };
    Some(Finding::caused(
        Severity::Error,
        Cause::NoRoute,
        message,
        remedy,
    ))
}

fn control_port(node: &Node, status: &Status) -> Finding {
    // A worker has only the verdict of its manager, while the leader still gets the node's heartbeats.
    if status.role == Some(Role::Worker)
        && status.leader.is_some()
        && node.status == NodeStatus::Ready
    {
        let message = "this manager does not vote, or another manager cannot reach it";
        return Finding::caused(
            Severity::Error,
            Cause::AgentUnreachable,
            message,
            "run 'weft doctor' on a manager",
        );
    }
    Finding::caused(
        Severity::Error,
        Cause::AgentUnreachable,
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

/// The ends of a tunnel.
struct Ends<'a> {
    this: &'a Node,
    other: &'a Node,
    /// The destination of the packets: the other node, its NAT or a relay.
    next_hop: IpAddr,
    /// This host's interface to the other node.
    uplink: &'a str,
}

impl Ends<'_> {
    fn faulty(&self, path: &PathReport) -> Finding {
        let (encrypted, port) = (path.encrypted, path.port);
        match path.fault {
            PathFault::Blocked { arrives, returns } if path.is_port_open => {
                self.filtered(port, arrives, returns)
            }
            PathFault::Blocked { arrives, returns } => {
                self.blocked(encrypted, port, arrives, returns)
            }
            fault if fault.passes_only_icmp() => self.offload(encrypted, port),
            PathFault::Lossy(packets) => self.lossy(encrypted, port, &self.round_trips(packets)),
            PathFault::Narrow { mtu } => self.narrow(encrypted, port, mtu),
        }
    }

    fn blocked(
        &self,
        encrypted: bool,
        port: u16,
        arrives: Option<bool>,
        returns: Option<bool>,
    ) -> Finding {
        let mut message = format!(
            "{} are lost {}",
            packets(encrypted, port),
            self.way(arrives, returns)
        );
        let mut remedy = format!("allow {port}/udp {FIREWALLS}");
        let cause = if encrypted {
            message.insert_str(0, "encrypted networks do not work: ");
            Cause::EspBlocked
        } else {
            remedy += "; the rules must also accept source ports below 1024, which the tunnels use. Both directions \
                       must take the same private link; if they cannot, or if these hosts must stay apart, run \
                       'weft encryption always', which also lets another member relay";
            Cause::TunnelBlocked
        };
        // The node's agent has not responded either.
        if arrives.is_none() {
            let (name, there) = (&self.other.name, self.other.data_path_addr);
            remedy += &format!(
                "; also run 'weft doctor' on {name}, and {}",
                duplicate(there)
            );
        }
        Finding::caused(Severity::Error, cause, message, remedy)
    }

    /// Describes an encrypted tunnel that fails inside one of the hosts.
    fn filtered(&self, port: u16, arrives: Option<bool>, returns: Option<bool>) -> Finding {
        let message = format!(
            "encrypted networks do not work: containers' packets are lost {}, although probes pass on {port}/udp",
            self.way(arrives, returns)
        );
        let remedy = "look for a firewall rule or a route on these hosts that drops packets before their encryption or \
                      after it; 'weft trace' between two containers names it";
        Finding::caused(Severity::Error, Cause::Firewall, message, remedy)
    }

    fn lossy(&self, encrypted: bool, port: u16, loss: &str) -> Finding {
        let there = self.next_hop;
        let message = format!("{} suffer packet loss: {loss}", packets(encrypted, port));
        let mut remedy = format!(
            "look for an overloaded or faulty link, also among parallel ones \
             ('ip -s link' on both hosts, 'ping -c 100 -i 0.2 {there}') \
             and for rate limits on UDP between the hosts"
        );
        if there == self.other.data_path_addr {
            remedy += &format!(", and {}", duplicate(there));
        }
        let cause = if encrypted {
            Cause::EspLossy
        } else {
            Cause::TunnelLossy
        };
        Finding::caused(Severity::Warning, cause, message, remedy)
    }

    fn offload(&self, encrypted: bool, port: u16) -> Finding {
        let message = format!(
            "{} carry ping but no TCP {}",
            packets(encrypted, port),
            self.between()
        );
        let remedy = format!(
            "a card's checksum offload is probably faulty, as that of VMware's vmxnet3 can be: run 'ethtool -K {} tx off' \
             on {}, likewise on {}, and repeat it at each boot",
            self.uplink, self.this.name, self.other.name
        );
        Finding::caused(Severity::Error, Cause::Offload, message, remedy)
    }

    fn narrow(&self, encrypted: bool, port: u16, mtu: u32) -> Finding {
        let message = format!(
            "full-sized {} are lost {}: the path does not carry the networks' MTU of {mtu} bytes",
            packets(encrypted, port),
            self.between()
        );
        let remedy = "raise the MTU of the routers and tunnels between the hosts, or lower that of the networks \
                      with 'weft network update --mtu'";
        let cause = if encrypted {
            Cause::EspNarrow
        } else {
            Cause::TunnelNarrow
        };
        Finding::caused(Severity::Error, cause, message, remedy)
    }

    fn round_trips(&self, packets: TestPackets) -> String {
        format!("{} on the round trip {}", share(packets), self.between())
    }

    fn between(&self) -> String {
        format!("between {} and {}", end(self.this), end(self.other))
    }

    fn way(&self, arrives: Option<bool>, returns: Option<bool>) -> String {
        let (this, other) = (end(self.this), end(self.other));
        match (arrives, returns) {
            (Some(false), Some(false)) => format!("{}, in both directions", self.between()),
            (Some(false), _) => format!("from {this} to {other}"),
            (_, Some(false)) => format!("from {other} to {this}"),
            _ => format!("{}, in at least one direction", self.between()),
        }
    }
}

fn end(node: &Node) -> String {
    format!("{} ({})", node.name, node.data_path_addr)
}

fn packets(encrypted: bool, port: u16) -> String {
    let protocol = if encrypted { "ESP" } else { "VXLAN" };
    format!("{protocol} packets ({port}/udp)")
}

fn percent(TestPackets { sent, lost }: TestPackets) -> u64 {
    lost.saturating_mul(100).checked_div(sent).unwrap_or(0)
}

fn share(packets: TestPackets) -> String {
    format!("{} % of {} test packets", percent(packets), packets.sent)
}
