//! Carries tasks from the managers to their nodes. A node learns nothing about the tasks of others.

mod agreement;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use weft_model::codec::since::{Requires, Since};
use weft_model::topic::Topic;
use weft_model::workload::{
    EngineInfo, Hidden, Task, TaskImage, TransferId, VolumeTransfer, Workloads,
};
use weft_model::{FileId, NodeId, NodeStatus, Revision, Role, ServiceId, TaskId, codec};
use weft_tasks::image_use::ImageUse;
use weft_tasks::plan::inventory::Inventory;
use weft_tasks::plan::upkeep::{Fate, leaving};
use weft_tasks::plan::{Watched, watched};

use crate::backend::Frames;
use crate::shared::{Shared, random};

/// Interval at which a manager checks that it still has a leader. Without one, its nodes try another manager.
const LEADER_CHECK: Duration = Duration::from_secs(3);
const NO_LEADER: &str = "this manager has no leader";
const NO_MANAGER: &str = "this node is not a manager";

/// All tasks of one node.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Assignment {
    /// Its last change.
    pub(crate) revision: Revision,
    /// The node's last report of its Docker.
    pub(crate) engine: Option<Arc<EngineInfo>>,
    pub(crate) tasks: BTreeMap<TaskId, Assigned>,
    /// The volumes and paths to examine.
    #[serde(with = "Since::<14>")]
    pub(crate) watched: Watched,
    /// The transfers that concern its volumes.
    #[serde(with = "Since::<14>")]
    pub(crate) transfers: BTreeMap<TransferId, Arc<VolumeTransfer>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Assigned {
    pub(crate) task: Arc<Task>,
    /// Name of its container.
    pub(crate) name: String,
}

/// A call of [`Topic::TaskDetails`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// The [`Definition`](weft_model::workload::Definition) of a task.
    Definition(TaskId),
    /// An optional [`FileContent`]; `None` if the file was removed.
    File(TaskId, FileId),
    /// Whether a workload has this name.
    HasWorkload(String),
    /// Those of the caller's volumes that no service names.
    UnneededVolumes(BTreeSet<String>),
    /// The optional definition of a service whose volumes move to the caller.
    Arriving(ServiceId),
    /// Whether the stateless tasks of the caller serve on other nodes, as far as they can.
    IsEvacuated,
    /// The optional [`TaskImage`] of a task, given the one that the caller offers.
    Image(#[serde(with = "Requires::<15>")] TaskId, Option<TaskImage>),
}

