//! DNS in containers.

mod conformance;
mod dns;
mod docker;
mod spelling;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    conformance::CASES,
    dns::CASES,
    docker::CASES,
    spelling::CASES,
];
