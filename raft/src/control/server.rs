use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use weft_model::command::Proposal;
use weft_model::{NodeId, Role, View, codec};
use weft_transport::identity::PeerIdentity;
use weft_transport::{FrameStream, Handler, PeerClose, PeerConnection, is_placeholder};

use super::authorise::{self, AuthorisationError};
use super::counters::count;
use super::running::ActiveMembership;
use super::size_limit;
use crate::consensus::{RaftGroup, WriteError};
use crate::wire::{Failure, Leader, Opening, ProgressReport, Request, Response, Secret};

/// Maximum size of a request in bytes, excluding its command.
const REQUEST_OVERHEAD: usize = 48;

/// Handles requests from other nodes for as long as the membership lasts.
pub(super) struct ControlServer {
    // Weak: the transport holds the server, and the membership holds the transport.
    running: Weak<ActiveMembership>,
}

impl ControlServer {
    pub(super) fn new(running: &Arc<ActiveMembership>) -> Self {
        Self {
            running: Arc::downgrade(running),
        }
    }
}

impl Handler for ControlServer {
    fn call(&self, caller: PeerIdentity, from: SocketAddr, body: Bytes) -> BoxFuture<'_, Vec<u8>> {
        let running = self.running.upgrade();
        Box::pin(async move {
            let response = match running {
                Some(running) => {
                    if let PeerIdentity::Member { node, .. } | PeerIdentity::Lapsed { node } =
                        caller
                        && node == running.node
                    {
                        running.copies.note(from, running.addr());
                    }
                    running.answer(caller, from, &body).await
                }
                None => Response::Failed(Failure::Other("the agent is shutting down".to_owned())),
            };
            codec::encode(&response).unwrap_or_default()
        })
    }

    fn stream(
        &self,
        caller: PeerIdentity,
        from: SocketAddr,
        first: Bytes,
        stream: FrameStream,
    ) -> BoxFuture<'_, ()> {
        let running = self.running.upgrade();
        Box::pin(async move {
            let Some(running) = running else { return };
            match codec::decode::<Opening>(&first) {
                Ok(Opening::Agent(topic, body)) => {
                    running
                        .serve_stream(caller, from, topic, body, stream)
                        .await
                }
                Ok(Opening::CircuitTo(node)) => {
                    running.relay_circuit(caller, node, stream).await;
                }
                Ok(Opening::CircuitFrom(node)) => {
                    running.end_circuit(caller, node, stream).await;
                }
                Ok(opening) => running.serve_watch(caller, opening, stream).await,
                Err(error) => {
                    count(&running.counters.undecodable);
                    tracing::debug!(%error, "cannot decode the first message of a stream");
                }
            }
        })
    }

    fn peering(&self, caller: PeerIdentity, connection: PeerConnection, offer: Bytes) {
        match self.running.upgrade() {
            Some(running) => running.admit_peering(caller, connection, &offer),
            None => connection.close(PeerClose::Ending),
        }
    }
}

impl ActiveMembership {
    /// Accepts a member's peering connection.
    fn admit_peering(&self, caller: PeerIdentity, connection: PeerConnection, offer: &[u8]) {
        let allowed = self
            .hub
            .with_view(|view| authorise::check_member(&caller, view));
        match allowed {
            Ok(()) => self.door.enter(connection, offer),
            Err(reason) => {
                count(&self.counters.unauthorised);
                tracing::debug!(?caller, %reason, "peer session refused");
                connection.close(PeerClose::Refused);
            }
        }
    }

