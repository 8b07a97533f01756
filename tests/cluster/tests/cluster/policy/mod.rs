//! Network policy. `tasks::policy` covers stacks.

mod commands;
mod generated;
mod lifecycle;
mod world;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[generated::CASES, lifecycle::CASES, commands::CASES];
