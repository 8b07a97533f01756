//! Programs networks and their endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, info, warn};
use weft_model::command::Command;
use weft_model::{EndpointId, NetworkId, NodeId};
use weft_overlay::segment::SegmentsSpec;
use weft_overlay::{ReconcileReport, ReconcileScope, SandboxSpec, Spec, Tunnel};

use super::{Reconciler, here, note_ops};
use crate::node::kernel_state::KernelState;
use crate::translate;

/// Time after which the removal of an endpoint without a namespace is proposed again.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);

impl Reconciler {
    /// Programs networks, after their packet filters and before their routes.
    pub(super) async fn networks_pass(
        &mut self,
        node: NodeId,
        (full, quiet, routes): (bool, bool, bool),
        next: &mut KernelState,
    ) {
        if full {
            match self.overlay.tunnel_ports().await {
                Ok(ports) => self.guard.learn(&ports, next),
                Err(error) => warn!(
                    %error,
                    "cannot read the source ports of tunnels; local programs may imitate tunnels"
                ),
            }
        }
        if full || self.dirty.members || self.guard.is_outdated(&self.view, &self.dirty.networks) {
            let ops = self.guard.keep(&self.view, node, next);
            note_ops(ops, quiet, next);
        }
        if routes {
            self.routing.fence(&self.view, &self.index, node, next);
        }
        if !full {
            self.endpoints_pass(node, next).await;
        }
        if full || !self.dirty.networks.is_empty() {
            let only = (!full).then(|| self.dirty.networks.clone());
            self.overlay_pass(node, only, quiet, next).await;
        }
        if routes {
            let ops = self.routing.reconcile(&self.view, &self.index, node, next);
            note_ops(ops, quiet, next);
        }
        if full || !quiet {
            self.without_encryption(node, next.failed.is_empty()).await;
        }
    }

    /// Programs changed endpoints alone where possible, and marks the remaining networks as dirty.
    async fn endpoints_pass(&mut self, node: NodeId, next: &mut KernelState) {
        let here = here(node, &self.boot_id, &self.host_netns, self.ipv6);
        for (network, changes) in translate::endpoint_changes(&self.view, &mut self.dirty, here) {
            if !self.index.nodes(network).any(|other| other == node) {
                continue;
            }
            let Some(report) = self.overlay.change(&network.to_string(), changes).await else {
                self.dirty.networks.insert(network);
                continue;
            };
            if report.ops > 0 {
                self.encryptor.sandboxes_changed();
            }
            self.note(report, false, next);
        }
    }

    async fn overlay_pass(
        &mut self,
        node: NodeId,
        only: Option<BTreeSet<NetworkId>>,
        quiet: bool,
        next: &mut KernelState,
    ) {
        let networks: Vec<NetworkId> = match &only {
            Some(networks) => networks.iter().copied().collect(),
            None => self.view.networks.keys().copied().collect(),
        };
        let mut spec = Spec::new();
        let mut segments = SegmentsSpec::new();
        let mut closed = BTreeMap::new();
        for network in networks {
            let segment = translate::segment(&self.view, &self.index, network, node);
            if let Some(mut segment) = segment {
                self.drop_without_namespace(&mut segment.locals);
                segments.insert(network.to_string(), segment);
            }
            if let Some(mut sandbox) = self.sandbox(network, node) {
                self.drop_without_namespace(&mut sandbox.locals);
                if self.is_encrypted(network) {
                    sandbox.tunnel = self.closed.clone().unwrap_or_else(|why| {
                        closed.insert(network.to_string(), why);
                        Tunnel::Closed
                    });
                }
                spec.insert(network.to_string(), sandbox);
            }
        }
        let scope = match &only {
            Some(networks) => {
                ReconcileScope::Changes(networks.iter().map(ToString::to_string).collect())
            }
            None => ReconcileScope::All,
        };
        let on_segments = self.segments.reconcile(&segments, &scope).await;
        let mut report = self.overlay.reconcile(&spec, scope).await;
        if report.ops > 0 {
            self.encryptor.sandboxes_changed();
        }
        report.add(on_segments);
        let in_sandboxes = spec.values().flat_map(|sandbox| sandbox.locals.keys());
        let on_segments = segments.values().flat_map(|segment| segment.locals.keys());
        let looked_at = in_sandboxes.chain(on_segments).collect();
        self.forget_failures(&looked_at, only.as_ref(), next);
        self.note(report, quiet, next);
        for (network, why) in closed {
            if self.state.borrow().failed.get(&network) != Some(&why) {
                warn!(%network, %why, "no traffic of this network leaves the node");
            }
            next.failed.entry(network).or_insert(why);
        }
    }

