use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use weft_base::task::{endless, essential};
use weft_model::timing::Timing;
use weft_model::{ClusterId, NodeId, Revision, Role, View, codec};
use weft_transport::{CallError, Transport};

use super::allocation_gate::AllocationGate;
use super::calls::HandlerSlot;
use super::contact::LeaderContact;
use super::counters::RejectedRequests;
use super::duplicate::NodeCopies;
use super::lineage::Lineage;
use super::local::{self, Local};
use super::peers::Peers;
use super::port_check::PORT_CHECKS_AT_ONCE;
use super::problems::Sightings;
use super::reclaim::Claims;
use super::reports::Reports;
use super::saved_view::SavedView;
use super::session::VIEWS_AT_ONCE;
use super::sessions::Sessions;
use super::storage_failure::{RaftParticipation, StorageFailure};
use super::unlock::Vault;
use super::{ControlConfig, Member, server};
use crate::consensus::RaftGroup;
use crate::peering::{self, PeerSessionTask, Peering, PeeringAcceptor};
use crate::watch::WatchHub;
use crate::wire::{Failure, Leader, Request, Response};

/// Concurrent requests from one node to the leader: half of a connection's limit.
const FORWARDS: usize = 128;
/// Cluster size above which nodes and managers send heartbeats less often.
const LARGE_CLUSTER: usize = 500;
/// Time allowed for a manager to accept one node, when many switch managers at once.
pub(super) const TURN: Duration = Duration::from_millis(2);

/// Active cluster membership: everything that runs between joining and leaving a cluster.
pub(crate) struct ActiveMembership {
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) hub: WatchHub,
    pub(super) transport: Transport,
    /// This node's role in the Raft group. Can change while the other tasks continue.
    part: RwLock<RaftParticipation>,
    pub(super) timing: Timing,
    pub(super) peers: Peers,
    pub(super) reports: Reports,
    pub(super) sessions: Sessions,
    pub(super) contact: LeaderContact,
    pub(super) lineage: Lineage,
    pub(super) claims: Claims,
    pub(super) gate: AllocationGate,
    pub(super) sightings: Sightings,
    /// Last revision of the former history, if this manager has recovered the cluster.
    pub(super) recovered_at: Option<Revision>,
    pub(super) view_file: Option<PathBuf>,
    /// Reason why the certificate in use is not on disk.
    pub(super) unsaved_certificate: Mutex<Option<String>>,
    /// Limits the number of views sent concurrently to followers.
    pub(super) views: Semaphore,
    /// Limits the tests of the port of ESP that joining hosts request.
    pub(super) port_checks: Semaphore,
    /// The hosts that this manager invites, each with the end of its invitation.
    pub(super) invited: Mutex<BTreeMap<SocketAddr, Instant>>,
    pub(super) counters: Arc<RejectedRequests>,
    data_dir: PathBuf,
    local: Mutex<Local>,
    /// Current leader, for a node that does not take part in elections.
    leader_hint: watch::Sender<Option<Leader>>,
    /// Limits requests in flight to the leader, so that they do not delay heartbeats and reports on the
    /// same connection.
    pub(super) forwards: Semaphore,
    /// Receiver of calls and streams from other agents.
    pub(super) handler: HandlerSlot,
    /// Why the renewal of the certificate keeps failing, if it does.
    pub(super) renewal_error: Mutex<Option<String>>,
    /// Notified when the node begins or ends to take part in Raft.
    pub(super) part_changed: Arc<Notify>,
    /// Accepts peering connections from other nodes.
    pub(super) door: PeeringAcceptor,
    /// Error for the first message from a version that is too new for this agent.
    pub(super) outdated: OnceLock<String>,
    /// `admitted`: the view has contained this node. `removed`: a manager reported that this node was
    /// removed.
    admitted: AtomicBool,
    removed: AtomicBool,
    /// Notified when a manager reports this node's removal, and when this manager's Raft group fails.
    pub(super) astray: Arc<Notify>,
    pub(super) copies: NodeCopies,
    pub(super) vault: Arc<Vault>,
    tasks: Mutex<JoinSet<()>>,
    /// Tasks of the current role, manager or worker.
    duties: Mutex<JoinSet<()>>,
}

/// Components needed to start a membership.
pub(super) struct MembershipParts {
    pub(super) member: Member,
    pub(super) local: Local,
    pub(super) transport: Transport,
    pub(super) part: RaftParticipation,
    pub(super) handler: HandlerSlot,
    pub(super) peering: Peering,
    pub(super) astray: Arc<Notify>,
    pub(super) vault: Arc<Vault>,
}

