//! Control plane of one agent: the handle that the rest of the agent uses.
//!
//! [`ControlPlane`] is idle until `init` or `join`, and again after `leave`. In between, an
//! `ActiveMembership` runs: a manager takes part in Raft, a worker follows a manager. Both update one
//! [`WatchHub`], forward commands to the leader and report the revision that their kernel reflects.

mod address_discovery;
mod admit;
mod allocation_gate;
mod authorise;
mod backup;
mod calls;
mod certify;
mod circuits;
mod contact;
mod counters;
mod divergence;
mod dns_names;
mod duplicate;
mod enter;
mod error;
mod error_codes;
mod follow;
mod full_view;
mod inquiry;
mod invite;
mod join;
mod knocks;
mod leave;
mod lineage;
mod local;
mod membership;
mod peers;
mod port_check;
mod problems;
mod public_address;
mod reclaim;
mod recover;
mod relay;
mod reports;
mod role;
mod role_sync;
mod route;
mod running;
mod saved_view;
mod server;
mod session;
mod sessions;
mod site;
mod split;
mod stale_port;
mod state_copy;
mod status;
mod storage_failure;
mod stored;
mod types;
mod unlock;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::Notify;
use tokio::time::Instant;
use weft_base::lock::DirLock;
use weft_base::mutex;
use weft_model::command::{Command, CommandResult, JoinSecret, NodeChange, Proposal};
use weft_model::workload::{WorkloadCommand, Workloads};
use weft_model::{
    BackupFile, CaDigest, ClusterId, Endpoint, EndpointIndex, NodeId, Revision, Role, View, codec,
};

use crate::peering::Peering;
use crate::watch::{Subscription, WatchHub};
use crate::wire::{Failure, ProposalOrigin, Request, Response, Secret};
use calls::HandlerSlot;
use counters::RejectedRequests;
use running::ActiveMembership;
use unlock::Vault;
use weft_transport::identity::{JoinToken, UnlockKey};

pub use crate::consensus::{Compaction, StoreStatus};
pub use crate::store::StoreError;
pub use crate::wire::Quorum;
pub use backup::{BackupError, state_of_backup};
pub use calls::{NodeCallError, NodeHandler, StreamTask};
pub use enter::DEFAULT_POOL;
pub use error::{InitError, JoinError, LeaveError, OpenError, ProposeError, RenewError, TimedOut};
pub use full_view::{Everything, ViewExtent};
pub use knocks::INVITATION;
pub use leave::Removal;
pub use lineage::ViewCheck;
pub use reclaim::Unregistered;
pub use recover::{RecoverError, Recovered, RecoveryAddresses};
pub use state_copy::StateCopy;
pub use storage_failure::RejoinError;
pub use stored::DataDir;
pub use types::{
    ControlConfig, ControlStatus, DnsTarget, InitRequest, JoinRequest, Member, NodeFacts,
    PeerStatus, RequestCounters,
};
pub use unlock::UnlockError;
pub use weft_base::lock::LockError;

/// Largest encoded command. A node with a thousand routes takes about 10 KiB.
const MAX_PROPOSAL: usize = 128 << 10;
/// Like [`MAX_PROPOSAL`], for a command that may list thousands of published ports.
const MAX_SERVICE_PROPOSAL: usize = 512 << 10;
/// Like [`MAX_PROPOSAL`], for a manager's command about workloads, which may contain a config or a spec with such ports.
const MAX_WORKLOAD_PROPOSAL: usize = 3 << 20;
/// Timeout for reading and rotating tokens.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Control plane of one agent. Clones share it.
#[derive(Clone)]
pub struct ControlPlane {
    inner: Arc<Inner>,
}

struct Inner {
    config: ControlConfig,
    hub: WatchHub,
    /// The same hub, as the components of this node read it.
    enforced: WatchHub,
    counters: Arc<RejectedRequests>,
    handler: HandlerSlot,
    peering: Peering,
    running: RwLock<Option<Arc<ActiveMembership>>>,
    vault: Arc<Vault>,
    /// Membership of a locked manager.
    locked: RwLock<Option<Member>>,
    follower: full_view::WatchSlot,
    /// Notified when this node's role may have changed: the cluster removed it, or its Raft group has
    /// failed.
    astray: Arc<Notify>,
    /// Held during membership changes.
    change: tokio::sync::Mutex<()>,
    /// Lock on the data directory; released at shutdown.
    claim: Mutex<Option<Arc<DirLock>>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        let running = self
            .running
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(running) = running.take() {
            running.abandon();
        }
    }
}

