//! Docker's network plugin, through which `docker run --network app` connects a container to weft's network `app`.
//!
//! ```text
//! dockerd ── calls ──▶ server ─▶ driver ─┬─▶ daemon      addresses and interfaces for containers
//!         ◀── API ─── engine ◀── sync    │               Docker's networks
//!                            ◀── follow ─┘               names, services and health of each container
//! ```
//!
//! The plugin runs inside the agent's process. The modules `call`, `identity`, `networks`, `service_plan` and `state`
//! do no I/O.
//!
//! # Modules
//!
//! - `call` decodes the requests of Docker's plugin protocol, and encodes the responses.
//! - `containers` repairs containers that could not start because their network or the agent was unavailable.
//! - `driver` executes Docker's calls: it reserves an endpoint, and connects it to the container.
//! - `follow` runs one async task per container, which maintains the names, service and health of its endpoints.
//! - `identity` derives the DNS names and the service of a container from its settings.
//! - `inventory` describes Docker's containers and bridges for policies and flows.
//! - `known` records which weft network each Docker network stands for.
//! - `membership` adds an endpoint to the service that its container's labels request.
//! - `namespaces` finds a path through which the agent can open a container's network namespace.
//! - `networks` plans which Docker networks to create and remove.
//! - `reservations` removes reserved endpoints whose container never started.
//! - `server` is the HTTP server that Docker calls. It limits the time of each call.
//! - `service_plan` plans the service that a container's labels request.
//! - `state` decides whether a container may receive connections, and whether it has the addresses that it requested.
//! - `swarm` reads the port and the address ranges that Docker Swarm uses on this host.
//! - `sync` keeps Docker's networks and the endpoints of Docker's containers consistent with the cluster.
//! - `task` provides the networks and endpoints for the containers of tasks.

mod call;
mod containers;
mod driver;
mod follow;
mod identity;
mod inventory;
mod known;
mod membership;
mod namespaces;
mod networks;
mod reservations;
mod server;
mod service_plan;
mod state;
mod swarm;
mod sync;
mod task;

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::net::UnixListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use weft_api::plugin::{DockerReport, PluginBackend};
use weft_api::socket::{ApiSocket, SocketError};
use weft_engine::labels::OWNER;
use weft_engine::{Engine, EngineError, REQUESTS, TIMEOUT};
use weft_host::config::Config;
use weft_host::files::DOCKER_NAMESPACES;

use self::driver::Driver;
use self::known::KnownNetworks;
use self::namespaces::Namespaces;
use self::sync::Synchroniser;

pub use self::call::{OPTION_IP, OPTION_IP6};
pub use self::inventory::{TASK_DIGEST, starting_task};
pub use self::networks::{DRIVER, copy_of};
pub use self::swarm::Swarm;
pub use self::task::{TaskOption, task_network, task_network_id, task_network_name, task_of};

/// Socket by which Docker finds the driver `weft`.
const PLUGIN_SOCKET: &str = "/run/docker/plugins/weft.sock";

/// Serves the plugin until `stop`. Returns once Docker can call it.
pub fn start(
    daemon: Arc<dyn PluginBackend>,
    config: &Config,
    stop: CancellationToken,
) -> Option<JoinHandle<()>> {
    if !config.docker.enabled {
        return None;
    }
    let report = daemon.docker_report();
    let (socket, listener) = match listen(Path::new(PLUGIN_SOCKET)) {
        Ok(listening) => listening,
        Err(SocketError::InUse { .. }) => {
            info!("another agent serves Docker on this host");
            return None;
        }
        Err(error) => {
            warn!(%error, "Docker cannot use weft's networks");
            report.send_replace(Arc::new(DockerReport {
                error: Some(format!("cannot use weft's networks: {error}")),
                ..DockerReport::default()
            }));
            return None;
        }
    };
    let engine = Engine::new(config.docker.socket.clone());
    let known = KnownNetworks::open(&config.data_dir);
    let namespaces = Namespaces::new(engine.clone(), config.run_dir.join(DOCKER_NAMESPACES));
    let driver = Arc::new(Driver::new(daemon, engine, known, namespaces));
    let synchroniser = Synchroniser::new(driver.clone(), config, report);
    Some(weft_base::task::spawn(async move {
        tokio::select! {
            () = server::serve(listener, driver, stop) => {}
            () = synchroniser.run() => {}
        }
        drop(socket);
    }))
}

/// Returns the names of weft's networks in Docker that no container uses.
///
/// # Errors
/// If Docker runs, but gives no answer. A stopped Docker has nothing.
pub async fn unused_networks(config: &Config) -> Result<Vec<String>, EngineError> {
    let used = networks(config).await?.into_iter();
    let unused = used.filter(|(_, users)| users.is_empty());
    Ok(unused.map(|(network, _)| network).collect())
}

