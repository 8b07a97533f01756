//! Tasks. The planner writes their plans and the nodes their statuses, so the two never conflict.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Found, Stamp};
use crate::codec::since::Since;
use crate::rows::{NodeId, Protocol, Revision, ServiceId, TaskId};

/// One container of a workload. It runs once, on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// Chosen by the planner.
    pub id: TaskId,
    /// Its workload.
    pub service: ServiceId,
    /// Version and times.
    pub stamp: Stamp,
    /// The planner's decisions.
    pub plan: TaskPlan,
    /// Its node's last report.
    pub status: TaskStatus,
}

/// The place that successive tasks take in a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Slot {
    /// Of a replicated workload.
    Number(u64),
    /// Of a global workload.
    Node(NodeId),
}

/// Decisions about a task. Times are those of the leader's clock, in milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskPlan {
    /// Its slot.
    pub slot: Slot,
    /// Order within the slot.
    pub serial: u64,
    /// The definition that it runs.
    pub definition: Revision,
    /// The run of a job that it belongs to.
    pub iteration: Option<Revision>,
    /// `None` while no node fits.
    pub node: Option<NodeId>,
    /// The node on which its slot has last run before.
    pub home: Option<NodeId>,
    /// What its node must do.
    pub desired: Desired,
    /// Why it exists.
    pub cause: Cause,
    /// Whether it starts while its predecessor runs.
    pub starts_first: bool,
    /// Whether it has ended, and the restart policy leaves its slot empty.
    pub is_final: bool,
    /// Restarts that have led to it.
    pub restarts: Restarts,
    /// Creation.
    pub since_ms: u64,
    /// Time between its creation and its earliest start.
    pub delay_ms: u64,
    /// When the planner first saw it running or ended.
    pub settled_ms: Option<u64>,
    /// Why it waits, or was given up. Empty for a task without a node until the planner has looked for one.
    pub reason: String,
    /// Set if it has left local volumes behind.
    pub warning: String,
    /// Decisions about its storage.
    #[serde(with = "Since::<14>")]
    pub data: DataPlan,
    /// Whether an earlier task of its slot has listened on a published port. In an update, this one must do so too.
    #[serde(with = "Since::<15>")]
    pub follows_listener: bool,
}

/// Decisions about the storage of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataPlan {
    /// Whether the planner has never permitted its start. Such a task cannot write, even on a lost node.
    pub is_withheld: bool,
    /// Whether its reason to wait may last until an operator acts.
    pub is_blocked: bool,
    /// What its node must find just before the start, by volume or path.
    pub expected: BTreeMap<String, Found>,
    /// Set if it uses data that nothing protects, or an old copy.
    pub notice: String,
    /// The anonymous volumes that it takes over, by their paths in the container.
    #[serde(with = "Since::<15>")]
    pub anonymous: BTreeMap<String, String>,
}

/// Restarts of a slot since its definition changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarts {
    /// All restarts.
    pub count: u64,
    /// Consecutive restarts after short runs.
    pub streak: u32,
    /// Times of those within the restart policy's window.
    pub recent_ms: Vec<u64>,
}

/// Why a task was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// Its slot was empty.
    Vacancy,
    /// Its predecessor has ended or is lost.
    Restart,
    /// Its predecessor is outdated.
    Update,
    /// Its predecessor must leave its node.
    Eviction,
}

/// Desired state of a task. It only advances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Desired {
    /// Its container exists.
    Ready,
    /// Its container runs.
    Running,
    /// Its container has stopped, and keeps its logs.
    Shutdown,
    /// Its container stops, and the task is forgotten.
    Remove,
}

/// Observed state of a task. It only advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TaskState {
    /// No node has reported on it.
    #[default]
    Pending,
    /// Its node pulls the image and creates the container.
    Preparing,
    /// Its container exists.
    Ready,
    /// Its container runs, but gets no requests yet.
    Starting,
    /// It serves.
    Running,
    /// Its program has exited with status 0.
    Complete,
    /// It was stopped on request, or by its host: in a restart of Docker, in a reboot, or because the node leaves.
    Shutdown,
    /// It has ended in another way.
    Failed,
    /// Its container could not be created.
    Rejected,
}