impl ActiveMembership {
    /// Starts the membership: accepts connections and spawns the tasks.
    pub(super) fn start(
        parts: MembershipParts,
        config: &ControlConfig,
        hub: WatchHub,
        counters: Arc<RejectedRequests>,
    ) -> Arc<Self> {
        let (door, incoming) = peering::doorway();
        hub.set_node(parts.member.node);
        let running = Arc::new(Self {
            node: parts.member.node,
            cluster: parts.member.cluster,
            hub,
            transport: parts.transport,
            part: RwLock::new(parts.part),
            timing: config.timing,
            peers: Peers::default(),
            reports: Reports::new(),
            sessions: Sessions::default(),
            contact: LeaderContact::default(),
            lineage: Lineage::default(),
            claims: Claims::default(),
            gate: AllocationGate::default(),
            sightings: Sightings::default(),
            recovered_at: local::recovery(&config.data_dir),
            view_file: config.view_file.clone(),
            unsaved_certificate: Mutex::default(),
            views: Semaphore::new(VIEWS_AT_ONCE),
            port_checks: Semaphore::new(PORT_CHECKS_AT_ONCE),
            invited: Mutex::default(),
            counters,
            data_dir: config.data_dir.clone(),
            local: Mutex::new(parts.local),
            leader_hint: watch::Sender::new(None),
            forwards: Semaphore::new(FORWARDS),
            handler: parts.handler,
            renewal_error: Mutex::default(),
            part_changed: Arc::default(),
            door,
            outdated: OnceLock::new(),
            admitted: AtomicBool::new(false),
            removed: AtomicBool::new(false),
            astray: parts.astray,
            copies: NodeCopies::default(),
            vault: parts.vault,
            tasks: Mutex::new(JoinSet::new()),
            duties: Mutex::new(JoinSet::new()),
        });
        let file = config.view_file.as_deref();
        if let Some(saved) = file.and_then(|file| SavedView::load(file, parts.member)) {
            running.adopt(saved);
        }
        running.offer_candidates();
        running.offer_relays();
        running.start_tasks();
        let session_task = PeerSessionTask::new(
            running.node,
            running.transport.clone(),
            running.hub.clone(),
            &parts.peering,
        );
        running.spawn("peer sessions", |_| session_task.run(incoming));
        running
    }

    fn start_tasks(self: &Arc<Self>) {
        self.transport
            .serve(Arc::new(server::ControlServer::new(self)));
        self.spawn(
            "manager probes",
            |it| async move { it.keep_probing().await },
        );
        self.spawn("inquiries", |it| async move { it.keep_inquiring().await });
        self.spawn("site", |member| async move { member.keep_site().await });
        self.spawn("public address", |it| async move {
            it.keep_public_address().await
        });
        self.spawn(
            "manager search",
            |it| async move { it.keep_searching().await },
        );
        self.spawn("DNS name", |member| async move {
            member.keep_advertised_name().await
        });
        self.spawn(
            "port check",
            |it| async move { it.keep_checking_port().await },
        );
        self.spawn("certificate renewal", |it| async move {
            it.keep_certified().await
        });
        if self.view_file.is_some() {
            self.spawn("saved view", |it| async move { it.keep_saving().await });
        }
        self.spawn("registration", |it| async move { it.keep_claiming().await });
        self.take_up_duties();
    }

    /// Returns this node's current membership.
    pub(super) fn member(&self) -> Member {
        Member {
            node: self.node,
            role: self.role(),
            cluster: self.cluster,
        }
    }

    /// Returns manager if this node takes part in the Raft group, otherwise worker.
    pub(super) fn role(&self) -> Role {
        match self.part() {
            RaftParticipation::None => Role::Worker,
            RaftParticipation::Member(_) | RaftParticipation::Out(_) => Role::Manager,
        }
    }

    pub(super) fn part(&self) -> RaftParticipation {
        let part = self.part.read();
        part.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns a manager's Raft group, unless its storage has failed.
    pub(super) fn group(&self) -> Option<Arc<RaftGroup>> {
        match self.part() {
            RaftParticipation::Member(group) => Some(group),
            RaftParticipation::None | RaftParticipation::Out(_) => None,
        }
    }

    /// Returns this manager's storage failure, if any.
    pub(super) fn outage(&self) -> Option<Arc<StorageFailure>> {
        match self.part() {
            RaftParticipation::Out(outage) => Some(outage),
            RaftParticipation::None | RaftParticipation::Member(_) => None,
        }
    }

    /// Changes this node's role in the Raft group; returns the previous one.
    pub(super) fn set_part(self: &Arc<Self>, part: RaftParticipation) -> RaftParticipation {
        let before = {
            let mut slot = self.part.write().unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *slot, part)
        };
        self.part_changed.notify_one();
        self.take_up_duties();
        before
    }

