//! Bound paths, shared storage and the identity of data. [`data_simulation`](super::data_simulation) has the races.

use serde_json::json;
use weft_model::command::Command;
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{Availability, NodeStatus};

use super::volumes::{database, home, lose, on, remove, reschedule, says};
use super::world::*;
use crate::plan::inventory::AcceptError;

const OTHER: Found = Found::Local(Some(99));

/// Runs service 1 on h1 of three nodes, which all find this at `/db`.
fn bound(found: Found) -> World {
    let mut world = World::new(3);
    (1..=3).for_each(|node| world.put(node, "/db", found));
    world.deploy("a", 1, &[mount("/db/")]);
    assert_eq!(world.serving(), "a1");
    world
}

fn add(world: &mut World, number: u8, fields: &[(&str, serde_json::Value)]) {
    world.define(definition(number, &spec("b", 1, fields)));
    world.settle();
}

fn notices(world: &World) -> String {
    let tasks = world.tasks(Task::is_wanted).into_iter();
    tasks.map(|it| it.plan.data.notice.clone()).collect()
}

#[test]
fn kind_of_storage_decides_about_loss_and_drain() {
    for (found, after_loss, after_drain) in [
        (OTHER, "", ""),
        (Found::Shared, "", "a2"),
        (Found::NoData, "a2", "a2"),
    ] {
        let mut world = bound(found);
        lose(&mut world, 1);
        assert_eq!(world.serving(), after_loss, "{found:?}");
        if found != Found::NoData {
            says(&world, &["node h1", "/db", "weft.reschedule=always"]);
        }

        let mut world = bound(found);
        world.set_availability(1, Availability::Drain);
        world.settle();
        assert_eq!(world.serving(), after_drain, "{found:?}");
        assert!(after_drain.is_empty() || world.problems().is_empty());
    }
}

#[test]
fn no_deployment_passes_a_silent_writer() {
    let mut world = bound(Found::Shared);
    lose(&mut world, 1);
    world.deploy("b", 1, &[mount("/db"), home("h2")]);
    says(&world, &["weft node rm --force h1"]);
    remove(&mut world, 1);
    add(&mut world, 2, &[mount("/db")]);
    assert_eq!(world.serving(), "");
    add(&mut world, 2, &[mount("/db"), reschedule("always")]);
    assert_eq!(world.serving(), "b2");
}

#[test]
fn report_of_a_forgotten_writer_cannot_hold_a_service() {
    let only_h1 = ("T/Placement/Constraints", json!(["node.hostname==h1"]));
    for (fields, at_once) in [
        (vec![mount("/db")], ""),
        (vec![mount("/db"), only_h1], "b1"),
    ] {
        let mut world = bound(Found::Shared);
        let mut engine = EngineInfo::clone(&world.all().engines[&node_id(3)]);
        engine.forgotten.insert(
            world
                .all()
                .current(service_id(1))
                .unwrap()
                .service
                .name
                .clone(),
        );
        world.set_engine(3, engine);
        world.deploy("b", 1, &[&fields[..], &[home("h1")]].concat());
        assert_eq!(world.serving(), at_once);
        world.wait(40_000);
        assert_eq!(world.serving(), "b1");
    }
}

#[test]
fn task_goes_only_where_its_share_is_mounted() {
    let mut world = bound(Found::Shared);
    world.put(2, "/db", OTHER);
    world.put(3, "/db", Found::Missing);
    world.set_availability(1, Availability::Drain);
    world.settle();
    says(
        &world,
        &["shared path /db is missing or not mounted on 2 nodes"],
    );
    world.put(3, "/db", Found::Shared);
    world.settle();
    assert_eq!(world.serving(), "a3");
    world.put(2, "/db", Found::Shared);
    lose(&mut world, 3);
    world.done(Command::RemoveNode { id: node_id(3) });
    world.settle();
    assert_eq!(world.serving(), "a2");
}

#[test]
fn volume_that_binds_a_share_is_created_where_that_is_mounted() {
    let (mut world, mut volume) = (World::new(3), mount("data"));
    volume.1[0]["VolumeOptions"]["DriverConfig"]["Options"] =
        json!({"o": "bind", "device": "/nas"});
    for node in [1, 3] {
        world.put(node, "/nas", Found::Shared);
    }
    world.deploy("a", 1, &[volume]);
    world.set_availability(1, Availability::Drain);
    world.settle();
    assert_eq!((&*world.serving(), &*world.problems()), ("a3", ""));
}

