//! Raft consensus among the managers: connects openraft with storage, transport and state machine.

mod compaction;
mod elections;
mod group;
pub(crate) mod history;
mod machine;
mod membership;
mod network;
mod reversion;
mod timers;

pub use compaction::{Compaction, StoreStatus};
pub(crate) use group::{GroupConfig, LEFT_BEHIND, RaftGroup, WriteError};

#[cfg(test)]
mod tests;
