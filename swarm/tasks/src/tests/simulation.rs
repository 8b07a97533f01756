//! Random changes, crashes and leaders, with checks after each plan and at the end.

use std::collections::BTreeSet;

use fastrand::Rng;
use serde_json::json;
use weft_model::codec::{decode, encode};
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{Availability, NodeStatus};

use super::world::*;

const SEEDS: u64 = 50;
const NODES: u8 = 5;
/// Service 1 stops first, 2 starts first, 3 is global.
const SERVICES: std::ops::RangeInclusive<u8> = 1..=3;
const PARALLELISM: usize = 2;
const PER_NODE: usize = 2;

fn random_spec(number: u8, image: &str, random: &mut Rng) -> Definition {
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
    definition(number, &spec(image, random.u64(..8), &fields))
}

/// Plans once, and checks the decisions.
fn lead(world: &mut World) {
    let before = world.all().clone();
    world.lead();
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
        let interrupts = former.is_none()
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
    match random.u8(..24) {
        0..=3 => {
            let image = random.choice(["a", "b", "c", "bad", "absent"]).unwrap();
            world.define(random_spec(random.u8(SERVICES), image, random));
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
        _ => world.tick(random.u64(..4000)),
    }
}

fn repair(world: &mut World, node: u8) {
    world.set_status(node, NodeStatus::Ready);
    world.set_availability(node, Availability::Active);
    world.set_zone(node, "open");
}

fn simulate(seed: u64) {
    let (mut world, mut random, mut delayed) =
        (World::new(NODES), Rng::with_seed(seed), Vec::new());
    for _ in 0..150 {
        disturb(&mut world, &mut random, &mut delayed);
        lead(&mut world);
        world
            .tasks(|_| true)
            .iter()
            .filter(|_| random.bool())
            .for_each(|task| world.execute(task));
    }
    (1..=NODES).for_each(|node| repair(&mut world, node));
    SERVICES.for_each(|number| world.define(random_spec(number, "z", &mut random)));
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
