//! Serves Docker's API as one daemon.
//!
//! ```text
//! client ─▶ server ─┬─▶ routes ─┬─▶ services, tasks, nodes, ..         answered from the cluster's state
//!                   │           ├─▶ containers, networks, events ─┐    translated by `identity`
//!                   │           └────────────────────────────────▶┴─▶ proxy ─▶ engine
//!                   ├─▶ sessions ─▶ data-plane process ──────────────────────▶ engine
//!                   └─▶ reach ─▶ remote ─▶ server on the task's node
//! ```

mod call;
mod changes;
mod cluster;
mod container_fields;
mod containers;
mod definition;
mod events;
mod exec;
mod fields;
mod files;
mod identity;
mod images;
mod logs;
mod membership;
mod network_spec;
mod networks;
mod nodes;
mod proxy;
mod prune;
mod reach;
mod remote;
mod replica;
mod routes;
mod server;
mod services;
mod sessions;
mod settings;
mod system;
mod tasks;
#[cfg(test)]
mod tests;
mod wire;

pub(crate) use self::changes::record;
pub(crate) use self::definition::PUBLISH_IP;
pub(crate) use self::server::{serve, serve_manager};
pub(crate) use self::sessions::forget_cuts;
