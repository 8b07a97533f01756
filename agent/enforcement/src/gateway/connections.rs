//! Compares the open connections of gateway interfaces with their rules. Every function blocks.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use weft_model::{Endpoint, EndpointId};
use weft_netns::Netns;
use weft_netns::connections::{self, TcpConnection};
use weft_netns::conntrack::{Conntrack, Flow};
use weft_netns::listeners::{IPPROTO_TCP, used_ports};
use weft_policy::gateway::{Crossing, GatewayRules, Passage, TrackedFlow};
use weft_policy::{Direction, Outcome};

use crate::container::Namespace;
use crate::container::{abort, ends, is_in_use};
use crate::denials::{DenialLedger, Sighting};

/// Visits each check of each tracked flow.
pub(crate) fn for_each<'a>(
    rules: &'a GatewayRules,
    mut visit: impl FnMut(&Flow, Crossing<'a>),
) -> Result<()> {
    if rules.owners.is_empty() && rules.remote_pods.is_empty() {
        return Ok(());
    }
    Conntrack::open_in(&Netns::current()?)?.flows(|flow| {
        let ((client, target), (server, _)) = (ends(&flow.original), ends(&flow.reply));
        let tracked = TrackedFlow {
            protocol: flow.original.protocol,
            client,
            target,
            server,
            is_meshed: flow.has_zone,
        };
        rules
            .crossings(tracked)
            .for_each(|crossing| visit(&flow, crossing));
    })?;
    Ok(())
}

/// Returns the TCP clients of Docker's proxy. The host may have tracked no IPv6 when they connected.
pub(crate) fn of_proxy(rules: &GatewayRules) -> Result<Vec<(TcpConnection, Crossing<'_>)>> {
    if rules.docker_ports.is_empty() {
        return Ok(Vec::new());
    }
    let open = connections::list()?
        .into_iter()
        .filter(|it| it.is_established);
    let checked = open.filter_map(|socket| {
        let flow = TrackedFlow {
            protocol: IPPROTO_TCP,
            client: socket.remote,
            target: socket.local,
            server: socket.local,
            is_meshed: false,
        };
        Some((
            socket,
            rules
                .crossings(flow)
                .find(|it| it.passage == Passage::Proxied)?,
        ))
    });
    Ok(checked.collect())
}

/// Ends the forbidden connections, and records the audited ones.
pub(super) fn revise(rules: &GatewayRules, ledger: &mut DenialLedger) -> Result<()> {
    let (mut forbidden, mut ports) = (Vec::new(), UsedPorts::default());
    let mut of_containers = BTreeMap::<_, (_, BTreeSet<_>)>::new();
    for_each(rules, |flow, crossing| {
        let (sighting, row) = (
            Sighting::at_gateway(crossing),
            &crossing.owner.container.identities[0].endpoint,
        );
        let (server, seen_client) = ends(&flow.reply);
        let (socket, own_port) = match crossing.passage.direction() {
            Direction::From => ((seen_client, server), crossing.port.number),
            Direction::To => (ends(&flow.original), flow.original.source.port),
        };
        let is_remote = crossing.passage == Passage::ToRemotePod;
        match sighting.verdict.outcome {
            // The pod's own node audits it and resets its socket.
            Outcome::Denied if is_remote => forbidden.push(flow.clone()),
            _ if is_remote => {}
            // The entry may be that of the address's former owner.
            Outcome::Audited
                if is_in_use(flow) && ports.may_have(row, flow.original.protocol, own_port) =>
            {
                ledger.add_open(&sighting)
            }
            Outcome::Denied => {
                forbidden.push(flow.clone());
                if flow.is_open_tcp() {
                    let (_, sockets) = of_containers
                        .entry(row.id)
                        .or_insert((row, BTreeSet::new()));
                    sockets.insert(socket);
                }
            }
            _ => {}
        }
    })?;
    // The resets pass while their connections are tracked.
    for (row, connections) in of_containers.values() {
        abort(row, connections);
    }
    for (socket, crossing) in of_proxy(rules)? {
        ledger.add_open(&Sighting::at_gateway(crossing));
        if crossing.verdict().outcome == Outcome::Denied {
            // Without the kernel's support, the connection only falls silent.
            let _ = connections::destroy(&socket);
        }
    }
    forbidden.dedup();
    Ok(Conntrack::open_in(&Netns::current()?)?.forget_flows(&forbidden)?)
}

/// The ports of containers by protocol; `None` if the kernel does not list them.
#[derive(Default)]
struct UsedPorts(BTreeMap<(EndpointId, u8), Option<BTreeSet<u16>>>);

impl UsedPorts {
    fn may_have(&mut self, row: &Endpoint, protocol: u8, port: u16) -> bool {
        let known =
            self.0
                .entry((row.id, protocol))
                .or_insert_with(|| match Namespace::of_endpoint(row) {
                    Namespace::Open(netns) => netns.visit(|| used_ports(protocol)).ok()?.ok(),
                    Namespace::Ended => Some(BTreeSet::new()),
                    Namespace::Unreadable => None,
                });
        known.as_ref().is_none_or(|ports| ports.contains(&port))
    }
}
