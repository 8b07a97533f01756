//! Forwards the requests of a worker that reaches a follower, but not the leader.

use std::net::SocketAddr;

use weft_model::{NodeId, Role, codec};
use weft_transport::identity::PeerIdentity;

use super::route::LONGEST_WAIT;
use super::running::ActiveMembership;
use crate::wire::{Blob, Failure, Request, Response};

/// Whether a follower forwards this request. A relayed one is not among them, so requests do not nest.
fn is_relayable(request: &Request) -> bool {
    matches!(
        request,
        Request::ProposeIn(..) | Request::Applied | Request::Registered(..) | Request::Confirm(())
    )
}

impl ActiveMembership {
    /// Returns the manager that has recently left this worker without an answer, if another one can relay the request.
    pub(super) fn bypassed(&self, request: &Request) -> Option<NodeId> {
        let unreached = self.sightings.unreached.recent(&self.timing)?;
        let can_relay =
            is_relayable(request) && self.role() == Role::Worker && self.managers().len() > 1;
        can_relay.then_some(unreached)
    }

    /// Wraps a request of this worker, so that any manager accepts it.
    pub(super) fn relayed(&self, request: &Request) -> Option<Request> {
        Some(Request::Relay(
            self.node,
            Blob(codec::encode(request).ok()?),
        ))
    }

    /// Handles [`Request::Relay`].
    pub(super) async fn relay(
        &self,
        mut caller: PeerIdentity,
        from: SocketAddr,
        worker: NodeId,
        body: Blob,
    ) -> Response {
        if !codec::decode(&body.0).is_ok_and(|request| is_relayable(&request)) {
            let reason = "managers do not relay this request".to_owned();
            return Response::Failed(Failure::Other(reason));
        }
        let PeerIdentity::Member { node, role, .. } = &mut caller else {
            return self.not_leader();
        };
        let is_direct = *node == worker;
        if !self.is_leader() {
            // One hop only, because two followers may take each other for the leader.
            let answer = if is_direct {
                self.forward(Request::Relay(worker, body)).await
            } else {
                None
            };
            return answer.unwrap_or_else(|| self.not_leader());
        }
        // The request has the worker's permissions, not those of the follower.
        (*node, *role) = (worker, Role::Worker);
        match Box::pin(self.answer(caller, from, &body.0)).await {
            // The follower would take this for its own removal.
            Response::Failed(Failure::Removed) if !is_direct => self.not_leader(),
            response => response,
        }
    }

    async fn forward(&self, request: Request) -> Option<Response> {
        let leader = self.group().and_then(|_| self.leader())?;
        let _room = self.forwards.try_acquire().ok()?;
        let wait = self.timing.scaled(LONGEST_WAIT);
        let answer = tokio::select! {
            answer = self.ask(leader.addr, leader.node, &request, wait) => answer.ok()?,
            () = self.led_by_other_than(leader.node) => return None,
        };
        // The worker would take this for its own removal.
        Some(answer).filter(|answer| !matches!(answer, Response::Failed(Failure::Removed)))
    }
}
