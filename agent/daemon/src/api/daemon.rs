//! State that all API requests share.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ipnet::Ipv4Net;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::{Semaphore, watch};
use weft_api::UpkeepBackend;
use weft_api::plugin::DockerReport;
use weft_api::types::{ApiError, Feature};
use weft_dataplane::DataplanePaths;
use weft_enforcement::Enforcer;
use weft_host::config::Config;
use weft_host::files::GATEWAY_HUB;
use weft_model::command::{Command, Object};
use weft_model::{Endpoint, Id, NodeId, NumbersOf, Service, ServiceId, View};
use weft_node::dataplane::DataplaneReport;
use weft_node::dataplane::docker_sockets::DockerSockets;
use weft_node::encryption::EncryptionLink;
use weft_node::floating::FloatingIps;
use weft_node::health;
use weft_node::health_reasons::Reasons;
use weft_node::kernel_state::KernelState;
use weft_node::names::NamesReport;
use weft_node::reconcile_stats::Passes;
use weft_node::service_plane;
use weft_node::tunnels::Tunnels;
use weft_observe::ObserverState;
use weft_overlay::IPV6;
use weft_overlay::fast::FastPath;
use weft_raft::control::{ControlPlane, Everything};
use weft_runtimes::runtime::records::Records;
use weft_swarm::{Departure, Storage};
use weft_translate::dns::ExpectedEndpoints;

use super::findings::Findings;
use super::numbers::GATHERINGS;
use super::paths::OtherPaths;
use super::pod_networks::JoinFailures;
use crate::events::EventBroadcaster;
use crate::former_addresses::FormerAddresses;
use crate::task_report::TaskReader;

/// Timeout for committing a change.
pub(super) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of reads for data that only the leader has.
pub(super) const ASK_LEADER: Duration = Duration::from_millis(500);
/// Timeout for data that only managers have. Without an answer, a worker shows its own data.
const ASK_MANAGER: Duration = Duration::from_secs(1);

/// Implementation of the local API. Clones share their state.
#[derive(Clone)]
pub(crate) struct Daemon {
    pub(crate) control: ControlPlane,
    pub(crate) kernel: watch::Receiver<Arc<KernelState>>,
    pub(super) dataplane: watch::Receiver<Arc<DataplaneReport>>,
    pub(super) encryption: EncryptionLink,
    pub(super) names: watch::Receiver<Arc<NamesReport>>,
    /// State of networks in this host's Docker.
    pub(super) docker: watch::Sender<Arc<DockerReport>>,
    pub(crate) docker_sockets: DockerSockets,
    pub(super) departure: watch::Sender<Departure>,
    /// Reserved endpoints whose namespace exists, for DNS.
    pub(super) expected: watch::Sender<ExpectedEndpoints>,
    pub(super) node_name: Option<String>,
    pub(super) gateway_subnet: Option<Ipv4Net>,
    /// Directory of the sandboxes' namespaces.
    pub(super) netns_dir: PathBuf,
    /// File of the gateway's namespace.
    pub(super) hub: PathBuf,
    /// Counters of reconciliations.
    pub(super) passes: Arc<Passes>,
    /// Counters of health probes.
    pub(super) probes: watch::Receiver<health::ProbeCounters>,
    /// Former addresses of this node's endpoints.
    pub(crate) former: FormerAddresses,
    pub(crate) join_failures: JoinFailures,
    /// Files that the agent shares with the plugins.
    pub(super) records: Records,
    /// Tests the paths to other nodes.
    pub(crate) tunnels: Tunnels,
    pub(crate) findings: Findings,
    pub(super) other_paths: OtherPaths,
    /// Sockets of the data-plane processes.
    pub(super) dataplane_paths: DataplanePaths,
    /// Directory of the persistent state.
    pub(super) data_dir: PathBuf,
    pub(crate) events: EventBroadcaster,
    pub(super) reasons: Reasons,
    pub(crate) task_reader: TaskReader,
    /// Measures volumes. Tasks have their own, so that no start waits for a measurement.
    pub(super) storage: Arc<Storage>,
    /// Weak, because it holds this daemon.
    pub(crate) upkeep: Arc<OnceLock<Weak<dyn UpkeepBackend>>>,
    pub(super) features: Arc<[Feature]>,
    /// Limits concurrent collections of statistics.
    pub(super) gatherings: Arc<Semaphore>,
    pub(super) observed: Arc<ObserverState>,
    pub(super) fast_path: FastPath,
    pub(crate) floating: FloatingIps,
    pub(crate) enforcer: Enforcer,
    random: SystemRandom,
}

