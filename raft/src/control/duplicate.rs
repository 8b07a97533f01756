//! Detects two hosts with the same identity, as after cloning a member's disk. The host that responds
//! at the node's address is the original. A copy that starts elsewhere stays out of the cluster, and
//! both report the conflict.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use weft_model::cause::Cause;
use weft_model::fault::{Fault, Subject};
use weft_model::{NodeId, codec};
use weft_transport::Transport;

use super::local::Local;
use super::running::lock;
use crate::wire::Request;

/// Timeout for a response from the node's address. QUIC retransmits a lost first packet after one
/// second.
const ANSWER: Duration = Duration::from_millis(1500);
/// Time for a host that has just booted to get its addresses.
const NETWORK: Duration = Duration::from_secs(3);
/// Interval of address checks.
const LOOK: Duration = Duration::from_millis(100);
/// Time for which a node reports that a copy of it was started.
const REMEMBERED: Duration = Duration::from_secs(24 * 3600);

/// Most recently started copy of this node.
#[derive(Debug, Default)]
pub(super) struct NodeCopies(Mutex<Option<(SocketAddr, Instant)>>);

impl NodeCopies {
    /// Records a call from a host with this node's own identity. A call from its `own` address comes from this node.
    pub(super) fn note(&self, from: SocketAddr, own: SocketAddr) {
        if from == own {
            return;
        }
        let before = lock(&self.0).replace((from, Instant::now()));
        if before.is_none_or(|(known, _)| known != from) {
            tracing::warn!("{}", kept_out(from).advice);
        }
    }

    /// Returns the conflict to report to the operator, if any. It ends when the copy has joined with its own
    /// identity: then `is_node` returns true for its address.
    pub(super) fn conflict(&self, is_node: impl Fn(SocketAddr) -> bool) -> Option<Fault> {
        let mut last = lock(&self.0);
        *last = last.filter(|(from, at)| at.elapsed() < REMEMBERED && !is_node(*from));
        last.map(|(from, _)| kept_out(from))
    }
}

fn kept_out(copy: SocketAddr) -> Fault {
    let reason = format!(
        "the host at {copy} has a copy of this node's identity, for example from a cloned disk, \
         and is kept out of the cluster"
    );
    Subject::Identity.fault(
        Cause::Identity,
        reason,
        "run `weft join` there to give it its own identity",
    )
}

/// Returns the fault that a copy reports about itself.
pub(super) fn stays_out(original: SocketAddr) -> Fault {
    let reason = format!(
        "this host has a copy of the identity of the node at {original}, for example from a cloned \
         disk, and is kept out of the cluster"
    );
    Subject::Identity.fault(
        Cause::Identity,
        reason,
        "run `weft join` here to give it its own identity",
    )
}

/// Checks whether another host already runs as this node, at the node's address, unless that address
/// belongs to this host. Call it before this host accepts connections, so that only another host can
/// respond.
pub(super) async fn find_original(
    transport: &Transport,
    node: NodeId,
    local: &Local,
) -> Option<SocketAddr> {
    let known = local.advertise;
    let began = Instant::now();
    let has_route = |to| transport.host().source_towards(to).is_some();
    while !transport.host().has_address(known.ip()) {
        if has_route(known) {
            let probe = codec::encode(&Request::Probe).ok()?;
            let answer = transport.call_once(known, node, probe, ANSWER).await;
            return answer.is_ok().then_some(known);
        }
        let is_connected = local.managers.iter().any(|(_, addr)| has_route(*addr));
        if is_connected || began.elapsed() > NETWORK {
            return None;
        }
        tokio::time::sleep(LOOK).await;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflict_ends_when_the_copy_joins() {
        let copy = SocketAddr::from(([192, 0, 2, 4], 2377));
        let copies = NodeCopies::default();
        let own = SocketAddr::from(([192, 0, 2, 3], 2377));
        copies.note(own, own);
        assert_eq!(copies.conflict(|_| false), None);
        copies.note(copy, own);
        let other = SocketAddr::from(([192, 0, 2, 5], 2377));
        let said = copies.conflict(|addr| addr == other).unwrap().advice.reason;
        assert!(said.contains("192.0.2.4:2377"), "{said}");
        assert_eq!(copies.conflict(|addr| addr == copy), None);
        // Also after that node has left.
        assert_eq!(copies.conflict(|_| false), None);
    }
}
