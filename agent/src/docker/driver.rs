//! Executes Docker's calls.
//!
//! `CreateEndpoint` reserves a weft endpoint, which gives Docker its addresses. `Join` completes it as soon as
//! the container's namespace exists: at once from Docker 28 on, before that some milliseconds after the answer.
//! The agent creates the interface itself, like `weft attach`. Since `Join` returns no gateway, Docker adds a
//! second interface with the default route and the ports of `docker run --publish`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use nix::sys::statfs::{NSFS_MAGIC, statfs};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};
use weft_raft::model::{Endpoint, EndpointKind, View};

use super::call::{Call, CreateEndpoint, CreateNetwork, Interface, Join, NETWORK};
use super::engine::{DURING_CALL, Engine, EngineError};
use super::identity::{Identity, identity};
use super::known::KnownNetworks;
use super::server::Handler;
use crate::api::ApiBackend;
use crate::api::types::{ApiError, AttachRequest, ErrorCode, NetworkCreateRequest};
use crate::daemon::api::daemon::Daemon;
use crate::daemon::api::reserve::reserve;

/// Time for the container's namespace to appear after `Join`.
const SANDBOX_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval of looking for the namespace. The container's program starts shortly after it appears.
const SANDBOX_POLL: Duration = Duration::from_millis(1);
/// Time until Docker lists a network that a user creates.
const CREATION_TIME: Duration = Duration::from_secs(10);
/// Time that `docker stop` waits for the cluster.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before another attempt to complete an endpoint.
const RETRY: Duration = Duration::from_secs(1);

/// Implementation of the plugin.
pub(super) struct Driver {
    pub(super) daemon: Daemon,
    pub(super) engine: Engine,
    pub(super) known: KnownNetworks,
    /// Tasks that wait for a container's namespace, by Docker's endpoint id.
    joining: Mutex<BTreeMap<String, AbortHandle>>,
    /// Names of networks that Docker's users are creating, with the time of the request.
    creating: Mutex<BTreeMap<String, Instant>>,
    /// Notified when a container could not start because the cluster was unavailable.
    pub(super) unavailable: Notify,
}

impl Handler for Driver {
    fn call(self: Arc<Self>, call: Call) -> BoxFuture<'static, Result<Value, String>> {
        Box::pin(async move {
            let result = match call {
                Call::Activate => Ok(json!({"Implements": ["NetworkDriver"]})),
                Call::GetCapabilities => Ok(json!({"Scope": "local"})),
                Call::CreateNetwork(request) => self.create_network(request).await,
                Call::CreateEndpoint(request) => self.create_endpoint(request).await,
                Call::Join(join) => self.clone().join(join).await,
                Call::DeleteEndpoint { endpoint } => {
                    self.remove(&endpoint).await;
                    Ok(json!({}))
                }
                Call::EndpointOperInfo => Ok(json!({"Value": {}})),
                // The weft network stays: other hosts use it.
                Call::DeleteNetwork { .. } | Call::Leave { .. } | Call::Notification => {
                    Ok(json!({}))
                }
            };
            result.map_err(|error: ApiError| {
                if matches!(error.code, ErrorCode::NoLeader | ErrorCode::TimedOut) {
                    self.unavailable.notify_one();
                }
                error.message
            })
        })
    }

    fn abandoned(self: Arc<Self>, call: Call) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Call::CreateEndpoint(request) = call {
                self.unavailable.notify_one();
                self.remove(&request.endpoint).await;
            }
        })
    }
}

impl Driver {
    pub(super) fn new(daemon: Daemon, engine: Engine, known: KnownNetworks) -> Self {
        Self {
            daemon,
            engine,
            known,
            joining: Mutex::default(),
            creating: Mutex::default(),
            unavailable: Notify::new(),
        }
    }

