//! Certificate renewal for members. A node keeps its key for as long as it is a member; only the
//! certificate, which binds the key to the cluster and a role, is reissued.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;
use weft_model::command::{Command, CommandResult, NewCa, NodeChange, Secrets};
use weft_model::state::State;
use weft_model::{Change, Cluster, NodeCertificate, NodeId, WatchItem};
use weft_transport::identity::{Authority, Identity, IdentityError, PeerIdentity, Trust, renewal};

use super::running::{ActiveMembership, lock};
use super::{ProposeError, RenewError, random};
use crate::consensus::RaftGroup;
use crate::watch::Subscription;
use crate::wire::{Blob, Failure, Issued, Request, Response};

/// Timeout for the leader to sign a certificate.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of clock checks.
const LOOK: Duration = Duration::from_secs(10);
/// Pause after a renewal or report until the next check.
const PAUSE: Duration = Duration::from_millis(100);
/// Consecutive failures after which the problem is reported.
const TROUBLE: u32 = 5;

impl ActiveMembership {
    /// Obtains a new certificate for this node's key and its current role in the cluster's state,
    /// without using it yet.
    ///
    /// # Errors
    /// The call can be repeated safely.
    pub(super) async fn obtain_certificate(&self) -> Result<Identity, RenewError> {
        let own = self.transport.identity().ok_or(ProposeError::NotMember)?;
        let request = own.key().csr()?;
        let issued = match self.issue_to_itself(&request)? {
            Some(issued) => issued,
            None => self.ask_for_certificate(request).await?,
        };
        let renewed = own.renewed(&issued.cert.0, &issued.ca_cert.0)?;
        let now = SystemTime::now();
        match (renewed.not_before..renewed.not_after).contains(&now) {
            true => Ok(renewed),
            false => Err(RenewError::Clocks),
        }
    }

    /// Switches to a new certificate, after saving it to disk. New connections use it; open ones stay
    /// open.
    ///
    /// # Errors
    /// The previous certificate stays in use.
    pub(super) fn use_certificate(&self, identity: Identity) -> Result<(), RenewError> {
        self.vault.save(&identity)?;
        Ok(self.transport.set_identity(Arc::new(identity))?)
    }

    /// Like [`Self::use_certificate`], for the same role. If the disk is full or read-only, the certificate is
    /// saved later: an agent that restarts with the former one can still renew that.
    fn use_renewal(&self, identity: Identity) -> Result<(), RenewError> {
        self.save_renewal(&identity);
        Ok(self.transport.set_identity(Arc::new(identity))?)
    }

    fn save_renewal(&self, identity: &Identity) {
        let failure = self.vault.save(identity).err();
        *lock(&self.unsaved_certificate) = failure.map(|error| error.to_string());
    }

