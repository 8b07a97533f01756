use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::task::AbortHandle;
use weft_model::{Service, View};

use super::{ControlPlane, Inner, ProposeError};
use crate::watch::{EndpointFilter, Subscription, WatchHub};

/// Complete view of the cluster. On a manager this is the local view. A worker's local view has only the
/// endpoints relevant to it, so it watches a manager while this value exists. Clones share the watch.
#[derive(Clone)]
pub struct Everything {
    hub: WatchHub,
    _follower: Option<Arc<Follower>>,
}

impl fmt::Debug for Everything {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Everything(revision {})", self.hub.revision())
    }
}

impl Everything {
    /// Reads the view in place. `look` must be short and must not call back.
    pub fn with_view<R>(&self, look: impl FnOnce(&View) -> R) -> R {
        self.hub.with_view(look)
    }

    /// Subscribes to the view, starting with a snapshot. The subscription ends when the last [`Everything`]
    /// is dropped.
    pub fn subscribe(&self) -> Subscription {
        self.hub.subscribe(None)
    }
}

/// A worker's watch of the complete state, cancelled on drop.
pub(super) struct Follower {
    hub: WatchHub,
    task: AbortHandle,
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ControlPlane {
    /// Returns the complete view, at least as new as the local one. Falls back to the local view if no
    /// manager answers within `timeout`.
    ///
    /// # Errors
    /// [`ProposeError::NotMember`].
    pub fn everything(&self, timeout: Duration) -> BoxFuture<'_, Result<Everything, ProposeError>> {
        Box::pin(async move {
            let own = Everything {
                hub: self.inner.enforced.clone(),
                _follower: None,
            };
            if !own.hub.is_part() {
                return Ok(own);
            }
            let follower = self.inner.follower()?;
            let hub = follower.hub.enforced();
            let reached = hub.wait_revision(own.hub.revision().max(1));
            if tokio::time::timeout(timeout, reached).await.is_err() {
                return Ok(own);
            }
            Ok(Everything {
                hub,
                _follower: Some(follower),
            })
        })
    }

    /// Returns the set of endpoints in the local view.
    pub fn extent(&self) -> ViewExtent {
        ViewExtent(self.inner.hub.part().map(|(_, part)| part))
    }
}

/// The endpoints in a view: all on a manager, the relevant ones on a worker.
#[derive(Clone, Debug)]
pub struct ViewExtent(Option<EndpointFilter>);

impl ViewExtent {
    /// Whether all endpoints of a service are included.
    pub fn has_all_of(&self, service: &Service) -> bool {
        { self.0.as_ref() }.is_none_or(|part| part.has_all_of(service))
    }
}

impl Inner {
    /// Returns the node's shared watch of the complete state, and starts it if necessary.
    fn follower(&self) -> Result<Arc<Follower>, ProposeError> {
        let running = self.member()?;
        let mut current = super::running::lock(&self.follower);
        // The watch of a former membership has ended.
        if let Some(follower) = current.upgrade().filter(|known| !known.task.is_finished()) {
            return Ok(follower);
        }
        let hub = WatchHub::new(View::default(), self.config.watch);
        hub.set_node(running.node);
        let into = hub.clone();
        let task =
            running.spawn_for_now("full watch", |it| async move { it.follow_all(&into).await });
        let follower = Arc::new(Follower { hub, task });
        *current = Arc::downgrade(&follower);
        Ok(follower)
    }
}

/// Shared reference to the current watch.
pub(super) type WatchSlot = std::sync::Mutex<Weak<Follower>>;
