//! Reconciles the kernel with the cluster's state: applies the replicated view to the overlay, and to
//! services through [`ServicePlane`].
//!
//! Level-triggered: it subscribes first, then reconciles everything once, then whatever a change affects,
//! and everything again every `resync`. Adoption after a start, drift repair and ordinary changes use the
//! same code path.

mod encryption;
mod event_reports;
mod guard;
mod networks;
mod outcome;
mod parts;
mod plugins;
mod services;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use weft_model::{EndpointId, NetworkId, NodeId, View, WatchItem};
use weft_netns::NamespaceIdentity;
use weft_overlay::gateway::Forwarding;
use weft_overlay::host::{HostError, HostMonitor};
use weft_overlay::segment::{SegmentReconciler, SegmentsSpec};
use weft_overlay::{NetnsRef, NetworkPart, Overlay, ReconcileScope, SandboxSpec, Spec, Tunnel};
use weft_raft::control::{ControlPlane, ViewCheck};
use weft_raft::watch::Subscription;
use weft_runtimes::runtime::records::{Records, Written};

use self::guard::GuardKeeper;
use super::applied_revision::Marker;
use super::drift::Drift;
use super::encryption::Encryptor;
use super::health::Health;
use super::host_info::FactsKeeper;
use super::kernel_state::KernelState;
use super::liveness::{Liveness, is_running};
use super::names::Names;
use super::reconcile_stats::Passes;
use super::routing::Routing;
use super::service_plane::ServicePlane;
use crate::events::EventBroadcaster;
use crate::translate::services::LocalNode;
use crate::translate::{self, Dirty, EndpointIndex, NodeEncryption};

pub(crate) use self::guard::GUARD_TABLE;
pub(crate) use self::parts::ReconcilerParts;

/// Minimum interval between full reconciliations triggered by external changes.
const HOST_PAUSE: Duration = Duration::from_secs(1);
/// Pause before the next attempt while the view does not match the membership or the kernel.
const HALFWAY_PAUSE: Duration = Duration::from_millis(100);
/// Watch items processed before each reconciliation: a burst costs one run, and an endless stream cannot
/// delay the kernel's update forever.
const MAX_BATCH: usize = 4096;

/// Task that owns the overlay. See the module documentation.
pub(crate) struct Reconciler {
    control: ControlPlane,
    overlay: Overlay,
    segments: SegmentReconciler,
    guard: GuardKeeper,
    subscription: Subscription,
    host: Option<HostMonitor>,
    facts: FactsKeeper,
    marker: Marker,
    events: EventBroadcaster,
    boot_id: String,
    view: View,
    index: EndpointIndex,
    dirty: Dirty,
    services: ServicePlane,
    encryptor: Encryptor,
    names: Names,
    /// Routing that the host provides for its networks.
    routing: Routing,
    /// Prevents the host from routing between its other networks.
    forwarding: Forwarding,
    /// This host's sandbox in the ingress network.
    mesh: Option<SandboxSpec>,
    /// Desired encryption configuration of this node.
    encryption: Option<NodeEncryption>,
    /// Number of the encryptor's repairs that were already reported.
    closed_again: u64,
    /// Last desired configuration, kept until its removal is complete.
    last: Option<NodeEncryption>,
    /// Tunnel type of encrypted networks once no frame can leave in clear; otherwise the error.
    closed: Result<Tunnel, String>,
    /// Directory of the sandboxes' namespaces.
    netns_dir: PathBuf,
    /// The namespace of the underlay.
    host_netns: NetnsRef,
    /// Whether this kernel supports IPv6.
    ipv6: bool,
    state: watch::Sender<Arc<KernelState>>,
    next_full: Instant,
    last_full: Option<Instant>,
    resync: Duration,
    retry_at: Option<Instant>,
    retry_pause: Duration,
    removing: BTreeMap<EndpointId, Instant>,
    records: Records,
    written: Written,
    /// Time of the next attempt to remove endpoints that a plugin has detached.
    next_removal: Option<Instant>,
    liveness: Liveness,
    drift: Drift,
    health: Health,
    passes: Arc<Passes>,
}

impl Reconciler {
    /// Returns the counters of reconciliations.
    pub(crate) fn passes(&self) -> Arc<Passes> {
        self.passes.clone()
    }

