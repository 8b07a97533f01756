//! Keeps this node's kernel as the cluster's state requires, and reports this host's state to the cluster.

pub(super) mod applied_revision;
pub(super) mod dataplane;
mod drift;
pub(super) mod encryption;
pub(super) mod floating;
pub(super) mod health;
pub(super) mod host_info;
pub(super) mod host_ports;
pub(super) mod kernel_state;
pub(super) mod liveness;
mod name_servers;
pub(super) mod names;
pub(super) mod pmtu;
pub(super) mod port_obstacles;
pub(super) mod reconcile;
pub(super) mod reconcile_stats;
mod routing;
pub(super) mod service_plane;
pub(super) mod small_mtu;
pub(super) mod this_host;
pub(super) mod tunnels;
