//! Ports that Docker publishes for tasks, with `mode: host`. Only managers have the tasks, so each node reports its ports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Protocol, ServiceId};

/// A node's ports, by protocol and number.
pub type TaskPorts = BTreeMap<(Protocol, u16), TaskPort>;

/// One port of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskPort {
    /// Whether it serves.
    pub state: TaskPortState,
    /// The task's service.
    pub service: ServiceId,
    /// The container's port.
    pub target: u16,
}

/// State of the task behind a port. Of several tasks, the first in this order counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TaskPortState {
    /// It runs, and has passed its health check.
    Serving,
    /// Its processes are frozen.
    Paused,
    /// It is about to start or to stop.
    Changing,
}