    /// Returns this node's endpoint by Docker's id.
    pub(super) fn endpoint(&self, id: &str) -> Option<Arc<Endpoint>> {
        let this = self.daemon.control.membership()?.node;
        let is_wanted = |row: &&Arc<Endpoint>| match &row.kind {
            EndpointKind::Docker { endpoint } => endpoint == id,
            _ => false,
        };
        self.daemon
            .control
            .with_index(|_, index| index.endpoints_on(this).find(is_wanted).cloned())
    }

    async fn create_network(&self, request: CreateNetwork) -> Result<Value, ApiError> {
        self.state_received().await?;
        let CreateNetwork {
            id,
            network: name,
            internal,
            managed,
        } = request;
        let existing = self.daemon.control.with_view(|view| {
            let mut rows = view.networks.values();
            rows.find(|row| row.name == name)
                .map(|row| row.settings.internal)
        });
        match existing {
            Some(existing) if existing == internal => {}
            Some(true) => {
                return Err(ApiError::invalid(format!(
                    "weft network {name} has no external connectivity; add --internal"
                )));
            }
            Some(false) => {
                return Err(ApiError::invalid(format!(
                    "weft network {name} has external connectivity; omit --internal"
                )));
            }
            None if managed => {
                return Err(ApiError::not_found(format!(
                    "weft network {name} has been removed"
                )));
            }
            None => {
                let mut request = NetworkCreateRequest {
                    name: name.clone(),
                    ..NetworkCreateRequest::default()
                };
                request.settings.internal = internal;
                self.creating().insert(name.clone(), Instant::now());
                self.daemon.network_create(request).await?;
            }
        }
        self.known.insert(id, name);
        Ok(json!({}))
    }

    /// Whether a user of Docker is creating this network. Docker lists it only after the plugin's answer, and old
    /// versions would create a second one.
    pub(super) fn is_creating(&self, network: &str) -> bool {
        let mut creating = self.creating();
        creating.retain(|_, since| since.elapsed() < CREATION_TIME);
        creating.contains_key(network)
    }

