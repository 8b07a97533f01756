use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

use super::{BackendState, EndpointId, Labels, MacAddr, NetworkId, NodeId, Revision, ServiceId};
use crate::codec::since::{Requires, Since};

/// Attachment of a container to a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Chosen by the proposer.
    pub id: EndpointId,
    /// Unique in its network; a DNS label.
    pub name: String,
    /// The network.
    pub network: NetworkId,
    /// Host that runs the container.
    pub node: NodeId,
    /// Allocated from the network's IPv4 subnets, if any; unique in the network.
    pub ipv4: Option<Ipv4Addr>,
    /// Allocated from the network's IPv6 subnets, if any. An endpoint has at least one of the two addresses.
    pub ipv6: Option<Ipv6Addr>,
    /// MAC address of the container's interface.
    pub mac: MacAddr,
    /// Name of the interface inside the container, at most 15 bytes.
    pub ifname: String,
    /// Additional DNS names.
    pub aliases: Vec<String>,
    /// Operator annotations.
    pub labels: Labels,
    /// Network namespace of the container on `node`. Not known yet if the endpoint is reserved, see
    /// [`Attachment::reserved`].
    pub attachment: Attachment,
    /// How the container is managed.
    pub kind: EndpointKind,
    /// The service that the endpoint belongs to, if any; the service is on `network`.
    pub service: Option<ServiceId>,
    /// Weight for the service's new flows; 0 gets none.
    pub weight: u16,
    /// State in its service; meaningless without one.
    pub backend: BackendState,
    /// Last change.
    pub revision: Revision,
    /// Why its container gets no new flows of its service, whatever a health check finds.
    #[serde(with = "Since::<12>")]
    pub hold: Option<Hold>,
}

/// Label of endpoints and services that names a set of replicas, such as a Compose project and service. Workers may
/// share names and a service within such a set.
pub const REPLICA_SET: &str = "weft.replica-set";

/// Label of an endpoint: the Kubernetes namespace of its pod.
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";

/// Returns the [`REPLICA_SET`] of the instances of a pod.
pub fn pod_replicas(namespace: &str, name: &str) -> String {
    format!("pod:{namespace}/{name}")
}

/// State of a container in which it must get no new flows, as its runtime reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// Its program has not started, or has not passed the runtime's health check yet.
    Starting,
    /// It fails the runtime's health check.
    Unhealthy,
    /// Its processes are frozen.
    Paused,
    /// It has received its stop signal, or is about to. Its UDP flows move to other endpoints.
    Stopping,
}

impl Hold {
    /// Returns the state of a held endpoint in its service. Unhealthy endpoints keep their flows.
    pub fn backend(self) -> BackendState {
        match self {
            Self::Starting => BackendState::Starting,
            Self::Unhealthy | Self::Paused | Self::Stopping => BackendState::Unhealthy,
        }
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Starting => "starting",
            Self::Unhealthy => "unhealthy",
            Self::Paused => "paused",
            Self::Stopping => "stopping",
        })
    }
}

/// Label of an endpoint: the ID of its task.
pub const LABEL_TASK: &str = "weft.task";

/// Label of a task's endpoint that `tasks.NAME` lists while it is starting, because it has no health check.
pub const LABEL_LISTED: &str = "weft.listed";

/// Label of a task's endpoint with the number of ports on which its container listens.
pub const LABEL_LISTENS: &str = "weft.listens";

impl Endpoint {
    /// Whether it belongs to a task.
    pub fn is_of_task(&self) -> bool {
        matches!(self.kind, EndpointKind::Docker { .. }) && self.labels.contains_key(LABEL_TASK)
    }

    /// Returns `SERVICE.SLOT` if it belongs to a task, as `docker service ps` prints it.
    pub fn task_name(&self) -> Option<&str> {
        let task = self.labels.get(LABEL_TASK).filter(|_| self.is_of_task())?;
        let mut aliases = self.aliases.iter();
        aliases.find_map(|alias| alias.strip_suffix(task)?.strip_suffix('.'))
    }

    /// Returns the name for people: that of its task, else its own.
    pub fn display_name(&self) -> &str {
        self.task_name().unwrap_or(&self.name)
    }

    /// Whether it belongs to a [`REPLICA_SET`]. Pods that release 0.2.0 has attached lack that label.
    pub fn is_replica_of(&self, set: &str) -> bool {
        match (self.labels.get(REPLICA_SET), self.labels.get(POD_NAMESPACE)) {
            (Some(own), _) => own == set,
            (None, Some(namespace)) => self
                .names()
                .any(|name| pod_replicas(namespace, name) == set),
            (None, None) => false,
        }
    }

    /// Its name and aliases.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        [&self.name].into_iter().chain(&self.aliases)
    }

    /// Its addresses, IPv4 first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + Clone + use<> {
        let v4 = self.ipv4.map(IpAddr::V4).into_iter();
        v4.chain(self.ipv6.map(IpAddr::V6))
    }
}

/// Identifies a network namespace on one host, and detects when its path refers to another one (a reused
/// process id, a reboot).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attachment {
    /// Path of the namespace file: `/proc/PID/ns/net` or a bind mount.
    pub path: String,
    /// `st_dev` of the namespace file.
    pub device: u64,
    /// `st_ino` of the namespace file.
    pub inode: u64,
    /// `/proc/sys/kernel/random/boot_id` at the time of attaching.
    pub boot_id: String,
}

/// Boot ID of reserved endpoints. It differs from every host's, so no kernel programs them.
const PENDING: &str = "pending";

impl Attachment {
    /// Returns the attachment of a reserved endpoint: it has its addresses, but its container's namespace does
    /// not exist yet. Each one counts as a separate namespace.
    pub fn reserved(endpoint: EndpointId) -> Self {
        let [a, b, c, d, e, f, g, h, ..] = endpoint.bytes();
        Self {
            path: "/".to_owned(),
            device: 0,
            inode: u64::from_be_bytes([a, b, c, d, e, f, g, h]),
            boot_id: PENDING.to_owned(),
        }
    }

    /// Whether both identify the same namespace of a node, by whichever path.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.device, self.inode, &self.boot_id) == (other.device, other.inode, &other.boot_id)
    }

    /// Whether the endpoint is reserved.
    pub fn is_reserved(&self) -> bool {
        self.boot_id == PENDING
    }
}

/// How the container is managed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointKind {
    /// Externally: weft only attached the existing namespace.
    Attached,
    /// `weft run`.
    Run {
        /// The command line.
        command: Vec<String>,
        /// Whether it runs without a terminal.
        detached: bool,
    },
    /// The host itself, attached while the network has other endpoints on it; see
    /// [`Driver::has_hosts`](super::Driver::has_hosts).
    Host,
    /// By Docker, which has the endpoint on one of its networks and sets the container's default route.
    Docker {
        /// Docker's ID of the endpoint.
        #[serde(with = "Requires::<11>")]
        endpoint: String,
    },
}

/// Label with the container's id in its runtime.
pub const CONTAINER: &str = "weft.container";

/// Label of an endpoint: the container's name from which its own name derives. Until the container is renamed, the
/// endpoint keeps its name, even one that an operator chose.
pub const CONTAINER_NAME: &str = "weft.container-name";

/// Label of an endpoint: the names of its container that others have, separated by spaces.
pub const MISSING_NAMES: &str = "weft.missing-names";
