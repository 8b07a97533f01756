//! Transfers, drains, shutdowns and rebalancing. [`data_simulation`](super::data_simulation) has the races of moves.

use serde_json::{Value, json};
use weft_model::command::Command;
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{Availability, NodeStatus};

use super::volumes::{database, lose, on, says};
use super::world::*;
use crate::plan::upkeep::{
    Fate, Rebalance, Recovery, TransferError, TransferOrder, Upkeep, leaving,
};

fn order(kind: TransferKind, to: Option<u8>) -> TransferOrder {
    TransferOrder {
        kind,
        volume: "data".to_owned(),
        to: to.map(node_id),
        ..TransferOrder::default()
    }
}

fn move_to(node: u8) -> TransferOrder {
    order(TransferKind::Move, Some(node))
}

fn latest(world: &World) -> VolumeTransfer {
    VolumeTransfer::clone(
        world
            .all()
            .transfers
            .values()
            .max_by_key(|it| it.revision)
            .unwrap(),
    )
}

/// Lets the node of the current phase succeed. Returns the phase that then waits for a node.
fn work(world: &mut World) -> TransferPhase {
    let transfer = latest(world);
    let node = transfer.actor().unwrap();
    for name in transfer.volumes.keys() {
        if transfer.phase.is_decided() {
            world.put(node.bytes()[1], name, Found::Missing);
        } else if transfer.phase == TransferPhase::Finishing && transfer.target.is_some() {
            world.put(node.bytes()[1], name, transfer.new_identity(name));
            // The node may notice that before it reports.
            world.settle();
        }
    }
    world.report_transfer(node, &transfer, Ok(()));
    world.settle();
    latest(world).phase
}

fn complete(world: &mut World, order: &TransferOrder) {
    world.begin(order).unwrap();
    while latest(world).actor().is_some() {
        work(world);
    }
}

fn mounts(sources: &[&str]) -> (&'static str, Value) {
    let all = sources.iter().enumerate().map(|(place, source)| {
        let mut one = mount(source).1[0].clone();
        one["Target"] = format!("/{place}").into();
        one
    });
    ("C/Mounts", all.collect())
}

/// Adds a service that happens to run on h2.
fn add_on_h2(world: &mut World, number: u8, replicas: u64, fields: &[(&str, Value)]) {
    for fields in [&[fields, &[on("h2")]].concat(), fields] {
        world.define(definition(number, &spec("b", replicas, fields)));
        world.settle();
    }
}

#[test]
fn all_users_move_with_all_their_volumes() {
    let mut world = database(World::new(3), &[]);
    add_on_h2(&mut world, 2, 2, &[mounts(&["data", "uploads"])]);
    add_on_h2(&mut world, 3, 1, &[mount("uploads")]);
    add_on_h2(&mut world, 4, 1, &[mount("other")]);
    world.begin(&move_to(3)).unwrap();
    world.begin(&move_to(3)).unwrap();
    assert!(matches!(
        world.begin(&move_to(1)),
        Err(TransferError::Busy { .. })
    ));
    world.report_transfer(node_id(2), &latest(&world), Ok(()));
    world.settle();
    assert_eq!(world.serving(), "a2 b2 b2 b2 b2");

    assert_eq!(work(&mut world), TransferPhase::Finishing);
    assert_eq!(world.serving(), "b2");
    assert_eq!(work(&mut world), TransferPhase::Retiring);
    assert_eq!(
        Upkeep::new(world.input()).cancel(latest(&world).id),
        Err(TransferError::Decided)
    );
    assert_eq!(work(&mut world), TransferPhase::Done);
    assert_eq!(world.serving(), "a3 b3 b3 b3 b2");
    assert!(
        world
            .tasks(Task::is_wanted)
            .iter()
            .all(|it| it.remark().is_none())
    );
    assert_eq!(world.update(), "");
}

#[test]
fn impossible_moves_are_refused() {
    let large = ("T/Resources/Reservations/MemoryBytes", json!(3_u64 << 30));
    for (fields, word) in [
        (vec![mount("data"), on("h2")], "node.hostname==h2"),
        (vec![mounts(&["data", "/srv/files"])], "/srv/files"),
        (vec![mounts(&["data", "log-{{.Node.ID}}"])], "log-"),
        (vec![mount("data"), large.clone()], "insufficient resources"),
    ] {
        let mut world = database(World::new(3), &[]);
        world.define(definition(3, &spec("c", 1, &[large.clone(), on("h3")])));
        add_on_h2(&mut world, 2, 1, &fields);
        let error = world.begin(&move_to(3)).unwrap_err().to_string();
        assert!(error.contains(word), "{error}");
    }
}