    fn creating(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        self.creating.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves an endpoint. Its name follows in `Join`.
    async fn create_endpoint(&self, request: CreateEndpoint) -> Result<Value, ApiError> {
        self.state_received().await?;
        let network = match self.known.of(&request.network) {
            Some(name) => name,
            None => self.ask_network(&request.network).await?,
        };
        let mac_was_set = request.mac.is_some();
        let wanted = AttachRequest {
            ip: request.ip,
            ip6: request.ip6,
            mac: request.mac,
            ..AttachRequest::new(network)
        };
        let kind = EndpointKind::Docker {
            endpoint: request.endpoint,
        };
        let row = reserve(&self.daemon, wanted, kind).await?;
        let mut interface = self.daemon.control.with_view(|view| Interface {
            address: with_prefix(view, &row, row.ipv4.map(IpAddr::V4)),
            address_ipv6: with_prefix(view, &row, row.ipv6.map(IpAddr::V6)),
            mac_address: String::new(),
        });
        if !mac_was_set {
            interface.mac_address = row.mac.to_string();
        }
        Ok(json!({"Interface": interface}))
    }

    async fn ask_network(&self, id: &str) -> Result<String, ApiError> {
        let network = self.engine.network(id, DURING_CALL).await;
        let mut network = network.map_err(|error| {
            ApiError::failed(format!("cannot read the options of this network: {error}"))
        })?;
        network.options.remove(NETWORK).ok_or_else(|| {
            ApiError::invalid(format!(
                "Docker's network {} has no option weft.network; create another one",
                network.name
            ))
        })
    }

    async fn join(self: Arc<Self>, join: Join) -> Result<Value, ApiError> {
        let row = self.endpoint(&join.endpoint).ok_or_else(|| {
            ApiError::not_found("the container's endpoint has been removed; start it again")
        })?;
        // Docker does not answer while it starts. The name is then set when it does.
        let identity = match self.identity_during_call(&join).await {
            Ok(identity) => identity.map_err(ApiError::invalid)?,
            Err(error) => {
                debug!(%error, "the name of a container is not known yet");
                Identity::default()
            }
        };
        self.prepare_service(&row, &identity).await?;
        if is_namespace(&join.sandbox) {
            self.assume(&row, &identity, Some(&join.sandbox)).await?;
        } else {
            self.complete_later(join, row, identity);
        }
        Ok(json!({}))
    }

    async fn identity_during_call(
        &self,
        join: &Join,
    ) -> Result<Result<Identity, String>, EngineError> {
        let mut network = self.engine.network(&join.network, DURING_CALL).await?;
        let connecting = network.containers.remove(&format!("ep-{}", join.endpoint));
        let Some(connecting) = connecting else {
            return Ok(Ok(Identity::default()));
        };
        let containers = self
            .engine
            .containers("name", &connecting.name, DURING_CALL)
            .await?;
        let full = format!("/{}", connecting.name);
        let mut containers = containers.into_iter();
        let container = containers.find(|one| one.names.contains(&full));
        let labels = container.map(|one| one.labels).unwrap_or_default();
        Ok(identity(&connecting.name, &labels, &[]))
    }

    /// Completes an endpoint once the container's namespace exists.
    fn complete_later(self: Arc<Self>, join: Join, row: Arc<Endpoint>, identity: Identity) {
        let Join {
            endpoint, sandbox, ..
        } = join;
        let this = self.clone();
        let completing = async move {
            let deadline = Instant::now() + SANDBOX_TIMEOUT;
            while !is_namespace(&sandbox) {
                if Instant::now() > deadline {
                    return;
                }
                sleep(SANDBOX_POLL).await;
            }
            while let Err(error) = this.assume(&row, &identity, Some(&sandbox)).await {
                warn!(endpoint = %row.id, %error, "cannot connect a Docker container yet");
                sleep(RETRY).await;
            }
        };
        let task = crate::task::spawn(completing);
        let mut joining = self.joining();
        joining.retain(|_, task| !task.is_finished());
        joining.insert(endpoint, task.abort_handle());
    }

    /// Removes an endpoint. Docker needs success even if it does not exist. If the cluster is unavailable, the
    /// agent removes it later.
    async fn remove(&self, endpoint: &str) {
        if let Some(task) = self.joining().remove(endpoint) {
            task.abort();
        }
        let Some(row) = self.endpoint(endpoint) else {
            return;
        };
        // Continues in the background after the timeout.
        let removing = self.daemon.detach(row.id.to_string(), true);
        match timeout(REMOVAL_TIMEOUT, removing).await {
            Ok(Err(error)) if error.code != ErrorCode::NotFound => {
                warn!(endpoint = %row.id, %error, "cannot remove the endpoint of a container yet");
            }
            _ => {}
        }
    }

    fn joining(&self) -> MutexGuard<'_, BTreeMap<String, AbortHandle>> {
        self.joining.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until this node knows the cluster's current state. After a reboot, Docker's first calls may arrive
    /// earlier.
    async fn state_received(&self) -> Result<(), ApiError> {
        if self.daemon.control.membership().is_none() {
            return Err(ApiError::not_member());
        }
        let mut kernel = self.daemon.kernel.clone();
        // The server limits the time.
        let received = kernel.wait_for(|state| state.seen > 0).await;
        received
            .map(drop)
            .map_err(|_| ApiError::failed("the weft agent is stopping"))
    }
}

/// Formats an address with the prefix length of its subnet; empty without an address.
fn with_prefix(view: &View, row: &Endpoint, address: Option<IpAddr>) -> String {
    let subnet = |address| view.networks.get(&row.network)?.subnet_of(address);
    address.map_or_else(String::new, |address| match subnet(address) {
        Some(subnet) => format!("{address}/{}", subnet.cidr.prefix_len()),
        None => ipnet::IpNet::from(address).to_string(),
    })
}

/// Whether a network namespace is mounted at this path. Docker creates the file before the mount.
pub(super) fn is_namespace(path: &Path) -> bool {
    statfs(path).is_ok_and(|found| found.filesystem_type() == NSFS_MAGIC)
}
