//! Answers the local API, from this node's state and the cluster's. Depends on [`node`](crate::node), never the
//! reverse.

mod attach;
mod backend;
pub(crate) mod calls;
pub(crate) mod daemon;
pub(super) mod diagnosis;
mod drain;
mod endpoint_spec;
mod endpoint_update;
mod endpoints;
pub(super) mod fast_path;
pub(crate) mod findings;
mod floating_ips;
mod former;
mod host_ports;
pub(crate) mod idle_services;
pub(super) mod member;
pub(super) mod metrics;
mod naming;
mod network_spec;
mod networks;
mod nodes;
mod numbers;
mod observe;
mod own_ports;
mod plugin;
mod policies;
pub(super) mod portmap;
mod reserve;
pub(super) mod runtime_containers;
mod service_spec;
mod services;
mod source_filter;
pub(super) mod status;
mod swarm;
mod underlay;
mod wait;
