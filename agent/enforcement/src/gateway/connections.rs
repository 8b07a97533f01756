//! Ends the forbidden connections of gateway interfaces.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Error, Result};
use weft_netns::Netns;
use weft_netns::conntrack::Conntrack;
use weft_netns::rtnl::Rtnl;
use weft_policy::Outcome;
use weft_policy::gateway::{GatewayPolicy, Passage};
use weft_policy::table::host::GatewayInterfaces;

use crate::container::{abort, ends, port_of};

/// Blocks.
pub(super) fn revoke(policy: &GatewayPolicy, interfaces: &GatewayInterfaces) -> Result<()> {
    if interfaces.owners.is_empty() {
        return Ok(());
    }
    let host = Netns::current()?;
    let own = Rtnl::open(&host)
        .map_err(Error::msg)?
        .interface_addresses()?;
    let own: BTreeSet<IpAddr> = own.iter().map(|(_, address)| address.addr()).collect();
    let is_local = |address: IpAddr| address.is_multicast() || own.contains(&address);
    let owner = |address| interfaces.owners.get(&address)?.as_ref();
    let (mut forbidden, mut open) = (Vec::new(), BTreeMap::<_, (_, BTreeSet<_>)>::new());
    let mut conntrack = Conntrack::open_in(&host)?;
    conntrack.flows(|flow| {
        let ((client, target), (server, seen_client)) = (ends(&flow.original), ends(&flow.reply));
        let leaving = owner(client.ip()).map(|container| {
            let passage = if is_local(target.ip()) {
                Passage::ToHost
            } else {
                Passage::Egress
            };
            (
                container,
                passage,
                target.ip(),
                port_of(&flow.original),
                (client, target),
            )
        });
        let entering = owner(server.ip()).map(|container| {
            let mut port = port_of(&flow.original);
            port.number = server.port();
            let is_of_host = !flow.rewritten && is_local(client.ip());
            let passage = if is_of_host {
                container.passage_from_host(port)
            } else {
                Passage::Published
            };
            (container, passage, client.ip(), port, (seen_client, server))
        });
        let mut is_forbidden = false;
        for (container, passage, peer, port, socket) in leaving.into_iter().chain(entering) {
            let verdict = container.verdict(passage.direction(), policy.peer(passage, peer), port);
            if verdict.outcome != Outcome::Denied {
                continue;
            }
            is_forbidden = true;
            if flow.is_open_tcp() && !container.guard.is_provisional() {
                let row = &container.identities[0].endpoint;
                open.entry(row.id)
                    .or_insert((row, BTreeSet::new()))
                    .1
                    .insert(socket);
            }
        }
        forbidden.extend(is_forbidden.then_some(flow));
    })?;
    // The resets pass while their connections are tracked.
    for (row, connections) in open.values() {
        abort(row, connections);
    }
    Ok(conntrack.forget_flows(&forbidden)?)
}