    pub(super) async fn answer(
        &self,
        caller: PeerIdentity,
        from: SocketAddr,
        body: &[u8],
    ) -> Response {
        let request = match codec::decode::<Request>(body) {
            Ok(request) => request,
            Err(error) => {
                count(&self.counters.undecodable);
                return Response::Failed(Failure::Undecodable(error.to_string()));
            }
        };
        // Every log entry must fit into one request to every other manager.
        if let Request::Propose(proposal) | Request::ProposeIn(_, proposal) = &request
            && let limit = size_limit(&proposal.command)
            && body.len() > limit + REQUEST_OVERHEAD
        {
            let len = body.len();
            let reason =
                format!("command of {len} bytes refused: at most {limit} bytes are accepted");
            return Response::Failed(Failure::Other(reason));
        }
        if let Err(refusal) = self.admit_request(&caller, from, &request) {
            return refusal;
        }
        let signed = |view: &View| authorise::signed(&caller, request, view);
        match self.hub.with_view(signed) {
            Request::Join(ask) => self.take_join(*ask).await,
            Request::Approach(ask, step) => self.take_approach(*ask, step, from).await,
            Request::Mirror(()) => Response::Source((!is_placeholder(from)).then_some(from)),
            Request::CheckPort(test) => Response::PortChecked(self.check_port(from, test).await),
            Request::BindPort(port) => Response::PortTaken(self.is_port_taken(port)),
            Request::Locate(nodes) => Response::Addresses(self.locate(&nodes)),
            Request::Reach(nodes) => Response::Reached(self.reach(nodes)),
            Request::Meet(meeting) => Response::Source(self.meet(*meeting).await),
            Request::Renew(csr) => self.recertify(caller, &csr).await,
            Request::Probe if self.outage().is_some() => Response::Failed(Failure::Other(
                "this manager's store is not usable".to_owned(),
            )),
            Request::Probe => Response::Probe(self.probe_answer()),
            Request::Verify(position) => self.verify(position).await,
            Request::Agent(topic, body) => self.answer_call(caller, topic, body).await,
            Request::Reports(heard) => self.take_reports(&caller, heard),
            Request::Relay(worker, body) => self.relay(caller, from, worker, body).await,
            request => self.lead(request).await,
        }
    }

    /// Authorises a request; returns the answer to a refused one.
    pub(super) fn admit_request(
        &self,
        caller: &PeerIdentity,
        from: SocketAddr,
        request: &Request,
    ) -> Result<(), Response> {
        if let PeerIdentity::Member {
            node,
            role: Role::Manager,
            ..
        } = caller
        {
            self.notice_earlier_leader(*node, request);
        }
        if let Some(failure) = self.refusal(caller, request) {
            count(&self.counters.unauthorised);
            return Err(Response::Failed(failure));
        }
        let allowed = self
            .hub
            .with_view(|view| authorise::check(caller, request, view))
            .and_then(|()| self.check_former_manager(caller, request));
        let reason = match allowed {
            Ok(()) => return Ok(()),
            // The caller retries, which resolves this.
            Err(AuthorisationError::Lapsed) => return Err(self.not_leader()),
            // Only the leader is certain to know every member; this manager may not have applied the
            // caller's admission yet.
            Err(AuthorisationError::Unknown(_)) if self.group().is_some() && !self.is_leader() => {
                return Err(self.not_leader());
            }
            Err(AuthorisationError::Unknown(reason)) => {
                if self.is_leader() {
                    self.sightings.stranger.note(from);
                }
                reason
            }
            Err(AuthorisationError::Role(reason)) => reason,
        };
        count(&self.counters.unauthorised);
        Err(Response::Failed(Failure::Unauthorised(reason)))
    }

    /// Records reports forwarded by another manager.
    fn take_reports(
        &self,
        caller: &PeerIdentity,
        heard: Vec<(NodeId, ProgressReport)>,
    ) -> Response {
        match caller {
            PeerIdentity::Member { node, .. } if self.is_leader() => {
                self.absorb_reports(*node, heard);
                Response::Done
            }
            _ => self.not_leader(),
        }
    }

    /// Refuses requests from removed nodes, whose certificates are still valid; this includes requests
    /// between managers. A removed manager may still ask whether its vote is gone.
    fn refusal(&self, caller: &PeerIdentity, request: &Request) -> Option<Failure> {
        let refused = !matches!(request, Request::Removed(_)) && self.has_removed(caller);
        refused.then_some(Failure::Removed)
    }