    /// Replaces the running tasks by those of the node's current role.
    fn take_up_duties(self: &Arc<Self>) {
        let mut duties = JoinSet::new();
        let it = || Arc::clone(self);
        if let Some(group) = self.group() {
            let (relaying, judging, keeping, closing) = (it(), it(), it(), it());
            let (remembering, astray) = (it(), Arc::clone(&self.astray));
            duties.spawn(endless("manager list", async move {
                remembering.keep_remembering().await
            }));
            let (timers, looking) = (Arc::clone(&group), it());
            duties.spawn(endless(
                "Raft timers",
                async move { timers.keep_time().await },
            ));
            let compacting = Arc::clone(&group);
            duties.spawn(endless("log compaction", async move {
                compacting.limit_log().await
            }));
            duties.spawn(endless("split detection", async move {
                looking.keep_looking_for_splits().await
            }));
            let noticing = async move {
                tokio::select! {
                    () = group.failed() => {}
                    () = group.replica().diverged() => {}
                }
                astray.notify_one();
            };
            duties.spawn(essential("Raft monitor", noticing));
            duties.spawn(endless("report relay", async move {
                relaying.keep_relaying().await
            }));
            duties.spawn(endless("node liveness", async move {
                judging.keep_judging().await
            }));
            duties.spawn(essential("Raft membership", async move {
                keeping.keep_membership().await
            }));
            duties.spawn(endless("removed nodes", async move {
                closing.keep_disconnecting().await
            }));
        }
        let locking = it();
        duties.spawn(essential(
            "autolock",
            async move { locking.keep_locked().await },
        ));
        let following = it();
        duties.spawn(essential("watch", async move {
            following.verify_saved_view().await;
            following.follow_until_caught_up().await
        }));
        *lock(&self.duties) = duties;
    }

    fn spawn<F>(self: &Arc<Self>, name: &'static str, task: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task = task(Arc::clone(self));
        lock(&self.tasks).spawn(endless(name, task));
    }

