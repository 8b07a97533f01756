//! Derives the cause and its remedy from the end of a path.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use weft_api::types::{DropRule, Trace, TraceOutcome, TraceVerdict};
use weft_model::limits::ESP_PORT;
use weft_model::{NodeId, Protocol};
use weft_overlay::names::VXLAN;

use super::armed::SendResult;
use super::origin::Origin;
use super::path::{PathStep, Topology, enters_tunnel};
use super::plan::TracePlan;
use super::rules::{PacketKind, Stage};
use super::visit::Visit;
use crate::place::Place;
use crate::{Scope, containers};

/// Outcome, cause and remedy.
type Cause = (TraceOutcome, String, String);

/// The observations of all nodes.
pub(super) struct Evidence<'a> {
    topology: Topology<'a>,
    pub(super) sent: SendResult,
    /// Has an entry for each observed node.
    pub(super) visits: BTreeMap<NodeId, Vec<Visit>>,
    pub(super) silent: BTreeSet<NodeId>,
}

impl<'a> Evidence<'a> {
    pub(super) fn new(scope: &'a Scope, plan: &'a TracePlan) -> Self {
        Self {
            topology: Topology { scope, plan },
            sent: SendResult::default(),
            visits: BTreeMap::new(),
            silent: BTreeSet::new(),
        }
    }

    pub(super) fn conclude(&self) -> Trace {
        let [probe, answer] = [false, true].map(|answer| self.topology.path(&self.visits, answer));
        let verdict = self.verdict(&probe, &answer);
        let there = probe.iter().map(|step| self.topology.hop(*step, false));
        let back = answer.iter().map(|step| self.topology.hop(*step, true));
        Trace {
            hops: there.chain(back).collect(),
            verdict,
            ..Trace::default()
        }
    }

    fn verdict(&self, probe: &[PathStep<'_>], answer: &[PathStep<'_>]) -> TraceVerdict {
        let plan = self.topology.plan;
        let Some(&end) = probe.last() else {
            return self.unsent();
        };
        // A filter that rejects the probe also answers it.
        if !end.1.passed {
            return self.lost(probe, "the probe");
        }
        let is_delivered = end.1.is_delivered() && end.1.kind.is_plain();
        let is_reset = answer.iter().any(|(_, visit)| visit.first.is_reset);
        let refusal = is_delivered.then(|| self.without_listener(end)).flatten();
        let is_answered = match plan.origin {
            Origin::Inside(..) => self.sent.round_trip.is_some(),
            Origin::Client(_) => answer.last().is_some_and(|(node, visit)| {
                *node == probe[0].0
                    && visit.place == Place::Host
                    && visit.kind.is_plain()
                    && visit.has_left()
            }),
        };
        let server = if is_delivered {
            self.topology.location(end)
        } else {
            plan.target.to_string()
        };
        if let Some(cause) = refusal.filter(|_| is_reset || answer.is_empty() && !is_answered) {
            return self.at(end, cause);
        }
        if is_reset {
            let remedy = "check that its server listens on this port and address".to_owned();
            return self.at(
                end,
                (
                    TraceOutcome::Refused,
                    format!("{server} refuses the connection"),
                    remedy,
                ),
            );
        }
        if is_answered || is_delivered && plan.protocol == Protocol::Udp {
            let time = self
                .sent
                .round_trip
                .map(|it| format!(", answer after {:.1} ms", it.as_secs_f64() * 1e3));
            let hop = is_delivered.then(|| self.topology.hop(end, false));
            let (node, place) = hop.map(|hop| (hop.node, hop.place)).unzip();
            let message = format!(
                "{} reached {server}{}",
                plan.source,
                time.unwrap_or_default()
            );
            return TraceVerdict {
                outcome: TraceOutcome::Reached,
                node,
                place,
                message,
                ..TraceVerdict::default()
            };
        }
        if answer.is_empty() {
            self.lost(probe, "the probe")
        } else {
            self.lost(answer, "the answer")
        }
    }

    fn at(&self, step: PathStep<'_>, (outcome, cause, remedy): Cause) -> TraceVerdict {
        let hop = self.topology.hop(step, false);
        TraceVerdict {
            node: Some(hop.node),
            place: Some(hop.place),
            rule: step.1.rule.clone(),
            ..self.topology.plan.failure(outcome, &cause, remedy)
        }
    }

    fn unsent(&self) -> TraceVerdict {
        let Topology { scope, plan } = self.topology;
        match (plan.origin, &self.sent.error) {
            (Origin::Inside(node, _), _) if self.silent.contains(&node) => self.down(node),
            (Origin::Inside(node, place), Some(error)) => {
                let cause = format!("it cannot send to {}: {error}", plan.target.ip());
                let remedy = "check its routes; containers need a network without --internal to leave the cluster";
                TraceVerdict {
                    node: Some(scope.name(node)),
                    place: Some(self.topology.place(place)),
                    ..plan.failure(TraceOutcome::NoRoute, &cause, remedy.to_owned())
                }
            }
            _ => plan.failure(
                TraceOutcome::Lost,
                "no host has reported the packet",
                "repeat the trace".to_owned(),
            ),
        }
    }