    /// Desired sandbox of a network on this node. The ingress network has one endpoint: the host.
    pub(super) fn sandbox(&self, network: NetworkId, node: NodeId) -> Option<SandboxSpec> {
        match self.view.networks.get(&network)?.ingress {
            true => self.mesh.clone(),
            false => translate::sandbox(&self.view, &self.index, network, node),
        }
    }

    /// Drops endpoints without a namespace. Those that were attached before the host booted are removed: their
    /// namespaces are gone, even if a new namespace has the same inode number. Reserved ones wait for theirs.
    pub(super) fn drop_without_namespace(
        &mut self,
        locals: &mut BTreeMap<String, weft_overlay::LocalEndpoint>,
    ) {
        let mut stale = Vec::new();
        locals.retain(|id, _| {
            let row = id
                .parse()
                .ok()
                .and_then(|id: EndpointId| self.view.endpoints.get(&id));
            let fresh = row.is_none_or(|row| translate::has_interface(row, &self.boot_id));
            if !fresh {
                let ended = row.filter(|row| !row.attachment.is_reserved());
                stale.extend(ended.map(|row| row.id));
            }
            fresh
        });
        for id in stale {
            self.remove_endpoint(id);
        }
    }

    /// Discards the earlier failures of networks and endpoints that were reconciled again.
    fn forget_failures(
        &self,
        looked_at: &BTreeSet<&String>,
        only: Option<&BTreeSet<NetworkId>>,
        next: &mut KernelState,
    ) {
        match only {
            None => {
                next.failed.clear();
                next.endpoints_failed.clear();
            }
            Some(networks) => {
                for network in networks {
                    next.failed.remove(&network.to_string());
                }
                next.endpoints_failed.retain(|id, _| {
                    let known = id
                        .parse()
                        .is_ok_and(|id| self.view.endpoints.contains_key(&id));
                    known && !looked_at.contains(id)
                });
            }
        }
    }

    fn note(&mut self, report: ReconcileReport, quiet: bool, next: &mut KernelState) {
        note_ops(report.ops, quiet, next);
        for (network, error) in report.failed {
            warn!(%network, %error, "cannot program the network; retrying");
            next.failed.insert(network, error.to_string());
        }
        for (endpoint, error) in report.endpoints_failed {
            if self.state.borrow().endpoints_failed.get(&endpoint) != Some(&error) {
                warn!(%endpoint, %error, "cannot program the endpoint; retrying");
            }
            next.endpoints_failed.insert(endpoint, error);
        }
        for id in report.endpoints_gone {
            if let Ok(id) = id.parse() {
                self.remove_endpoint(id);
            }
        }
    }

    /// Proposes the removal of an endpoint whose container has ended or left.
    pub(super) fn remove_endpoint(&mut self, id: EndpointId) {
        let now = Instant::now();
        self.removing
            .retain(|_, since| now.duration_since(*since) < REMOVE_TIMEOUT);
        if self.removing.contains_key(&id) {
            return;
        }
        self.removing.insert(id, now);
        info!(endpoint = %id, "its container has ended or left; removing the endpoint");
        let control = self.control.clone();
        weft_base::task::spawn(async move {
            if let Err(error) = control
                .propose(Command::RemoveEndpoint { id }, REMOVE_TIMEOUT)
                .await
            {
                debug!(endpoint = %id, %error, "cannot remove the endpoint yet");
            }
        });
    }
}