    /// Spawns a task that ends with the membership at the latest.
    pub(super) fn spawn_for_now<F>(
        self: &Arc<Self>,
        name: &'static str,
        task: impl FnOnce(Arc<Self>) -> F,
    ) -> AbortHandle
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task = task(Arc::clone(self));
        let mut tasks = lock(&self.tasks);
        // Free the entries of finished tasks.
        while tasks.try_join_next().is_some() {}
        tasks.spawn(essential(name, task))
    }

    /// Stops all tasks; the port and the store are free afterwards.
    pub(super) async fn stop(&self) {
        self.end_tasks().await;
        if let Err(error) = self.save_view().await {
            tracing::warn!(%error, "cannot save the view");
        }
        if let Some(group) = self.group() {
            group.stop().await;
        }
        self.transport.close().await;
    }

    /// Stops all tasks without waiting, for an owner that is dropped without [`Self::stop`].
    pub(super) fn abandon(self: Arc<Self>) {
        lock(&self.tasks).abort_all();
        lock(&self.duties).abort_all();
        // Requests in progress hold references to the membership, so dropping it does not stop it.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { self.stop().await });
        }
    }

    /// Stops a worker's tasks, as if the process were suspended.
    #[cfg(test)]
    pub(super) async fn cut(&self) {
        self.end_tasks().await;
    }

    /// Restarts the role's tasks after [`Self::cut`].
    #[cfg(test)]
    pub(super) fn follow_again(self: &Arc<Self>) {
        self.take_up_duties();
    }

    async fn end_tasks(&self) {
        for tasks in [&self.tasks, &self.duties] {
            let mut tasks = std::mem::take(&mut *lock(tasks));
            tasks.shutdown().await;
        }
    }

    /// Returns all managers from the view or, before there is one, from the last saved list.
    pub(super) fn managers(&self) -> Vec<(NodeId, SocketAddr)> {
        let managers = self.hub.managers();
        if managers.is_empty() {
            self.lock_local().managers.clone()
        } else {
            managers.to_vec()
        }
    }

    /// Scales the interval of periodic messages with the cluster size, up to twice `period`, because
    /// managers receive them from all nodes.
    pub(super) fn paced(&self, period: Duration) -> Duration {
        let nodes = self.hub.with_view(|view| view.nodes.len());
        paced(period, nodes)
    }

    /// Returns how long this node waits before it switches from a failed manager to another. In large
    /// clusters, nodes are spread over time, so that managers can still serve their existing followers.
    pub(super) fn own_turn(&self) -> Duration {
        let nodes = self.hub.with_view(|view| view.nodes.len());
        own_turn(self.node, nodes)
    }

    /// Returns the time in which all followers of a failed manager have switched to another.
    pub(super) fn all_turns(&self) -> Duration {
        all_turns(self.hub.with_view(|view| view.nodes.len()))
    }

    /// Returns a node's name.
    pub(super) fn name_of(&self, node: NodeId) -> Option<String> {
        let row = |view: &View| view.nodes.get(&node).map(|row| row.name.clone());
        let name = self.hub.with_view(row);
        name.or_else(|| self.lock_local().names.get(&node).cloned())
    }

    /// Saves the managers' addresses and names and this node's address for the next start, if they
    /// changed.
    pub(super) fn remember_managers(&self) {
        let managers = self.managers();
        let names = managers.iter();
        let names = names.filter_map(|(node, _)| Some((*node, self.name_of(*node)?)));
        let names: BTreeMap<_, _> = names.collect();
        let advertise = self.addr();
        let others: BTreeMap<_, _> = managers
            .iter()
            .map(|(node, _)| (*node, self.lasting_addresses(*node)))
            .collect();
        let relays = self.lasting_relays();
        let dns_names = self.dns_names_of_managers();
        let mut local = self.lock_local();
        let mut known = Local {
            dns_names,
            relays,
            advertise,
            managers,
            names,
            ..local.clone()
        };
        known.note_addresses(|node| others.get(&node).cloned().unwrap_or_default());
        if *local == known {
            return;
        }
        *local = known;
        if let Err(error) = local::save(&self.data_dir, &local) {
            tracing::warn!(%error, "cannot save the managers' addresses");
        }
    }

    pub(super) fn lock_local(&self) -> MutexGuard<'_, Local> {
        lock(&self.local)
    }

    /// Sends a request to a manager and returns the response.
    pub(super) async fn ask(
        &self,
        addr: SocketAddr,
        node: NodeId,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, CallError> {
        // This manager may have won an election since the caller's check. It would take the call for a copy's.
        if node == self.node {
            let reason = "it is this node".to_owned();
            return Err(CallError::Unreachable { to: addr, reason });
        }
        let malformed = |error: codec::CodecError| CallError::Malformed {
            to: addr,
            reason: error.to_string(),
        };
        let body = match request {
            // A manager that cannot read the cluster's log must not count as reachable.
            Request::Probe if self.group().is_some() => {
                let protocol = self
                    .hub
                    .with_view(|view| Some(view.cluster.as_ref()?.protocol));
                codec::encode_from(request, protocol.unwrap_or(codec::OLDEST_VERSION))
            }
            _ => codec::encode(request),
        };
        let body = body.map_err(malformed)?;
        let answer = self.transport.call(addr, Some(node), body, timeout).await?;
        let answer = codec::decode(&answer).map_err(malformed)?;
        if matches!(answer, Response::Failed(Failure::Removed)) {
            self.told_removed(node);
        }
        Ok(answer)
    }

    /// Handles a report that this node was removed from the cluster. Only reports from managers count.
    pub(super) fn told_removed(&self, by: NodeId) {
        if self.managers().iter().any(|(manager, _)| *manager == by) {
            self.removed.store(true, Ordering::Relaxed);
            self.astray.notify_one();
        }
    }

    /// Returns whether this node was removed from the cluster. `listed` is whether the local view
    /// contains this node; `false` only counts once it has been `true`.
    pub(super) fn was_dismissed(&self, listed: Option<bool>) -> bool {
        match listed {
            Some(true) => self.admitted.store(true, Ordering::Relaxed),
            Some(false) if self.admitted.load(Ordering::Relaxed) => return true,
            Some(false) | None => {}
        }
        self.removed.load(Ordering::Relaxed)
    }

    /// Discards a report of this node's removal if it comes from the other side of a split. Returns whether it does.
    pub(super) async fn doubts_removal(&self) -> bool {
        let is_listed = self
            .hub
            .with_view(|view| view.nodes.contains_key(&self.node));
        let doubts = is_listed && (self.is_leader() || self.is_own_history_led().await);
        if doubts {
            self.removed.store(false, Ordering::Relaxed);
        }
        doubts
    }

    /// Returns the leader, if this node knows it.
    pub(super) fn leader(&self) -> Option<Leader> {
        let Some(group) = self.group() else {
            // A failed request clears the hint, and the session names each leader only once.
            return self.leader_hint().or_else(|| self.contact.leader());
        };
        let (id, peer) = group.leader()?;
        if id == group.id() && !group.is_leader() {
            return None;
        }
        let row = group.replica().with(|state| {
            state.raft_node(id).map(|node| Leader {
                node: node.id,
                addr: node.addr,
            })
        });
        row.or_else(|| {
            peer.map(|peer| Leader {
                node: peer.node,
                addr: peer.addr,
            })
        })
    }

    /// Returns the leader reported by other nodes.
    pub(super) fn leader_hint(&self) -> Option<Leader> {
        *self.leader_hint.borrow()
    }

    pub(super) fn set_leader_hint(&self, leader: Option<Leader>) {
        self.leader_hint
            .send_if_modified(|hint| std::mem::replace(hint, leader) != leader);
    }

    /// Resolves when the reported leader is a node other than `node`.
    pub(super) async fn leader_hint_other_than(&self, node: NodeId) {
        let mut hint = self.leader_hint.subscribe();
        let other = |hint: &Option<Leader>| hint.is_some_and(|leader| leader.node != node);
        if hint.wait_for(other).await.is_err() {
            std::future::pending().await
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.group().is_some_and(|group| group.is_leader())
    }

    /// Returns whether the cluster was recovered without this manager.
    pub(super) fn is_left_behind(&self) -> bool {
        let group = self.group();
        group.is_some_and(|group| group.replica().is_left_behind())
    }

    /// Returns this node's data directory.
    pub(super) fn data_dir(&self) -> &std::path::Path {
        &self.data_dir
    }

    /// Returns this node's control address.
    pub(super) fn addr(&self) -> SocketAddr {
        let row = self
            .hub
            .with_view(|view| view.nodes.get(&self.node).map(|n| n.addr));
        row.unwrap_or_else(|| self.lock_local().advertise)
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn paced(period: Duration, nodes: usize) -> Duration {
    period.mul_f64(nodes.clamp(LARGE_CLUSTER, 2 * LARGE_CLUSTER) as f64 / LARGE_CLUSTER as f64)
}

fn own_turn(node: NodeId, nodes: usize) -> Duration {
    let share = f64::from(node.0.bytes()[2]) / 256.0;
    all_turns(nodes).mul_f64(share)
}

/// Whether a node is down and its reports get priority. Not in large clusters: if an overload has marked many
/// nodes down, their additional messages prolong it.
pub(super) fn hastens_return(view: &View, node: NodeId) -> bool {
    view.is_down(node) && view.nodes.len() <= LARGE_CLUSTER
}

fn all_turns(nodes: usize) -> Duration {
    TURN * nodes.saturating_sub(LARGE_CLUSTER) as u32
}

#[cfg(test)]
mod tests {
    use weft_model::NodeStatus;
    use weft_model::command::Command;
    use weft_model::state::State;
    use weft_model::state::testing::{init_cluster, proposal};

    use super::*;

    #[test]
    fn large_clusters_hasten_no_return() {
        let mut state = State::new();
        let init = proposal(1, Command::Init(Box::new(init_cluster())));
        state.apply(1, &init).0.unwrap();
        let mut view = state.view().clone();
        let (id, mut row) = view.nodes.pop_first().unwrap();
        Arc::make_mut(&mut row).status = NodeStatus::Down;
        view.nodes.insert(id, row.clone());
        assert!(hastens_return(&view, id));
        for number in 0..LARGE_CLUSTER as u16 {
            let mut other = [7; 10];
            other[..2].copy_from_slice(&number.to_be_bytes());
            view.nodes.insert(NodeId::new(other), row.clone());
        }
        assert!(!hastens_return(&view, id));
    }

    #[test]
    fn only_large_clusters_add_delay() {
        let second = Duration::from_secs(1);
        let pace = [3, 500, 750, 1000, 5000].map(|nodes| paced(second, nodes).as_millis());
        assert_eq!(pace, [1000, 1000, 1500, 2000, 2000]);
        let turns = |nodes| [0, 128, 255].map(|byte| own_turn(NodeId::new([byte; 10]), nodes));
        assert_eq!(turns(500), [Duration::ZERO; 3]);
        let [first, middle, last] = turns(1500);
        assert_eq!((first, middle), (Duration::ZERO, second));
        assert!(last > middle && last < second * 2);
    }
}