    /// Returns whether this manager knows that the caller was removed from the cluster.
    pub(super) fn has_removed(&self, caller: &PeerIdentity) -> bool {
        let (PeerIdentity::Member { node, .. } | PeerIdentity::Lapsed { node }, Some(group)) =
            (caller, self.group())
        else {
            return false;
        };
        group.replica().with(|state| state.was_removed(*node))
    }

    /// Handles requests for the leader, and Raft requests to this manager.
    pub(super) async fn lead(&self, request: Request) -> Response {
        let Some(group) = self.group() else {
            return Response::Failed(Failure::NotLeader(self.leader(), self.quorum()));
        };
        if let Some(failure) = self.refuse_earlier_history(&group, &request) {
            return Response::Failed(failure);
        }
        match request {
            Request::ProposeIn(origin, proposal) if group.is_leader() => {
                if self.continues(&group, origin).await {
                    self.write(&group, proposal, origin.is_claim).await
                } else {
                    Response::Failed(Failure::LeftBehind)
                }
            }
            Request::ProposeIn(..) => self.not_leader(),
            Request::Propose(proposal) => self.write(&group, proposal, false).await,
            Request::Confirm(()) if group.confirm_leadership().await => {
                Response::Probe(self.probe_answer())
            }
            Request::Registered(node, report) if group.is_leader() => {
                self.note_registered(node, report)
            }
            Request::Confirm(()) | Request::Registered(..) => self.not_leader(),
            Request::RelayedJoin(ask) if group.is_leader() => self.admit(&group, *ask).await,
            Request::Applied if group.is_leader() => Response::Applied(self.ready_nodes()),
            // Confirm leadership, because a former leader might return a replaced token.
            Request::Token(role) if group.confirm_leadership().await => token(&group, role),
            Request::Removed(_) | Request::Votes(_) if !group.is_leader() => self.not_leader(),
            Request::RelayedJoin(_) | Request::Applied | Request::Token(_) => self.not_leader(),
            request => match group.answer(request).await {
                Some(response) => response,
                None => Response::Failed(Failure::Other(
                    "managers do not serve this request".to_owned(),
                )),
            },
        }
    }

    async fn write(
        &self,
        group: &RaftGroup,
        mut proposal: Arc<Proposal>,
        is_claim: bool,
    ) -> Response {
        if is_claim {
            self.permit_network_claim(&mut proposal);
            self.share_kept_settings(&mut proposal);
        } else {
            self.await_allocation(&proposal.command).await;
        }
        match group.write(proposal).await {
            Ok(outcome) => Response::Outcome(outcome),
            Err(error) => self.unwritten(error),
        }
    }

    pub(super) fn not_leader(&self) -> Response {
        let other = self.leader().filter(|leader| leader.node != self.node);
        Response::Failed(Failure::NotLeader(other, self.quorum()))
    }

    pub(super) fn unwritten(&self, error: WriteError) -> Response {
        match error {
            WriteError::NotLeader(peer) => {
                let leader = peer.map(|peer| Leader {
                    node: peer.node,
                    addr: peer.addr,
                });
                Response::Failed(Failure::NotLeader(leader, self.quorum()))
            }
            // Retrying is safe, because the request ID stays the same.
            WriteError::Unknown => Response::Failed(Failure::NotLeader(None, self.quorum())),
            WriteError::LeftBehind => Response::Failed(Failure::LeftBehind),
            WriteError::Stopped(reason) => {
                tracing::error!(%reason, "Raft has stopped on this manager");
                Response::Failed(Failure::NotLeader(None, self.quorum()))
            }
        }
    }
}

fn token(group: &RaftGroup, role: Role) -> Response {
    let secret = group.replica().with(|state| {
        state.secrets().map(|secrets| match role {
            Role::Manager => secrets.manager_token,
            Role::Worker => secrets.worker_token,
        })
    });
    match secret {
        Some(secret) => Response::Token(Secret(secret)),
        None => Response::Failed(Failure::Other(
            "the cluster is not initialised yet".to_owned(),
        )),
    }
}
