//! Repairs containers that cannot start because their network or the agent was away.

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use tracing::{info, warn};
use weft_engine::messages::{blames_weft, lacks_namespace};
use weft_engine::objects::{Container, Listed, Network};
use weft_engine::{EngineError, REQUESTS, TIMEOUT};

use crate::driver::Driver;

/// Tests the error with which a container has failed to start.
type Cause<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// Repairs stopped containers.
#[derive(Clone)]
pub(super) struct Containers {
    driver: Arc<Driver>,
    /// weft's Docker sockets.
    sockets: [PathBuf; 2],
}

impl Containers {
    pub(super) fn new(driver: Arc<Driver>, sockets: [PathBuf; 2]) -> Self {
        Self { driver, sockets }
    }

    /// Connects stopped containers to a network that was created anew, for example after `docker network prune`.
    /// Otherwise Docker would look for the removed one and not start them.
    pub(super) async fn reconnect(&self, network: &str) -> Result<(), EngineError> {
        let engine = &self.driver.engine;
        for listed in engine.containers("network", network, TIMEOUT).await? {
            if listed.state == "running" {
                continue;
            }
            let container = engine.container(&listed.id).await?;
            let mut connections = container.network_settings.networks;
            let Some(mut connection) = connections.remove(network) else {
                continue;
            };
            // Docker adds the start of the id itself.
            connection
                .aliases
                .retain(|alias| !container.id.starts_with(alias));
            match engine.connect(network, &listed.id, &connection).await {
                Ok(()) => info!(
                    name = container.name,
                    network, "connected a stopped container again"
                ),
                Err(error) => {
                    warn!(name = container.name, network, %error, "cannot connect a container")
                }
            }
        }
        Ok(())
    }

    /// Starts, in the background, containers that Docker gave up on because the plugin or weft's socket was away, or
    /// the cluster unavailable.
    pub(super) async fn restart_failed(&self, networks: &[Network]) -> Result<(), EngineError> {
        let engine = &self.driver.engine;
        let exited = engine.containers("status", "exited", TIMEOUT).await?;
        let is_member = |container: &&Listed| {
            let mut keys = container.network_settings.networks.keys();
            keys.any(|key| networks.iter().any(|network| network.is_called(key)))
                || container.binds_any(&self.sockets)
        };
        let mut next: Vec<Listed> = exited.iter().filter(is_member).cloned().collect();
        let this = self.clone();
        weft_base::task::spawn(async move {
            let names_socket = |error: &str| {
                let mut paths = this.sockets.iter().filter_map(|path| path.to_str());
                paths.any(|path| error.contains(path))
            };
            let was_away = |error: &str| blames_weft(error) || names_socket(error);
            let mut is_cause: Cause<'_> = &was_away;
            while !next.is_empty() {
                let started = stream::iter(next).map(|container| this.restart(container, is_cause));
                let started: Vec<_> = started.buffer_unordered(REQUESTS).collect().await;
                // Containers in their namespaces have failed with them.
                let follows =
                    |one: &&Listed| started.iter().flatten().any(|main| is_sidecar(one, main));
                next = exited.iter().filter(follows).cloned().collect();
                is_cause = &lacks_namespace;
            }
        });
        Ok(())
    }

    /// Starts a container if Docker failed to restart it for a certain cause. Returns it if it has started.
    async fn restart(&self, listed: Listed, is_cause: Cause<'_>) -> Option<Listed> {
        let engine = &self.driver.engine;
        let container = engine.container(&listed.id).await.ok()?;
        if !gave_up(&container, is_cause) || self.was_stopped(&container.id).await {
            return None;
        }
        let name = container.name;
        if let Err(error) = engine.start(&listed.id).await {
            warn!(name, %error, "cannot start a container");
            return None;
        }
        info!(name, "started a container that Docker could not start");
        Some(listed)
    }

    /// Whether a user has stopped the container since its last start. Only Docker's own record has this fact.
    async fn was_stopped(&self, id: &str) -> bool {
        let record = self.driver.record(id).await;
        record.is_some_and(|record| record["HasBeenManuallyStopped"] == true)
    }
}

/// Whether Docker should have restarted the container, and failed for a certain cause.
fn gave_up(container: &Container, is_cause: Cause<'_>) -> bool {
    let policy = container.host_config.restart_policy.name.as_str();
    !matches!(policy, "" | "no")
        && container.state.status == "exited"
        && is_cause(&container.state.error)
}

/// Whether a container uses the network namespace of `main`.
fn is_sidecar(container: &Listed, main: &Listed) -> bool {
    let owner = container
        .host_config
        .network_mode
        .strip_prefix("container:");
    owner.is_some_and(|owner| {
        main.id.starts_with(owner) || main.names.contains(&format!("/{owner}"))
    })
}