    /// Keeps this node's certificate valid, signed by the cluster's current CA and published to the
    /// other nodes, for as long as the membership lasts.
    pub(super) async fn keep_certified(&self) {
        // Drawn once, so that a due renewal stays due at every check.
        let seed = random().map_or(0, u64::from_be_bytes);
        let mut items = self.hub.subscribe(None);
        let mut failures = 0;
        loop {
            let Some(own) = self.transport.identity() else {
                return;
            };
            if lock(&self.unsaved_certificate).is_some() {
                self.save_renewal(&own);
            }
            let wait = match self.tend(&own, seed).await {
                Ok(wait) => {
                    failures = 0;
                    *lock(&self.renewal_error) = None;
                    wait.min(LOOK)
                }
                Err(error) => {
                    failures += 1;
                    tracing::warn!(%error, failures, "cannot renew this node's certificate");
                    if failures >= TROUBLE {
                        *lock(&self.renewal_error) = Some(error.to_string());
                    }
                    let left = own.not_after.duration_since(SystemTime::now());
                    renewal::pause(failures, left.unwrap_or_default())
                }
            };
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.concerned(&mut items) => {}
            }
        }
    }

    /// Checks the certificate once; returns how long no action is needed unless the state changes.
    async fn tend(&self, own: &Identity, seed: u64) -> Result<Duration, RenewError> {
        let node = self.node;
        let (cluster, row) = self.hub.with_view(|view| {
            let row = view.nodes.get(&node).map(|row| row.certificate);
            (view.cluster.clone(), row)
        });
        let wait = renewal::wait(own.validity(), SystemTime::now(), seed);
        // A CA that is neither current nor former is newer than the local state, which will catch up
        // shortly.
        let replaced = |cluster: &Cluster| {
            let former = cluster.former_ca.as_ref();
            former.is_some_and(|former| former.cert == own.ca_der())
        };
        if wait.is_zero() || cluster.as_ref().is_some_and(replaced) {
            self.renew_certificate().await?;
            return Ok(PAUSE);
        }
        let Some(cluster) = cluster.filter(|cluster| cluster.ca_cert == own.ca_der()) else {
            return Ok(wait);
        };
        let trust = trust(&cluster)?;
        if trust != *own.trust() {
            self.use_renewal(own.renewed(own.cert_der(), own.ca_der())?.trusting(trust))?;
        }
        let said = NodeCertificate {
            ca: own.ca_digest(),
            not_after_s: seconds(own.not_after),
        };
        if row.is_some_and(|known| known != Some(said))
            && let Err(error) = self.say_certificate(said).await
        {
            tracing::debug!(%error, "could not report this node's certificate to the cluster yet");
            return Ok(PAUSE);
        }
        Ok(wait)
    }

    /// Publishes the certificate that this node uses.
    async fn say_certificate(&self, certificate: NodeCertificate) -> Result<(), ProposeError> {
        let change = NodeChange {
            certificate: Some(certificate),
            ..NodeChange::default()
        };
        let command = Command::UpdateNode {
            id: self.node,
            change: Box::new(change),
        };
        self.propose(command, self.timing.scaled(ASK_TIMEOUT))
            .await
            .map(drop)
    }

    /// Resolves when the cluster's settings or this node's row have changed.
    async fn concerned(&self, items: &mut Subscription) {
        let own = self.node;
        while let Some(item) = items.next().await {
            let concerns = |change: &Change| match change {
                Change::Cluster(_) => true,
                Change::Node(node) => node.id == own,
                _ => false,
            };
            match item {
                WatchItem::Changes { changes, .. } if !changes.iter().any(concerns) => {}
                _ => return,
            }
        }
        std::future::pending().await
    }

    async fn renew_certificate(&self) -> Result<(), RenewError> {
        let renewed = self.obtain_certificate().await?;
        if renewed.role != self.role() {
            return Err(RenewError::Role(renewed.role));
        }
        let lasts = renewed.not_after.duration_since(SystemTime::now());
        let lasts_s = lasts.unwrap_or_default().as_secs();
        self.use_renewal(renewed)?;
        tracing::info!(lasts_s, "renewed this node's certificate");
        Ok(())
    }

    /// Replaces the cluster's CA with one created by this manager. Nodes renew their certificates
    /// automatically.
    pub(super) async fn rotate_ca(&self) -> Result<CommandResult, ProposeError> {
        let failed = |error: &dyn ToString| ProposeError::Failed(error.to_string());
        let ca = self.group().and_then(|group| {
            group.replica().with(|state| {
                let cluster = state.view().cluster.as_ref()?;
                Some((cluster.ca_cert.clone(), state.secrets()?.clone()))
            })
        });
        let Some((ca_cert, Secrets { ca_key, .. })) = ca else {
            return Err(ProposeError::Forbidden {
                node: self.node,
                reason: "only managers hold the CA key; run the command on a manager".to_owned(),
            });
        };
        let former = Authority::from_parts(&ca_cert, &ca_key).map_err(|e| failed(&e))?;
        let (next, successor) = former
            .successor(SystemTime::now())
            .map_err(|e| failed(&e))?;
        let new = NewCa {
            replaces: former.digest(),
            cert: next.cert_der().to_vec(),
            successor,
            secrets: Secrets {
                ca_key: next.key_der().to_vec(),
                manager_token: random().map_err(|e| failed(&e))?,
                worker_token: random().map_err(|e| failed(&e))?,
                // The state machine keeps the current unlock key.
                unlock_key: None,
            },
        };
        let command = Command::RotateCa(Box::new(new));
        self.propose(command, self.timing.scaled(ASK_TIMEOUT)).await
    }

    /// Issues this node's certificate locally on a manager, which holds the CA key.
    fn issue_to_itself(&self, csr: &[u8]) -> Result<Option<Issued>, RenewError> {
        let Some(group) = self.group() else {
            return Ok(None);
        };
        Ok(self.issue(&group, self.node, csr)?)
    }

    async fn ask_for_certificate(&self, csr: Vec<u8>) -> Result<Issued, ProposeError> {
        let request = Request::Renew(Blob(csr));
        let deadline = Instant::now() + self.timing.scaled(ASK_TIMEOUT);
        match self.ask_leader(&request, deadline).await? {
            Response::Issued(issued) => Ok(*issued),
            other => Err(self.unexpected(other)),
        }
    }

    /// Handles a member's renewal request. Only the leader responds, because it is the first to know a
    /// node's current role and whether it is still a member.
    pub(super) async fn recertify(&self, caller: PeerIdentity, csr: &Blob) -> Response {
        let group = match self.group() {
            Some(group) if group.confirm_leadership().await => group,
            _ => return self.not_leader(),
        };
        let (PeerIdentity::Member { node, .. } | PeerIdentity::Lapsed { node }) = caller else {
            return Response::Failed(Failure::Unauthorised(
                "only cluster members have a certificate".to_owned(),
            ));
        };
        match self.issue(&group, node, &csr.0) {
            Ok(Some(issued)) => Response::Issued(Box::new(issued)),
            Ok(None) => Response::Failed(Failure::Unauthorised(format!(
                "node {node} is not a member of the cluster"
            ))),
            Err(error) => Response::Failed(Failure::Other(error.to_string())),
        }
    }

    /// Issues a certificate for a member's key and role; `None` if this manager does not know the node
    /// as a member.
    pub(super) fn issue(
        &self,
        group: &RaftGroup,
        node: NodeId,
        csr: &[u8],
    ) -> Result<Option<Issued>, IdentityError> {
        let known = |state: &State| {
            let role = state.view().nodes.get(&node)?.role;
            Some((role, state.view().revision, state.secrets()?.clone()))
        };
        let Some((role, revision, secrets)) = group.replica().with(known) else {
            return Ok(None);
        };
        Authority::require_requester(csr, node)?;
        let (cert, ca_cert) = self.certified(&secrets, role, revision, csr)?;
        Ok(Some(Issued {
            cert: Blob(cert),
            ca_cert: Blob(ca_cert),
        }))
    }
}

/// Returns the CA certificates to trust in addition to the cluster's current CA.
fn trust(cluster: &Cluster) -> Result<Trust, IdentityError> {
    let former = cluster.former_ca.iter();
    Trust::of(former.flat_map(|former| [&former.cert[..], &former.successor[..]]))
}

fn seconds(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}
