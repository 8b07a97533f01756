//! Compares the open connections of a sandbox with its policies. Every function blocks.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use weft_netns::Netns;
use weft_netns::conntrack::Conntrack;
use weft_policy::sandbox::{RestrictedEndpoint, SandboxPolicy};
use weft_policy::table::sandbox::MARK_RESET;
use weft_policy::{Outcome, Party};

use crate::container;
use crate::denials::{DenialLedger, Sighting};

/// The kernel's timeout of a closed connection.
const CLOSED_S: u32 = 10;

/// Lets the connections expire that have been reset. Linux 7.3 gives them the long timeout for unacknowledged data.
pub(super) fn expire_resets(netns: &Netns) -> Result<()> {
    let (mut conntrack, mut reset) = (Conntrack::open_in(netns)?, Vec::new());
    conntrack.marked_flows(MARK_RESET, |flow| {
        if flow.left_s > CLOSED_S {
            reset.push(flow);
        }
    })?;
    for flow in &reset {
        // It may be gone. Otherwise the next call finds it again.
        let _ = conntrack.set_left(flow, CLOSED_S);
    }
    Ok(())
}

/// Tracks the permitted connections that a container has opened before, and aborts the forbidden ones.
pub(super) fn adopt(
    policy: &SandboxPolicy,
    local: &RestrictedEndpoint,
    conntrack: &mut Conntrack,
) -> Result<()> {
    let row = &local.identity.endpoint;
    let Some(netns) = container::open(row) else {
        return Ok(());
    };
    for connection in container::connections(&netns)? {
        let (client, server) = (connection.client, connection.server);
        if !row.addresses().any(|own| own == connection.local().ip()) || client.ip() == server.ip()
        {
            continue;
        }
        let sighting = Sighting::in_sandbox(policy, [client.ip(), server.ip()], connection.port());
        if sighting.verdict.outcome != Outcome::Denied {
            conntrack.adopt(client, server)?;
        } else if !sighting.has_unknown_end() {
            connection.abort(&netns);
        }
    }
    Ok(())
}

/// Ends the tracked connections that the policies forbid, and records the audited ones. Returns whether all verdicts were
/// final. A peer's identity may decide later without changing any rule.
pub(super) fn revise(
    policy: &SandboxPolicy,
    netns: &Netns,
    ledger: &mut DenialLedger,
) -> Result<bool> {
    let mut conntrack = Conntrack::open_in(netns)?;
    let (mut forbidden, mut is_final) = (Vec::new(), true);
    let mut by_endpoint = BTreeMap::<_, (_, BTreeSet<_>)>::new();
    conntrack.flows(|flow| {
        let (client, server) = container::ends(&flow.original);
        let sighting = Sighting::in_sandbox(
            policy,
            [client.ip(), server.ip()],
            container::port_of(&flow.original),
        );
        if container::is_in_use(&flow) {
            ledger.add_open(&sighting);
        }
        if sighting.verdict.outcome != Outcome::Denied {
            is_final = is_final && (flow.ended || !sighting.is_provisional());
            return;
        }
        // A peer that has ended may have left data to read.
        let needs_reset = flow.is_open_tcp() && !sighting.has_unknown_end();
        for end in sighting.ends {
            if needs_reset
                && let Party::Container(identity) = end.peer.party
                && policy.restricts(identity)
            {
                let row = &identity.endpoint;
                let (_, connections) = by_endpoint.entry(row.id).or_insert((row, BTreeSet::new()));
                connections.insert((client, server));
            }
        }
        forbidden.push(flow);
    })?;
    // The resets pass while their connections are tracked.
    for (row, connections) in by_endpoint.values() {
        container::abort(row, connections);
    }
    conntrack.forget_flows(&forbidden)?;
    Ok(is_final)
}