#[test]
fn volume_follows_a_directory_that_was_copied_by_hand() {
    let mut world = database(World::new(3), &[]);
    let sidecar = [mounts(&["data", "/srv/backups"])];
    add_on_h2(&mut world, 2, 1, &sidecar);
    let error = world.begin(&move_to(1)).unwrap_err().to_string();
    assert!(error.contains("weft volume accept /srv/backups"), "{error}");

    world.define(definition(2, &spec("b", 0, &sidecar)));
    world.settle();
    world.accept("/srv/backups", Some(1)).unwrap();
    world.define(definition(2, &spec("b", 1, &sidecar)));
    world.settle();
    assert!(world.tasks(Task::is_wanted).iter().any(|task| {
        task.remark()
            .is_some_and(|it| it.contains("weft volume move data h1"))
    }));
    let data = Upkeep::new(world.input()).local_data(node_id(2));
    assert_eq!(data.len(), 1, "{data:?}");
    assert_eq!(data[0].targets.as_ref().unwrap(), &["h1"]);
    complete(&mut world, &move_to(1));
    assert_eq!(world.serving(), "a1 b1");
}

#[test]
fn old_copies_are_listed_once_even_without_a_record() {
    let mut world = database(World::new(3), &[]);
    for name in ["data.weft-old-1", "uploads.weft-old-1"] {
        world.put(3, name, Found::Local(None));
    }
    let entries = world.inventory().entries();
    let listed = entries
        .iter()
        .map(|it| (&*it.name, it.set_aside["h3"].join(" ")));
    assert_eq!(
        Vec::from_iter(listed),
        [
            ("data", "data.weft-old-1".to_owned()),
            ("uploads.weft-old-1", "uploads.weft-old-1".to_owned())
        ]
    );
}

#[test]
fn failures_before_an_import_do_not_count_against_it() {
    let mut world = database(World::new(3), &[]);
    world.deploy("bad", 1, &[mount("data")]);
    world.wait(600_000);
    let import = TransferOrder {
        may_stop: true,
        ..order(TransferKind::Import, None)
    };
    complete(&mut world, &import);
    let recovery = |world: &World| {
        Upkeep::new(world.input())
            .users(&latest(world))
            .into_values()
            .next()
            .unwrap()
    };
    assert_eq!(recovery(&world), Recovery::Starting);
    world.wait(600_000);
    assert_eq!(recovery(&world), Recovery::Stuck("crash".to_owned()));
}

#[test]
fn other_data_of_that_name_is_not_replaced() {
    let mut world = database(World::new(3), &[]);
    world.define(definition(2, &spec("b", 1, &[mount("data"), on("h3")])));
    world.settle();
    assert!(matches!(
        world.begin(&move_to(3)),
        Err(TransferError::Ambiguous { .. })
    ));
    let order = TransferOrder {
        from: Some(node_id(2)),
        ..move_to(3)
    };
    assert!(matches!(
        world.begin(&order),
        Err(TransferError::Taken { .. })
    ));
    complete(
        &mut world,
        &TransferOrder {
            to: Some(node_id(1)),
            ..order
        },
    );
    assert_eq!(world.serving(), "a1 b3");
}

#[test]
fn task_returns_even_to_a_paused_node_and_without_a_restart_policy() {
    let mut world = database(
        World::new(3),
        &[("T/RestartPolicy/Condition", json!("none"))],
    );
    world.set_availability(2, Availability::Pause);
    for kind in [TransferKind::Export, TransferKind::Import] {
        assert!(matches!(
            world.begin(&order(kind, None)),
            Err(TransferError::InUse { .. })
        ));
        complete(
            &mut world,
            &TransferOrder {
                may_stop: true,
                ..order(kind, None)
            },
        );
        assert_eq!(world.serving(), "a2");
    }
    world.begin(&move_to(3)).unwrap();
    work(&mut world);
    lose(&mut world, 3);
    assert_eq!(
        (latest(&world).phase, &*world.serving()),
        (TransferPhase::Undoing, "a2")
    );
}

