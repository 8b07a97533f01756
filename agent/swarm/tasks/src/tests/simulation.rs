//! Random changes, crashes and leaders, with checks after each plan and at the end.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde_json::json;
use weft_model::codec::{decode, encode};
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{Availability, NodeStatus, ServiceId};

use super::world::*;

const SEEDS: u64 = 50;
const NODES: u8 = 5;
/// Service 1 stops first, 2 starts first, 3 is global.
const SERVICES: std::ops::RangeInclusive<u8> = 1..=3;
const PARALLELISM: usize = 2;
const PER_NODE: usize = 2;

/// Replicas that all nodes can hold of each service. With more, some fit nowhere.
const FITTING: u64 = 7;

fn random_spec(number: u8, image: &str, most: u64, random: &mut Rng) -> Definition {
    let config = json!({
        "Parallelism": PARALLELISM,
        "Order": if number == 2 { "start-first" } else { "stop-first" },
        "FailureAction": random.choice(["pause", "continue", "rollback"]),
    });
    let mut fields = vec![
        ("UpdateConfig", config.clone()),
        ("RollbackConfig", config),
        (
            "T/Placement",
            json!({"Constraints": ["node.labels.zone!=closed"], "MaxReplicas": PER_NODE}),
        ),
        ("T/Resources/Reservations/MemoryBytes", json!(800 << 20)),
    ];
    fields.extend((number == 3).then(|| ("Mode", json!({"Global": {}}))));
    definition(number, &spec(image, random.u64(..=most), &fields))
}

/// The slots whose serving task an update has stopped, and that have no other yet. Each has its first successor.
#[derive(Default)]
struct TakenAway(BTreeMap<(ServiceId, Slot), TaskPlan>);

impl TakenAway {
    fn describe(&self, service: ServiceId, world: &World) -> String {
        let tasks = world
            .tasks(|it| it.service == service && self.0.contains_key(&(service, it.plan.slot)));
        let line = |Task { plan, status, .. }: &Task| {
            let TaskPlan {
                slot,
                definition,
                cause,
                desired,
                reason,
                ..
            } = plan;
            format!(
                "{slot} {definition} {cause:?} {desired:?} {} {reason}\n",
                status.state
            )
        };
        tasks.iter().map(|task| line(task)).collect()
    }

    fn check(&mut self, before: &Workloads, world: &World) {
        let of_slot = |key| world.tasks(|it| (it.service, it.plan.slot) == key);
        self.0.retain(|key, first| {
            let mut later = of_slot(*key);
            later.retain(|it| it.plan.serial >= first.serial);
            // After a failure, the failure action decides. A later update need not wait for a node.
            let is_over = |it: &Task| {
                it.status.state == TaskState::Running || it.status.state >= TaskState::Failed
            };
            let is_awaited = |it: &Task| {
                let is_same_update = it.plan.definition == first.definition;
                it.is_wanted()
                    && it.plan.cause != Cause::Vacancy
                    && (it.plan.node.is_some() || is_same_update)
            };
            !later.iter().any(|it| is_over(it)) && later.iter().any(|it| is_awaited(it))
        });
        for old in world.tasks(|it| it.plan.desired == Desired::Shutdown) {
            let (key, node) = ((old.service, old.plan.slot), old.plan.node.unwrap());
            let row = &world.state.view().nodes[&node];
            let is_evicted = row.availability == Availability::Drain
                || row.labels.get("zone").is_some_and(|it| it == "closed");
            let head = of_slot(key)
                .pop()
                .filter(|it| it.is_wanted() && !it.is_serving());
            if before.tasks.get(&old.id).is_some_and(|it| it.is_serving())
                && !world.down.contains_key(&node)
                && !is_evicted
                && let Some(head) = head
                // The failure action has accepted that this release crashes.
                && !of_slot(key).iter().any(|it| it.plan.definition == head.plan.definition && it.status.state == TaskState::Failed)
            {
                self.0.insert(key, head.plan.clone());
                let count = self.0.keys().filter(|(id, _)| *id == old.service).count();
                assert!(
                    count <= PARALLELISM,
                    "an update has taken {count} replicas away:\n{}",
                    self.describe(old.service, world)
                );
            }
        }
    }
}

