use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use weft_model::command::{Command, NodeSpec, Object, Proposal, Secrets};
use weft_model::{NodeId, Revision, Role, View};
use weft_transport::identity::{Authority, IdentityError};

use super::counters::count;
use super::running::ActiveMembership;
use super::{ProposeError, random};
use crate::consensus::RaftGroup;
use crate::wire::{Blob, Failure, JoinAnswer, JoinAsk, Request, Response, Secret};

/// Time that a manager searches for the leader on behalf of a joining node. The node retries afterwards.
const RELAY_TIMEOUT: Duration = Duration::from_secs(5);

impl ActiveMembership {
    /// Forwards a join request to the leader and returns its response.
    pub(super) async fn take_join(&self, ask: JoinAsk) -> Response {
        let request = Request::RelayedJoin(Box::new(ask));
        match self
            .ask_leader(&request, Instant::now() + self.timing.scaled(RELAY_TIMEOUT))
            .await
        {
            Ok(response) => response,
            Err(ProposeError::NoLeader(quorum)) => {
                Response::Failed(Failure::NotLeader(None, quorum))
            }
            Err(error) => Response::Failed(Failure::Other(error.to_string())),
        }
    }

    /// Admits a node: checks the secret, adds the node to the cluster's state and signs its certificate. A
    /// repeated request with the same key refers to the same node.
    pub(super) async fn admit(&self, group: &RaftGroup, ask: JoinAsk) -> Response {
        let secrets = group.replica().with(|state| state.secrets().cloned());
        let Some(secrets) = secrets else {
            return self.not_leader();
        };
        let csr = ask.csr.clone();
        let spec = match self.requested_node(&secrets, ask) {
            Ok(spec) => spec,
            Err(failure) => return Response::Failed(failure),
        };
        let proposal = match proposal(spec) {
            Ok(proposal) => proposal,
            Err(reason) => return Response::Failed(Failure::Other(reason)),
        };
        let applied = match group.write(Arc::new(proposal)).await {
            Ok(Ok(applied)) => applied,
            Ok(Err(refusal)) => return Response::Failed(Failure::Refused(refusal)),
            Err(error) => return self.unwritten(error),
        };
        let Object::Node(node) = applied.object else {
            return Response::Failed(Failure::Other("the node was not admitted".to_owned()));
        };
        match self.certified(&secrets, node.role, applied.revision, &csr.0) {
            Ok((cert, ca_cert)) => Response::Joined(Box::new(JoinAnswer {
                cert: Blob(cert),
                ca_cert: Blob(ca_cert),
                raft_id: node.raft_id,
                revision: applied.revision,
                managers: self.managers(),
            })),
            Err(error) => Response::Failed(Failure::Other(error.to_string())),
        }
    }

    /// Checks the secret of a request, and returns the node that it would add.
    pub(super) fn requested_node(
        &self,
        secrets: &Secrets,
        ask: JoinAsk,
    ) -> Result<NodeSpec, Failure> {
        let Some(role) = granted(secrets, ask.secret) else {
            count(&self.counters.bad_tokens);
            return Err(Failure::WrongSecret);
        };
        let id =
            Authority::requester(&ask.csr.0).map_err(|error| Failure::Other(error.to_string()))?;
        if let Some(advice) = self.hub.with_view(View::upgrade_delay) {
            return Err(Failure::Refused(advice.into()));
        }
        Ok(node_spec(id, role, ask))
    }

    /// Signs a node certificate. Returns it with the CA's certificate, both in DER. `revision` is the revision
    /// at which the node has this role.
    pub(super) fn certified(
        &self,
        secrets: &Secrets,
        role: Role,
        revision: Revision,
        csr: &[u8],
    ) -> Result<(Vec<u8>, Vec<u8>), IdentityError> {
        let cluster = self.hub.with_view(|view| view.cluster.clone());
        let cluster = cluster.ok_or_else(|| {
            IdentityError::Request("the cluster is not initialised yet".to_owned())
        })?;
        let authority = Authority::from_parts(&cluster.ca_cert, &secrets.ca_key)?.at(revision);
        let lifetime = Duration::from_secs(cluster.cert_expiry_s);
        let cert = authority.sign(csr, role, lifetime, SystemTime::now())?;
        Ok((cert, cluster.ca_cert))
    }
}

fn proposal(spec: NodeSpec) -> Result<Proposal, String> {
    Ok(Proposal {
        by: None,
        request: random().map_err(|error| error.to_string())?,
        time_ms: super::now_ms(),
        command: Command::AddNode(Box::new(spec)),
    })
}

fn node_spec(id: NodeId, role: Role, ask: JoinAsk) -> NodeSpec {
    NodeSpec {
        id,
        name: ask.name,
        role,
        addr: ask.addr,
        data_path_addr: ask.data_path_addr,
        underlay_mtu: ask.underlay_mtu,
        host_routes: ask.host_routes,
        availability: ask.availability,
        version: ask.version,
        protocol: ask.protocol,
        surroundings: Vec::new(),
        site: ask.site,
    }
}

/// Returns the role that a join secret grants, in constant time.
fn granted(secrets: &Secrets, secret: Secret) -> Option<Role> {
    let manager = same(&secrets.manager_token, &secret.0);
    let worker = same(&secrets.worker_token, &secret.0);
    match (manager, worker) {
        (true, _) => Some(Role::Manager),
        (false, true) => Some(Role::Worker),
        (false, false) => None,
    }
}

/// Compares two secrets in constant time. Compares digests with a random key, so that the optimiser cannot
/// introduce an early exit.
fn same(one: &[u8; 16], other: &[u8; 16]) -> bool {
    let Ok(key) = random::<32>() else {
        return false;
    };
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &key);
    let tag = ring::hmac::sign(&key, one);
    ring::hmac::verify(&key, other, tag.as_ref()).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_secret_determines_the_role() {
        let secrets = Secrets {
            ca_key: vec![],
            manager_token: [1; 16],
            worker_token: [2; 16],
            unlock_key: None,
        };
        assert_eq!(granted(&secrets, Secret([1; 16])), Some(Role::Manager));
        assert_eq!(granted(&secrets, Secret([2; 16])), Some(Role::Worker));
        assert_eq!(granted(&secrets, Secret([3; 16])), None);
    }
}
