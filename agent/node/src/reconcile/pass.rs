//! Scope and result of one reconciliation.

use std::collections::BTreeSet;
use std::sync::Arc;

use tracing::info;
use weft_model::{EndpointId, NodeId};

use crate::kernel_state::KernelState;

/// One reconciliation.
pub(super) struct Pass {
    pub(super) node: NodeId,
    /// Whether it compares everything.
    pub(super) full: bool,
    /// Whether the desired state is unchanged, so that every change of the kernel is a repair.
    pub(super) quiet: bool,
    /// Whether the kernel has reported changes of weft's objects.
    pub(super) drifted: bool,
    /// Endpoints whose objects another program may have changed.
    pub(super) suspects: BTreeSet<EndpointId>,
    /// Result of the previous pass.
    pub(super) before: Arc<KernelState>,
    /// Result of this one.
    pub(super) next: KernelState,
}

impl Pass {
    /// Whether it translates the cluster's state again.
    pub(super) fn translates(&self) -> bool {
        self.full || !self.quiet
    }

    /// Whether it reads the kernel's state.
    pub(super) fn observes(&self) -> bool {
        self.translates() || self.drifted
    }

    /// Counts changes of the kernel.
    pub(super) fn count(&mut self, ops: usize) {
        self.next.ops += ops as u64;
        if self.quiet && ops > 0 {
            self.next.repairs += ops as u64;
            info!(ops, "reverted external changes");
        }
    }
}
