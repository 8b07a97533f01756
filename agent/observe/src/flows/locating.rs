//! Finds the gateway addresses of a starting container during a recording, before the container can end.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use weft_base::mutex::lock;
use weft_model::{Endpoint, EndpointKind};
use weft_policy::survey::container_stand_in;

use super::directory::{SETTLING, addresses_of};
use crate::Observer;

/// Docker needs longer to start and remove even the shortest container.
const POLL: Duration = Duration::from_millis(15);

impl Observer {
    /// Call it before a container gets its addresses, so that their former owners get their last packets. Returns whether
    /// flows are recorded.
    pub async fn expect_container(&self) -> bool {
        if !self.state.recording.is_on() {
            return false;
        }
        let this = self.clone();
        spawn_blocking(move || lock(&this.state.recording.recorder).sample(&this))
            .await
            .unwrap_or(true)
    }

    /// Reads the addresses in an endpoint's namespace. Docker adds some later, so this takes seconds for its containers.
    pub async fn locate_container(self, row: Arc<Endpoint>) {
        let mut known = Vec::new();
        let follow = async {
            while self.state.recording.is_on() {
                let own = row.clone();
                let Ok(Some(mut found)) = spawn_blocking(move || addresses_of(&own)).await else {
                    return;
                };
                found.retain(|address| !known.contains(address));
                known.extend_from_slice(&found);
                if !found.is_empty() {
                    self.assign(row.clone(), found);
                }
                if !matches!(row.kind, EndpointKind::Docker { .. }) {
                    return;
                }
                sleep(POLL).await;
            }
        };
        let _ = timeout(SETTLING, follow).await;
    }

    /// Waits until the inventory has the addresses of a task on Docker's bridge, or no longer has the task.
    pub async fn locate_task(self, id: String) {
        let mut inventory = self.plugin().inventory().subscribe();
        let waited = inventory
            .wait_for(|all| {
                all.containers
                    .get(&id)
                    .is_none_or(|it| !it.addresses.is_empty())
            })
            .await;
        let container = waited.ok().and_then(|all| all.containers.get(&id).cloned());
        if let Some((container, this)) = container.zip(self.plugin().local_node()) {
            self.assign(
                container_stand_in(this, &id, &container),
                container.addresses.iter().copied().collect(),
            );
        }
    }

    /// Does not wait for the recorder, which may be busy for longer than the container runs.
    fn assign(&self, row: Arc<Endpoint>, addresses: Vec<IpAddr>) {
        let this = self.clone();
        spawn_blocking(move || {
            lock(&this.state.recording.recorder).assign(&this, &row, &addresses)
        });
    }
}
