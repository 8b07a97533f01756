//! Encrypted networks: underlay traffic, keys and failures.

mod bridge_ports;
mod bursts;
mod keys;
mod networks;
pub(crate) mod ports;
mod restarts;
pub(crate) mod secret;
mod ways;
mod wire;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    bridge_ports::CASES,
    bursts::CASES,
    keys::CASES,
    networks::CASES,
    ports::CASES,
    ways::CASES,
    restarts::CASES,
    wire::CASES,
];
