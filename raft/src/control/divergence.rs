//! Rebuilds a manager that has applied entries which the leader's log lacks.
//!
//! Raft rules that out, unless a majority of the managers has returned with older disks and elected a leader
//! without this one.

use std::net::SocketAddr;
use std::sync::Arc;

use weft_model::{NodeId, Revision, View};
use weft_transport::CallError;

use super::Inner;
use super::running::ActiveMembership;
use crate::consensus::RaftGroup;
use crate::wire::{Position, Request, Response};

/// A position that no history contains.
const LOST: Position = Position {
    revision: Revision::MAX,
    stamp: 0,
};

impl ActiveMembership {
    /// Probes a manager. If that is this manager's leader, it also verifies the log as of the previous probe:
    /// entries applied since then would hide a difference.
    pub(super) async fn probe_and_verify(
        &self,
        node: NodeId,
        addr: SocketAddr,
    ) -> Result<Response, CallError> {
        let timeout = self.timing.contact();
        let is_leader = self.leader().is_some_and(|leader| leader.node == node);
        let group = if is_leader { self.group() } else { None };
        let checkpoint = group.as_ref().and_then(|group| group.checkpoint());
        let Some((group, position)) = group.zip(checkpoint) else {
            return self.ask(addr, node, &Request::Probe, timeout).await;
        };
        let answer = self
            .ask(addr, node, &Request::Verify(position), timeout)
            .await?;
        let Response::Verified { diverged, state } = answer else {
            return self.ask(addr, node, &Request::Probe, timeout).await;
        };
        if !diverged {
            group.renew_checkpoint();
        } else if state.leader.is_some_and(|leader| leader.node == node)
            && !self.is_other_history(&state)
        {
            group.replica().note_divergence();
        }
        Ok(Response::Probe(state))
    }
}

impl Inner {
    /// Replaces the log by an empty one with the same Raft ID, which the leader fills.
    pub(super) async fn rebuild_diverged(
        &self,
        running: &Arc<ActiveMembership>,
        group: &RaftGroup,
    ) -> Result<(), String> {
        tracing::warn!(
            "this manager has changes that the cluster has lost; fetching the leader's state"
        );
        group.stop().await;
        if running.lineage.is_verified() {
            running.lineage.doubt(LOST, self.hub.view());
        }
        self.hub.change_history(View::default(), None);
        let store = self.new_store(running, group.id())?;
        let group = self.start_group(store, &running.transport).await?;
        running.set_part(Some(group).into());
        Ok(())
    }
}
