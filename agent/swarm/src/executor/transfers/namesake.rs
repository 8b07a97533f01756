//! Protects the volumes that the target of a move has under the same names.

use weft_engine::TIMEOUT;
use weft_model::workload::{Found, TransferCause, TransferKind};

use super::job::Job;
use super::local::{self, LocalVolume};
use crate::executor::runner::Step;
use crate::storage::MARKER;

impl Job {
    /// Fails unless a move may replace whatever this host has under a name. An import is the command to replace it.
    pub(super) async fn check_namesake(&self, name: &str) -> Step {
        let Some(volume) = self.find_replaced(name).await? else {
            return Ok(());
        };
        if self.transfer.kind == TransferKind::Import || self.is_former_copy(name, &volume).await? {
            return Ok(());
        }
        let is_empty = self.on_disk(move || Ok(local::is_empty(&volume.data)?));
        let reason = if !is_empty.await? {
            "has other data".to_owned()
        } else if let Some(container) = self.foreign_user(name).await? {
            format!("belongs to container {container}")
        } else {
            return Ok(());
        };
        Err(self.refuse(
            TransferCause::UnrelatedVolume,
            format!(
                "its own volume {name} {reason}, and a move replaces only an empty volume or a former copy; choose another node"
            ),
        ))
    }

    async fn is_former_copy(&self, name: &str, volume: &LocalVolume) -> Step<bool> {
        // An examination would put a marker into another application's volume.
        let marker = volume.data.with_file_name(MARKER);
        if !self.on_disk(move || Ok(marker.try_exists()?)).await? {
            return Ok(false);
        }
        let storage = &self.shared.storage;
        let found = storage
            .examine(&volume.location, &storage.root().await?)
            .await;
        let moved = self.transfer.volumes.get(name);
        Ok(moved.is_some_and(|moved| have_same_origin(found, *moved)))
    }

    /// Returns a stopped container, other than a task, that would open the moved data.
    async fn foreign_user(&self, name: &str) -> Step<Option<String>> {
        let shared = &self.shared;
        let users = shared.engine.containers("volume", name, TIMEOUT).await?;
        let foreign = users
            .iter()
            .find(|user| shared.task_of(user.name(), &user.labels).is_none());
        Ok(foreign.map(|user| user.name().to_owned()))
    }
}

/// Only markers prove that. [`Found::is`] accepts any volume for an unknown identity.
fn have_same_origin(one: Found, other: Found) -> bool {
    match (one, other) {
        (Found::Marked { number: one, .. }, Found::Marked { number: other, .. }) => one == other,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_markers_show_the_same_origin() {
        let marked = |number, moves| Found::Marked { number, moves };
        assert!(have_same_origin(marked(7, 0), marked(7, 2)));
        assert!(!have_same_origin(marked(8, 2), marked(7, 2)));
        assert!(!have_same_origin(marked(7, 0), Found::Local(None)));
        assert!(!have_same_origin(Found::Local(None), Found::Local(None)));
        assert!(!have_same_origin(Found::Unreadable, marked(7, 0)));
    }
}