    fn down(&self, node: NodeId) -> TraceVerdict {
        let Topology { scope, plan } = self.topology;
        let name = scope.name(node);
        let state = if scope.view.is_down(node) {
            "is down"
        } else {
            "does not respond"
        };
        let remedy = format!("check the power, network and agent of {name}");
        let verdict = plan.failure(
            TraceOutcome::HostDown,
            &format!("host {name} {state}"),
            remedy,
        );
        TraceVerdict {
            node: Some(name),
            place: Some(self.topology.place(Place::Host)),
            ..verdict
        }
    }

    /// Explains the end of a path, which is not empty.
    fn lost(&self, path: &[PathStep<'_>], packet: &str) -> TraceVerdict {
        let end @ (node, visit) = path[path.len() - 1];
        let (here, host) = (self.topology.location(end), self.topology.scope.name(node));
        let (from, to) = (visit.first.source.ip(), visit.last.destination.ip());
        let unknown = |cause: String| {
            (
                TraceOutcome::Lost,
                cause,
                format!("run 'weft doctor' on {host}"),
            )
        };
        let is_external = visit.has_left()
            && visit.place == Place::Host
            && !weft_overlay::host::is_own_link(&visit.output);
        let leaves_host =
            is_external || enters_tunnel(visit) || visit.has_left() && !visit.kind.is_plain();
        let cause = match self.topology.next_node(end) {
            _ if !visit.passed => self.dropped(end, packet),
            Some(next)
                if visit.has_left()
                    && (self.silent.contains(&next) || self.topology.scope.view.is_down(next)) =>
            {
                return self.down(next);
            }
            _ if enters_tunnel(visit) && visit.output == VXLAN => (
                TraceOutcome::NoRoute,
                format!(
                    "the tunnel of {here} does not send {packet}: it has no route or no keys for the other host"
                ),
                format!("run 'weft doctor' on {host}"),
            ),
            Some(next) if leaves_host => self.between(path, next, packet),
            _ if is_external => {
                let reply = self
                    .sent
                    .error
                    .as_deref()
                    .unwrap_or("no answer has returned");
                let remedy =
                    format!("check the server at {to}, and the routers and firewalls on the way");
                (
                    TraceOutcome::Lost,
                    format!("{packet} has left {here} on {}; {reply}", visit.output),
                    remedy,
                )
            }
            _ if visit.has_left() => unknown(format!(
                "{packet} has left {here} on {} and missed the next hop",
                visit.output
            )),
            _ if visit.place.is_bridge() => {
                unknown(format!("the bridge of {here} has no working port for {to}"))
            }
            _ if visit.is_delivered() && !visit.kind.is_plain() => {
                unknown(format!("no tunnel of {here} accepts {packet}"))
            }
            _ if visit.is_delivered() && visit.kind.is_answer() => {
                unknown(format!("{packet} has arrived late at {here}"))
            }
            _ if visit.is_delivered() => (
                TraceOutcome::Lost,
                format!("{here} receives {packet} and does not answer"),
                format!(
                    "check that its server accepts connections, and its route back: {}",
                    self.command(end, &format!("ip route get {from}"))
                ),
            ),
            _ if visit.reverse_path && visit.stage == Stage::Prerouting => (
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
        };
        self.at(end, cause)
    }

    /// Explains a packet that has left its host for `next`.
    fn between(&self, path: &[PathStep<'_>], next: NodeId, packet: &str) -> Cause {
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
            format!("ESP on {ESP_PORT}/udp")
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

    fn dropped(&self, end: PathStep<'_>, packet: &str) -> Cause {
        let (visit, here) = (end.1, self.topology.location(end));
        let (from, to) = (visit.last.source.ip(), visit.last.destination);
        let (packet, protocol) = match visit.kind {
            PacketKind::Probe | PacketKind::Answer => (packet, self.topology.plan.protocol),
            PacketKind::Sealed => ("the encrypted tunnel's ESP packets", Protocol::Udp),
            PacketKind::TunnelProbe | PacketKind::TunnelAnswer => {
                ("the tunnel's packets", Protocol::Udp)
            }
        };
        let allow = match visit.kind {
            PacketKind::Answer => format!("allow replies from {}", visit.last.source),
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
        let remedy = if rule.table.starts_with("weft") {
            "this is a rule of weft: check the service's allow-from, the container's addresses, and 'weft doctor' there".to_owned()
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
    fn without_listener(&self, end: PathStep<'_>) -> Option<Cause> {
        let (to, here) = (end.1.last.destination, self.topology.location(end));
        let sockets = end.1.listeners.as_ref()?;
        let on_port = || sockets.iter().filter(|(at, _)| at.port() == to.port());
        let accepts = |&(at, v6_only): &(SocketAddr, bool)| {
            let ip = at.ip().to_canonical();
            ip == to.ip()
                || ip.is_unspecified() && (ip.is_ipv6() == to.is_ipv6() || ip.is_ipv6() && !v6_only)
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
                row.name,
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
