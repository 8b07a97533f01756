//! Workloads: services whose containers the cluster runs, with their tasks, secrets and configs.
//!
//! Only managers have these rows. They are no part of the [`View`](crate::View), because specs contain passwords.

mod apply;
mod image;
mod release;
mod task;
mod transfer;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ServiceSpec;
use crate::codec;
use crate::codec::since::{Requires, Since};
use crate::protocol::Feature;
use crate::replay::{DEPLOYMENTS, POLICIES, RELEASES, TASKS, UPKEEP};
use crate::rows::{
    FileId, Labels, NetworkId, Node, NodeId, NodeStatus, Revision, ServiceId, TaskId,
};

pub use image::{Digest, ImagePin, Layer, TaskImage};
pub use release::{ImageName, Release};
pub use task::{
    Cause, DataPlan, Desired, MountStatus, Restarts, Slot, Task, TaskPlan, TaskState, TaskStatus,
};
pub use transfer::{
    OLD_COPY, TransferCause, TransferId, TransferKind, TransferPhase, TransferStatus,
    VolumeTransfer,
};
pub use volume::{
    AnonymousRole, AnonymousVolume, Details, Disk, Found, Sighting, Tracking, VolumeKey,
    VolumeRecord, VolumeState, VolumeUse,
};

/// All workloads of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workloads {
    /// Last change.
    pub revision: Revision,
    /// Last applied plan.
    pub planned: Revision,
    /// By the ID of the service that each one owns.
    pub services: BTreeMap<ServiceId, Arc<Workload>>,
    /// The versions that workloads and tasks refer to.
    pub definitions: BTreeMap<(ServiceId, Revision), Arc<Definition>>,
    /// Current and former tasks.
    pub tasks: BTreeMap<TaskId, Arc<Task>>,
    /// Secrets and configs.
    pub files: BTreeMap<FileId, Arc<File>>,
    /// Their current data, and former data that definitions refer to.
    pub contents: BTreeMap<(FileId, Revision), Hidden>,
    /// Docker on each node that has ever had it.
    pub engines: BTreeMap<NodeId, Arc<EngineInfo>>,
    /// Last change of each node's tasks or engine.
    pub assigned: BTreeMap<NodeId, Revision>,
    /// Approximate memory of all rows except tasks.
    bytes: usize,
    /// Where tasks have used the volumes that they own.
    #[serde(with = "Since::<13>")]
    pub volumes: BTreeMap<VolumeKey, Arc<VolumeRecord>>,
    /// Nodes that have not reported their Docker since a restore. They may have further volumes.
    #[serde(with = "Since::<13>")]
    pub unheard: BTreeSet<NodeId>,
    /// The last restore; 0 without one.
    #[serde(with = "Since::<13>")]
    pub restored: Revision,
    /// Workers that have paused or drained themselves, and so may undo that.
    #[serde(with = "Since::<13>")]
    pub self_restricted: BTreeSet<NodeId>,
    /// Last change of `volumes`; 0 until nodes examine their storage.
    #[serde(with = "Since::<14>")]
    pub recorded: Revision,
    /// The latest releases, by the names of their images.
    #[serde(with = "Since::<14>")]
    pub image_names: BTreeMap<String, Arc<ImageName>>,
    /// Open and recent moves, exports and imports of volumes.
    #[serde(with = "Since::<14>")]
    pub transfers: BTreeMap<TransferId, Arc<VolumeTransfer>>,
    /// The images of tasks that have neither a pin nor a digest.
    #[serde(with = "Since::<15>")]
    pub task_images: BTreeMap<TaskId, TaskImage>,
}

/// Bytes that `Debug` output omits.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hidden(pub Arc<[u8]>);

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hidden(..)")
    }
}

/// Version and times of an object, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// Last change by a client. Progress does not count, so it makes no client's update stale.
    pub version: Revision,
    /// Creation.
    pub created_ms: u64,
    /// Time of `version`.
    pub updated_ms: u64,
}

/// A service whose containers the cluster runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    /// ID of its service.
    pub id: ServiceId,
    /// A job runs once for each version.
    pub stamp: Stamp,
    /// Its current definition.
    pub current: Revision,
    /// The definition that a rollback restores.
    pub previous: Option<Revision>,
    /// Progress of the last update that has replaced tasks.
    pub update: Option<Update>,
    /// Whether changed files have begun an update. A spec may follow, and a rollback must undo both.
    pub has_new_files: bool,
    /// Files whose new data it takes with its next definition. `docker stack deploy` sends the spec after the files.
    #[serde(with = "Since::<13>")]
    pub pending_files: BTreeSet<FileId>,
}