#[test]
fn service_that_is_created_again_names_its_silent_node() {
    let mut world = bound(Found::Shared);
    lose(&mut world, 1);
    remove(&mut world, 1);
    world.deploy("b", 1, &[mount("/db")]);
    says(&world, &["weft node rm --force h1"]);
}

#[test]
fn new_stack_on_a_share_has_a_warning_until_its_next_deployment() {
    let mut world = World::new(1);
    for count in [1, 0] {
        world.deploy(
            "a",
            1,
            &[
                mount("nas"),
                ("Labels/com.docker.stack.namespace", json!("shop")),
            ],
        );
        assert_eq!(world.inventory().warnings().len(), count);
    }
}

#[test]
fn replicas_below_a_common_share_do_not_wait_for_each_other() {
    let mut world = World::new(2);
    for node in 1..=2 {
        world.put(node, &format!("/nas/{node}"), Found::Shared);
    }
    let common = json!({"Type": "bind", "Source": "/nas", "Target": "/all"});
    let fields = [(
        "C/Mounts",
        json!([mount("/nas/{{.Task.Slot}}").1[0], common]),
    )];
    for replicas in [1, 2] {
        world.deploy("a", replicas, &fields);
    }
    assert_eq!(world.serving(), "a1 a2");
}

#[test]
fn node_that_never_examines_its_storage_is_a_problem() {
    let mut world = World::new(1);
    world.define(definition(1, &spec("a", 1, &[mount("/db")])));
    world.lead();
    world.report(&world.tasks(Task::is_wanted)[0], TaskState::Ready);
    world.lead();
    assert_eq!(world.problems(), "");
    world.tick(60_000);
    world.lead();
    says(&world, &["node h1 has examined path /db"]);
}

#[test]
fn lost_data_needs_a_word() {
    let words: [fn(&mut World); 4] = [
        |world| world.accept("data", None).unwrap(),
        |world| world.deploy("a", 1, &[mount("data"), home("h2")]),
        |world| world.deploy("a", 1, &[mount("data"), reschedule("always")]),
        |world| {
            remove(world, 1);
            world.deploy("a", 1, &[mount("data"), on("h2")]);
        },
    ];
    for (found, condition) in [
        (Found::Missing, VolumeState::Missing),
        (OTHER, VolumeState::Replaced),
    ] {
        for word in words {
            let mut world = database(World::new(3), &[]);
            world.deploy("a", 0, &[mount("data")]);
            world.set_volumes(1, &[]);
            world.put(2, "data", found);
            world.settle();
            assert_eq!(world.inventory().entries()[0].condition, condition);
            assert_eq!(world.inventory().warnings().len(), 1);
            world.deploy("a", 1, &[mount("data")]);
            says(&world, &["is pending", "'weft volume accept data h2'"]);
            word(&mut world);
            world.settle();
            assert_eq!((world.serving().len(), &*world.problems()), (2, ""));
        }
    }
}

#[test]
fn data_that_returns_needs_no_word() {
    let mut world = bound(Found::Local(Some(1)));
    world.put(1, "/db", OTHER);
    world.step();
    world.crash();
    says(&world, &["not mounted"]);
    world.set_engine(
        1,
        EngineInfo {
            id: "upgraded".to_owned(),
            ..engine()
        },
    );
    world.put(1, "/db", Found::Local(Some(1)));
    world.settle();
    assert_eq!(world.serving(), "a1");
}

#[test]
fn companion_has_a_warning_until_it_follows() {
    let mut world = database(World::new(3), &[]);
    add(&mut world, 2, &[mount("data")]);
    add(&mut world, 3, &[mount("data"), on("h3")]);
    add(&mut world, 3, &[mount("data")]);
    world.deploy("a", 1, &[mount("data"), home("h1")]);
    world.deploy("a", 1, &[mount("data")]);
    assert_eq!(world.serving(), "a1 b2 b3");
    assert!(notices(&world).contains("old copy of volume data on node h2"));
    for _ in 0..2 {
        world.accept("data", Some(1)).unwrap();
        world.settle();
        assert_eq!((&*world.serving(), &*notices(&world)), ("a1 b1 b3", ""));
    }
    let entry = &world.inventory().entries()[0];
    assert_eq!(
        Vec::from_iter(entry.services.iter().chain(&entry.old_copies)),
        ["s1", "s2", "h2"]
    );
}

#[test]
fn reader_of_a_directory_starts_beside_its_writer() {
    let (mut world, mut reader) = (bound(OTHER), mount("/db"));
    reader.1[0]["ReadOnly"] = true.into();
    add(&mut world, 2, &[reader]);
    assert_eq!((&*world.serving(), &*notices(&world)), ("a1 b1", ""));
    lose(&mut world, 1);
    assert!(notices(&world).contains("reads path /db on node h2"));
}

