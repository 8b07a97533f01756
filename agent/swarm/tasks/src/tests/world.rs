//! A cluster of state machine, planner and fake executors. The image `absent` is rejected, `bad` fails,
//! `once` completes, others run.

mod mounts;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use weft_model::command::{Command, NodeChange, NodeSpec, Outcome, Proposal};
use weft_model::state::testing::{
    init_cluster, node_id, node_spec, proposal, service_id, service_spec,
};
use weft_model::state::{State, TakeoverAddresses};
use weft_model::workload::{
    Definition, Desired, Details, EngineInfo, Found, Hidden, Task, TaskState, TaskStatus,
    WorkloadCommand, Workloads,
};
use weft_model::{Availability, LABEL_WORKLOAD, NodeId, NodeStatus, Role, TaskId};

use crate::plan::{Decisions, Input, plan};
use crate::summary::update_state;
use crate::version::Versions;

pub(super) struct World {
    pub(super) state: State,
    pub(super) versions: Versions,
    pub(super) now_ms: u64,
    pub(super) down: BTreeMap<NodeId, Duration>,
    /// Nodes that reject every new task.
    pub(super) full_disks: Vec<NodeId>,
    /// See [`Self::put`].
    found: BTreeMap<(u8, String), Found>,
    /// See [`Self::replace`].
    details: BTreeMap<(u8, String), Details>,
    /// The tasks that have changed their mounts.
    pub(super) writers: BTreeSet<TaskId>,
    /// Whether tasks change their mounts when they stop, like a database in memory.
    pub(super) writes_at_stop: bool,
}

/// Returns a spec with further fields by their paths. `T` is the task template, `C` its container.
pub(super) fn spec(image: &str, replicas: u64, fields: &[(&str, Value)]) -> Value {
    let mut spec = json!({"Mode": {"Replicated": {"Replicas": replicas}}, "TaskTemplate": {"ContainerSpec": {"Image": image}}});
    for (path, value) in fields {
        let path = path
            .replace("C/", "T/ContainerSpec/")
            .replace("T/", "TaskTemplate/");
        *path
            .split('/')
            .fold(&mut spec, |object, key| &mut object[key]) = value.clone();
    }
    spec
}

/// Returns the field that mounts a volume or a path. The volumes `nas` and `nas-driver` are network storage.
pub(super) fn mount(source: &str) -> (&'static str, Value) {
    let mut mount = json!({"Type": "volume", "Source": source, "Target": "/data"});
    match source {
        "nas" => mount["VolumeOptions"]["DriverConfig"]["Options"]["type"] = "nfs".into(),
        "nas-driver" => mount["VolumeOptions"]["DriverConfig"]["Name"] = "rclone".into(),
        _ if source.starts_with('/') => mount["Type"] = "bind".into(),
        _ => {}
    }
    ("C/Mounts", json!([mount]))
}

pub(super) fn definition(number: u8, spec: &Value) -> Definition {
    let (mut spec, _) = crate::validate::parse(spec.to_string().as_bytes()).unwrap();
    spec.name = format!("s{number}");
    let mut service = service_spec(number, &[], &spec.name);
    service
        .labels
        .insert(LABEL_WORKLOAD.to_owned(), String::new());
    Definition {
        spec: Hidden(spec.to_json().into()),
        registry_auth: Hidden::default(),
        service,
        files: BTreeMap::new(),
        pin: None,
        // As in old data, which no rule may tell apart.
        is_safe_by_default: false,
        release: None,
    }
}

pub(super) fn engine() -> EngineInfo {
    EngineInfo {
        is_up: true,
        architecture: "x86_64".to_owned(),
        nano_cpus: 4_000_000_000,
        memory: 4 << 30,
        ..EngineInfo::default()
    }
}

impl World {
    /// Node 1 is the manager.
    pub(super) fn new(nodes: u8) -> Self {
        let mut world = Self {
            state: State::new(),
            versions: Versions::default(),
            now_ms: 1 << 40,
            down: BTreeMap::new(),
            full_disks: Vec::new(),
            found: BTreeMap::new(),
            details: BTreeMap::new(),
            writers: BTreeSet::new(),
            writes_at_stop: false,
        };
        let init = init_cluster();
        world.done(Command::Init(Box::new(init)));
        for number in 2..=nodes {
            world.join(number, &format!("h{number}"));
        }
        (1..=nodes).for_each(|number| world.set_engine(number, engine()));
        world
    }

