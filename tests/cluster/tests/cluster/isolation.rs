//! Isolation of containers, local users, workers and strangers.

mod host_effects;
mod host_ports;
mod local_users;
mod overload;
mod permissions;
mod sources;
mod tunnels;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    host_effects::CASES,
    host_ports::CASES,
    local_users::CASES,
    overload::CASES,
    permissions::CASES,
    sources::CASES,
    tunnels::CASES,
];
