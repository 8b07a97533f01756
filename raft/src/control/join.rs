//! Joins an existing cluster.

mod survey;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use weft_model::codec::{self, CodecError};
use weft_model::command::Refusal;
use weft_model::{NodeSite, Role};
use weft_transport::identity::{Identity, NodeKey};
use weft_transport::{CallError, Transport};

use self::survey::Survey;
use super::enter::{addresses, close};
use super::local::{self, Local};
use super::{ControlConfig, Inner, JoinError, JoinRequest, Member};
use crate::consensus::RaftGroup;
use crate::identity_files;
use crate::store::{Store, StoreHeader};
use crate::wire::approach::ApproachStep;
use crate::wire::{Blob, Failure, JoinAnswer, JoinAsk, Quorum, Request, Response, Secret};

/// Time that a joining node waits for the cluster to have a leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Time that a joining node waits for any manager to respond.
const REACH_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout per attempt, which includes the manager's search for its leader.
const ASK_TIMEOUT: Duration = Duration::from_secs(7);
/// Pause between rounds of attempts.
const PAUSE: Duration = Duration::from_millis(200);
/// Time to wait for the first view after joining, and for a manager's vote; both may also come later.
const VIEW_TIMEOUT: Duration = Duration::from_secs(10);

impl Inner {
    pub(super) async fn join(&self, request: JoinRequest) -> Result<Member, JoinError> {
        let _changing = self.change.lock().await;
        if let Some(cluster) = self.cluster() {
            return Err(JoinError::AlreadyMember { cluster });
        }
        if request.remotes.is_empty() {
            return Err(JoinError::NoRemote);
        }
        let dir = &self.config.data_dir;
        local::note_removal(dir, None)?;
        let key = local::begin_joining(dir)?;
        let bound = self.config.bind(request.listen, &key);
        let transport = match bound {
            Ok(transport) => transport,
            Err(error) => {
                local::finish_joining(dir)?;
                return Err(error.into());
            }
        };
        let local = addresses(&transport, request.advertise, request.listen);
        let mut asking = JoinSearch::default();
        let joined = match asking
            .ask(&transport, &request, &key, &local, &self.config)
            .await
        {
            Ok(joined) => joined,
            Err(error) => {
                transport.close().await;
                // Keep the key for the next attempt only if the cluster may already know it.
                if !asking.maybe_admitted {
                    local::finish_joining(dir)?;
                }
                return Err(error);
            }
        };
        let revision = joined.revision;
        match self.settle(joined, &request, key, local, &transport).await {
            Ok((identity, local, group)) => {
                let running = self.start(&identity, local, transport, group);
                self.set_running(Some(Arc::clone(&running)));
                // Not an error if it takes longer: the node is a member.
                let _ = timeout(
                    self.config.timing.scaled(VIEW_TIMEOUT),
                    self.hub.wait_revision(revision),
                )
                .await;
                if let Some(group) = running.group() {
                    let _ = timeout(self.config.timing.scaled(VIEW_TIMEOUT), group.voting()).await;
                }
                Ok(running.member())
            }
            Err(error) => {
                transport.close().await;
                Err(error)
            }
        }
    }

    /// Persists the admission: once the `joining` marker is removed, this node is a member.
    async fn settle(
        &self,
        joined: JoinAnswer,
        request: &JoinRequest,
        key: NodeKey,
        mut local: Local,
        transport: &Transport,
    ) -> Result<(Arc<Identity>, Local, Option<RaftGroup>), JoinError> {
        let dir = &self.config.data_dir;
        let identity = Arc::new(Identity::new(key, &joined.cert.0, &joined.ca_cert.0)?);
        if identity.ca_digest() != request.token.digest {
            let remote = request.remotes.first().copied().unwrap_or(local.listen);
            return Err(JoinError::OtherCluster { remote });
        }
        local.managers = joined.managers;
        local.note_addresses(|node| Vec::from_iter(transport.locator().last(node)));
        local::remove_half_made(dir)?;
        let store = match identity.role {
            Role::Manager => {
                let claim = self
                    .claim()
                    .ok_or_else(|| JoinError::Raft("the agent is shutting down".to_owned()))?;
                let (node, cluster) = (identity.node, identity.cluster);
                let header = StoreHeader {
                    node,
                    cluster,
                    raft_id: joined.raft_id,
                };
                Some(Store::create(dir, header, claim)?)
            }
            Role::Worker => None,
        };
        let lasting = identity_files::save(&identity, dir)
            .map_err(JoinError::from)
            .and_then(|()| {
                local::save(dir, &local).map_err(|source| JoinError::Write {
                    path: dir.clone(),
                    source,
                })?;
                Ok(local::finish_joining(dir)?)
            });
        if let Err(error) = lasting {
            close(store).await;
            return Err(error);
        }
        transport.set_identity(Arc::clone(&identity))?;
        let group = match store {
            Some(store) => Some(
                self.start_group(store, transport)
                    .await
                    .map_err(JoinError::Raft)?,
            ),
            None => None,
        };
        Ok((identity, local, group))
    }
}

/// Joining node's search for a manager that admits it.
#[derive(Default)]
struct JoinSearch {
    /// Whether the cluster may have admitted this node without a response arriving.
    maybe_admitted: bool,
    no_leader: Option<Quorum>,
    other_cluster: Option<SocketAddr>,
    /// Clock error detected by a manager's certificate.
    clock: Option<CallError>,
    last: String,
    /// Why the members have not changed to encryption yet.
    preparing: Option<Refusal>,
    /// Whether the paths have been tested.
    is_surveyed: bool,
    answered: bool,
}

