//! Limits of the replicated state. Every manager holds the whole state in memory and in each snapshot.
//! The limits are far above the needs of a cluster of several hundred hosts, and low enough that no
//! client can exhaust a manager.

use std::ops::RangeInclusive;

/// Nodes of a cluster.
pub const NODES: usize = 4096;
/// Highest [number](crate::Network::node_number) of a node on the ingress network. Packet marks have 12 bits for it.
pub const NODE_NUMBER: u16 = 4095;
/// Highest such number of a node whose encrypted ports work beside a plain ingress network.
pub const ENCRYPTED_NODE_NUMBER: u16 = 2047;
/// Managers of a cluster: seven voters, and two more that can replace others before these are removed.
pub const MANAGERS: usize = 9;
/// Removed nodes that are remembered while their certificates are valid.
pub const REMOVED_NODES: usize = 4096;
/// Networks of a cluster.
pub const NETWORKS: usize = 16_384;
/// Endpoints of a cluster.
pub const ENDPOINTS: usize = 262_144;
/// Endpoints of one network: a sandbox holds a forwarding entry for each.
pub const ENDPOINTS_PER_NETWORK: usize = 131_072;
/// Endpoints that share one namespace.
pub const ENDPOINTS_PER_NAMESPACE: usize = 64;
/// Services of a cluster.
pub const SERVICES: usize = 65_536;
/// Containers of one service: every node balances over all of them. A global service on 500 hosts has twice that many
/// while it is updated with `start-first`.
pub const CONTAINERS_PER_SERVICE: usize = 1024;
/// Endpoints that one service can have whatever their size. Before protocol 15, it can have no more.
pub const ENDPOINTS_PER_SERVICE: usize = 512;
/// Approximate memory of the endpoints of a service that has more. Its removal changes them all, in one frame of a watch
/// session.
pub const SERVICE_ENDPOINTS_BYTES: usize = 12 << 20;
/// Networks of one service.
pub const NETWORKS_PER_SERVICE: usize = 16;
/// Published ports of one service: room for the 16,384 ports of a TURN server, and for others beside them.
pub const PORTS_PER_SERVICE: usize = 17_000;
/// Those of them that need a socket each: PROXY protocol, and a task's ports in host mode. Before protocol 15, all of them.
pub const SOCKETS_PER_SERVICE: usize = 1024;
/// Host ports of one endpoint.
pub const PORTS_PER_ENDPOINT: usize = 1024;
/// Client prefixes that one published port accepts.
pub const ALLOW_FROM: usize = 64;
/// Endpoints per command, so that their rows fit into one frame of a watch session.
pub const BACKENDS_PER_COMMAND: usize = 512;
/// Approximate memory of all rows in bytes; keeps a snapshot below [`crate::codec::MAX_LEN`].
pub const STATE_BYTES: usize = 192 << 20;

/// Address pools of a cluster.
pub const POOLS: usize = 16;
/// Longest prefix of an IPv4 subnet: a /29 is the smallest one with room for a gateway and some endpoints.
pub const SUBNET_PREFIX_LONGEST: u8 = 29;
/// Shortest prefix of an IPv4 subnet.
pub const SUBNET_PREFIX_SHORTEST: u8 = 8;
/// Longest prefix of an IPv6 subnet, with as many addresses as the smallest IPv4 subnet.
pub const SUBNET6_PREFIX_LONGEST: u8 = 125;
/// Shortest prefix of an IPv6 subnet.
pub const SUBNET6_PREFIX_SHORTEST: u8 = 32;
/// Number of the last /64 of a /48.
pub const ULA_SUBNETS: u32 = 0xffff;
/// Reserved addresses of one network.
pub const AUX_ADDRESSES: usize = 64;
/// Subnets of one network.
pub const SUBNETS_PER_NETWORK: usize = 16;
/// Static routes of one network.
pub const ROUTES_PER_NETWORK: usize = 64;
/// Routes that one node reports.
pub const HOST_ROUTES: usize = 1024;
/// Prefixes around one node that subnets from the address pools avoid.
pub const SURROUNDINGS: usize = 256;
/// Ports of tasks in host mode that a node reports.
pub const TASK_PORTS: usize = 256;
/// Interfaces that one node reports: those of its control address and its VTEP.
pub const NODE_INTERFACES: usize = 2;
/// Addresses that one node reports.
pub const NODE_ADDRESSES: usize = 64;
/// Notices that one node reports.
pub const NODE_NOTICES: usize = 32;
/// Longest notice.
pub const NOTICE_BYTES: usize = 1024;