#[test]
fn change_during_the_copy_stops_nothing() {
    let mut world = database(World::new(3), &[]);
    let before = world.tasks(Task::is_serving)[0].id;
    world.begin(&move_to(3)).unwrap();
    world.set_availability(3, Availability::Drain);
    assert_eq!(work(&mut world), TransferPhase::Failed);
    assert_eq!(world.tasks(Task::is_serving)[0].id, before);
}

#[test]
fn imports_replace_the_volumes_of_a_lost_host() {
    for is_removed in [false, true] {
        let mut world = World::new(3);
        add_on_h2(&mut world, 1, 1, &[mounts(&["data", "log"])]);
        let import = order(TransferKind::Import, Some(3));
        assert!(matches!(
            world.begin(&import),
            Err(TransferError::Tied { .. })
        ));
        lose(&mut world, 2);
        if is_removed {
            world.done(Command::RemoveNode { id: node_id(2) });
        }
        complete(&mut world, &import);
        assert_eq!(world.serving(), "");
        complete(
            &mut world,
            &TransferOrder {
                volume: "log".to_owned(),
                ..import
            },
        );
        if !is_removed {
            assert_eq!(world.serving(), "b3");
            world.set_status(2, NodeStatus::Ready);
            world.settle();
            assert_eq!(work(&mut world), TransferPhase::Done);
        }
        assert_eq!(world.serving(), "b3");
    }
}

#[test]
fn drain_foresees_what_must_stop() {
    let mut world = database(World::new(3), &[]);
    add_on_h2(&mut world, 2, 1, &[]);
    add_on_h2(&mut world, 3, 1, &[on("h2")]);
    add_on_h2(&mut world, 4, 1, &[("Mode", json!({"Global": {}}))]);
    let fates = |world: &World| {
        Vec::from_iter(
            leaving(world.input(), node_id(2))
                .into_iter()
                .map(|it| it.fate),
        )
    };
    let before = fates(&world);
    assert!(
        matches!(
            before[..],
            [Fate::Stops(_), Fate::Moves, Fate::Stops(_), Fate::Ends]
        ),
        "{before:?}"
    );
    world.set_availability(2, Availability::Drain);
    world.settle();
    assert_eq!(fates(&world), [before[0].clone(), before[2].clone()]);
    says(&world, &["weft volume move data NODE"]);
    let data = Upkeep::new(world.input()).local_data(node_id(2));
    assert_eq!(data[0].targets.as_ref().unwrap(), &["h3", "h1"]);
}

#[test]
fn drain_spreads_replicas_with_data() {
    let mut world = World::new(3);
    add_on_h2(&mut world, 1, 2, &[mount("part-{{.Task.Slot}}")]);
    world.define(definition(2, &spec("c", 5, &[on("h3")])));
    complete(
        &mut world,
        &TransferOrder {
            volume: "part-1".to_owned(),
            ..move_to(1)
        },
    );
    let data = Upkeep::new(world.input()).local_data(node_id(2));
    assert_eq!(data[0].targets.as_ref().unwrap(), &["h3", "h1"]);
}

#[test]
fn volume_of_a_removed_replica_needs_no_room() {
    let limit = ("T/Placement/MaxReplicas", json!(1));
    let large = ("T/Resources/Reservations/MemoryBytes", json!(3_u64 << 30));
    for field in [limit, large] {
        let fields = [mount("part-{{.Task.Slot}}"), field];
        let mut world = World::new(2);
        world.deploy("a", 2, &fields);
        let targets = |world: &World| {
            let mut data = Upkeep::new(world.input()).local_data(node_id(2));
            data.remove(0).targets
        };
        assert!(matches!(targets(&world), Err(TransferError::Misfit { .. })));
        world.deploy("a", 1, &fields);
        assert_eq!(world.serving(), "a1");
        assert_eq!(targets(&world).unwrap(), ["h1"]);
    }
}

#[test]
fn stopped_service_needs_room_for_its_next_start() {
    let large = ("T/Resources/Reservations/MemoryBytes", json!(3_u64 << 30));
    let mut world = World::new(3);
    world.define(definition(3, &spec("c", 1, &[large.clone(), on("h3")])));
    let fields = [mount("data"), large];
    add_on_h2(&mut world, 2, 1, &fields);
    world.define(definition(2, &spec("b", 0, &fields)));
    world.settle();
    let refusal = world.begin(&move_to(3));
    assert!(matches!(refusal, Err(TransferError::Misfit { .. })));
}

