//! Programs services after the networks that they need.

use weft_model::{Endpoint, NodeId};

use super::{Reconciler, here, note_ops};
use crate::node::kernel_state::KernelState;
use crate::translate::services::published;

impl Reconciler {
    /// Updates this node's sandbox in the ingress network, and marks the network if the sandbox changed.
    pub(super) fn mesh_pass(&mut self, node: NodeId) {
        if !self.services.ports_are_dirty() {
            return;
        }
        let here = here(node, &self.boot_id, &self.host_netns, self.ipv6);
        let mesh = published::mesh_sandbox(&self.view, here, &self.host_netns);
        if mesh != self.mesh {
            self.mesh = mesh;
            self.dirty.networks.extend(self.ingress());
        }
    }

    /// Reconciles services. Runs after the networks, so new backends are reachable before they get traffic.
    pub(super) async fn services_pass(
        &mut self,
        node: NodeId,
        full: bool,
        quiet: bool,
        next: &mut KernelState,
    ) {
        let here = here(node, &self.boot_id, &self.host_netns, self.ipv6);
        // Services may need this host to forward packets.
        self.drift.forwarding().before();
        let services = &mut self.services;
        let ops = services.reconcile(&self.view, here, full, next).await;
        self.drift.forwarding().after();
        note_ops(ops, quiet, next);
        if full {
            next.forwarding_dropped = self.keep_forwarding();
        }
    }

    pub(super) fn tell_ready(&mut self, node: NodeId, next: &KernelState) {
        let here = here(node, &self.boot_id, &self.host_netns, self.ipv6);
        let removing = &self.removing;
        let is_there =
            |row: &Endpoint| next.failure(row).is_none() && !removing.contains_key(&row.id);
        self.services.tell_ready(&self.view, here, is_there);
    }
}