/// Ports used by programs that one node reports.
pub const NODE_LISTENERS: usize = 128;
/// Longest name of such a program; the kernel truncates names to 15 bytes.
pub const PROGRAM_BYTES: usize = 64;

/// Longest DNS label (RFC 1035 section 2.3.4).
pub const DNS_LABEL_BYTES: usize = 63;
/// Longest DNS name as text, without the final dot (RFC 1035 section 2.3.4).
pub const DNS_NAME_BYTES: usize = 253;
/// Longest host name on Linux (`HOST_NAME_MAX`).
pub const NODE_NAME_BYTES: usize = 64;
/// Longest interface name: `IFNAMSIZ` without its terminator.
pub const IFNAME_BYTES: usize = 15;
/// Longest version string.
pub const VERSION_BYTES: usize = 64;
/// Additional names of one endpoint.
pub const ALIASES: usize = 32;
/// Labels of one row.
pub const LABELS: usize = 64;
/// Keys and values of one row's labels together.
pub const LABELS_BYTES: usize = 8192;
/// Arguments of a command that `weft run` records.
pub const COMMAND_ARGUMENTS: usize = 1024;
/// Total bytes of those arguments.
pub const COMMAND_BYTES: usize = 16_384;
/// Longest endpoint ID of a container runtime; Docker's have 64 characters.
pub const RUNTIME_ID_BYTES: usize = 128;
/// Longest path of a namespace, or of a health check.
pub const PATH_BYTES: usize = 1024;
/// Longest boot id; the kernel's has 36 characters.
pub const BOOT_ID_BYTES: usize = 64;
/// Longest certificate or key, DER.
pub const DER_BYTES: usize = 16_384;

/// Ports that VXLAN and ESP may use.
pub const DATA_PATH_PORTS: RangeInclusive<u16> = 1024..=49_151;
/// Default UDP port of ESP (RFC 3948 section 2).
pub const ESP_PORT: u16 = 4500;
/// MTU of endpoints in bytes: from the size that every IPv4 host must accept (RFC 791) to the largest IP
/// packet minus the 50 bytes of VXLAN.
pub const MTUS: RangeInclusive<u32> = 576..=65_485;
/// Minimum MTU in bytes of a network with IPv6 (RFC 8200 section 5), such as the ingress network.
pub const IPV6_MTU: u32 = 1280;
/// MTU in bytes of the device that carries a VTEP; loopback devices have the largest.
pub const UNDERLAY_MTUS: RangeInclusive<u32> = 576..=65_536;
/// Lifetime of node certificates in seconds: from ten seconds, for tests of the renewal, to twenty years, the
/// lifetime of the CA.
pub const CERT_EXPIRIES_S: RangeInclusive<u64> = 10..=20 * 365 * 86_400;

/// Range from which unspecified published ports are assigned, as in Docker.
pub const DYNAMIC_PORTS: RangeInclusive<u16> = 30_000..=32_767;
/// Affinity timeout in seconds, up to a week.
pub const AFFINITY_TIMEOUTS_S: RangeInclusive<u32> = 1..=7 * 86_400;
/// Drain timeout in milliseconds, up to an hour.
pub const DRAIN_TIMEOUTS_MS: RangeInclusive<u32> = 0..=3_600_000;
/// Idle timeout in seconds, up to 24 days: the kernel counts it in 31 bits of clock ticks, which may be
/// milliseconds.
pub const IDLE_TIMEOUTS_S: RangeInclusive<u32> = 1..=24 * 86_400;
/// Interval of health checks in milliseconds.
pub const HEALTH_INTERVALS_MS: RangeInclusive<u32> = 100..=3_600_000;
/// Timeout of health checks in milliseconds.
pub const HEALTH_TIMEOUTS_MS: RangeInclusive<u32> = 10..=600_000;
/// Consecutive failed health checks that make an endpoint unhealthy.
pub const HEALTH_RETRIES: RangeInclusive<u16> = 1..=1000;