/// Plans once, and checks the decisions.
fn lead(world: &mut World, taken: &mut TakenAway) {
    let before = world.all().clone();
    world.lead();
    taken.check(&before, world);
    let is_lost = |task: &Task| {
        task.plan
            .node
            .is_none_or(|node| world.down.contains_key(&node))
    };
    let may_run = |task: &Task| !task.status.state.has_ended() && !is_lost(task);
    for task in world.tasks(Task::is_wanted) {
        let former = before.tasks.get(&task.id);
        let siblings = world.tasks(|other| other.service == task.service);
        let slot = || {
            siblings
                .iter()
                .filter(|other| other.plan.slot == task.plan.slot && other.id != task.id)
        };
        assert!(slot().filter(|other| other.is_wanted()).count() <= 1);
        if let Some(id) = task
            .plan
            .node
            .filter(|_| former.is_none_or(|it| it.plan.node.is_none()))
        {
            let node = &world.state.view().nodes[&id];
            assert_eq!(
                (node.status, node.availability),
                (NodeStatus::Ready, Availability::Active)
            );
            assert!(world.all().engines[&id].is_up);
            assert!(node.labels.get("zone").is_none_or(|zone| zone != "closed"));
            let here = siblings
                .iter()
                .filter(|other| other.is_wanted() && other.plan.node == Some(id));
            assert!(
                here.map(|other| other.plan.slot)
                    .collect::<BTreeSet<_>>()
                    .len()
                    <= PER_NODE
            );
        }
        let starts = task.plan.desired == Desired::Running
            && former.is_none_or(|it| it.plan.desired == Desired::Ready);
        if starts && task.service != service_id(2) {
            assert!(
                !slot().any(|other| may_run(other) && other.plan.desired != Desired::Remove),
                "two tasks of a slot run"
            );
        }
        let was_wanted =
            |other: &Task| before.tasks.get(&other.id).is_some_and(|it| it.is_wanted());
        let is_first_attempt =
            former.is_none() && slot().filter(|other| was_wanted(other)).count() == 1;
        let interrupts = is_first_attempt
            && task.plan.cause != Cause::Restart
            && slot().any(|other| other.is_serving());
        if interrupts {
            let is_rolling = |it: &Task| {
                it.is_wanted()
                    && !it.is_serving()
                    && it.plan.node.is_some()
                    && it.plan.cause == task.plan.cause
            };
            let earlier = siblings.iter().filter(|it| {
                is_rolling(it)
                    && before
                        .tasks
                        .get(&it.id)
                        .is_none_or(|old| old.plan.node.is_some())
            });
            assert!(earlier.count() <= PARALLELISM, "parallelism is exceeded");
        }
    }
    for node in 1..=NODES {
        let started = world.tasks(|task| {
            task.plan.node == Some(node_id(node)) && may_run(task) && task.status.has_started
        });
        assert!(started.len() <= 5, "reservations exceed the memory");
    }
}

fn disturb(world: &mut World, random: &mut Rng, delayed: &mut Vec<WorkloadCommand>) {
    let node = random.u8(1..=NODES);
    match random.u8(..30) {
        0..=3 => {
            let image = random.choice(["a", "b", "c", "bad", "absent"]).unwrap();
            world.define(random_spec(random.u8(SERVICES), image, 2 * FITTING, random));
        }
        4 | 5 => random
            .choice(world.tasks(Task::is_serving))
            .iter()
            .for_each(|task| world.report(task, TaskState::Failed)),
        6 => world.set_status(node, NodeStatus::Down),
        7 => world.set_availability(
            node,
            random
                .choice([Availability::Drain, Availability::Pause])
                .unwrap(),
        ),
        8 => world.set_zone(node, "closed"),
        9..=12 => repair(world, node),
        // The new leader has only a snapshot and another clock. The plan of the old one is still on its way.
        13 => {
            *delayed = world.plan().commands;
            world.state = decode(&encode(&world.state).unwrap()).unwrap();
            world.now_ms = world.now_ms + random.u64(..20_000) - 10_000;
        }
        14 | 15 => delayed
            .drain(..)
            .for_each(|command| drop(world.submit(command))),
        16 => world.set_hung(node, true),
        // The node of a replacement fails for long.
        17 | 18 => {
            let new = world
                .tasks(|it| it.is_wanted() && it.plan.cause == Cause::Update && !it.is_serving());
            if let Some(node) = random.choice(new).and_then(|task| task.plan.node) {
                world.set_status(node.bytes()[1], NodeStatus::Down);
                world.tick(15_000);
            }
        }
        19..=21 => repair(world, node),
        _ => world.tick(random.u64(..4000)),
    }
}

fn repair(world: &mut World, node: u8) {
    world.set_status(node, NodeStatus::Ready);
    world.set_availability(node, Availability::Active);
    world.set_zone(node, "open");
    world.set_hung(node, false);
}

fn simulate(seed: u64) {
    let (mut world, mut random, mut delayed) =
        (World::new(NODES), Rng::with_seed(seed), Vec::new());
    let mut taken = TakenAway::default();
    for _ in 0..150 {
        disturb(&mut world, &mut random, &mut delayed);
        lead(&mut world, &mut taken);
        world
            .tasks(|_| true)
            .iter()
            .filter(|_| random.bool())
            .for_each(|task| world.execute(task));
    }
    (1..=NODES).for_each(|node| repair(&mut world, node));
    SERVICES.for_each(|number| world.define(random_spec(number, "z", FITTING, &mut random)));
    world.wait(60_000);
    assert_eq!(world.plan().commands, []);
    for summary in crate::summary::all(world.all(), &world.versions).values() {
        let open: Vec<_> = summary
            .tasks
            .iter()
            .filter(|task| !task.status.state.has_ended())
            .collect();
        assert_eq!(
            open.len() as u64,
            summary.spec.mode.slots().unwrap_or(NODES.into()),
            "{open:#?}"
        );
        assert!(
            open.iter()
                .all(|task| task.is_serving() && world.image(task) == "z"),
            "{open:#?}"
        );
        assert!(summary.tasks.len() <= 5 * open.len());
        assert!(
            summary
                .workload
                .update
                .iter()
                .all(|update| matches!(update.phase, UpdatePhase::Completed(_)))
        );
    }
}

#[test]
fn cluster_converges_within_its_rules() {
    for seed in 0..SEEDS {
        assert!(
            std::panic::catch_unwind(|| simulate(seed)).is_ok(),
            "seed {seed}"
        );
    }
}
