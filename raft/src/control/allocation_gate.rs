//! Withholds new addresses after a cluster's managers have started, until the nodes are back.
//!
//! The managers cannot know whether their disks were reverted. A node that knows later changes registers its
//! endpoints again before it reports, so their addresses are safe once all nodes have reported.

mod lost_networks;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;
use weft_model::command::{Command, NetworkChange, Proposal};
use weft_model::workload::WorkloadCommand;
use weft_model::{NodeId, NodeStatus};

use self::lost_networks::LostNetworks;
use super::reclaim::encryption;
use super::running::{ActiveMembership, lock};
use crate::wire::{ProgressReport, Response};

/// Interval at which a waiting command checks the gate.
const POLL: Duration = Duration::from_millis(10);
/// Longest wait after a recovery in detection times. Nodes need longer then: they have paused their attempts, and
/// first try the lost managers.
const RECOVERY_WAIT: u32 = 5;

/// Open for good once this manager has followed a leader, or has waited for the nodes as the first one.
#[derive(Debug, Default)]
pub(super) struct AllocationGate {
    is_open: AtomicBool,
    /// Whether an operator has begun this manager's membership with a recovery.
    is_restored: AtomicBool,
    waiting: Mutex<GateWait>,
}

#[derive(Debug, Default)]
struct GateWait {
    /// Start of this manager's leadership.
    since: Option<Instant>,
    awaited: BTreeSet<NodeId>,
    is_recovery: bool,
    lost_networks: LostNetworks,
    /// Nodes that have registered again, and the time of the latest.
    registered: BTreeSet<NodeId>,
    last_registered: Option<Instant>,
}

impl AllocationGate {
    pub(super) fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_restored(&self) -> bool {
        self.is_restored.load(Ordering::Relaxed)
    }

    /// Prepares for the return of the nodes after a recovery. `alive` are awaited even if their rows are down.
    pub(super) fn after_recovery(&self, alive: impl Iterator<Item = NodeId>) {
        self.is_restored.store(true, Ordering::Relaxed);
        let mut waiting = lock(&self.waiting);
        waiting.is_recovery = true;
        waiting.awaited.extend(alive);
    }
}

/// Whether a command takes a name, an address, a subnet or a port, or starts tasks that do.
fn allocates(command: &Command) -> bool {
    matches!(
        command,
        Command::CreateEndpoint(_) | Command::CreateNetwork(_) | Command::CreateService(_)
    ) || matches!(command, Command::Workload(it) if matches!(**it, WorkloadCommand::Put { .. } | WorkloadCommand::Plan { .. }))
}

fn only_encrypts(command: &Command) -> bool {
    matches!(command, Command::UpdateNetwork { change, .. } if **change == encryption())
}

fn only_adds_subnets(command: &Command) -> bool {
    let Command::UpdateNetwork { change, .. } = command else {
        return false;
    };
    let subnets = NetworkChange {
        subnets_add: change.subnets_add.clone(),
        ..NetworkChange::default()
    };
    **change == subnets
}

impl ActiveMembership {
    /// Returns whether the leader may assign addresses.
    pub(super) fn may_allocate(&self) -> bool {
        if self.gate.is_open.load(Ordering::Relaxed) {
            return true;
        }
        // Nodes register nothing until old data is upgraded, so their time begins afterwards.
        if !self.is_upgraded() {
            return false;
        }
        let mut waiting = lock(&self.gate.waiting);
        if waiting.since.is_none() {
            self.hub.with_view(|view| {
                let ready = view
                    .nodes
                    .values()
                    .filter(|node| node.status == NodeStatus::Ready);
                waiting.awaited.extend(ready.map(|node| node.id));
            });
        }
        let since = *waiting.since.get_or_insert_with(Instant::now);
        let longest = if waiting.is_recovery {
            self.timing.detection * RECOVERY_WAIT
        } else {
            self.timing.settling()
        };
        let is_back = |node: &NodeId| {
            *node == self.node && self.lineage.is_verified() || self.reports.has_report_of(*node)
        };
        // Each node gets another attempt after the last one has released its former names.
        let retried = |at: Instant| at.elapsed() > self.timing.election_min;
        let is_open = since.elapsed() > longest
            || waiting.awaited.iter().all(is_back) && waiting.last_registered.is_none_or(retried);
        self.gate.is_open.fetch_or(is_open, Ordering::Relaxed);
        is_open
    }

    /// Whether this leader still awaits the claims of a node. After an operator's recovery, it does until that node has
    /// reported, because a node that needs the manager's new address returns long after the others.
    pub(super) fn is_returning(&self, node: NodeId) -> bool {
        let is_unheard = self.gate.is_restored() && !self.reports.has_report_of(node);
        self.is_leader() && (is_unheard || !self.may_allocate())
    }

    /// Lets a worker's claim encrypt or extend a shared network again while the nodes return. Otherwise a restore would
    /// send the traffic of running containers in clear, or leave them without their subnet.
    pub(super) fn permit_network_claim(&self, claim: &mut Arc<Proposal>) {
        if !self.is_returning(claim.by.unwrap_or(self.node)) {
            return;
        }
        let command = &claim.command;
        let mut waiting = lock(&self.gate.waiting);
        let returns = self.hub.enforced().with_view(|view| {
            waiting
                .lost_networks
                .admit(view, command, self.gate.is_restored())
        });
        if returns || only_encrypts(command) || only_adds_subnets(command) {
            Arc::make_mut(claim).by = None;
        }
    }

    /// Waits until the leader may propose a command.
    pub(super) async fn await_allocation(&self, command: &Command) {
        while allocates(command) && self.is_leader() && !self.may_allocate() {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Handles [`Request::Registered`](crate::wire::Request::Registered) on the leader.
    pub(super) fn note_registered(&self, node: NodeId, report: ProgressReport) -> Response {
        {
            let mut waiting = lock(&self.gate.waiting);
            waiting.is_recovery = true;
            if waiting.registered.insert(node) {
                waiting.last_registered = Some(Instant::now());
            }
        }
        self.absorb_reports(node, vec![(node, report)]);
        Response::AllRegistered(self.may_allocate())
    }
}