/// Returns the names of running and stopped containers that use weft's networks or its Docker socket.
///
/// # Errors
/// As for [`unused_networks`].
pub async fn users(config: &Config) -> Result<BTreeSet<String>, EngineError> {
    let engine = Engine::new(config.docker.socket.clone());
    let clients = unless_stopped(engine.binding(&config.served_sockets()).await)?;
    let clients = clients.iter().map(|client| client.name().to_owned());
    let used = networks(config).await?.into_iter();
    Ok(used.flat_map(|(_, users)| users).chain(clients).collect())
}

/// Returns the names of the containers of this agent's tasks.
///
/// # Errors
/// As for [`unused_networks`].
pub async fn task_containers(config: &Config) -> Result<BTreeSet<String>, EngineError> {
    let engine = Engine::new(config.docker.socket.clone());
    let owner = format!("{OWNER}={}", config.run_dir.display());
    let found = unless_stopped(engine.containers("label", &owner, TIMEOUT).await)?;
    let names = found.into_iter().flat_map(|task| {
        task.names
            .into_iter()
            .filter(move |name| task_of(&config.run_dir, name, &task.labels).is_some())
    });
    Ok(names
        .map(|name| name.trim_start_matches('/').to_owned())
        .collect())
}

/// Returns the longest time that a container of this agent's tasks may take to stop.
///
/// # Errors
/// As for [`unused_networks`].
pub async fn longest_grace(config: &Config) -> Result<Duration, EngineError> {
    let engine = Engine::new(config.docker.socket.clone());
    let names = task_containers(config).await?;
    let inspections = Vec::from_iter(names.iter().map(|name| engine.container(name)));
    let mut found = stream::iter(inspections).buffer_unordered(REQUESTS);
    let mut longest = 0;
    while let Some(container) = found.next().await {
        match container {
            Ok(container) if container.is_started() => {
                longest = longest.max(container.config.stop_timeout.unsigned_abs());
            }
            Ok(_) | Err(EngineError::NotFound(_) | EngineError::Unreachable(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Duration::from_secs(longest))
}

/// Returns weft's networks in Docker with the names of their containers.
async fn networks(config: &Config) -> Result<Vec<(String, Vec<String>)>, EngineError> {
    let engine = Engine::new(config.docker.socket.clone());
    let mut found = Vec::new();
    if !config.docker.enabled {
        return Ok(found);
    }
    for network in unless_stopped(engine.networks().await)? {
        if network.driver == DRIVER {
            let users = unless_stopped(engine.containers("network", &network.id, TIMEOUT).await)?;
            let names = users.into_iter().flat_map(|user| user.names);
            let names = names.map(|name| name.trim_start_matches('/').to_owned());
            found.push((network.name, names.collect()));
        }
    }
    Ok(found)
}

/// Takes a Docker that is not running for one without objects.
fn unless_stopped<T>(answer: Result<Vec<T>, EngineError>) -> Result<Vec<T>, EngineError> {
    match answer {
        Err(EngineError::Unreachable(_)) => Ok(Vec::new()),
        answer => answer,
    }
}

fn listen(path: &Path) -> Result<(ApiSocket, UnixListener), SocketError> {
    let failed = |source| SocketError::Io {
        action: "listen at",
        path: path.to_owned(),
        source,
    };
    if let Some(dir) = path.parent() {
        // Docker creates /run/docker with this mode.
        let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        made.map_err(failed)?;
    }
    let mut socket = ApiSocket::bind(path, None)?;
    let listener = socket
        .take_listener()
        .ok_or(std::io::ErrorKind::NotConnected.into());
    let listener = listener.and_then(UnixListener::from_std).map_err(failed)?;
    Ok((socket, listener))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use weft_host::config::Overrides;

    use super::*;

    #[tokio::test]
    async fn only_a_stopped_docker_has_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let overrides = Overrides {
            file: Some("/dev/null".into()),
            ..Overrides::default()
        };
        let mut config = Config::load(overrides).unwrap();
        config.docker.socket = directory.path().join("docker.sock");
        assert!(users(&config).await.unwrap().is_empty());

        let listener = UnixListener::bind(&config.docker.socket).unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read(&mut [0; 4096]).await;
                let failure =
                    b"HTTP/1.1 500 Failed\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
                let _ = stream.write_all(failure).await;
            }
        });
        assert!(users(&config).await.is_err());
        assert!(unused_networks(&config).await.is_err());
        assert!(task_containers(&config).await.is_err());
    }
}