/// Number of requests whose outcome is remembered for retries.
pub const REQUESTS: usize = 8192;
/// Approximate memory of remembered outcomes in bytes.
pub const REQUESTS_BYTES: usize = 8 << 20;
/// Number of released addresses that a network does not reuse while it has unused ones: as many as in a /16, so
/// only larger networks reuse an address before all have been used.
pub const FREED_ADDRESSES: usize = 65_536;

/// Services with tasks.
pub const WORKLOADS: usize = 8192;
/// Names of images that the cluster remembers although no service has them.
pub const FORMER_IMAGE_NAMES: usize = 512;
/// Replicas of one service, or completions of one job.
pub const REPLICAS: u64 = 4096;
/// Tasks of a cluster, including those that have ended.
pub const TASKS: usize = 100_000;
/// Tasks that a slot keeps, with their containers and logs.
pub const TASK_HISTORY: usize = 5;
/// Longest error of a task, or reason why it waits.
pub const TASK_TEXT_BYTES: usize = 512;
/// Size of the anonymous volumes and bound files in the status of a task.
pub const TASK_MOUNTS_BYTES: usize = 16 << 10;
/// Largest spec of a service, as JSON, apart from a wide range of ports.
pub const SPEC_BYTES: usize = 512 << 10;
/// What a spec may add for each port of such a range. Swarm's API lists them one by one.
pub const PORT_SPEC_BYTES: usize = 96;
/// Largest registry credentials.
pub const REGISTRY_AUTH_BYTES: usize = 64 << 10;
/// Secrets and configs of a cluster.
pub const FILES: usize = 16_384;
/// Largest secret, as in Swarm.
pub const SECRET_BYTES: usize = (500 << 10) - 1;
/// Largest config, as in Swarm.
pub const CONFIG_BYTES: usize = (1000 << 10) - 1;
/// Largest description of a node's Docker. Names of volumes may take half of it.
pub const ENGINE_BYTES: usize = 96 << 10;
/// Size of the sightings of one node: about 1,000 volumes and paths. They share one proposal with the names of its volumes.
pub const STORAGE_BYTES: usize = 64 << 10;
/// Records of volumes.
pub const VOLUME_RECORDS: usize = 100_000;
/// Transfers of volumes in which one node takes part at a time.
pub const NODE_TRANSFERS: usize = 16;
/// Volumes that move together.
pub const TRANSFER_VOLUMES: usize = 256;
/// Ended transfers whose result the cluster remembers.
pub const ENDED_TRANSFERS: usize = 64;
/// Largest list of a Swarm's networks and services: about 4,000 names.
pub const SWARM_NAMES_BYTES: usize = 96 << 10;

/// Policies of a cluster, without those of service labels.
pub const POLICIES: usize = 4096;
/// Selectors and peers of one policy.
pub const POLICY_ENTRIES: usize = 256;
/// Longest selector or peer.
pub const POLICY_ENTRY_BYTES: usize = 512;
/// Floating IPs of a cluster.
pub const FLOATING_IPS: usize = 256;

/// Groups of settings that one node keeps. Each restore adds a few, until an operator settles them.
pub const KEPT_GROUPS_PER_NODE: usize = 16;
/// Memory for the settings that one node keeps.
pub const KEPT_BYTES_PER_NODE: usize = 4 << 20;
/// Memory for all kept settings, which must fit into one message.
pub const KEPT_BYTES: usize = 12 << 20;

/// Default UDP port of the control plane.
pub const CONTROL_PORT: u16 = 2377;

/// Addresses at which a node is dialled, besides the advertised one.
pub const NODE_CANDIDATES: usize = 8;
