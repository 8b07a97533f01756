//! Nodes and tasks of Docker's API. A move decides by them when containers have ended, so a missing state is an
//! error, and an unknown one never counts as ended.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The containers of tasks, by the task's ID.
pub type TaskContainers = BTreeMap<String, TaskContainer>;

/// A task's container, according to its engine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TaskContainer {
    pub(crate) service: String,
    pub(crate) is_of_weft: bool,
    pub(crate) is_started: bool,
    /// Names of its anonymous volumes, by their paths in it.
    pub(crate) anonymous: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Node {
    #[serde(rename = "ID")]
    pub(crate) id: String,
    pub(crate) spec: NodeSpec,
    /// Empty until the node has first reported.
    #[serde(default)]
    pub(crate) description: Description,
    pub(crate) status: NodeStatus,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NodeSpec {
    pub(crate) labels: Option<BTreeMap<String, String>>,
    pub(crate) role: Role,
    pub(crate) availability: Availability,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Manager,
    Worker,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Availability {
    Active,
    Pause,
    Drain,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Description {
    pub(crate) hostname: String,
    pub(crate) engine: EngineDescription,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct EngineDescription {
    pub(crate) engine_version: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NodeStatus {
    pub(crate) state: NodeState,
    #[serde(default)]
    pub(crate) addr: String,
    /// In weft: why the node takes no tasks.
    pub(crate) message: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeState {
    Ready,
    Down,
    /// For example after a change of Swarm's leader.
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Task {
    #[serde(rename = "ID")]
    pub(crate) id: String,
    /// Empty for the container of a `docker run`.
    #[serde(rename = "ServiceID", default)]
    pub(crate) service: String,
    #[serde(rename = "NodeID")]
    pub(crate) node: Option<String>,
    /// `None` in a global service.
    pub(crate) slot: Option<u64>,
    pub(crate) created_at: String,
    pub(crate) spec: Value,
    pub(crate) desired_state: TaskState,
    pub(crate) status: TaskStatus,
    /// Its networks. Only here does Swarm show their specs.
    #[serde(default)]
    pub(crate) networks_attachments: Value,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct TaskStatus {
    pub(crate) state: TaskState,
    pub(crate) err: Option<String>,
    pub(crate) container_status: Option<ContainerStatus>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ContainerStatus {
    #[serde(rename = "ContainerID")]
    pub(crate) id: String,
    #[serde(rename = "PID", default)]
    pub(crate) pid: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TaskState {
    New,
    Pending,
    Ready,
    Starting,
    Running,
    Complete,
    Shutdown,
    Failed,
    Rejected,
    Remove,
    /// Its node has it, or may have it.
    #[serde(other)]
    Other,
}

impl Node {
    pub(crate) fn name(&self) -> &str {
        &self.description.hostname
    }

    pub(crate) fn is_active(&self) -> bool {
        self.spec.availability == Availability::Active
    }

    /// Whether a node of weft has a working Docker.
    pub(crate) fn takes_tasks(&self) -> bool {
        self.status.message.is_none() && !self.description.engine.engine_version.is_empty()
    }
}

impl Task {
    /// Whether it shall run, now or later.
    pub(crate) fn is_wanted(&self) -> bool {
        matches!(self.desired_state, TaskState::Ready | TaskState::Running)
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.status.state == TaskState::Running && self.desired_state == TaskState::Running
    }

    /// Whether its program runs, healthy or not.
    pub(crate) fn runs(&self) -> bool {
        matches!(self.status.state, TaskState::Starting | TaskState::Running)
            && self.has_container()
    }

    /// Whether its program runs or has run.
    pub(crate) fn has_started(&self) -> bool {
        use TaskState::{Complete, Failed, Pending, Shutdown};
        // weft shows a task as pending while it waits for its lost node.
        let is_past = matches!(self.status.state, Complete | Failed | Pending | Shutdown);
        self.runs() || (is_past && self.has_container())
    }

    /// Whether it has ended without being stopped.
    pub(crate) fn has_exited(&self) -> bool {
        use TaskState::{Complete, Failed, Rejected};
        matches!(self.status.state, Complete | Failed | Rejected)
    }

    /// Whether it certainly has no process.
    pub(crate) fn is_idle(&self) -> bool {
        use TaskState::{New, Pending, Shutdown};
        let is_new = matches!(self.status.state, New | Pending) && !self.has_started();
        is_new || self.has_exited() || self.status.state == Shutdown
    }

    fn has_container(&self) -> bool {
        let container = self.status.container_status.as_ref();
        container.is_some_and(|container| !container.id.is_empty())
    }
}