impl Inner {
    fn running(&self) -> Option<Arc<ActiveMembership>> {
        self.running
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    fn set_running(&self, running: Option<Arc<ActiveMembership>>) {
        *self.running.write().unwrap_or_else(PoisonError::into_inner) = running;
    }

    fn claim(&self) -> Option<Arc<DirLock>> {
        mutex::lock(&self.claim).clone()
    }

    fn member(&self) -> Result<Arc<ActiveMembership>, ProposeError> {
        self.running().ok_or_else(|| match self.locked() {
            Some(_) => ProposeError::Locked,
            None => ProposeError::NotMember,
        })
    }

    fn locked(&self) -> Option<Member> {
        *self.locked.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_locked(&self, member: Option<Member>) {
        *self.locked.write().unwrap_or_else(PoisonError::into_inner) = member;
    }

    /// Returns the cluster that this node belongs to.
    fn cluster(&self) -> Option<ClusterId> {
        let running = self.running().map(|running| running.cluster);
        running.or_else(|| self.locked().map(|member| member.cluster))
    }
}

/// The futures are boxed, because a crate that awaits an `async fn` compiles its whole body again, here
/// all of consensus, store and transport.
impl ControlPlane {
    /// Locks the data directory and resumes the membership stored there, if any.
    ///
    /// # Errors
    /// A damaged or incomplete directory is refused with the file's name and the remedy; it is never
    /// replaced by an empty one.
    pub fn open(mut config: ControlConfig) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(async move {
            let limits = &mut config.limits;
            limits.idle_timeout = config.timing.scaled(limits.idle_timeout);
            limits.session_idle_timeout = config.timing.scaled(limits.session_idle_timeout);
            limits.handshake_timeout = config.timing.scaled(limits.handshake_timeout);
            let claim = Arc::new(DirLock::acquire(&config.data_dir)?);
            let vault = Arc::new(Vault::new(&config.data_dir));
            let hub = WatchHub::new(View::default(), config.watch);
            let inner = Inner {
                enforced: hub.enforced(),
                hub,
                config,
                counters: Arc::default(),
                handler: HandlerSlot::default(),
                peering: Peering::default(),
                running: RwLock::new(None),
                vault,
                locked: RwLock::default(),
                follower: full_view::WatchSlot::default(),
                astray: Arc::default(),
                change: tokio::sync::Mutex::new(()),
                claim: Mutex::new(Some(claim)),
            };
            let running = inner.resume().await?;
            if let Some(original) = local::original(&inner.config.data_dir) {
                tracing::error!("{}", duplicate::stays_out(original).advice);
            }
            inner.set_running(running);
            let inner = Arc::new(inner);
            weft_base::task::spawn_endless("role changes", role_sync::keep(Arc::downgrade(&inner)));
            Ok(Self { inner })
        })
    }

    /// Returns this node's membership; `None` before init or join.
    pub fn membership(&self) -> Option<Member> {
        let running = self.inner.running().map(|running| running.member());
        running.or_else(|| self.inner.locked())
    }

    /// Returns this node's membership, unless it is locked.
    ///
    /// # Errors
    /// [`ProposeError::NotMember`] and [`ProposeError::Locked`].
    pub fn member(&self) -> Result<Member, ProposeError> {
        Ok(self.inner.member()?.member())
    }

    /// Unlocks this manager, which has been locked since its agent started.
    ///
    /// # Errors
    /// See [`UnlockError`]; the manager stays locked.
    pub fn unlock<'a>(&'a self, key: &'a UnlockKey) -> BoxFuture<'a, Result<Member, UnlockError>> {
        Box::pin(async move { self.inner.unlock(key).await })
    }

    /// Returns the key that unlocks managers after a restart; `None` if locking is disabled. On
    /// managers only.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub fn unlock_key(&self) -> Result<Option<UnlockKey>, ProposeError> {
        self.inner.member()?.unlock_key()
    }

