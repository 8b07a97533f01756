//! Answers the local API, from this node's state and the cluster's. Depends on [`node`](super::node), never the
//! reverse.

pub(crate) mod attach;
mod backend;
pub(crate) mod daemon;
pub(super) mod diagnosis;
mod drain;
mod endpoint_spec;
pub(crate) mod endpoint_update;
mod endpoints;
pub(super) mod former;
mod host_ports;
pub(crate) mod idle_services;
pub(super) mod member;
pub(super) mod metrics;
pub(crate) mod naming;
mod network_spec;
mod networks;
mod nodes;
mod own_ports;
pub(super) mod portmap;
pub(crate) mod reserve;
pub(super) mod runtime_containers;
pub(crate) mod service_spec;
pub(crate) mod services;
mod source_filter;
pub(super) mod status;
mod underlay;
mod wait;
