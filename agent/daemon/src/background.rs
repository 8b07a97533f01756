//! The daemon's own work, which no request starts. It uses the state and the operations of `api`, never the reverse.

pub(crate) mod findings;
pub(crate) mod fitness;
mod follow_up;
pub(crate) mod idle_services;
pub(crate) mod missing_names;
pub(crate) mod pod_networks;
