//! Networks: reachability, isolation, MTU, drivers and repair.

mod addresses;
mod bridge_driver;
mod failures;
mod fast_path;
mod growth;
mod host_drift;
mod host_loss;
mod host_networks;
mod macvlan;
mod networks;
mod path_mtu;
mod pod_networks;
mod underlays;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    addresses::CASES,
    bridge_driver::CASES,
    failures::CASES,
    fast_path::CASES,
    fast_path::auto::CASES,
    fast_path::restricted::CASES,
    host_drift::CASES,
    host_loss::CASES,
    host_networks::CASES,
    macvlan::CASES,
    growth::CASES,
    networks::CASES,
    path_mtu::CASES,
    pod_networks::CASES,
    underlays::CASES,
];
