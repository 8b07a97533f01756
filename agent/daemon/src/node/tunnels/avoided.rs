//! Publishes the nodes that new connections avoid, and keeps them for the next agent.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use tokio::sync::watch;
use tracing::warn;
use weft_host::files::AVOIDED_NODES;
use weft_model::NodeId;
use weft_translate::services::Avoided;

/// The avoided nodes, with their file.
#[derive(Debug)]
pub(super) struct AvoidedNodes {
    nodes: watch::Sender<Avoided>,
    file: PathBuf,
}

impl AvoidedNodes {
    /// Continues with the nodes of an earlier agent.
    pub(super) fn open(run_dir: &Path) -> Self {
        let file = run_dir.join(AVOIDED_NODES);
        let saved =
            serde_json::from_slice::<Vec<(String, bool)>>(&fs::read(&file).unwrap_or_default());
        let saved = saved.unwrap_or_default().into_iter();
        let nodes = saved.filter_map(|(node, encrypted)| Some((node.parse().ok()?, encrypted)));
        Self {
            nodes: watch::Sender::new(nodes.collect()),
            file,
        }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Avoided> {
        self.nodes.subscribe()
    }

    pub(super) fn contains(&self, node: NodeId, encrypted: bool) -> bool {
        self.nodes.borrow().contains(&(node, encrypted))
    }

    /// Replaces the nodes of one kind of tunnel.
    pub(super) fn set(&self, encrypted: bool, nodes: BTreeSet<NodeId>) {
        self.nodes.send_if_modified(|all| {
            let others = all.iter().copied().filter(|(_, kind)| *kind != encrypted);
            let next: Avoided = others
                .chain(nodes.into_iter().map(|node| (node, encrypted)))
                .collect();
            if next == *all {
                return false;
            }
            let saved = Vec::from_iter(next.iter().map(|(node, kind)| (node.to_string(), *kind)));
            let content = serde_json::to_vec(&saved).unwrap_or_default();
            if let Err(error) = weft_base::files::replace(&self.file, content) {
                warn!(%error, "cannot save the avoided nodes");
            }
            *all = next;
            true
        });
    }
}