    /// Replaces the unlock key or, unless `locked`, disables locking. On managers only.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub fn change_unlock_key(
        &self,
        locked: bool,
    ) -> BoxFuture<'_, Result<CommandResult, ProposeError>> {
        Box::pin(async move { self.inner.member()?.change_unlock_key(locked).await })
    }

    /// Creates a cluster with this node as its first manager.
    ///
    /// # Errors
    /// See [`InitError`]; the node is unchanged.
    pub fn init(&self, request: InitRequest) -> BoxFuture<'_, Result<Member, InitError>> {
        Box::pin(async move { self.inner.init(request).await })
    }

    /// Joins a cluster.
    ///
    /// # Errors
    /// See [`JoinError`]; the node is unchanged and may try again.
    pub fn join(&self, request: JoinRequest) -> BoxFuture<'_, Result<Member, JoinError>> {
        Box::pin(async move { self.inner.join(request).await })
    }

    /// Leaves the cluster and removes its data from the data directory. Managers need `force`, which
    /// also lets a node leave if it cannot notify the cluster.
    ///
    /// # Errors
    /// See [`LeaveError`].
    pub fn leave(&self, force: bool) -> BoxFuture<'_, Result<Removal, LeaveError>> {
        Box::pin(async move { self.inner.leave(force).await })
    }

    /// Recovers a cluster that has lost its quorum: makes this manager the only one and keeps all other
    /// state. Its addresses stay the same unless `whereabouts` changes them.
    ///
    /// # Errors
    /// See [`RecoverError`]; refused while any node has a leader.
    pub fn take_over(
        &self,
        whereabouts: Option<RecoveryAddresses>,
    ) -> BoxFuture<'_, Result<Recovered, RecoverError>> {
        Box::pin(async move { self.inner.take_over(whereabouts).await })
    }

    /// Returns a backup of the cluster's state, as a file for [`restore`](Self::restore).
    ///
    /// # Errors
    /// See [`BackupError`]. On managers only.
    pub fn backup(&self) -> BoxFuture<'_, Result<BackupFile, BackupError>> {
        Box::pin(async move { self.inner.backup().await })
    }

    /// Restores a cluster from a backup, with this node as its only manager.
    ///
    /// # Errors
    /// See [`RecoverError`]; refused while a manager of that cluster responds.
    pub fn restore<'a>(
        &'a self,
        file: &'a [u8],
        whereabouts: RecoveryAddresses,
    ) -> BoxFuture<'a, Result<Recovered, RecoverError>> {
        Box::pin(async move { self.inner.restore(file, whereabouts).await })
    }

    /// Sends a command to the leader, from any node. Returns once the command is committed and applied
    /// on the leader. Retries until `timeout` with one request ID, so the command is applied at most
    /// once.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub fn propose(
        &self,
        command: Command,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<CommandResult, ProposeError>> {
        Box::pin(async move { self.inner.member()?.propose(command, timeout).await })
    }

    /// Changes a node's role. Returns `true` once the Raft membership reflects it: a new manager votes
    /// when it has caught up. Returns `false` if the role is recorded but this takes longer than
    /// `timeout`.
    ///
    /// # Errors
    /// See [`ProposeError`]; refused if the remaining managers would have no quorum.
    pub fn set_role(
        &self,
        node: NodeId,
        role: Role,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<bool, ProposeError>> {
        Box::pin(async move { self.inner.set_role(node, role, timeout).await })
    }

    /// Returns whether a manager responds at an address. If so, this node uses that address from now on
    /// instead of the one in the cluster's state, which cannot be updated without a quorum.
    ///
    /// # Errors
    /// [`ProposeError::NotMember`].
    pub fn meets(&self, node: NodeId, at: SocketAddr) -> BoxFuture<'_, Result<bool, ProposeError>> {
        Box::pin(async move { Ok(self.inner.member()?.meets(node, at).await) })
    }

    /// Looks for unreachable managers at these addresses. Returns this member and its address if one responds.
    pub fn reconnect<'a>(
        &'a self,
        places: &'a [SocketAddr],
    ) -> BoxFuture<'a, Option<(Member, SocketAddr)>> {
        Box::pin(async move {
            let running = self.inner.running()?;
            running
                .reconnect(places)
                .await
                .then(|| (running.member(), running.addr()))
        })
    }

    /// Rebuilds this manager's damaged copy of the cluster's state from the other managers. Returns
    /// once this manager votes again. Once the cluster has accepted the request, the rebuild continues
    /// even if the caller stops waiting.
    ///
    /// # Errors
    /// See [`RejoinError`]; refused if there is no damage, or no quorum without this manager.
    pub fn rejoin(&self, timeout: Duration) -> BoxFuture<'_, Result<(), RejoinError>> {
        Box::pin(async move { self.inner.rejoin(timeout).await })
    }

    /// Returns the cluster's rows without the effects of [kept settings](View::enforced_on).
    pub fn stored_view(&self) -> Arc<View> {
        self.inner.hub.view()
    }

    /// Reads the view that this node enforces. `look` must be short and must not call back.
    pub fn with_view<R>(&self, look: impl FnOnce(&View) -> R) -> R {
        self.inner.enforced.with_view(look)
    }

    /// Like [`Self::with_view`], with the index of the view's endpoints.
    pub fn with_index<R>(&self, look: impl FnOnce(&View, &EndpointIndex) -> R) -> R {
        self.inner.enforced.with_index(look)
    }

    /// Returns this manager's copy of the workloads; `None` on other nodes. While it is held, the next change copies
    /// its maps.
    pub fn workloads(&self) -> Option<Arc<Workloads>> {
        let group = self
            .inner
            .running()?
            .group()
            .filter(|_| !self.inner.hub.is_part())?;
        // A new manager has the view before its own replica.
        let seen = self.inner.hub.revision();
        group
            .replica()
            .with(|state| (state.view().revision >= seen).then(|| state.workloads().clone()))
    }

    /// Whether this node leads the cluster.
    pub fn is_leader(&self) -> bool {
        self.inner
            .running()
            .is_some_and(|running| running.is_leader())
    }

    /// Waits until the local view reflects a revision.
    ///
    /// # Errors
    /// [`TimedOut`] contains the revision reached.
    pub async fn wait_revision(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> Result<(), TimedOut> {
        let hub = &self.inner.hub;
        let waited = tokio::time::timeout(timeout, hub.wait_revision(revision)).await;
        waited.map_err(|_| TimedOut {
            wanted: revision,
            reached: hub.revision(),
        })
    }

    /// Waits until the local view has the leader's current revision, for some seconds at most. Returns
    /// whether it has.
    pub fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            match self.inner.running() {
                Some(running) => running.catch_up().await,
                None => false,
            }
        })
    }

    /// Returns whether the local view may be applied to the kernel. Read it before the view.
    pub fn check_view(&self) -> ViewCheck {
        let running = self.inner.running();
        running.map_or(ViewCheck::Continued, |running| running.check_view())
    }

    /// Waits until the nodes have returned to this leader after a recovery, for some seconds at most.
    pub fn await_nodes(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(running) = self.inner.running() {
                running.await_claims().await;
            }
        })
    }

    /// Whether this manager has not compared its log with the view of its former agent yet.
    pub fn is_view_pending(&self) -> bool {
        let running = self.inner.running();
        running.is_some_and(|running| !running.lineage.is_verified())
    }

    /// Whether this member has no view yet, or one that [awaits its upgrade](View::awaits_upgrade).
    pub fn lacks_usable_view(&self) -> bool {
        self.inner
            .running()
            .is_some_and(|running| !running.is_upgraded())
    }

    /// Returns the local endpoints that a restored cluster has not accepted again. First gives up those for which
    /// `runs` is false.
    pub fn unregistered(&self, runs: impl Fn(&Endpoint) -> bool) -> Vec<Unregistered> {
        let Some(running) = self.inner.running() else {
            return Vec::new();
        };
        running.claims.retain(runs);
        running.claims.unregistered()
    }

    /// Subscribes to the local view, starting with a snapshot. The subscription survives init, join and
    /// leave.
    pub fn subscribe(&self) -> Subscription {
        self.inner.enforced.subscribe(None)
    }

    /// Returns the join token of a role. On managers only.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub fn token(&self, role: Role) -> BoxFuture<'_, Result<String, ProposeError>> {
        Box::pin(async move { self.inner.member()?.token(role).await })
    }

    /// Replaces the join token of a role and returns the new one. On managers only.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub fn rotate_token(&self, role: Role) -> BoxFuture<'_, Result<String, ProposeError>> {
        Box::pin(async move { self.inner.member()?.rotate_token(role).await })
    }

    /// Replaces the cluster's CA, and with it the join tokens. On managers only. Nodes renew their
    /// certificates automatically; [`View::awaited`] lists those that have not done so yet.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub fn rotate_ca(&self) -> BoxFuture<'_, Result<CommandResult, ProposeError>> {
        Box::pin(async move { self.inner.member()?.rotate_ca().await })
    }

    /// Waits until the store of the present membership may have failed or recovered. Only one task may call it.
    pub async fn store_changed(&self) {
        let changed = self.inner.running().map(|it| it.part_changed.clone());
        changed.unwrap_or_default().notified().await;
    }

    /// Records the revision that this node's kernel reflects, and reports it to the leader.
    pub fn report_applied(&self, revision: Revision) {
        if let Some(running) = self.inner.running() {
            running.reports.set_own(revision);
        }
    }

    /// Returns the revision that each ready node's kernel reflects, as reported to the leader.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub fn applied(
        &self,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<BTreeMap<NodeId, Revision>, ProposeError>> {
        Box::pin(async move {
            let running = self.inner.member()?;
            match running
                .ask_leader(&Request::Applied, Instant::now() + timeout)
                .await?
            {
                Response::Applied(applied) => Ok(applied),
                other => Err(running.unexpected(other)),
            }
        })
    }

    /// Returns the peering sessions with other nodes, which last as long as the membership.
    pub fn peering(&self) -> Peering {
        self.inner.peering.clone()
    }

    /// Returns the address of the last connection with a node, in either direction.
    pub fn last_address(&self, node: NodeId) -> Option<SocketAddr> {
        self.inner.member().ok()?.transport.locator().last(node)
    }

    /// Returns the status of the control plane, as seen by this node.
    pub fn status(&self) -> ControlStatus {
        match self.inner.running() {
            Some(running) => running.status(),
            None => ControlStatus {
                member: self.inner.locked(),
                locked: self.inner.locked().is_some(),
                removed_from: local::removal(&self.inner.config.data_dir),
                problems: Vec::from_iter(
                    local::original(&self.inner.config.data_dir).map(duplicate::stays_out),
                ),
                ..ControlStatus::default()
            },
        }
    }

    /// Returns [`ControlStatus::leader`], at a cost that does not grow with the cluster.
    pub fn leader(&self) -> Option<NodeId> {
        self.inner.running()?.effective_leader()
    }

    /// Stops all tasks, then flushes and closes the store. The data directory is free afterwards.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let _changing = self.inner.change.lock().await;
            // The source may hold a reference to this control plane.
            self.inner.handler.set(None);
            if let Some(running) = self.inner.running() {
                // Transfer leadership first, so that pending writes do not wait for an election.
                running.hand_over().await;
                self.inner.set_running(None);
                running.stop().await;
            }
            mutex::lock(&self.inner.claim).take();
        })
    }
}