/// Dependencies of a [`Daemon`].
pub(crate) struct DaemonParts {
    /// Access to the cluster.
    pub(crate) control: ControlPlane,
    /// Observed state of this node's kernel.
    pub(crate) kernel: watch::Receiver<Arc<KernelState>>,
    /// Reports of the data-plane process.
    pub(crate) dataplane: watch::Receiver<Arc<DataplaneReport>>,
    /// Sockets of the Docker API.
    pub(crate) docker_sockets: DockerSockets,
    /// State of encrypted networks on this node.
    pub(crate) encryption: EncryptionLink,
    /// Tests the paths to other nodes.
    pub(crate) tunnels: Tunnels,
    /// State of name resolution inside containers.
    pub(crate) names: watch::Receiver<Arc<NamesReport>>,
    /// Reserved endpoints whose namespace exists, for DNS.
    pub(crate) expected: watch::Sender<ExpectedEndpoints>,
    /// Counters of reconciliations.
    pub(crate) passes: Arc<Passes>,
    /// Fast path of this node's networks.
    pub(crate) fast_path: FastPath,
    /// Enforces network policies.
    pub(crate) enforcer: Enforcer,
    /// Elections of floating IPs.
    pub(crate) floating: FloatingIps,
    /// Event channel.
    pub(crate) events: EventBroadcaster,
    /// Reasons why backends are unhealthy.
    pub(crate) reasons: Reasons,
    /// Counters of health probes.
    pub(crate) probes: watch::Receiver<health::ProbeCounters>,
}

impl Daemon {
    pub(crate) fn new(parts: DaemonParts, features: Vec<Feature>, config: &Config) -> Self {
        Self {
            control: parts.control,
            kernel: parts.kernel,
            dataplane: parts.dataplane,
            encryption: parts.encryption,
            names: parts.names,
            docker: watch::Sender::default(),
            docker_sockets: parts.docker_sockets,
            departure: watch::Sender::default(),
            expected: parts.expected,
            node_name: config.node_name.clone(),
            gateway_subnet: config.gateway_subnet,
            netns_dir: config.netns_dir(),
            hub: config.run_dir.join(GATEWAY_HUB),
            passes: parts.passes,
            probes: parts.probes,
            former: FormerAddresses::open(&config.data_dir),
            join_failures: JoinFailures::default(),
            records: Records::of(&config.socket),
            tunnels: parts.tunnels,
            findings: Findings::default(),
            other_paths: OtherPaths::default(),
            dataplane_paths: DataplanePaths::new(&config.run_dir),
            data_dir: config.data_dir.clone(),
            events: parts.events,
            reasons: parts.reasons,
            task_reader: TaskReader::default(),
            upkeep: Arc::default(),
            storage: Arc::new(Storage::new(config.docker.socket.clone())),
            features: features.into(),
            gatherings: Arc::new(Semaphore::new(GATHERINGS)),
            observed: Arc::new(ObserverState::new(
                config,
                parts.fast_path.clone(),
                parts.enforcer.clone(),
            )),
            enforcer: parts.enforcer,
            fast_path: parts.fast_path,
            floating: parts.floating,
            random: SystemRandom::new(),
        }
    }

    /// Returns whether this host's kernel supports IPv6.
    pub(crate) fn has_ipv6(&self) -> bool {
        let mut features = self.features.iter();
        !features.any(|feature| feature.name == IPV6 && !feature.present)
    }

    /// Returns this node's id, or an error if it is in no cluster.
    pub(crate) fn this(&self) -> Result<NodeId, ApiError> {
        Ok(self.control.member()?.node)
    }

    /// Commits a command and waits until this node's view reflects it, so that subsequent reads here include
    /// the change.
    pub(crate) async fn propose(&self, command: Command) -> Result<Object, ApiError> {
        let applied = self.control.propose(command, PROPOSE_TIMEOUT).await?;
        self.control
            .wait_revision(applied.revision, PROPOSE_TIMEOUT)
            .await?;
        Ok(applied.object)
    }

    /// Like [`Self::propose`], for a command that creates or changes an endpoint.
    pub(crate) async fn propose_endpoint(
        &self,
        command: Command,
    ) -> Result<Arc<Endpoint>, ApiError> {
        match self.propose(command).await? {
            Object::Endpoint(row) => Ok(row),
            _ => Err(ApiError::failed(
                "unexpected response from the cluster: not an endpoint",
            )),
        }
    }

    /// Like [`Self::propose`], for a command that creates or changes a service.
    pub(crate) async fn propose_service(&self, command: Command) -> Result<Arc<Service>, ApiError> {
        service_of(self.propose(command).await?)
    }

    pub(crate) fn random_id(&self) -> Result<Id, ApiError> {
        let mut bytes = [0; Id::LEN];
        self.random
            .fill(&mut bytes)
            .map_err(|_| ApiError::failed("the system's random number generator failed"))?;
        Ok(Id::new(bytes))
    }

    pub(crate) fn member_view<R>(
        &self,
        look: impl FnOnce(&View, NodeId) -> Result<R, ApiError>,
    ) -> Result<R, ApiError> {
        let this = self.this()?;
        self.control.with_view(|view| look(view, this))
    }

    /// Returns the full cluster state; this node's own view contains only the endpoints relevant to it.
    pub(super) async fn everything(&self) -> Result<Everything, ApiError> {
        Ok(self.control.everything(ASK_MANAGER).await?)
    }

    /// Returns the statistics of this node's backends, for one service or for all.
    pub(super) async fn own_numbers(&self, service: Option<ServiceId>) -> NumbersOf {
        let kernel = self.kernel.borrow().clone();
        service_plane::numbers(&self.control, &kernel, service).await
    }
}

/// Returns the service that a command has created or changed.
pub(super) fn service_of(object: Object) -> Result<Arc<Service>, ApiError> {
    match object {
        Object::Service(row) => Ok(row),
        _ => Err(ApiError::failed(
            "unexpected response from the cluster: not a service",
        )),
    }
}
