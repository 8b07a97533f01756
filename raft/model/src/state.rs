//! Replicated state machine: computes a cluster's state from its log.
//!
//! [`State::apply`] is a pure function of the state and the entry. It first makes a decision without
//! modifying anything, then applies the resulting [`Change`]s, all through one code path. A refused
//! command therefore cannot leave a partial change, and a replica that applies the same changes to its
//! [`View`] is equal to the original by construction. Subnets, VNIs, names and addresses are only
//! assigned here, so two rows cannot hold the same one.
//!
//! Every rule and limit here affects the meaning of a log: managers that apply an entry differently are
//! no longer replicas. A changed rule therefore only takes effect from a [`Cluster::protocol`] that all
//! managers support.

mod address;
mod alias;
mod availability;
mod backend;
mod ca;
mod check;
mod cluster;
pub mod cost;
mod dates;
mod encrypted_ports;
mod encryption;
mod endpoint;
mod endpoint_change;
mod floating_ip;
mod growth;
mod host;
mod host_ports;
mod index;
mod ingress;
mod kept;
mod mesh_ports;
mod name_map;
mod network;
mod node;
mod permissions;
mod policy;
mod pool;
mod ports;
mod prefix;
mod protocol;
mod refuse;
mod removed;
mod requests;
mod restored;
mod retired;
mod role;
mod route;
mod service;
mod subnet;
mod takeover;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::since::Since;
use crate::command::workload::Workloads;
use crate::command::{Command, CommandResult, Object, Outcome, Proposal, Refusal, Secrets};
use crate::limits;
use crate::replay::CAUSES;
use crate::rows::{Change, Cluster, NetworkId, Node, NodeId, Revision, View};
use index::{Floors, StateIndex};
use pool::AddressPool;
use removed::RemovedNodes;
use requests::Requests;

pub use floating_ip::{address_owner, check_floating_ip};
pub use ports::reserved_port;
pub use subnet::{AddressUsage, overlap, reserved as reserved_range};
pub use takeover::TakeoverAddresses;

/// Replicated state. Serialises into a snapshot; equal states produce equal bytes.
#[derive(Clone, Debug, Default)]
pub struct State {
    view: View,
    secrets: Option<Secrets>,
    requests: Requests,
    removed: RemovedNodes,
    workloads: Arc<Workloads>,
    index: StateIndex,
}

/// Result of a command, before it is applied.
struct CommandDecision {
    object: Object,
    changes: Vec<Change>,
    secrets: Option<Secrets>,
    floors: Option<Floors>,
}

impl CommandDecision {
    fn new(object: Object, changes: Vec<Change>) -> Self {
        Self {
            object,
            changes,
            secrets: None,
            floors: None,
        }
    }
}

impl State {
    /// Returns the state before the first command.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the part of the state that every node may read.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Returns the secrets that only managers may read; `None` before the cluster is created.
    pub fn secrets(&self) -> Option<&Secrets> {
        self.secrets.as_ref()
    }

    /// Returns the workloads, which only managers may read.
    pub fn workloads(&self) -> &Arc<Workloads> {
        &self.workloads
    }

    /// Returns part of the random ID of the last command. Histories that have diverged differ in it.
    pub fn stamp(&self) -> u64 {
        let request = self
            .requests
            .last()
            .map_or(0, |id| u128::from_be_bytes(*id));
        request as u64
    }

    /// Returns the manager with a Raft ID.
    pub fn raft_node(&self, raft_id: u64) -> Option<&Arc<Node>> {
        self.view.nodes.get(self.index.raft_ids.get(&raft_id)?)
    }

    /// Returns whether a node was removed, as long as its certificate may still be valid.
    pub fn was_removed(&self, node: NodeId) -> bool {
        self.removed.contains(node)
    }

