//! Containers: `weft run`, attached namespaces, and container runtimes.

mod attach;
mod cni;
mod cni_plugin;
mod containerd;
mod docker;
mod docker_failures;
pub(crate) mod docker_host;
mod docker_interfaces;
mod docker_plugin;
mod docker_services;
mod host_ports;
mod netavark;
mod podman;
mod run;
mod runc;
mod shared_namespace;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    attach::CASES,
    cni::CASES,
    containerd::CASES,
    docker::CASES,
    docker_failures::CASES,
    docker_interfaces::CASES,
    docker_plugin::CASES,
    docker_services::CASES,
    host_ports::CASES,
    netavark::CASES,
    podman::CASES,
    run::CASES,
    runc::CASES,
    shared_namespace::CASES,
];
