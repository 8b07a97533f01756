//! Raft consensus among the managers: connects openraft with storage, transport and state machine.

pub(crate) mod frozen;
mod group;
pub(crate) mod history;
mod machine;
mod network;
mod reversion;
mod timers;
mod types;

pub(crate) use group::{GroupConfig, LEFT_BEHIND, RaftGroup, WriteError};
#[cfg(test)]
pub(crate) use machine::{Machine, Replica};
pub(crate) use types::*;

#[cfg(test)]
mod tests;