    /// Applies the log entry at `index`, which must be greater than the state's revision. Returns the
    /// outcome and the changed rows. A refused command changes nothing. Neither does a repeated
    /// request, which returns the first outcome.
    pub fn apply(&mut self, index: Revision, proposal: &Proposal) -> (Outcome, Vec<Change>) {
        if let Some(first) = self.requests.get(&proposal.request).cloned() {
            self.advance(index);
            return (first, Vec::new());
        }
        if index <= self.view.revision {
            let refusal = refuse::invalid(format_args!(
                "log entry {index} refused: the state already includes entry {}",
                self.view.revision
            ));
            return (Err(refusal), Vec::new());
        }
        let permitted = self.check_permission(proposal.by, &proposal.command);
        let decision = permitted.and_then(|()| self.decide(index, &proposal.command));
        let (outcome, changes) = match decision {
            Ok(mut decision) => {
                self.settle_ca(&mut decision.changes);
                self.settle_protocol(&mut decision.changes);
                self.settle_workloads(index, &mut decision.changes);
                if let Command::Workload(command) = &proposal.command {
                    let now = (index, proposal.time_ms);
                    let protocol = self.view.cluster.as_ref().map_or(0, |row| row.protocol);
                    Arc::make_mut(&mut self.workloads).apply(now, command, protocol);
                }
                self.note_restriction(proposal);
                self.assign_mesh_ports(&mut decision);
                self.add_dates(proposal.time_ms, &mut decision);
                let kept = self.review_kept(proposal, &decision.changes);
                let (outcome, mut changes) = self.commit(index, proposal.time_ms, decision);
                if let Some(kept) = kept {
                    self.store_kept(kept, &mut changes);
                }
                (outcome, changes)
            }
            Err(mut refusal) => {
                // Earlier releases cannot decode it.
                refusal.explanation.take_if(|_| !self.is_at(CAUSES));
                (Err(refusal), Vec::new())
            }
        };
        self.advance(index);
        self.requests.record(proposal.request, outcome.clone());
        (outcome, changes)
    }

    /// Advances the revision for a log entry without a proposal.
    pub fn advance(&mut self, index: Revision) {
        self.view.apply(index, &[]);
    }

    fn decide(&self, index: Revision, command: &Command) -> Result<CommandDecision, Refusal> {
        if let Command::Init(init) = command {
            return self.init(index, init);
        }
        let cluster = self.view.cluster.as_ref().ok_or_else(|| {
            refuse::conflict("the cluster is not initialised; create one with `weft init`")
        })?;
        check::known(cluster, command.protocol())?;
        self.check_unowned(command)?;
        match command {
            Command::Init(init) => self.init(index, init),
            Command::AddNode(spec) => self.add_node(index, spec),
            Command::UpdateNode { id, change } => self.update_node(index, *id, change),
            Command::RemoveNode { id } => self.remove_node(*id),
            Command::SetNodeStatus(heard) => self.set_node_status(index, heard),
            Command::RotateToken { role, secret } => self.rotate_token(*role, secret.0),
            Command::CreateNetwork(spec) => self.create_network(index, cluster, spec),
            Command::RemoveNetwork { id } => self.remove_network(index, *id),
            Command::CreateEndpoint(spec) => self.create_endpoint(index, spec),
            Command::RemoveEndpoint { id } => self.remove_endpoint(*id),
            Command::CreateService(spec) => self.create_service(index, spec),
            Command::UpdateService { id, change } => self.update_service(index, *id, change),
            Command::RemoveService { id } => self.remove_service(index, *id),
            Command::ExpireService(id) => Ok(self.expire_service(*id)),
            Command::RestoreService(spec, vips) => self.restore_service(index, spec, vips),
            Command::AttachHost(spec) => self.attach_host(index, spec),
            Command::RestoreHost(spec) => self.restore_host(index, spec),
            Command::UpdateEndpoint { id, change } => self.update_endpoint(index, *id, change),
            Command::SetBackends(heard) => self.set_backends(index, heard),
            Command::UpdateNetwork { id, change } => self.update_network(index, *id, change),
            Command::SetRole { id, role } => self.set_role(index, *id, *role),
            Command::RejoinManager { id } => self.rejoin_manager(index, *id),
            Command::DismissNode { id, force } => self.dismiss_node(*id, *force),
            Command::Workload(command) => self.decide_workload(index, command),
            Command::RotateCa(new) => self.rotate_ca(cluster, new),
            Command::SetUnlockKey(key) => self.set_unlock_key(index, cluster, *key),
            Command::PutPolicy(policy) => self.put_policy(index, policy),
            Command::SetEncryption(change) => self.set_encryption(index, cluster, *change),
            Command::RequireProtocol(required) => Ok(protocol::require(cluster, *required)),
            Command::KeepSettings(claim) => self.keep_settings(cluster, claim),
            Command::DiscardSettings(keys) => Ok(kept::discard(cluster, keys)),
            Command::RemovePolicy(id) => self.remove_policy(*id),
            Command::PutFloatingIp(row) => self.put_floating_ip(index, row),
            Command::RemoveFloatingIp(address) => self.remove_floating_ip(*address),
        }
    }

