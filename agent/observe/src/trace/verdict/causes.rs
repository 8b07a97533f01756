//! Describes causes and their remedies.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use weft_api::types::{DropRule, TraceOutcome};
use weft_model::{NodeId, Protocol};

use super::{Cause, Evidence};
use crate::attempt::Way;
use crate::containers;
use crate::place::Place;
use crate::trace::path::PathStep;
use crate::trace::rules::{PacketKind, Stage};

impl Evidence<'_> {
    /// Explains a packet that has passed the filters and disappeared within its host.
    pub(super) fn lost_within_host(
        &self,
        end @ (node, visit): PathStep<'_>,
        packet: &str,
    ) -> Cause {
        let (here, host) = (self.topology.location(end), self.topology.scope.name(node));
        let (from, to) = (visit.first.source.ip(), visit.last.destination.ip());
        let unknown = |cause: String| {
            (
                TraceOutcome::Lost,
                cause,
                format!("run 'weft doctor' on {host}"),
            )
        };
        match visit.stage {
            Stage::Postrouting => unknown(format!(
                "{packet} has left {here} on {} and missed the next hop",
                visit.output
            )),
            _ if visit.place.is_bridge() => {
                unknown(format!("the bridge of {here} has no working port for {to}"))
            }
            Stage::Input if !visit.kind.is_plain() => {
                unknown(format!("no tunnel of {here} accepts {packet}"))
            }
            Stage::Input if visit.kind.is_answer() => {
                unknown(format!("{packet} has arrived late at {here}"))
            }
            Stage::Input => (
                TraceOutcome::Lost,
                format!("{here} receives {packet} and does not answer"),
                format!(
                    "check that its server accepts connections, and its route back: {}",
                    self.command(end, &format!("ip route get {from}"))
                ),
            ),
            Stage::Prerouting if visit.reverse_path => (
                TraceOutcome::ReversePath,
                format!(
                    "rp_filter of {here} probably drops {packet}: its route to {from} does not use {}",
                    visit.input
                ),
                format!(
                    "correct that route, or run {}",
                    self.command(end, "sysctl net.ipv4.conf.all.rp_filter=2")
                ),
            ),
            _ => (
                TraceOutcome::NoRoute,
                format!("{here} does not route {packet} to {to}"),
                format!(
                    "check its addresses, routes and forwarding: {}",
                    self.command(end, &format!("ip route get {to}"))
                ),
            ),
        }
    }

    /// Explains a packet that has left its host for `next`.
    pub(super) fn lost_between_hosts(
        &self,
        path: &[PathStep<'_>],
        next: NodeId,
        packet: &str,
    ) -> Cause {
        let (scope, (node, visit)) = (self.topology.scope, path[path.len() - 1]);
        let (from, to) = (scope.name(node), scope.name(next));
        if !self.visits.contains_key(&next) {
            let remedy = if scope.includes(next) {
                format!("see the warning about {to}")
            } else {
                scope.restriction()
            };
            return (
                TraceOutcome::Lost,
                format!("{packet} has left {from} for {to}, which is not observed"),
                remedy,
            );
        }
        let port = visit.last.destination.port();
        let traffic = if path
            .iter()
            .rev()
            .take(2)
            .any(|(_, it)| self.topology.is_encrypted(it))
        {
            format!("ESP on {}/udp", self.topology.scope.view.esp_port())
        } else if visit.kind.is_plain() {
            format!("{port}/{}", self.topology.plan.protocol)
        } else {
            format!("the tunnel's port {port}/udp")
        };
        let remedy = format!(
            "allow {traffic} in the firewalls and security groups between both hosts; 'weft doctor' on {from} tests the path"
        );
        (
            TraceOutcome::Underlay,
            format!("{packet} leaves {from} and does not arrive at {to}"),
            remedy,
        )
    }

    pub(super) fn dropped(&self, end: PathStep<'_>, packet: &str) -> Cause {
        let (visit, here) = (end.1, self.topology.location(end));
        let (from, to) = (visit.last.source.ip(), visit.last.destination);
        let (packet, protocol) = match visit.kind {
            PacketKind::Probe | PacketKind::Answer => (packet, self.topology.plan.protocol),
            PacketKind::Sealed => ("the encrypted tunnel's ESP packets", Protocol::Udp),
            PacketKind::TunnelProbe | PacketKind::TunnelAnswer => {
                ("the tunnel's packets", Protocol::Udp)
            }
        };
        // The far end of an attempt is fictitious, and its backend is one of many.
        let allow = match (visit.kind, self.topology.plan.way()) {
            (kind, Some(Way::Port(_))) if kind.is_plain() && visit.place == Place::Host => format!(
                "allow the connections to this port, which '-p tcp -m conntrack --ctorigdstport {}' selects after NAT",
                self.topology.plan.target.port()
            ),
            (PacketKind::Probe, Some(Way::Egress(_))) => {
                "allow the outgoing connections of containers".to_owned()
            }
            (PacketKind::Answer, _) => format!("allow replies from {}", visit.last.source),
            _ => format!("allow {}/{protocol} from {from} to {}", to.port(), to.ip()),
        };
        let Some(rule) = &visit.rule else {
            let chain = format!("{:?}", visit.stage).to_uppercase();
            let list = self.command(
                end,
                if to.is_ipv6() {
                    "ip6tables-legacy-save -c"
                } else {
                    "iptables-legacy-save -c"
                },
            );
            let cause = format!(
                "{here} drops {packet} in {chain}, outside nftables: by iptables-legacy or connection tracking"
            );
            return (
                TraceOutcome::Dropped,
                cause,
                format!("{allow}; {list} shows the rules"),
            );
        };
        let remedy = if rule.table == weft_overlay::router::TABLE {
            "hosts do not forward into a network; publish a port, or give the pods of Kubernetes a network with \
             --opt kubernetes=true, whose Services are closed only to other containers"
                .to_owned()
        } else if rule.chain == weft_overlay::guard::OFF_PATH_CHAIN {
            "unencrypted tunnels use only the private path that both hosts have tested; restore that link and its \
             routes, or run 'weft encryption always'"
                .to_owned()
        } else if rule.table.starts_with("weft") {
            "weft owns this rule; check the port's allow-from, and run 'weft doctor' there"
                .to_owned()
        } else {
            format!(
                "{allow}; {} shows the rules",
                self.command(end, &list_command(rule))
            )
        };
        (
            TraceOutcome::Dropped,
            format!("{here} drops {packet} in {rule}"),
            remedy,
        )
    }

    /// Returns `None` if a socket accepts the probe, or the sockets are unknown.
    pub(super) fn without_listener(&self, end: PathStep<'_>) -> Option<Cause> {
        let (to, here) = (end.1.last.destination, self.topology.location(end));
        let sockets = end.1.listeners.as_ref()?;
        let on_port = || sockets.iter().filter(|(at, _)| at.port() == to.port());
        let accepts = |&(at, v6_only): &(SocketAddr, bool)| {
            let ip = at.ip().to_canonical();
            // A socket at `::` also takes IPv4, unless it has `IPV6_V6ONLY`.
            let is_dual_stack = ip.is_ipv6() && !v6_only;
            let has_family = ip.is_ipv6() == to.is_ipv6() || is_dual_stack;
            ip == to.ip() || (ip.is_unspecified() && has_family)
        };
        if on_port().any(accepts) {
            return None;
        }
        if let Some((at, _)) = on_port().next() {
            let (outcome, kind) = if at.ip().to_canonical().is_loopback() {
                (TraceOutcome::Loopback, "the loopback address ")
            } else {
                (TraceOutcome::Refused, "")
            };
            let all = weft_netns::Family::of(to.ip()).unspecified();
            return Some((
                outcome,
                format!("{here} listens only on {kind}{at}"),
                format!("configure its server to listen on {all}"),
            ));
        }
        let others = sockets
            .iter()
            .filter(|(at, _)| !at.ip().to_canonical().is_loopback());
        let others: BTreeSet<u16> = others.map(|(at, _)| at.port()).collect();
        let mut remedy = "start its server".to_owned();
        if !others.is_empty() {
            let ports: Vec<_> = others.iter().take(8).map(u16::to_string).collect();
            remedy += &format!(
                ", or use one of its open ports, such as {}",
                ports.join(", ")
            );
        }
        Some((
            TraceOutcome::Refused,
            format!(
                "{here} does not listen on {}/{}",
                to.port(),
                self.topology.plan.protocol
            ),
            remedy,
        ))
    }

    /// Formats a command for the namespace of a step.
    fn command(&self, (node, visit): PathStep<'_>, command: &str) -> String {
        let scope = self.topology.scope;
        let prefix = self.topology.container(visit.place).map(|row| {
            format!(
                "weft exec {}.{} -- ",
                row.display_name(),
                containers::network_name(&scope.view, row)
            )
        });
        format!(
            "'{}{command}' on {}",
            prefix.unwrap_or_default(),
            scope.name(node)
        )
    }
}