/// One version of a workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// Swarm's service spec as canonical JSON.
    pub spec: Hidden,
    /// Value of the header `X-Registry-Auth`; empty without credentials.
    pub registry_auth: Hidden,
    /// The service that the spec implies.
    pub service: ServiceSpec,
    /// Its secrets and configs. The state machine sets the version of their data.
    pub files: BTreeMap<FileId, Revision>,
    /// Its pinned image in protocol 13, which lacks `release`.
    #[serde(with = "Since::<13>")]
    pub pin: Option<Arc<ImagePin>>,
    /// Always set, because a leader of 0.5.0 protects only local volumes without it. This release ignores it.
    #[serde(with = "Since::<14>")]
    pub is_safe_by_default: bool,
    /// The image behind the name in its spec.
    #[serde(with = "Since::<14>")]
    pub release: Option<Arc<Release>>,
}

/// Progress of a rolling update or rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// Whether it restores the previous definition.
    pub is_rollback: bool,
    /// Current phase.
    pub phase: UpdatePhase,
    /// Why it is paused or rolled back.
    pub reason: String,
    /// Start.
    pub started_ms: u64,
    /// Number of slots to update.
    pub slots: u64,
    /// Number of new tasks that have failed.
    pub failures: u64,
    /// Tasks that `weft service rebalance` replaces. Other updates have none.
    #[serde(with = "Since::<14>")]
    pub displaced: BTreeSet<TaskId>,
}

/// Phase of an [`Update`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum UpdatePhase {
    /// Tasks are being replaced.
    #[default]
    Running,
    /// Too many tasks have failed, and the rollback is due.
    Failed,
    /// Too many tasks have failed, and the others remain.
    Paused,
    /// Finished at this time.
    Completed(u64),
}

/// A secret or a config.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// Chosen by the proposer.
    pub id: FileId,
    /// Version and times.
    pub stamp: Stamp,
    /// Everything except the data.
    pub spec: FileSpec,
    /// Version of its data.
    pub content: Revision,
}

/// Settings of a [`File`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSpec {
    /// Secret or config.
    pub kind: FileKind,
    /// Unique within its kind, without case.
    pub name: String,
    /// Operator annotations.
    pub labels: Labels,
    /// Whether each task expands the data as a template.
    pub is_template: bool,
}

/// Kind of a [`File`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FileKind {
    /// Only tasks can read the data.
    Secret,
    /// Clients can read the data too.
    Config,
}

impl fmt::Display for FileKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Secret => "secret",
            Self::Config => "config",
        })
    }
}

/// Docker on one node, as the node reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineInfo {
    /// Whether it answers, and may run tasks.
    pub is_up: bool,
    /// Docker's version.
    pub version: String,
    /// As `uname -m` prints it.
    pub architecture: String,
    /// Processors, in billionths.
    pub nano_cpus: u64,
    /// Memory in bytes.
    pub memory: u64,
    /// Labels of `daemon.json`.
    pub labels: Labels,
    /// Drivers by type (`Volume`, `Log`) and name.
    pub plugins: BTreeSet<(String, String)>,
    /// Named volumes.
    pub volumes: BTreeSet<String>,
    /// Identifies its data directory. A volume that is missing in another one has not been deleted.
    #[serde(with = "Since::<13>")]
    pub id: String,
    /// Those of `volumes` whose data is not on the host.
    #[serde(with = "Since::<13>")]
    pub remote_volumes: BTreeSet<String>,
    /// Whether it has more volumes than a report can list.
    #[serde(with = "Since::<13>")]
    pub omits_volumes: bool,
    /// Whether it is not up because it hangs.
    #[serde(with = "Since::<13>")]
    pub is_hung: bool,
    /// The volumes and paths that the node was asked to examine.
    #[serde(with = "Since::<14>")]
    pub storage: BTreeMap<String, Sighting>,
    /// Services, in lower case, of which it runs a task that the cluster has forgotten.
    #[serde(with = "Since::<14>")]
    pub forgotten: BTreeSet<String>,
    /// Whether its host is about to power off or reboot.
    #[serde(with = "Since::<14>")]
    pub is_shutting_down: bool,
}