#[test]
fn acceptance_refuses_what_would_lose_writes() {
    let mut world = database(World::new(3), &[]);
    assert!(matches!(
        world.accept("date", None),
        Err(AcceptError::Unknown(_))
    ));
    assert!(matches!(
        world.accept("data", Some(1)),
        Err(AcceptError::InUse { .. })
    ));
    world.deploy("a", 1, &[mount("data"), on("h2")]);
    assert!(matches!(
        world.accept("data", Some(1)),
        Err(AcceptError::Excluded { .. })
    ));
    world.deploy("a", 1, &[mount("data")]);
    lose(&mut world, 2);
    assert!(matches!(
        world.accept("data", None),
        Err(AcceptError::Down(_))
    ));
    world.accept("data", Some(1)).unwrap();
    world.set_status(2, NodeStatus::Ready);
    world.settle();
    assert_eq!(world.serving(), "a1");
    assert!(matches!(
        bound(Found::Shared).accept("/db", Some(2)),
        Err(AcceptError::Shared(_))
    ));
}

#[test]
fn data_of_a_removed_service_can_move() {
    let mut world = database(World::new(3), &[]);
    remove(&mut world, 1);
    world.accept("data", Some(1)).unwrap();
    world.deploy("a", 1, &[mount("data")]);
    assert_eq!(world.serving(), "a1");
}

#[test]
fn unexamined_path_of_a_lost_node_holds_no_other_service() {
    let mut world = bound(Found::Missing);
    lose(&mut world, 1);
    add(&mut world, 2, &[mount("/db")]);
    assert_eq!(world.serving(), "b2");
}

#[test]
fn missing_socket_holds_nothing() {
    let mut world = bound(Found::NoData);
    world.put(1, "/db", Found::Missing);
    world.settle();
    lose(&mut world, 1);
    assert_eq!(world.serving(), "a2");
}

#[test]
fn stopped_slots_and_shared_names_are_needed() {
    let mut world = World::new(1);
    for replicas in [2, 0] {
        world.deploy("a", replicas, &[mount("part-{{.Task.Slot}}")]);
    }
    world.define(definition(2, &spec("b", 2, &[mount("cache")])));
    let needed = |world: &World| {
        Vec::from_iter(
            world
                .inventory()
                .needed_on(&world.state.view().nodes[&node_id(1)]),
        )
    };
    assert_eq!(needed(&world), ["cache", "part-1", "part-2"]);
    remove(&mut world, 1);
    assert_eq!(needed(&world), ["cache"]);
}

#[test]
fn waiting_job_keeps_its_due_time() {
    const HOUR_MS: u64 = 3_600_000;
    let moves: [fn(&mut World); 2] = [
        |world| world.set_availability(1, Availability::Drain),
        |world| world.set_status(1, NodeStatus::Down),
    ];
    for leave in moves {
        let mut world = World::new(2);
        world.deploy(
            "once",
            1,
            &[("T/RestartPolicy/Delay", json!(24 * HOUR_MS * 1_000_000))],
        );
        world.wait(10 * HOUR_MS);
        leave(&mut world);
        for (ms, runs) in [(14 * HOUR_MS - 1, 1), (1, 2)] {
            world.wait(ms);
            assert_eq!(world.tasks(|it| it.status.has_started).len(), runs);
        }
    }
}

#[test]
fn stopping_task_counts_while_its_node_is_up() {
    let mut world = bound(OTHER);
    let running = |world: &World| {
        crate::summary::all(world.all(), &world.versions)[&service_id(1)]
            .running(&world.state.view().nodes)
    };
    world.define(definition(1, &spec("a", 0, &[])));
    world.lead();
    assert_eq!(running(&world), 1);
    lose(&mut world, 1);
    assert_eq!(running(&world), 0);
}

#[test]
fn deployment_names_the_failover_that_it_loses() {
    let warns = |replicas, fields: &[_]| {
        let (spec, _) =
            crate::validate::parse(spec("a", replicas, fields).to_string().as_bytes()).unwrap();
        crate::volumes::failover_warning(&spec, |name| name == "external").is_some()
    };
    for name in ["nas", "nas-driver", "external"] {
        assert!(warns(1, &[mount(name)]), "{name}");
        assert!(!warns(2, &[mount(name)]) && !warns(1, &[mount(name), reschedule("safe")]));
    }
    for name in [
        "data",
        "/var/run/docker.sock",
        "/srv/db",
        "/etc/localtime",
        "/proc",
    ] {
        assert!(!warns(1, &[mount(name)]), "{name}");
    }
}