/// Returns the command that lists a rule's chain.
fn list_command(
    DropRule {
        family,
        table,
        chain,
        ..
    }: &DropRule,
) -> String {
    // A container chooses these names, and an operator pastes the command into root's shell.
    let is_plain = |name: &&String| {
        !name.starts_with('-')
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
    };
    match (family.as_str(), table.as_str()) {
        _ if ![family, table, chain].iter().all(is_plain) => "nft -a list ruleset".to_owned(),
        ("ip" | "ip6", "filter" | "nat" | "mangle" | "raw")
            if chain.contains(|c: char| c.is_ascii_uppercase() || c == '-') =>
        {
            format!("{family}tables -t {table} -vnL {chain} --line-numbers")
        }
        _ => format!("nft -a list chain {family} {table} {chain}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_contain_only_plain_names() {
        for (family, table, chain, command) in [
            ("inet", "fw", "in", "nft -a list chain inet fw in"),
            (
                "ip6",
                "filter",
                "ufw6-user-input",
                "ip6tables -t filter -vnL ufw6-user-input --line-numbers",
            ),
            ("ip", "filter", "A;$(date)", "nft -a list ruleset"),
        ] {
            let [family, table, chain] = [family, table, chain].map(str::to_owned);
            assert_eq!(
                list_command(&DropRule {
                    family,
                    table,
                    chain,
                    ..DropRule::default()
                }),
                command
            );
        }
    }
}