/// Change of [`Workloads`]. Each `base` is the version that the client has read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkloadCommand {
    /// Creates or changes a workload and its service.
    Put {
        /// `None` creates it.
        base: Option<Revision>,
        /// The new version.
        definition: Box<Definition>,
    },
    /// Restores the previous definition.
    Rollback {
        /// The workload.
        id: ServiceId,
        /// Its version.
        base: Revision,
    },
    /// Removes a workload. Its tasks remain until they have stopped, and so does its [retired](crate::Service::is_retired)
    /// service.
    Remove(ServiceId),
    /// Creates or changes a secret or config. New data becomes [pending](Workload::pending_files) for its users.
    PutFile {
        /// The file.
        id: FileId,
        /// `None` creates it.
        base: Option<Revision>,
        /// Its settings.
        spec: FileSpec,
        /// `None` keeps the data.
        data: Option<Hidden>,
    },
    /// Removes a secret or config that no workload uses.
    RemoveFile(FileId),
    /// Applies the leader's decisions, unless another plan came first.
    Plan {
        /// [`Workloads::planned`] of the planner's input.
        base: Revision,
        /// Those whose workload has changed meanwhile are skipped.
        plans: Vec<WorkloadPlan>,
        /// Changed records of volumes; `None` deletes one.
        #[serde(with = "Since::<13>")]
        volumes: Vec<(VolumeKey, Option<Arc<VolumeRecord>>)>,
        /// Transfers that begin, or enter another phase.
        #[serde(with = "Since::<14>")]
        transfers: Vec<VolumeTransfer>,
    },
    /// Records the progress of a node's tasks. States only advance.
    Report(NodeId, Vec<(TaskId, TaskStatus)>),
    /// Records a node's Docker.
    SetEngine(NodeId, Box<EngineInfo>),
    /// Begins an update with the pending files of a workload, if it has any.
    TakeFiles(#[serde(with = "Requires::<13>")] ServiceId),
    /// Removes a network, or [retires](crate::Network::is_retired) it if only stopping tasks use it.
    RetireNetwork(#[serde(with = "Requires::<13>")] NetworkId),
    /// Adds labels to the service of a workload that an earlier release has defined, unless the service has changed since
    /// this revision.
    Describe(
        #[serde(with = "Requires::<13>")] ServiceId,
        Revision,
        Labels,
    ),
    /// Replaces [`Definition::pin`] by the same image with its name.
    ConvertPin {
        /// The workload.
        #[serde(with = "Requires::<14>")]
        id: ServiceId,
        /// One of its definitions.
        definition: Revision,
        /// The image.
        release: Arc<Release>,
    },
    /// Records a node's work in the current phase of a transfer.
    ReportTransfer {
        /// The node.
        #[serde(with = "Requires::<14>")]
        node: NodeId,
        /// The transfer.
        id: TransferId,
        /// A report about another phase is ignored.
        phase: TransferPhase,
        /// Its progress or result.
        status: TransferStatus,
    },
    /// Records the image of a task.
    SetImage {
        /// The task.
        #[serde(with = "Requires::<15>")]
        task: TaskId,
        /// The definitions of its service that have the same containers.
        definitions: BTreeSet<Revision>,
        /// Applies unless a live task of these definitions has an image already.
        image: TaskImage,
    },
}

/// The planner's changes to one workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadPlan {
    /// The workload.
    pub id: ServiceId,
    /// Its [`Workload::basis`]; `None` after its removal.
    pub base: Option<(Revision, Revision)>,
    /// Replaces [`Workload::update`].
    pub update: Option<Update>,
    /// New and changed tasks.
    pub tasks: Vec<(TaskId, TaskPlan)>,
    /// Tasks to forget.
    pub removals: Vec<TaskId>,
}

impl WorkloadCommand {
    /// Returns the protocol version that it requires.
    pub(crate) fn protocol(&self) -> u16 {
        match self {
            Self::Put { .. } | Self::Plan { .. } | Self::Report(..) | Self::SetEngine(..) => {
                codec::required_version(self).max(TASKS)
            }
            Self::TakeFiles(_) | Self::RetireNetwork(_) => DEPLOYMENTS,
            Self::Describe(..) => POLICIES,
            Self::ConvertPin { .. } => RELEASES,
            Self::ReportTransfer { .. } => UPKEEP,
            Self::SetImage { .. } => Feature::TaskImages.protocol(),
            _ => TASKS,
        }
    }
}

impl Workload {
    /// Returns values that change whenever a plan for it becomes stale.
    pub fn basis(&self) -> (Revision, Revision) {
        (self.stamp.version, self.current)
    }
}

impl Workloads {
    /// Whether a node's agent and its Docker answer.
    pub fn is_up(&self, node: &Node) -> bool {
        node.status == NodeStatus::Ready && self.engines.get(&node.id).is_some_and(|it| it.is_up)
    }

    /// Returns the current definition of a workload.
    pub fn current(&self, id: ServiceId) -> Option<&Arc<Definition>> {
        self.definitions.get(&(id, self.services.get(&id)?.current))
    }

    /// Returns the definition that a rollback restores.
    pub fn previous(&self, id: ServiceId) -> Option<&Arc<Definition>> {
        self.definitions
            .get(&(id, self.services.get(&id)?.previous?))
    }

    /// Returns the definition that a task runs.
    pub fn definition_of(&self, task: &Task) -> Option<&Arc<Definition>> {
        self.definitions.get(&(task.service, task.plan.definition))
    }

    /// Returns the current definitions of all workloads.
    pub fn all_current(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.services.keys().filter_map(|id| self.current(*id))
    }

    /// Returns the current definitions that use former data of a file.
    pub fn lagging(&self, file: FileId) -> impl Iterator<Item = &Arc<Definition>> {
        let content = self.files.get(&file).map(|file| &file.content);
        self.all_current().filter(move |it| {
            it.files
                .get(&file)
                .is_some_and(|used| Some(used) != content)
        })
    }

    /// Returns a task's name as Swarm forms it: `SERVICE.SLOT.ID`.
    pub fn name_of(&self, task: &Task) -> String {
        task.name(self.definition_of(task).map_or("?", |it| &it.service.name))
    }
}
