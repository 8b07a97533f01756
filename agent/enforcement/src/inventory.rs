//! Shares Docker's containers between their reporters, the reconciler and the next agent.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;
use tracing::warn;
use weft_api::plugin::Inventory;
use weft_base::files;

use crate::Enforcer;

#[derive(Debug)]
pub(crate) struct SharedInventory {
    path: PathBuf,
    reported: watch::Sender<Arc<Inventory>>,
    /// The one that the rules reflect; `None` without a policy.
    enforced: watch::Sender<Option<Arc<Inventory>>>,
}

impl SharedInventory {
    /// Starts with the containers of the previous agent, whose rules must stay until Docker answers.
    pub(crate) fn load(path: PathBuf) -> Self {
        let stored = serde_json::from_slice(&std::fs::read(&path).unwrap_or_default());
        Self {
            reported: watch::Sender::new(Arc::new(stored.unwrap_or_default())),
            // No container is admitted before the first pass.
            enforced: watch::Sender::new(Some(Arc::default())),
            path,
        }
    }

    /// Blocks.
    pub(crate) fn set_enforced(&self, inventory: Option<Arc<Inventory>>) {
        if *self.enforced.borrow() == inventory {
            return;
        }
        let stored = match &inventory {
            Some(inventory) => serde_json::to_vec(inventory)
                .map_err(Into::into)
                .and_then(|bytes| files::replace(&self.path, bytes)),
            None => files::remove(&self.path).map(drop),
        };
        if let Err(error) = stored {
            warn!(%error, "cannot store Docker's containers for the next agent");
        }
        self.enforced.send_replace(inventory);
    }
}

impl Enforcer {
    /// Returns Docker's containers. Changes of them change the rules.
    pub fn inventory(&self) -> &watch::Sender<Arc<Inventory>> {
        &self.0.inventory.reported
    }

    /// Waits until the rules reflect a container of the inventory. Returns whether there is any policy.
    pub async fn admit(&self, id: &str) -> bool {
        let mut enforced = self.0.inventory.enforced.subscribe();
        let found = enforced
            .wait_for(|it| it.as_ref().is_none_or(|it| it.containers.contains_key(id)))
            .await;
        found.is_ok_and(|it| it.is_some())
    }
}