    pub(super) fn join(&mut self, number: u8, name: &str) {
        self.done(Command::AddNode(Box::new(NodeSpec {
            name: name.to_owned(),
            ..node_spec(number, Role::Worker)
        })));
    }

    /// Returns to a backup, as `weft restore` on node 1 does.
    pub(super) fn restore(&mut self, backup: &State) {
        let index = self.state.view().revision + 1;
        let node = backup.view().nodes[&node_id(1)].clone();
        let place = TakeoverAddresses {
            addr: node.addr,
            data_path_addr: node.data_path_addr,
        };
        self.state = backup.clone();
        self.state
            .take_over((index, [0xff; 16]), node.id, place)
            .unwrap();
        self.versions = Versions::of(self.all());
        let down = self
            .state
            .view()
            .nodes
            .keys()
            .filter(|id| self.state.view().is_down(**id));
        self.down = down.map(|id| (*id, Duration::ZERO)).collect();
    }

    pub(super) fn apply(&mut self, by: Option<NodeId>, command: Command) -> Outcome {
        let index = self.state.view().revision + 1;
        let (outcome, _) = self.state.apply(
            index,
            &Proposal {
                by,
                time_ms: self.now_ms,
                ..proposal(index, command)
            },
        );
        self.versions = self.versions.refreshed(self.all());
        outcome
    }

    pub(super) fn done(&mut self, command: Command) {
        self.apply(None, command).unwrap();
    }

    pub(super) fn submit(&mut self, command: WorkloadCommand) -> Outcome {
        self.apply(None, Command::Workload(Box::new(command)))
    }

    pub(super) fn all(&self) -> &Workloads {
        self.state.workloads()
    }

    pub(super) fn define(&mut self, definition: Definition) {
        let base = self
            .all()
            .services
            .get(&definition.service.id)
            .map(|row| row.stamp.version);
        self.submit(WorkloadCommand::Put {
            base,
            definition: Box::new(definition),
        })
        .unwrap();
    }

    /// Creates or changes service 1, and lets no time pass.
    pub(super) fn deploy(&mut self, image: &str, replicas: u64, fields: &[(&str, Value)]) {
        self.define(definition(1, &spec(image, replicas, fields)));
        self.settle();
    }

    pub(super) fn set_engine(&mut self, node: u8, engine: EngineInfo) {
        self.submit(WorkloadCommand::SetEngine(node_id(node), Box::new(engine)))
            .unwrap();
    }

    pub(super) fn set_volumes(&mut self, node: u8, names: &[&str]) {
        let volumes = names.iter().map(|name| (*name).to_owned()).collect();
        self.set_engine(
            node,
            EngineInfo {
                volumes,
                ..engine()
            },
        );
    }

    pub(super) fn set_availability(&mut self, node: u8, availability: Availability) {
        let change = Box::new(NodeChange {
            availability: Some(availability),
            ..NodeChange::default()
        });
        self.done(Command::UpdateNode {
            id: node_id(node),
            change,
        });
    }

    pub(super) fn set_zone(&mut self, node: u8, zone: &str) {
        let change = Box::new(NodeChange {
            labels_add: [("zone".to_owned(), zone.to_owned())].into(),
            ..NodeChange::default()
        });
        self.done(Command::UpdateNode {
            id: node_id(node),
            change,
        });
    }

    pub(super) fn set_status(&mut self, node: u8, status: NodeStatus) {
        self.done(Command::SetNodeStatus(vec![(node_id(node), status)]));
        self.measure(node);
    }

    pub(super) fn set_hung(&mut self, node: u8, is_hung: bool) {
        let is_up = !is_hung;
        self.set_engine(
            node,
            EngineInfo {
                is_up,
                is_hung,
                ..engine()
            },
        );
        self.measure(node);
    }

    /// Begins or ends the time for which a node is down.
    fn measure(&mut self, node: u8) {
        let (id, view) = (node_id(node), self.state.view());
        if view.is_down(id) || self.all().engines.get(&id).is_some_and(|it| it.is_hung) {
            self.down.entry(id).or_default();
        } else {
            self.down.remove(&id);
        }
    }

    pub(super) fn plan(&self) -> Decisions {
        plan(self.input())
    }