#[test]
fn shutdown_moves_only_stateless_tasks() {
    let mut world = database(World::new(2), &[]);
    add_on_h2(&mut world, 2, 1, &[]);
    add_on_h2(&mut world, 3, 2, &[mount("uploads")]);
    let engine = EngineInfo::clone(&world.all().engines[&node_id(2)]);
    world.set_engine(
        2,
        EngineInfo {
            is_shutting_down: true,
            ..engine
        },
    );
    world.settle();
    assert_eq!(world.serving(), "a2 b1 b2 b2");
}

/// Lets h2 announce its shutdown, and stop its remaining tasks.
fn shut_down_h2(world: &mut World) {
    for is_up in [true, false] {
        let mut engine = EngineInfo::clone(&world.all().engines[&node_id(2)]);
        (engine.is_up, engine.is_shutting_down) = (is_up, true);
        world.set_engine(2, engine);
        world.settle();
    }
    lose(world, 2);
}

#[test]
fn replicas_wait_for_their_common_volume_during_a_reboot() {
    let mut world = World::new(2);
    add_on_h2(&mut world, 1, 2, &[mount("uploads")]);
    shut_down_h2(&mut world);
    world.wait(600_000);
    assert_eq!(world.serving(), "");
}

#[test]
fn replicas_with_an_external_share_leave_before_a_shutdown() {
    let mut world = World::new(2);
    let mut engine = engine();
    engine.volumes.insert("files".to_owned());
    engine.remote_volumes.insert("files".to_owned());
    (1..=2).for_each(|node| world.set_engine(node, engine.clone()));
    add_on_h2(&mut world, 1, 2, &[mount("files")]);
    engine.is_shutting_down = true;
    world.set_engine(2, engine);
    world.settle();
    assert_eq!(world.serving(), "b1 b1");
}

#[test]
fn tasks_return_to_their_hosts_after_a_common_shutdown() {
    let mut world = World::new(3);
    world.deploy("a", 3, &[]);
    for is_up in [true, false] {
        for node in (1..=3).rev() {
            world.set_engine(
                node,
                EngineInfo {
                    is_up,
                    is_shutting_down: true,
                    ..engine()
                },
            );
            world.settle();
        }
    }
    for node in 1..=3 {
        world.set_engine(node, engine());
        world.settle();
    }
    assert_eq!(world.serving(), "a1 a2 a3");
}

fn rebalance(world: &mut World) -> Rebalance {
    let mut planned = Upkeep::new(world.input()).rebalance([service_id(1)]);
    if let Some(command) = planned.command.take() {
        world.submit(command).unwrap();
    }
    planned
}

#[test]
fn rebalance_replaces_the_fewest_tasks_in_turn() {
    for (replicas, replaced) in [(1, 0), (2, 1), (3, 2), (4, 2), (7, 4)] {
        let mut world = World::new(3);
        add_on_h2(&mut world, 1, replicas, &[]);
        assert_eq!(world.inventory().crowded().len(), replaced.min(1));
        assert_eq!(rebalance(&mut world).replacements.len(), replaced);
        while world.step() {
            assert!(world.tasks(Task::is_serving).len() as u64 >= replicas - 1);
        }
        world.wait(60_000);
        assert_eq!(world.tasks(|it| !it.is_wanted()).len(), replaced);
        let again = rebalance(&mut world);
        assert!(
            again.replacements.is_empty()
                && again.updating.is_empty()
                && world.inventory().crowded().is_empty()
        );
    }
}

#[test]
fn rebalance_respects_data_and_constraints() {
    for field in [mount("data"), mount("part-{{.Task.Slot}}"), on("h2")] {
        let mut world = World::new(3);
        add_on_h2(&mut world, 1, 2, &[field]);
        assert!(
            rebalance(&mut world).replacements.is_empty() && world.inventory().crowded().is_empty()
        );
    }
}

#[test]
fn failed_rebalance_pauses_instead_of_rolling_back() {
    let mut world = World::new(3);
    add_on_h2(
        &mut world,
        1,
        3,
        &[(
            "UpdateConfig",
            json!({"FailureAction": "rollback", "Parallelism": 1, "Delay": 10_000_000_000_u64}),
        )],
    );
    rebalance(&mut world);
    world.settle();
    world.report(
        &world.tasks(|it| it.plan.cause == Cause::Update)[0],
        TaskState::Failed,
    );
    world.wait(60_000);
    assert_eq!(world.update(), "paused");
    assert_eq!(rebalance(&mut world).replacements.len(), 1);
}