impl JoinSearch {
    async fn ask(
        &mut self,
        transport: &Transport,
        request: &JoinRequest,
        key: &NodeKey,
        local: &Local,
        config: &ControlConfig,
    ) -> Result<JoinAnswer, JoinError> {
        let facts = &request.facts;
        let mut ask = JoinAsk {
            secret: Secret(request.token.secret),
            csr: Blob(key.csr()?),
            name: facts.name.clone(),
            addr: local.advertise,
            data_path_addr: facts.data_path_addr,
            underlay_mtu: facts.underlay_mtu,
            host_routes: facts.host_routes.clone(),
            availability: request.availability,
            version: config.version.clone(),
            protocol: codec::newest_version(),
            site: NodeSite::default(),
        };
        let mut began = Instant::now();
        let limit = config.timing.scaled(ASK_TIMEOUT);
        loop {
            for &entry in &request.remotes {
                let mut answer = self.approach(transport, request, &ask, entry, limit).await;
                if !self.is_surveyed
                    && let Ok(bytes) = &answer
                    && let Ok(Response::Invited(invitation)) = codec::decode(bytes)
                {
                    let survey = Survey {
                        transport,
                        request,
                        ask: &ask,
                        entry,
                        invitation: *invitation,
                        site: NodeSite::default(),
                    };
                    ask.site = survey.run(key).await?;
                    self.is_surveyed = true;
                    began = Instant::now();
                    answer = self.approach(transport, request, &ask, entry, limit).await;
                }
                if let Some(joined) = self.weigh(entry, answer)? {
                    return Ok(joined);
                }
            }
            let patience = if self.answered {
                JOIN_TIMEOUT
            } else {
                REACH_TIMEOUT
            };
            let is_distrusted = self.clock.is_some() && !self.answered;
            let is_settled = self.other_cluster.is_some() || is_distrusted;
            if is_settled || began.elapsed() >= config.timing.scaled(patience) {
                return Err(self.give_up(&request.remotes));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Asks a manager for admission.
    async fn approach(
        &self,
        transport: &Transport,
        request: &JoinRequest,
        ask: &JoinAsk,
        entry: SocketAddr,
        limit: Duration,
    ) -> Result<bytes::Bytes, CallError> {
        let source = transport.locator().ends(entry).map(|ends| ends.local);
        let step = if self.is_surveyed {
            ApproachStep::Finish
        } else {
            ApproachStep::Begin { source, entry }
        };
        let message = Request::Approach(Box::new(ask.clone()), step);
        let body = codec::encode(&message).map_err(|error| CallError::Unreachable {
            to: entry,
            reason: error.to_string(),
        })?;
        transport
            .call_pinned(entry, &request.token.digest, body, limit)
            .await
    }

    /// Evaluates a response: returns an admission, a final refusal, or neither.
    fn weigh(
        &mut self,
        remote: SocketAddr,
        answer: Result<bytes::Bytes, CallError>,
    ) -> Result<Option<JoinAnswer>, JoinError> {
        let bytes = match answer {
            Ok(bytes) => bytes,
            Err(CallError::WrongCa { .. }) => {
                self.other_cluster = Some(remote);
                return Ok(None);
            }
            Err(error @ CallError::Clock { .. }) => {
                self.clock = Some(error);
                return Ok(None);
            }
            Err(error) => {
                self.maybe_admitted |= error.maybe_delivered();
                self.last = error.to_string();
                return Ok(None);
            }
        };
        self.answered = true;
        match codec::decode::<Response>(&bytes) {
            Ok(Response::Joined(joined)) => return Ok(Some(*joined)),
            Ok(Response::Preparing(refusal)) => self.preparing = Some(refusal),
            Ok(Response::Failed(Failure::WrongSecret)) => return Err(JoinError::WrongSecret),
            Ok(Response::Failed(Failure::Refused(refusal))) => return Err(refusal.into()),
            Ok(Response::Failed(Failure::Undecodable(_))) => {
                return Err(JoinError::OldCluster { remote });
            }
            Ok(Response::Failed(Failure::NotLeader(_, quorum))) => {
                // The relayed request may still be committed.
                self.maybe_admitted = true;
                self.no_leader = Some(quorum);
            }
            Ok(Response::Failed(Failure::Removed)) => {
                self.last = "the manager was removed from the cluster".to_owned();
            }
            Ok(Response::Failed(Failure::Other(reason) | Failure::Unauthorised(reason))) => {
                self.maybe_admitted = true;
                self.last = reason;
            }
            Ok(_) => self.last = "unexpected response".to_owned(),
            Err(error @ CodecError::WrongVersion { .. }) => {
                return Err(JoinError::Version {
                    remote,
                    reason: error.to_string(),
                });
            }
            Err(error) => self.last = error.to_string(),
        }
        Ok(None)
    }

    fn give_up(&self, remotes: &[SocketAddr]) -> JoinError {
        if let Some(remote) = self.other_cluster {
            return JoinError::OtherCluster { remote };
        }
        if let Some(refusal) = &self.preparing {
            return refusal.clone().into();
        }
        if let Some(quorum) = self.no_leader {
            return JoinError::NoLeader(quorum);
        }
        if let Some(error) = &self.clock {
            return JoinError::Clock(error.clone());
        }
        let remotes = remotes
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(", ");
        JoinError::Unreachable {
            remotes,
            reason: self.last.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_reports_a_wrong_clock() {
        let remote = SocketAddr::from(([192, 0, 2, 1], 2377));
        let mut asking = JoinSearch::default();
        let error = CallError::Clock {
            to: remote,
            reason: "is not valid for another 20000 days".to_owned(),
        };
        assert!(asking.weigh(remote, Err(error)).unwrap().is_none());
        let said = asking.give_up(&[remote]).to_string();
        assert!(said.starts_with("according to this host's clock"), "{said}");
        assert!(!asking.maybe_admitted);
    }
}
