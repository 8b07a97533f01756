//! Protocol versions from which a cluster has each feature.

/// Protocol version from which nodes report the ports used by their programs, and such ports are not
/// published.
pub const HOST_PORTS: u16 = 9;

/// Protocol version from which nodes report their surroundings and interfaces, and `--allow-overlap`
/// accepts a subnet within a host's route.
pub const ADDRESS_RANGES: u16 = 9;

/// Protocol version from which names may have `_` and upper case, and aliases also dots.
pub const WRITTEN_NAMES: u16 = 12;

/// Protocol version from which replicas on workers share names and services, containers can be held back from their
/// service, and services outlast the restart of their containers.
pub const REPLICAS: u16 = 12;

/// Protocol version from which nodes verify their position in the cluster's history, restore services with their
/// addresses, and use the longer default timing.
pub const HISTORIES: u16 = 12;

/// Protocol version from which managers check the host ports of endpoints.
pub const ENDPOINT_PORTS: u16 = 12;

/// Protocol version from which agents call each other by topic.
pub const TOPICS: u16 = 12;

/// Protocol version from which the cluster runs tasks, and nodes can be paused.
pub const TASKS: u16 = 12;

/// Protocol version from which the cluster stores where volumes were used.
pub const VOLUME_RECORDS: u16 = 13;

/// Protocol version from which nodes report the names in a Swarm that they manage, and the containers of its tasks.
pub const SWARM_REPORTS: u16 = 13;

/// Protocol version from which changed files wait for their deployment, and removed services and networks stay until
/// their tasks have stopped.
pub const DEPLOYMENTS: u16 = 13;

/// Protocol version from which nodes report a Docker that hangs.
pub const ENGINE_PROBES: u16 = 13;

/// Protocol version from which a worker cannot undo a manager's pause or drain.
pub const MANAGED_AVAILABILITY: u16 = 13;

/// Protocol version from which nodes and networks have dates.
pub const DATES: u16 = 13;

/// Protocol version from which refusals and notices have a cause and a separate remedy.
pub const CAUSES: u16 = 13;

/// Protocol version from which nodes test their tunnels continuously, and report their problems to the managers.
pub const FINDINGS: u16 = 13;

/// Protocol version from which the cluster has network policies.
pub const POLICIES: u16 = 13;

/// Protocol version from which the cluster has floating IPs, and services with one port number have distinct mesh ports.
pub const FLOATING_IPS: u16 = 13;

/// Protocol version from which networks get further subnets from the pools.
pub const GROWING_NETWORKS: u16 = 13;

/// Protocol version from which networks can leave the fast path to each host, and nodes answer its probes.
pub const AUTO_FAST_PATH: u16 = 13;

/// Protocol version from which managers reach the containers of tasks on other nodes.
pub const REMOTE_CONTAINERS: u16 = 13;

/// Protocol version from which deployments pin images, and nodes get images from each other.
pub const PEER_IMAGES: u16 = 13;

/// Protocol version from which the published ports of services on encrypted networks are encrypted between nodes.
pub const ENCRYPTED_PORTS: u16 = 14;

/// Protocol version from which records identify data, and cover bound paths and shared storage.
pub const DATA_IDENTITY: u16 = 14;

/// The cluster remembers the releases of pinned names, and transfers omit the layers that their receiver has.
pub const RELEASES: u16 = 14;

/// Nodes test requests, report their routers, and compare their fitness for floating IPs.
pub const REQUESTS: u16 = 14;

/// Networks grow in a rarely used part of their pool.
pub const REMOTE_GROWTH: u16 = 14;

/// Policies filter on Docker's bridges, recognise nodes at published ports, and have the peers `internet` and `own-stack`.
pub const BRIDGE_POLICIES: u16 = 14;

/// The cluster encrypts between sites, and a joining host tests its paths first.
pub const SITES: u16 = 14;

/// Volumes move, services are rebalanced, and nodes announce their shutdown.
pub const UPKEEP: u16 = 14;

/// Overlay networks can be the pod network of Kubernetes.
pub const POD_NETWORKS: u16 = 14;
/// An update fails if a new task does not listen although its predecessor did.
pub const SILENT_RELEASES: u16 = 15;
/// A service can publish more than 1,024 ports.
pub const PORT_RANGES: u16 = 15;
