//! Keeps the files of the CNI and netavark plugins, and completes the removals that these have started.

use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;
use weft_model::{Change, NodeId, WatchItem};

use super::Reconciler;

/// Interval of checking whether the cluster has removed a detached endpoint.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Reconciler {
    /// Treats detached endpoints as removed, even without a leader, and asks the cluster to remove them.
    pub(super) fn hide_detached(&mut self, now: Instant) {
        for id in self.records.detached() {
            if self.view.endpoints.contains_key(&id) {
                self.take(WatchItem::Changes {
                    revision: self.view.revision,
                    changes: [Change::EndpointGone(id)].into(),
                });
            }
            if self
                .control
                .with_view(|view| view.endpoints.contains_key(&id))
            {
                self.remove_endpoint(id);
                self.next_removal = Some(now + CHECK_INTERVAL);
            } else if let Err(error) = self.records.unmark(id) {
                warn!(%error, endpoint = %id, "cannot remove the mark of a detached endpoint");
            }
        }
    }

    pub(super) fn keep_records(&mut self, node: NodeId, full: bool) {
        let is_local = |id| {
            let row = self.view.endpoints.get(id);
            row.is_some_and(|row| row.node == node) || self.written.contains_key(id)
        };
        if !full && self.dirty.networks.is_empty() && !self.dirty.endpoints.keys().any(is_local) {
            return;
        }
        let rows = self.services.index().endpoints_on(node);
        let rows = rows.filter(|row| row.attachment.boot_id == self.boot_id);
        if let Err(error) = self.records.keep(&mut self.written, &self.view, rows, full) {
            warn!(%error, "cannot record containers; their runtime cannot disconnect them without the agent");
        }
    }

    pub(super) fn clear_records(&mut self) {
        self.written.clear();
        if let Err(error) = self.records.clear() {
            warn!(%error, "cannot remove the records of containers");
        }
    }
}
