//! Compares the open connections of gateway interfaces with their rules. Every function blocks.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use weft_netns::Netns;
use weft_netns::conntrack::{Conntrack, Flow};
use weft_policy::gateway::{Crossing, GatewayRules, Passage, TrackedFlow};
use weft_policy::{Direction, Outcome};

use crate::container::{self, abort, ends};
use crate::denials::{DenialLedger, Sighting};

/// Visits each check of each tracked flow.
pub(crate) fn for_each<'a>(
    rules: &'a GatewayRules,
    mut visit: impl FnMut(&Flow, Crossing<'a>),
) -> Result<()> {
    if rules.owners.is_empty() {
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

/// Ends the forbidden connections, and records the audited ones.
pub(super) fn revise(rules: &GatewayRules, ledger: &mut DenialLedger) -> Result<()> {
    let (mut forbidden, mut of_proxy) = (Vec::new(), BTreeSet::new());
    let mut of_containers = BTreeMap::<_, (_, BTreeSet<_>)>::new();
    for_each(rules, |flow, crossing| {
        let sighting = Sighting::at_gateway(crossing);
        ledger.add_open(flow, &sighting);
        if sighting.verdict.outcome != Outcome::Denied {
            return;
        }
        forbidden.push(flow.clone());
        if !flow.is_open_tcp() {
            return;
        }
        let (server, seen_client) = ends(&flow.reply);
        let socket = match crossing.passage.direction() {
            Direction::From => (seen_client, server),
            Direction::To => ends(&flow.original),
        };
        let row = &crossing.owner.container.identities[0].endpoint;
        if crossing.passage == Passage::Proxied {
            of_proxy.insert(socket);
        } else {
            of_containers
                .entry(row.id)
                .or_insert((row, BTreeSet::new()))
                .1
                .insert(socket);
        }
    })?;
    // The resets pass while their connections are tracked.
    for (row, connections) in of_containers.values() {
        abort(container::open(row), connections);
    }
    abort(Netns::current().ok(), &of_proxy);
    forbidden.dedup();
    Ok(Conntrack::open_in(&Netns::current()?)?.forget_flows(&forbidden)?)
}