    pub(super) fn input(&self) -> Input<'_> {
        let view = self.state.view();
        Input {
            workloads: self.all(),
            versions: &self.versions,
            nodes: &view.nodes,
            down: &self.down,
            listens: &|task| task.status.state == TaskState::Running,
            now_ms: self.now_ms,
            seed: view.revision,
        }
    }

    pub(super) fn lead(&mut self) {
        for command in self.plan().commands {
            self.submit(command).unwrap();
        }
    }

    pub(super) fn image(&self, task: &Task) -> &str {
        &self.versions.of_task(task).unwrap().spec.container().image
    }

    pub(super) fn report(&mut self, task: &Task, state: TaskState) {
        if let Some(node) = task.plan.node.filter(|node| {
            !self.down.contains_key(node)
                && state > task.status.state
                && !task.status.state.has_ended()
        }) {
            let has_started = task.status.has_started || state == TaskState::Starting;
            let error = if state == TaskState::Failed {
                "crash"
            } else {
                ""
            }
            .to_owned();
            if has_started && state == TaskState::Shutdown && self.writes_at_stop {
                self.writers.insert(task.id);
            }
            let status = TaskStatus {
                state,
                has_started,
                error,
                mounts: if has_started {
                    self.mounts(task)
                } else {
                    Vec::new()
                },
                ..TaskStatus::default()
            };
            self.submit(WorkloadCommand::Report(node, vec![(task.id, status)]))
                .unwrap();
        }
    }

    /// Takes a task one state further.
    pub(super) fn execute(&mut self, task: &Task) {
        let is_full = task
            .plan
            .node
            .is_some_and(|it| self.full_disks.contains(&it));
        let next = match (task.plan.desired, task.status.state, self.image(task)) {
            (Desired::Shutdown | Desired::Remove, ..) => TaskState::Shutdown,
            (.., "absent") => TaskState::Rejected,
            (_, TaskState::Pending, _) if is_full => TaskState::Rejected,
            (Desired::Ready, ..) | (_, TaskState::Pending, _) => TaskState::Ready,
            (_, TaskState::Ready, _) => TaskState::Starting,
            (.., "bad") => TaskState::Failed,
            (.., "once") => TaskState::Complete,
            _ => TaskState::Running,
        };
        if next == TaskState::Ready {
            self.create_volumes(task);
        }
        self.report(task, next);
    }

    /// Returns whether anything has changed.
    pub(super) fn step(&mut self) -> bool {
        let before = self.state.view().revision;
        self.lead();
        self.tasks(|_| true)
            .iter()
            .for_each(|task| self.execute(task));
        self.examine();
        self.state.view().revision != before
    }

    pub(super) fn settle(&mut self) {
        assert!(
            (0..500).any(|_| !self.step()),
            "it does not settle: {:#?}",
            self.plan()
        );
    }

    pub(super) fn tick(&mut self, ms: u64) {
        self.now_ms += ms;
        self.down
            .values_mut()
            .for_each(|time| *time += Duration::from_millis(ms));
    }

    /// Lets time pass, and plans only when the planner asks for it.
    pub(super) fn wait(&mut self, mut ms: u64) {
        self.settle();
        while let Some(next) = self
            .plan()
            .again_in
            .map(|time| time.as_millis() as u64)
            .filter(|next| *next <= ms)
        {
            ms -= next;
            self.tick(next);
            self.settle();
        }
        self.tick(ms);
    }

    /// Sorted by slot, the oldest first.
    pub(super) fn tasks(&self, wanted: impl Fn(&Task) -> bool) -> Vec<Arc<Task>> {
        let mut tasks: Vec<_> = self
            .all()
            .tasks
            .values()
            .filter(|task| wanted(task))
            .cloned()
            .collect();
        tasks.sort_by_key(|task| (task.service, task.plan.slot, task.plan.serial));
        tasks
    }

    /// Returns image and node of each serving task, such as `a1 b2`.
    pub(super) fn serving(&self) -> String {
        let word = |task: &Arc<Task>| {
            format!("{}{}", self.image(task), task.plan.node.unwrap().bytes()[1])
        };
        self.tasks(Task::is_serving)
            .iter()
            .map(word)
            .collect::<Vec<_>>()
            .join(" ")
    }

    pub(super) fn crash(&mut self) {
        self.report(&self.tasks(Task::is_serving)[0], TaskState::Failed);
        self.settle();
    }

    pub(super) fn update(&self) -> &'static str {
        self.all().services[&service_id(1)]
            .update
            .as_ref()
            .map_or("", update_state)
    }

    pub(super) fn problems(&self) -> String {
        crate::summary::all(self.all(), &self.versions)[&service_id(1)]
            .problems(self.now_ms)
            .join("\n")
    }
}