    fn commit(
        &mut self,
        index: Revision,
        time_ms: u64,
        mut decision: CommandDecision,
    ) -> (Outcome, Vec<Change>) {
        let life_s = self.view.cluster.as_ref().map_or(0, |c| c.cert_expiry_s);
        for change in &decision.changes {
            self.index.absorb(&self.view, change);
            let life_ms = life_s.saturating_mul(1000);
            self.removed.absorb(change, time_ms, life_ms);
            if let Change::NodeGone(node) = change {
                Arc::make_mut(&mut self.workloads).forget_node(*node);
            }
        }
        if let Some(floors) = decision.floors {
            self.index.floors = floors;
        }
        self.grow_networks(index, &mut decision.changes);
        if decision.secrets.is_some() {
            self.secrets = decision.secrets.take();
        }
        let review = self.review_ports(&decision.changes);
        let has_new_end = self.adds_tunnel_end(&decision.changes);
        self.view.apply(index, &decision.changes);
        self.settle_ingress(index, &mut decision.changes);
        self.settle_encryption(has_new_end, &mut decision.changes);
        self.encrypt_ports(review, &mut decision);
        let applied = CommandResult {
            revision: index,
            object: decision.object,
        };
        (Ok(applied), decision.changes)
    }

    /// Returns whether the cluster has reached a protocol version.
    fn is_at(&self, protocol: u16) -> bool {
        self.view.is_at(protocol)
    }

    /// Refuses a row of `bytes` if the state would exceed its memory limit.
    fn check_room(&self, bytes: usize) -> Result<(), Refusal> {
        let used = self.index.bytes + self.workloads.bytes();
        if used.saturating_add(bytes) <= limits::STATE_BYTES {
            return Ok(());
        }
        Err(refuse::exhausted(format_args!(
            "the cluster's state is full: {} of {} bytes are in use; remove endpoints, networks or \
             labels",
            used,
            limits::STATE_BYTES
        )))
    }
}

/// Serialised form of [`State`], without data derived from the rows.
#[derive(Serialize, Deserialize)]
struct Snapshot<V, S, P, R, N> {
    view: V,
    secrets: S,
    pools: P,
    requests: R,
    removed: N,
    #[serde(with = "Since::<12>")]
    workloads: Arc<Workloads>,
}

type Owned =
    Snapshot<View, Option<Secrets>, BTreeMap<NetworkId, AddressPool>, Requests, RemovedNodes>;

impl Serialize for State {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let pools: BTreeMap<_, _> = (self.index.members.iter())
            .map(|(network, members)| (network, &members.pool))
            .collect();
        Snapshot {
            view: &self.view,
            secrets: &self.secrets,
            pools,
            requests: &self.requests,
            removed: &self.removed,
            workloads: self.workloads.clone(),
        }
        .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for State {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stored = Owned::deserialize(deserializer)?;
        Ok(Self {
            index: StateIndex::rebuild(&stored.view, stored.pools),
            view: stored.view,
            secrets: stored.secrets,
            requests: stored.requests,
            removed: stored.removed,
            workloads: stored.workloads,
        })
    }
}

#[cfg(test)]
pub(crate) mod strategies;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
