//! Swarm's services and stacks, through the unmodified docker CLI.

mod api;
mod chaos;
mod commands;
mod data;
mod endings;
mod placement;
mod recovery;
mod secrets;
mod slow_link;
mod swarm;
mod traffic;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    chaos::CASES,
    traffic::CASES,
    placement::CASES,
    data::CASES,
    commands::CASES,
    secrets::CASES,
    recovery::CASES,
    endings::CASES,
    api::CASES,
    slow_link::CASES,
];
