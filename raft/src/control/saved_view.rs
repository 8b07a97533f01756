//! Keeps a node's last view in the run directory, which lasts as long as the kernel's state.
//!
//! A worker that restarts while no manager runs continues with it. After the cluster's history has changed, it
//! names the endpoints that still run.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio::time::sleep;
use weft_model::{Change, View, codec};

use super::Member;
use super::running::{ActiveMembership, lock};
use crate::store::files;
use crate::watch::EndpointFilter;
use crate::wire::Position;

/// Shortest pause between two writes.
const PAUSE: Duration = Duration::from_millis(50);
/// Pause after a write as a multiple of its duration, which limits its share of a processor.
const PAUSE_FACTOR: u32 = 50;

/// Contents of the file.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedView {
    pub(super) position: Option<Position>,
    /// Has only the endpoints that are relevant to this node.
    pub(super) view: View,
    /// Rows of a former history with the endpoints that are not registered again yet.
    pub(super) unregistered: Option<View>,
}

impl SavedView {
    /// Reads the file; `None` if it is missing, damaged or of another membership.
    pub(super) fn load(path: &Path, member: Member) -> Option<Self> {
        let bytes = files::read(path, codec::MAX_LEN as u64).ok()??;
        let saved: Self = codec::decode(&bytes).ok()?;
        let cluster = saved.view.cluster.as_ref()?.id;
        (cluster == member.cluster && saved.view.nodes.contains_key(&member.node)).then_some(saved)
    }

    /// Removes the file of an ended membership.
    pub(super) fn discard(path: Option<&Path>) {
        if let Some(Err(error)) = path.map(files::remove) {
            tracing::warn!(%error, "cannot remove the saved view");
        }
    }

    /// Replaces the file without a flush: it need not survive the host.
    fn write(&self, path: &Path) -> io::Result<()> {
        let bytes = codec::encode(self).map_err(io::Error::other)?;
        weft_base::files::replace(path, bytes)
    }
}

impl ActiveMembership {
    /// Saves the view after each change. This node's endpoints do not wait for the longer pause: if the cluster
    /// loses one that the file lacks, the next agent ends its container.
    pub(super) async fn keep_saving(&self) {
        let is_own =
            |change: &Change| matches!(change, Change::Endpoint(row) if row.node == self.node);
        let mut has_failed = false;
        loop {
            let [mut any, mut own] = [(); 2].map(|()| self.hub.subscribe(self.hub.revision()));
            let began = Instant::now();
            let saved = self.save_view().await;
            if let Err(error) = &saved
                && !has_failed
            {
                tracing::warn!(%error, "cannot save the view; a restarted agent will need a manager");
            }
            has_failed = saved.is_err();
            let paused = sleep(began.elapsed() * PAUSE_FACTOR);
            sleep(PAUSE).await;
            let outdated = async {
                paused.await;
                tokio::select! {
                    _ = any.next() => {}
                    () = self.lineage.unsaved.notified() => {}
                }
            };
            tokio::select! {
                () = outdated => {}
                _ = own.next_that(is_own) => {}
            }
        }
    }

    pub(super) async fn save_view(&self) -> io::Result<()> {
        let Some(path) = self
            .view_file
            .clone()
            .filter(|_| self.lineage.is_verified())
        else {
            return Ok(());
        };
        let view = self
            .hub
            .with_view(|view| EndpointFilter::of(view, self.node).view(view));
        if view.cluster.is_none() {
            return Ok(());
        }
        let applied = self
            .group()
            .and_then(|group| group.replica().position(view.revision));
        let position = {
            let mut known = lock(&self.lineage.position);
            *known = applied.or(*known);
            *known
        };
        let saved = SavedView {
            position,
            view,
            unregistered: self.claims.lost(),
        };
        // One writer at a time, also if the task that started the last one was cancelled.
        let writing = self.lineage.writing.clone().lock_owned().await;
        let written = weft_base::task::blocking(move || {
            let _writing = writing;
            saved.write(&path)
        });
        written.await.map_err(io::Error::other)?
    }
}
