//! Hosts at several sites: rented servers, clouds and homes.

mod changeover;
mod dead_ends;
mod idle;
mod lines;
mod near;
mod paths;
mod plain;
mod refusals;
mod relays;
mod wire;
mod world;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    changeover::CASES,
    dead_ends::CASES,
    idle::CASES,
    lines::CASES,
    paths::CASES,
    plain::CASES,
    refusals::CASES,
    relays::CASES,
    near::CASES,
    wire::CASES,
];