/// A node's report on a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStatus {
    /// Observed state.
    pub state: TaskState,
    /// When it was reached, by the node's clock.
    pub time_ms: u64,
    /// Why it has failed, or makes no progress. While it runs: how it differs from its spec.
    pub error: String,
    /// Docker's ID of its container; empty without one.
    pub container: String,
    /// Whether its program has ever run.
    pub has_started: bool,
    /// Its main process; 0 without one.
    pub pid: u32,
    /// Exit status, once it has ended.
    pub exit_code: i32,
    /// Ports on its host: protocol, target and published port.
    pub ports: Vec<(Protocol, u16, u16)>,
    /// Whether `error` only reports progress: of the transfer of its image, or of the wait for its ports.
    #[serde(with = "Since::<13>")]
    pub is_progress: bool,
    /// Paths of its anonymous volumes, as nodes of protocol 14 have reported them.
    #[serde(with = "Since::<14>")]
    pub anonymous: Vec<String>,
    /// Its writable anonymous volumes and bound files.
    #[serde(with = "Since::<15>")]
    pub mounts: Vec<MountStatus>,
}

/// A mount that holds data only once a task has changed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountStatus {
    /// Docker's name of the volume, or the file's path on the host.
    pub source: String,
    /// Its path in the container.
    pub target: String,
    /// Whether this task has changed it, or has taken it over from one that did.
    pub is_changed: bool,
}

impl MountStatus {
    /// Approximate size.
    pub fn bytes(&self) -> usize {
        self.source.len() + self.target.len() + 3
    }
}

impl Task {
    /// Returns its name as Swarm forms it: `SERVICE.SLOT.ID`.
    pub fn name(&self, service: &str) -> String {
        format!("{service}.{}.{}", self.plan.slot, self.id)
    }

    /// Whether it shall run, now or later.
    pub fn is_wanted(&self) -> bool {
        self.plan.desired <= Desired::Running
    }

    /// Whether it runs, and shall continue.
    pub fn is_serving(&self) -> bool {
        self.is_wanted() && self.status.state == TaskState::Running && !self.is_stranded()
    }

    /// Whether it waits for its lost node, where it may or may not run.
    pub fn is_stranded(&self) -> bool {
        self.plan.desired == Desired::Running && !self.plan.reason.is_empty()
    }

    /// Whether its container has this anonymous volume, or will get it.
    pub fn has_anonymous(&self, volume: &str) -> bool {
        let own = self.status.mounts.iter().map(|mount| &mount.source);
        own.chain(self.plan.data.anonymous.values())
            .any(|name| name == volume)
    }

    /// Whether it has failed before its program started.
    pub fn has_failed_to_start(&self) -> bool {
        self.status.state >= TaskState::Failed && !self.status.has_started
    }

    /// Returns its error, the reason why it waits, or its warnings.
    pub fn remark(&self) -> Option<String> {
        let (error, plan) = (&self.status.error, &self.plan);
        let texts = if self.status.state == TaskState::Running {
            [&plan.reason, &plan.warning, error]
        } else {
            [error, &plan.reason, &plan.warning]
        };
        let first = texts.into_iter().find(|text| !text.is_empty());
        let notice = &plan.data.notice;
        if notice.is_empty() || !self.is_wanted() {
            return first.cloned();
        }
        Some(first.map_or_else(|| notice.clone(), |first| format!("{first}; {notice}")))
    }
}

impl TaskState {
    /// Whether the state is final.
    pub fn has_ended(self) -> bool {
        self > Self::Running
    }
}

impl TaskStatus {
    /// Whether this report may replace an earlier one.
    pub fn follows(&self, earlier: &Self) -> bool {
        self != earlier && self.state >= earlier.state && !earlier.state.has_ended()
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pending => "pending",
            Self::Preparing => "preparing",
            Self::Ready => "ready",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Shutdown => "shutdown",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
        })
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Node(node) => node.fmt(f),
        }
    }
}