impl ActiveMembership {
    async fn propose(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<CommandResult, ProposeError> {
        if let Some(advice) = self.hub.with_view(View::upgrade_delay)
            && !hastens_upgrade(&command)
        {
            return Err(ProposeError::Refused(advice.into()));
        }
        self.await_returning_managers(&command).await;
        let origin = self.is_upgraded().then(|| self.origin());
        self.propose_from(origin, command, timeout).await
    }

    /// Proposes a command. Without `origin`, a leader of any history accepts it.
    async fn propose_from(
        &self,
        origin: Option<ProposalOrigin>,
        command: Command,
        timeout: Duration,
    ) -> Result<CommandResult, ProposeError> {
        let Member { node, role, .. } = self.member();
        self.hub
            .with_view(|view| authorise::command(node, role, &command, view))
            .map_err(|reason| ProposeError::Forbidden { node, reason })?;
        let failed = |reason: String| ProposeError::Failed(reason);
        let request = random().map_err(|error| failed(error.to_string()))?;
        let proposal = Proposal {
            by: None,
            request,
            time_ms: now_ms(),
            command,
        };
        let len = codec::encode(&proposal)
            .map_err(|error| failed(error.to_string()))?
            .len();
        let limit = size_limit(&proposal.command);
        if len > limit {
            return Err(ProposeError::TooLarge { len, limit });
        }
        let request = match origin {
            Some(origin) => Request::ProposeIn(origin, Arc::new(proposal)),
            None => Request::Propose(Arc::new(proposal)),
        };
        match self.ask_leader(&request, Instant::now() + timeout).await? {
            Response::Outcome(outcome) => outcome.map_err(ProposeError::Refused),
            other => Err(self.unexpected(other)),
        }
    }

    async fn token(&self, role: Role) -> Result<String, ProposeError> {
        let Member {
            node, role: own, ..
        } = self.member();
        if own == Role::Worker {
            let reason =
                "only managers hold the join tokens; run the command on a manager".to_owned();
            return Err(ProposeError::Forbidden { node, reason });
        }
        match self
            .ask_leader(
                &Request::Token(role),
                Instant::now() + self.timing.scaled(TOKEN_TIMEOUT),
            )
            .await?
        {
            Response::Token(secret) => self.written_token(secret),
            other => Err(self.unexpected(other)),
        }
    }

    async fn rotate_token(&self, role: Role) -> Result<String, ProposeError> {
        let secret = random().map_err(|error| ProposeError::Failed(error.to_string()))?;
        let command = Command::RotateToken {
            role,
            secret: JoinSecret(secret),
        };
        self.propose(command, self.timing.scaled(TOKEN_TIMEOUT))
            .await?;
        self.written_token(Secret(secret))
    }

    fn written_token(&self, Secret(secret): Secret) -> Result<String, ProposeError> {
        let digest = self.hub.with_view(|view| {
            view.cluster
                .as_ref()
                .map(|cluster| CaDigest::of(&cluster.ca_cert))
        });
        let digest = digest.ok_or(ProposeError::NotMember)?;
        Ok(JoinToken { digest, secret }.to_string())
    }

    fn unexpected(&self, response: Response) -> ProposeError {
        match response {
            Response::Failed(Failure::Unauthorised(reason)) => ProposeError::Forbidden {
                node: self.node,
                reason,
            },
            Response::Failed(Failure::Removed) => ProposeError::Forbidden {
                node: self.node,
                reason: "this node was removed from the cluster".to_owned(),
            },
            Response::Failed(Failure::Refused(refusal)) => refusal.into(),
            Response::Failed(Failure::Undecodable(reason) | Failure::Other(reason)) => {
                ProposeError::Failed(reason)
            }
            Response::Failed(Failure::NotLeader(_, quorum)) => ProposeError::NoLeader(quorum),
            Response::Failed(Failure::LeftBehind) => ProposeError::LeftBehind,
            _ => ProposeError::Failed("unexpected response".to_owned()),
        }
    }
}

/// Whether a command only reports a node's version, or removes a node.
fn hastens_upgrade(command: &Command) -> bool {
    match command {
        Command::UpdateNode { change, .. } => {
            let report = NodeChange {
                version: change.version.clone(),
                protocol: change.protocol,
                ..NodeChange::default()
            };
            **change == report
        }
        Command::RemoveNode { .. } | Command::DismissNode { .. } => true,
        _ => false,
    }
}

/// Returns the largest accepted encoding of a command.
fn size_limit(command: &Command) -> usize {
    match command {
        Command::Workload(it)
            if !matches!(
                **it,
                WorkloadCommand::Report(..)
                    | WorkloadCommand::SetEngine(..)
                    | WorkloadCommand::ReportTransfer { .. }
            ) =>
        {
            MAX_WORKLOAD_PROPOSAL
        }
        Command::CreateService(_) | Command::UpdateService { .. } => MAX_SERVICE_PROPOSAL,
        Command::KeepSettings(_) | Command::DiscardSettings(_) => MAX_WORKLOAD_PROPOSAL,
        Command::CreateEndpoint(spec) if spec.new_service.is_some() => MAX_SERVICE_PROPOSAL,
        _ => MAX_PROPOSAL,
    }
}

/// Returns bytes from the system's random source.
fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    let failed = |_| io::Error::other("the system's random source failed");
    SystemRandom::new().fill(&mut bytes).map_err(failed)?;
    Ok(bytes)
}

/// Returns the time in milliseconds since the Unix epoch; 0 if the host's clock is before it.
fn now_ms() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
