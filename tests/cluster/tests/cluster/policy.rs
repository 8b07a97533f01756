//! Network policy. `tasks::policy` covers stacks.

mod bridges;
mod commands;
mod docker;
mod docker_world;
mod generated;
mod lifecycle;
mod mounts;
mod restore;
mod scene;
mod world;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    generated::CASES,
    lifecycle::CASES,
    restore::CASES,
    commands::CASES,
    docker::CASES,
    bridges::CASES,
    mounts::CASES,
];