/// A call of [`Topic::ImageUse`]. Images are named by their [tag](weft_tasks::image::ImageKey::tag).
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ImageQuestion {
    /// The nodes to ask for it.
    Sources(String),
    /// Whether that node may get it.
    MayReceive(NodeId, String),
    /// Those of these images that the caller can remove.
    Unneeded(BTreeSet<String>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FileContent {
    pub(crate) data: Hidden,
    pub(crate) is_template: bool,
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, String> {
    codec::encode(value).map_err(|error| error.to_string())
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    codec::decode(bytes).map_err(|error| error.to_string())
}

/// What a stream of assignments has sent.
#[derive(Default)]
struct Sent {
    /// `None` before the first frame.
    revision: Option<Revision>,
    /// The [`Workloads::recorded`] from which `watched` stems.
    recorded: Revision,
    watched: Watched,
}

/// Streams a node's [`Assignment`] and each change of it. The first one is current, so a node never goes back.
pub(crate) fn assignments(shared: Arc<Shared>, node: NodeId) -> Frames {
    let start = (shared.changed.subscribe(), shared, Sent::default());
    let frames = stream::unfold(start, move |(mut changed, shared, mut sent)| async move {
        if sent.revision.is_none() && !shared.backend.catch_up().await {
            return None;
        }
        loop {
            changed.mark_unchanged();
            let row = shared
                .plugin()
                .with_view(|view| view.nodes.get(&node).cloned())?;
            let workloads = shared.backend.workloads()?;
            let revision = workloads.assigned.get(&node).copied().unwrap_or_default();
            let mut is_new = sent.revision.replace(revision) != Some(revision);
            if sent.recorded != workloads.recorded {
                let now = watched(&workloads, &row);
                is_new |= now != sent.watched;
                (sent.recorded, sent.watched) = (workloads.recorded, now);
            }
            if is_new {
                let frame = encode(&assignment(
                    &workloads,
                    node,
                    revision,
                    sent.watched.clone(),
                ));
                return Some((frame, (changed, shared, sent)));
            }
            drop(workloads);
            let deadline = weft_base::tick::next(LEADER_CHECK);
            if tokio::time::timeout_at(deadline, changed.changed())
                .await
                .is_err()
                && !shared.backend.has_leader()
            {
                return None;
            }
        }
    });
    frames.boxed()
}

fn assignment(
    workloads: &Workloads,
    node: NodeId,
    revision: Revision,
    watched: Watched,
) -> Assignment {
    let own = workloads
        .tasks
        .values()
        .filter(|task| task.plan.node == Some(node));
    let transfers = workloads.transfers.values().filter(|it| it.occupies(node));
    Assignment {
        revision,
        watched,
        transfers: transfers.map(|it| (it.id, it.clone())).collect(),
        engine: workloads.engines.get(&node).cloned(),
        tasks: own
            .map(|task| {
                (
                    task.id,
                    Assigned {
                        name: workloads.name_of(task),
                        task: task.clone(),
                    },
                )
            })
            .collect(),
    }
}

/// Returns whether a node with this Docker is evacuated; `None` if only the planner can tell.
fn evident_evacuation(engine: Option<&EngineInfo>) -> Option<bool> {
    match engine {
        Some(engine) if engine.is_shutting_down => None,
        Some(engine) => Some(!engine.is_up),
        None => Some(true),
    }
}

/// Answers a [`Question`].
pub(crate) async fn details(
    shared: &Shared,
    caller: NodeId,
    body: &[u8],
) -> Result<Vec<u8>, String> {
    let question = decode(body)?;
    // An old state would call the volumes of new services unneeded, and lack new tasks.
    let needs_leader = matches!(question, Question::UnneededVolumes(_) | Question::Image(..));
    if needs_leader && !shared.backend.catch_up().await {
        return Err(NO_LEADER.to_owned());
    }
    let workloads = shared.backend.workloads().ok_or(NO_MANAGER)?;
    if let Question::Image(id, offer) = question {
        let task = own_task(&workloads, caller, id)?;
        return encode(&agreement::agree(shared, &workloads, task, offer).await?);
    }
    if matches!(question, Question::IsEvacuated) {
        // The answer costs a run of the planner, so nodes must not be able to order many.
        let engine = workloads.engines.get(&caller);
        if let Some(answer) = evident_evacuation(engine.map(AsRef::as_ref)) {
            return encode(&answer);
        }
        let _turn = shared.evacuation_check.lock().await;
        let all = tokio::task::block_in_place(|| {
            shared.with_plan_input(&workloads, 0, |input| leaving(input, caller))
        });
        return encode(
            &!all
                .iter()
                .any(|it| it.is_stateless && it.fate == Fate::Moves),
        );
    }
    let needed_volumes = || {
        let nodes = shared.plugin().with_view(|view| view.nodes.clone());
        let versions = shared.versions(&workloads);
        Some(Inventory::new(&workloads, &versions, &nodes).needed_on(nodes.get(&caller)?))
    };
    answer(&workloads, caller, &question, needed_volumes)
}

/// Answers an [`ImageQuestion`].
pub(crate) async fn image_use(
    shared: &Shared,
    caller: NodeId,
    body: &[u8],
) -> Result<Vec<u8>, String> {
    let question = decode(body)?;
    // An old state would refuse new tasks, and call their images unneeded.
    if !shared.backend.catch_up().await {
        return Err(NO_LEADER.to_owned());
    }
    let answer = shared.image_use(|all| about_image(all, caller, &question));
    answer.await.ok_or(NO_MANAGER)?
}

fn about_image(
    all: ImageUse<'_>,
    caller: NodeId,
    question: &ImageQuestion,
) -> Result<Vec<u8>, String> {
    match question {
        ImageQuestion::Sources(tag) if all.may_receive(caller, tag) => {
            let seed = random().map_err(|error| error.message)?;
            encode(&all.sources(caller, tag, u64::from_le_bytes(seed)))
        }
        ImageQuestion::Sources(tag) => Err(format!("no task of this node has image {tag}")),
        ImageQuestion::MayReceive(node, tag) => encode(&all.may_receive(*node, tag)),
        ImageQuestion::Unneeded(tags) => encode(&(tags - &all.needed(caller))),
    }
}

fn own_task(workloads: &Workloads, caller: NodeId, id: TaskId) -> Result<&Task, String> {
    match workloads.tasks.get(&id) {
        Some(task) if task.plan.node == Some(caller) && task.is_wanted() => Ok(task),
        _ => Err(format!("task {id} is not assigned to this node")),
    }
}

fn answer(
    workloads: &Workloads,
    caller: NodeId,
    question: &Question,
    needed_volumes: impl FnOnce() -> Option<BTreeSet<String>>,
) -> Result<Vec<u8>, String> {
    let definition = |id: &TaskId| {
        let task = own_task(workloads, caller, *id)?;
        let definition = workloads.definition_of(task);
        definition.ok_or_else(|| format!("task {id} has no definition"))
    };
    match question {
        Question::Definition(task) => encode(definition(task)?),
        Question::File(task, id) => {
            let content = definition(task)?.files.get(id).and_then(|version| {
                Some(FileContent {
                    data: workloads.contents.get(&(*id, *version))?.clone(),
                    is_template: workloads.files.get(id)?.spec.is_template,
                })
            });
            encode(&content)
        }
        Question::UnneededVolumes(names) => {
            encode(&(names - &needed_volumes().ok_or("this node was removed")?))
        }
        Question::Arriving(id) => {
            if !workloads
                .transfers
                .values()
                .any(|it| it.moves_to(caller) && it.services().contains(id))
            {
                return Err(format!("service {id} does not move to this node"));
            }
            encode(&workloads.current(*id))
        }
        Question::IsEvacuated | Question::Image(..) => {
            Err("the state alone does not answer this question".to_owned())
        }
        Question::HasWorkload(name) => encode(
            &workloads
                .all_current()
                .any(|it| it.service.name.eq_ignore_ascii_case(name)),
        ),
    }
}

/// Returns the managers in the order in which to try them.
pub(crate) fn managers(shared: &Shared) -> Vec<NodeId> {
    let (this, leader) = (shared.backend.local_node(), shared.backend.leader());
    shared.plugin().with_view(|view| {
        let mut managers: Vec<_> = view
            .nodes
            .values()
            .filter(|node| node.role == Role::Manager)
            .collect();
        managers.sort_by_key(|node| {
            (
                Some(node.id) != this,
                Some(node.id) != leader,
                node.status == NodeStatus::Down,
            )
        });
        managers.iter().map(|node| node.id).collect()
    })
}

/// Asks the first manager that answers.
pub(crate) async fn ask<T: DeserializeOwned>(
    shared: &Shared,
    question: &Question,
) -> Result<T, String> {
    ask_managers(shared, Topic::TaskDetails, encode(question)?).await
}

/// Like [`ask`].
pub(crate) async fn ask_about_image<T: DeserializeOwned>(
    shared: &Shared,
    question: &ImageQuestion,
) -> Result<T, String> {
    ask_managers(shared, Topic::ImageUse, encode(question)?).await
}

async fn ask_managers<T: DeserializeOwned>(
    shared: &Shared,
    topic: Topic,
    body: Vec<u8>,
) -> Result<T, String> {
    let mut failure = "no manager is known".to_owned();
    for manager in managers(shared) {
        let answer = if Some(manager) != shared.backend.local_node() {
            let calling = shared.backend.call(manager, topic, body.clone());
            calling.await.map_err(|error| error.message)
        } else if topic == Topic::ImageUse {
            image_use(shared, manager, &body).await
        } else {
            details(shared, manager, &body).await
        };
        match answer {
            Ok(answer) => return decode(&answer),
            Err(why) => failure = why,
        }
    }
    Err(format!("cannot ask a manager: {failure}"))
}

#[cfg(test)]
mod tests {
    use weft_model::ServiceId;
    use weft_model::state::testing::service_spec;
    use weft_model::workload::{Definition, Desired, File, FileKind, FileSpec, Stamp};

    use super::*;

    #[test]
    fn only_a_shutdown_costs_a_run_of_the_planner() {
        assert_eq!(evident_evacuation(None), Some(true));
        for (is_up, is_shutting_down, expected) in [
            (false, false, Some(true)),
            (true, false, Some(false)),
            (true, true, None),
        ] {
            let engine = EngineInfo {
                is_up,
                is_shutting_down,
                ..EngineInfo::default()
            };
            assert_eq!(evident_evacuation(Some(&engine)), expected);
        }
    }

    #[test]
    fn node_reads_only_the_secrets_of_its_open_tasks() {
        let (mut all, hush) = (Workloads::default(), Hidden(b"hush"[..].into()));
        for id in [FileId::MIN, FileId::MAX] {
            let spec = FileSpec {
                kind: FileKind::Secret,
                name: id.to_string(),
                labels: [].into(),
                is_template: false,
            };
            all.files.insert(
                id,
                Arc::new(File {
                    id,
                    stamp: Stamp::default(),
                    spec,
                    content: 1,
                }),
            );
            all.contents.insert((id, 1), hush.clone());
        }
        let definition = Definition {
            spec: hush.clone(),
            registry_auth: hush,
            service: service_spec(1, &[], "web"),
            files: [(FileId::MIN, 1)].into(),
            pin: None,
            is_safe_by_default: true,
            release: None,
        };
        all.definitions
            .insert((ServiceId::MIN, 1), Arc::new(definition));
        for (node, desired, is_entitled) in [
            (NodeId::MIN, Desired::Running, true),
            (NodeId::MAX, Desired::Running, false),
            (NodeId::MIN, Desired::Shutdown, false),
        ] {
            all.tasks
                .insert(TaskId::MIN, Arc::new(crate::samples::task(desired)));
            let reveals = |question| {
                answer(&all, node, &question, || None)
                    .unwrap_or_default()
                    .windows(4)
                    .any(|part| part == b"hush")
            };
            assert_eq!(reveals(Question::Definition(TaskId::MIN)), is_entitled);
            assert_eq!(
                reveals(Question::File(TaskId::MIN, FileId::MIN)),
                is_entitled
            );
            assert!(!reveals(Question::File(TaskId::MIN, FileId::MAX)));
        }
        assert!(
            assignment(&all, NodeId::MAX, 1, Watched::new())
                .tasks
                .is_empty()
        );
    }
}
