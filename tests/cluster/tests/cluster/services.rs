//! Services: virtual IPs, published ports, health checks and egress.

mod client_subnets;
mod egress;
mod endpoint_update;
mod failing;
mod firewalls;
mod health;
mod hooks;
mod idle;
mod ingress;
mod ingress_growth;
mod ipv6;
mod least_conn;
mod lifecycle;
mod port_obstacles;
mod proxy;
mod published;
mod ranges;
pub(crate) mod replacement;
mod schedulers;
mod settings;
pub(crate) mod site;
mod spread;
mod statistics;
pub(crate) mod vip;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    client_subnets::CASES,
    egress::CASES,
    endpoint_update::CASES,
    failing::CASES,
    firewalls::CASES,
    health::CASES,
    hooks::CASES,
    idle::CASES,
    ingress::CASES,
    ingress_growth::CASES,
    ipv6::CASES,
    least_conn::CASES,
    lifecycle::CASES,
    port_obstacles::CASES,
    proxy::CASES,
    published::CASES,
    ranges::CASES,
    replacement::CASES,
    schedulers::CASES,
    settings::CASES,
    spread::CASES,
    statistics::CASES,
    vip::CASES,
];