    /// Runs until `stop`. The kernel state remains, so forwarding continues.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let loads = self.services.on_loads();
        let mut ports = self.encryptor.port_opened();
        loop {
            let wakeup = [
                self.retry_at,
                self.next_removal,
                self.facts.wakeup(),
                self.services.wakeup(),
            ]
            .into_iter()
            .flatten()
            .fold(self.next_full, Instant::min);
            let member = self.control.membership();
            let here =
                member.map(|member| here(member.node, &self.boot_id, &self.host_netns, self.ipv6));
            tokio::select! {
                item = self.subscription.next() => match item {
                    Some(item) => self.take(item),
                    None => return,
                },
                heard = host_event(&mut self.host) => match heard {
                    Ok(()) => {
                        self.facts.host_changed();
                        self.routing.host_changed();
                    }
                    Err(error) => {
                        warn!(%error, "lost notifications of host changes; polling instead");
                        self.host = None;
                    }
                },
                gone = self.liveness.next() => {
                    self.recheck_container(gone);
                }
                () = self.drift.next(&self.view) => {}
                () = loads.notified() => self.services.loads_changed(),
                () = self.names.changed() => {}
                () = self.services.catch_up(&self.view, here) => {}
                // The sender is dropped only when the agent stops.
                Ok(()) = ports.changed() => self.recheck_encrypted(),
                () = tokio::time::sleep_until(wakeup) => {}
                () = stop.cancelled() => return,
            }
            let check = self.control.check_view();
            if check == ViewCheck::Replaced {
                self.marker.clear();
            }
            for _ in 0..MAX_BATCH {
                match self.subscription.try_next() {
                    Some(item) => self.take(item),
                    None => break,
                }
            }
            self.reconcile_once(check).await;
        }
    }

    fn take(&mut self, item: WatchItem) {
        match item {
            WatchItem::Snapshot(view) => {
                self.index = EndpointIndex::of(&view);
                self.services.snapshot(&view);
                self.names.snapshot();
                self.view = (*view).clone();
                self.dirty = Dirty::everything();
            }
            WatchItem::Changes { revision, changes } => {
                let local = self.control.membership().map(|member| member.node);
                self.names.changes(&self.view, &self.index, &changes);
                self.dirty
                    .merge(Dirty::of(&mut self.index, &self.view, &changes));
                self.services.changes(&self.view, local, &changes);
                self.view.apply(revision, &changes);
            }
        }
    }

    async fn reconcile_once(&mut self, check: ViewCheck) {
        let now = Instant::now();
        // First, whatever the result of this run: a deadline in the past would wake the loop at once.
        self.next_removal = None;
        self.facts.woken(now);
        self.services.woken(now);
        if self.retry_at.is_some_and(|at| now >= at) {
            self.retry_at = None;
            self.mark_failed();
        }
        let member = match (self.control.membership(), &self.view.cluster) {
            (Some(member), Some(_)) => member,
            (None, None) => {
                self.without_cluster(now).await;
                return;
            }
            // Joining or leaving: membership and view change at different times. Keep the dirty set.
            _ => {
                self.next_full = now + HALFWAY_PAUSE;
                return;
            }
        };
        if check == ViewCheck::Pending || !self.is_view_current() {
            self.next_full = now + HALFWAY_PAUSE;
            return;
        }
        self.reconcile_member(member.node, now).await;
    }

    /// Applies the current view, as `node` of its cluster.
    async fn reconcile_member(&mut self, node: NodeId, now: Instant) {
        translate::mark_up(&mut self.view, node);
        // Record the revision before any kernel change, even if some changes fail: an agent that restarts
        // with an older state must not revert those that succeeded.
        if let Some(cluster) = &self.view.cluster {
            self.marker.record(cluster.id, self.view.revision);
        }
        self.facts.keep(&self.view, node).await;
        self.hide_detached(now);
        self.mesh_pass(node);
        let drifted = self.drift.take();
        if drifted.host {
            self.host_drifted(now);
        }
        let full = now >= self.next_full || self.dirty.all;
        let quiet = self.dirty.is_clean() && self.services.is_clean();
        let has_drifted = !drifted.is_empty();
        let looks = full || !quiet || has_drifted;
        self.recheck(drifted.networks, &NetworkPart::Sandbox);
        for endpoint in drifted.endpoints {
            self.recheck_container(endpoint);
        }
        if full || !quiet {
            self.keep_records(node, full);
            self.encryption_pass(node).await;
        }
        let mut next = (**self.state.borrow()).clone();
        next.seen = self.view.revision;
        let routes = looks || self.routing.is_due();
        self.networks_pass(node, (full, quiet, routes), &mut next)
            .await;
        let may_switch = full || !self.dirty.networks.is_empty() || self.services.ports_are_dirty();
        if full || !self.services.is_clean() {
            self.services_pass(node, full, quiet, &mut next).await;
        }
        let here = here(node, &self.boot_id, &self.host_netns, self.ipv6);
        self.names
            .reconcile(&self.view, (&self.index, self.services.index()), here)
            .await;
        next.names_failed = self.names.failed(&self.index, here);
        self.tell_ready(node, &next);
        self.watch_containers(node, full);
        self.dirty = Dirty::default();
        if has_drifted && !full {
            self.pace_drift(now, &next);
        }
        if looks {
            self.drift.settled(full, may_switch);
        }
        if full {
            self.control.unregistered(is_running);
            self.last_full = Some(now);
            self.next_full = outcome::next_full(self.resync, now, Instant::now());
        }
        self.finish(next);
    }

    /// Updates the monitors of this node's namespaces and backends.
    fn watch_containers(&mut self, node: NodeId, full: bool) {
        let local = || self.services.index().endpoints_on(node);
        self.health.watch(&self.view, node, local(), &self.boot_id);
        if full || !self.dirty.networks.is_empty() {
            self.liveness.watch(local());
            self.drift.watch(&self.view, local());
            return;
        }
        for id in self.dirty.endpoints.keys() {
            let row = self.view.endpoints.get(id);
            let row = row.filter(|row| row.node == node && !row.attachment.is_reserved());
            let netns = row.map(|row| translate::netns(&row.attachment));
            self.drift.watch_one(*id, netns.as_ref());
            self.liveness.watch_one(*id, netns);
        }
    }

    /// Schedules a full reconciliation after an external change to weft's objects in the host's namespace. It
    /// costs more than reconciling one network, so [`HOST_PAUSE`] limits the rate.
    fn host_drifted(&mut self, now: Instant) {
        let soonest = self.last_full.map_or(now, |last| last + HOST_PAUSE);
        self.next_full = self.next_full.min(soonest);
        self.encryptor.host_changed();
    }

    /// Disables unwanted forwarding between the host's networks. Returns the number of dropped packets.
    fn keep_forwarding(&mut self) -> u64 {
        let taken = self.drift.forwarding().taken();
        let member = self.control.membership().is_some();
        let kept = self.forwarding.reconcile(&taken, member);
        kept.map_or_else(
            |error| {
                warn!(%error, "cannot restrict forwarding between this host's networks");
                0
            },
            |report| report.dropped,
        )
    }

    /// Schedules a comparison of networks whose state in the kernel may have changed.
    fn recheck(&mut self, networks: impl IntoIterator<Item = NetworkId>, part: &NetworkPart) {
        for network in networks {
            self.overlay.recheck(&network.to_string(), part.clone());
            self.dirty.networks.insert(network);
        }
    }

    /// Schedules a comparison of an endpoint's container.
    fn recheck_container(&mut self, endpoint: EndpointId) {
        let network = self.view.endpoints.get(&endpoint).map(|row| row.network);
        self.recheck(network, &NetworkPart::Endpoint(endpoint.to_string()));
        self.services.schedule_check(endpoint);
    }

    /// Returns the ingress network, if there is one.
    fn ingress(&self) -> Option<NetworkId> {
        let mut networks = self.view.networks.values();
        networks
            .find(|network| network.ingress)
            .map(|network| network.id)
    }

    /// Whether the view is at least as recent as the kernel state. A manager may still be replaying its log,
    /// or a worker's new manager may lag; applying their view would remove newer objects.
    fn is_view_current(&self) -> bool {
        let Some(cluster) = &self.view.cluster else {
            return false;
        };
        let reached = self.marker.revision(cluster.id);
        if self.view.revision < reached {
            debug!(
                have = self.view.revision,
                need = reached,
                "waiting for the cluster's state to catch up"
            );
            return false;
        }
        true
    }

    /// Removes all kernel state of weft while this node is not a member of any cluster.
    async fn without_cluster(&mut self, now: Instant) {
        if now < self.next_full && !self.dirty.all {
            return;
        }
        self.next_full = now + self.resync;
        self.dirty = Dirty::default();
        self.marker.clear();
        self.clear_records();
        self.liveness.watch_none();
        self.drift.stop();
        self.health.watch_none();
        self.services.clear().await;
        self.names.clear();
        self.routing.clear();
        let mut report = self
            .overlay
            .reconcile(&Spec::new(), ReconcileScope::All)
            .await;
        let nothing = SegmentsSpec::new();
        report.add(
            self.segments
                .reconcile(&nothing, &ReconcileScope::All)
                .await,
        );
        self.encryption = None;
        // No other node is left to send frames to.
        if report.failed.is_empty() {
            self.take_encryption_away().await;
        }
        self.guard.remove();
        self.keep_forwarding();
        if report.ops > 0 {
            info!(ops = report.ops, "removed objects of an earlier cluster");
        }
        self.state.send_replace(Arc::new(KernelState::default()));
    }
}

fn here<'a>(node: NodeId, boot_id: &'a str, host: &NetnsRef, ipv6: bool) -> LocalNode<'a> {
    let (device, inode) = (host.device, host.inode);
    let host = NamespaceIdentity { device, inode };
    LocalNode {
        node,
        boot_id,
        host,
        ipv6,
    }
}

/// Counts kernel changes. With `quiet`, nothing else had changed, so they are repairs.
fn note_ops(ops: usize, quiet: bool, next: &mut KernelState) {
    next.ops += ops as u64;
    if quiet && ops > 0 {
        next.repairs += ops as u64;
        info!(ops, "reverted external changes");
    }
}

/// Waits for the next change of the host's links, addresses or routes; forever if monitoring has failed.
async fn host_event(monitor: &mut Option<HostMonitor>) -> Result<(), HostError> {
    match monitor {
        Some(monitor) => monitor.next().await,
        None => std::future::pending().await,
    }
}
