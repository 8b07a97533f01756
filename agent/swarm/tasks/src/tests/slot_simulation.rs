//! Random faults and operations on replicas with every kind of mount. Each write leaves a token in each mount of its task.
//! No task may start without a token that its slot has left there.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde_json::{Value, json};
use weft_model::state::testing::service_id;
use weft_model::workload::{Slot, Task, TaskState, WorkloadCommand};
use weft_model::{Availability, NodeId, NodeStatus, TaskId};

use super::volumes::reschedule;
use super::world::*;
use crate::volumes;

const SEEDS: u64 = 12;
const STEPS: usize = 300;
const NODES: u8 = 3;
const REPLICAS: u64 = 3;
/// The mounts of each service; `None` is only the `VOLUME` of its image, and an empty name an unnamed volume.
const MOUNTS: [Option<&str>; 8] = [
    None,
    Some(""),
    Some("uploads"),
    Some("part-{{.Task.Slot}}"),
    Some("/srv/uploads"),
    Some("/srv/part-{{.Task.Slot}}"),
    Some("/srv/acme.json"),
    Some("global"),
];

struct Simulation {
    world: World,
    random: Rng,
    mount: Option<&'static str>,
    /// Further fields of the spec.
    fields: Vec<(&'static str, Value)>,
    /// The tokens in each copy.
    copies: BTreeMap<(NodeId, String), BTreeSet<TaskId>>,
    /// The tokens that each slot has left at each path of its containers.
    written: BTreeMap<(Slot, String), BTreeSet<TaskId>>,
    started: BTreeSet<TaskId>,
    replicas: u64,
}

impl Simulation {
    fn deploy(&mut self, replicas: u64) {
        let has_volume = self.mount.is_none() || self.mount == Some("global");
        let image = format!(
            "{}{}",
            self.random.choice(["a", "b"]).unwrap(),
            if has_volume { "v" } else { "" }
        );
        let mut fields = self.fields.clone();
        fields.extend(self.mount.map(mount));
        if self.mount == Some("global") {
            fields.push(("Mode", json!({"Global": {}})));
        }
        self.replicas = replicas;
        self.world
            .define(definition(1, &spec(&image, replicas, &fields)));
    }

    /// Scaling down may leave another number, under which the only replica continues its own data.
    fn scale(&mut self) {
        let replicas = self.random.u64(..=REPLICAS);
        let serving = self.world.tasks(Task::is_serving).len() as u64;
        let has_written = self
            .written
            .keys()
            .map(|(slot, _)| slot)
            .collect::<BTreeSet<_>>()
            .len() as u64;
        if replicas >= self.replicas || replicas == 0 || serving.min(has_written) >= self.replicas {
            self.deploy(replicas);
        }
    }

    fn disturb(&mut self) {
        let node = self.random.u8(1..=NODES);
        let serving = self.world.tasks(Task::is_serving);
        let is_up = |task: &_| {
            !self
                .world
                .down
                .contains_key(&Task::clone(task).plan.node.unwrap())
        };
        let reachable: Vec<_> = serving.iter().filter(|task| is_up(task)).collect();
        match (self.random.u8(..40), self.random.choice(reachable)) {
            (0..=2, _) => self.scale(),
            (3, _) => self.deploy(self.replicas),
            (4, _) => _ = self.world.submit(WorkloadCommand::Remove(service_id(1))),
            (5, _) => self.world.set_status(node, NodeStatus::Down),
            (6, _) => self.world.set_availability(node, Availability::Drain),
            (7..=12, _) => self.repair(node),
            (13 | 14, Some(task)) => self.world.report(task, TaskState::Failed),
            (15..=18, Some(task)) => self.world.write(task),
            _ => self.world.tick(self.random.u64(..8000)),
        }
    }

    fn repair(&mut self, node: u8) {
        self.world.set_status(node, NodeStatus::Ready);
        self.world.set_availability(node, Availability::Active);
    }

    /// Returns the name of each mount of a started task, by its path in the container.
    fn mounts(&self, task: &Task) -> BTreeMap<String, String> {
        let spec = &self.world.versions.of_task(task).unwrap().spec;
        let named = volumes::places(spec, task.plan.slot, None).into_iter();
        let named = named.map(|place| ("/data".to_owned(), place.name));
        let reported = task.status.mounts.iter();
        named
            .chain(reported.map(|mount| (mount.target.clone(), mount.source.clone())))
            .collect()
    }

    /// Notes the writes so far, and checks the tasks that have started since.
    fn check(&mut self) {
        let tasks = self.world.tasks(|task| task.status.has_started);
        for task in tasks.iter().filter(|task| self.started.contains(&task.id)) {
            if self.world.writers.contains(&task.id) {
                for (target, name) in self.mounts(task) {
                    let copy = (task.plan.node.unwrap(), name);
                    self.copies.entry(copy).or_default().insert(task.id);
                    self.written
                        .entry((task.plan.slot, target))
                        .or_default()
                        .insert(task.id);
                }
            }
        }
        for task in tasks {
            if !self.started.insert(task.id) {
                continue;
            }
            for (target, name) in self.mounts(&task) {
                let copy = self
                    .copies
                    .entry((task.plan.node.unwrap(), name.clone()))
                    .or_default();
                let own = self.written.get(&(task.plan.slot, target));
                assert!(
                    own.is_none_or(|tokens| tokens.is_subset(copy)),
                    "slot {} starts without its files in {name}",
                    task.plan.slot
                );
            }
        }
    }

    fn step(&mut self) {
        self.world.step();
        self.check();
    }

    fn run(seed: u64, mount: Option<&'static str>, fields: &[(&'static str, Value)]) {
        let mut simulation = Self {
            world: World::new(NODES),
            random: Rng::with_seed(seed),
            mount,
            fields: fields.to_vec(),
            copies: BTreeMap::new(),
            written: BTreeMap::new(),
            started: BTreeSet::new(),
            replicas: 0,
        };
        simulation.deploy(REPLICAS);
        for _ in 0..STEPS {
            simulation.disturb();
            simulation.step();
        }
        (1..=NODES).for_each(|node| simulation.repair(node));
        simulation.deploy(REPLICAS);
        for _ in 0..60 {
            simulation.world.tick(1000);
            simulation.step();
        }
        let world = &simulation.world;
        assert_eq!(
            world.tasks(Task::is_serving).len(),
            3,
            "{}",
            world.problems()
        );
        assert_eq!(world.plan().commands, []);
    }
}

#[test]
fn no_task_starts_without_the_files_of_its_slot() {
    for mount in MOUNTS {
        for seed in 0..SEEDS {
            println!("{mount:?}, seed {seed}");
            Simulation::run(seed, mount, &[]);
        }
    }
}

#[test]
fn label_lets_tasks_leave_every_kind_of_mount() {
    for mount in MOUNTS.into_iter().filter(|mount| *mount != Some("global")) {
        let leaves = |seed| {
            let outcome =
                std::panic::catch_unwind(|| Simulation::run(seed, mount, &[reschedule("always")]));
            outcome.is_err_and(|error| {
                error
                    .downcast::<String>()
                    .unwrap()
                    .contains("without its files")
            })
        };
        assert!((0..SEEDS).any(leaves), "{mount:?}");
    }
}
