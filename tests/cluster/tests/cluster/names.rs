//! DNS in containers.

mod conformance;
mod dns;
mod docker;
mod own_server;
mod spelling;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    conformance::CASES,
    dns::CASES,
    docker::CASES,
    own_server::CASES,
    spelling::CASES,
];
