use std::sync::Arc;

use serde_json::json;
use weft_model::codec;
use weft_model::command::{Command, NodeChange};
use weft_model::limits::FORMER_IMAGE_NAMES;
use weft_model::protocol::OLDEST_PEER;
use weft_model::state::State;
use weft_model::state::testing::{init_cluster, node_id, service_id};
use weft_model::workload::{Definition, EngineInfo, ImagePin, Release, WorkloadCommand};

use super::images::{built, pin, usage};
use super::world::{World, definition, engine, spec};
use crate::release::{self, Candidates, Intent, Notice, Running};

const NAME: &str = "app:latest";
const DAY_MS: u64 = 24 * 3_600_000;

/// Build 0 stands for a pushed or pulled image.
fn name(world: &mut World, host: &str, build: u8) -> Release {
    world.now_ms += 1000;
    Release {
        name: NAME.to_owned(),
        pins: Vec::from_iter((build > 0).then(|| Arc::new(pin(build)))),
        host: host.to_owned(),
        named_ms: world.now_ms,
        hides_registry: false,
    }
}

fn define(world: &mut World, service: u8, release: Arc<Release>) {
    let spec = spec(&release.name, 0, &[]);
    world.define(Definition {
        release: Some(release),
        ..definition(service, &spec)
    });
}

/// Returns the build that a service gets.
fn request(
    world: &mut World,
    service: u8,
    intent: Intent,
    local: Option<&Release>,
) -> (u8, Option<Notice>) {
    let known = release::known(world.all(), &world.versions, "app");
    let row = world.all().services.get(&service_id(service));
    let candidates = Candidates {
        name: "app",
        known: known.as_deref(),
        running: row.map(|row| Running {
            service: row.id,
            release: &world.versions.current(row).unwrap().release,
        }),
        local,
    };
    let choice = candidates.choose(intent);
    let build = choice
        .release
        .images()
        .next()
        .map_or(0, |pin| pin.config[0]);
    define(world, service, choice.release);
    (build, choice.notice)
}

fn deploy(world: &mut World, local: &Release) -> (u8, Option<Notice>) {
    request(world, 1, Intent::Deploy, Some(local))
}

fn roll_back(world: &mut World) {
    world.now_ms += 1000;
    let id = service_id(1);
    let base = world.all().services[&id].stamp.version;
    world
        .submit(WorkloadCommand::Rollback { id, base })
        .unwrap();
}

/// Returns a cluster whose only node has the protocol of the previous release.
fn previous_release() -> World {
    let mut world = World::new(1);
    let mut init = init_cluster();
    init.cluster.protocol = OLDEST_PEER;
    init.node.protocol = OLDEST_PEER;
    world.state = State::new();
    world.done(Command::Init(Box::new(init)));
    world
}

#[test]
fn replaced_image_returns_only_when_it_gets_the_name_anew() {
    for (old, new) in [(1, 2), (1, 0), (0, 2)] {
        let world = &mut World::new(1);
        let (first, second) = (name(world, "h1", old), name(world, "h2", new));
        deploy(world, &first);
        deploy(world, &second);
        for (service, intent) in [(1, Intent::Deploy), (1, Intent::Image), (2, Intent::Deploy)] {
            let notice = (old > 0).then_some(Notice::Replaced);
            assert_eq!(request(world, service, intent, Some(&first)), (new, notice));
        }
        let again = name(world, "h1", old);
        assert_eq!(request(world, 1, Intent::Keep, Some(&again)).0, new);
        assert_eq!(deploy(world, &again).0, old);
    }
}

#[test]
fn one_manager_needs_no_clock() {
    let world = &mut World::new(1);
    let (loaded, first) = (name(world, "h1", 1), name(world, "h1", 2));
    deploy(world, &first);
    assert_eq!(deploy(world, &loaded), (1, None));
    assert_eq!(request(world, 2, Intent::Deploy, None), (1, None));
}

#[test]
fn rolled_back_build_returns_only_on_request() {
    let world = &mut World::new(1);
    let (good, bad) = (name(world, "h1", 1), name(world, "h1", 2));
    deploy(world, &good);
    deploy(world, &bad);
    request(world, 2, Intent::Deploy, None);
    roll_back(world);
    let withheld = (1, Some(Notice::RolledBack));
    for (service, outcome) in [(2, (2, None)), (1, withheld)] {
        assert_eq!(request(world, service, Intent::Deploy, Some(&bad)), outcome);
    }
    world
        .submit(WorkloadCommand::Remove(service_id(2)))
        .unwrap();
    assert!(usage(world).deployable().any(|it| it.has_content(&bad)));
    assert_eq!(request(world, 1, Intent::Image, None), (2, None));
    roll_back(world);
    assert_eq!(deploy(world, &bad), withheld);
    let rebuilt = name(world, "h1", 2);
    assert_eq!(deploy(world, &rebuilt), (2, None));
}

#[test]
fn rollback_binds_only_its_service() {
    let world = &mut World::new(1);
    let old = name(world, "h1", 1);
    deploy(world, &old);
    request(world, 2, Intent::Deploy, None);
    let new = name(world, "h1", 2);
    deploy(world, &new);
    roll_back(world);
    // Service 2 still runs the old build, and service 3 is new. Neither ends the rollback.
    for service in [2, 3] {
        assert_eq!(
            request(world, service, Intent::Deploy, Some(&new)),
            (2, None)
        );
        assert_eq!(request(world, 1, Intent::Keep, Some(&new)).0, 1);
        assert_eq!(deploy(world, &new), (1, Some(Notice::RolledBack)));
    }
    for service in [2, 3, 1] {
        let remove = WorkloadCommand::Remove(service_id(service));
        world.submit(remove).unwrap();
    }
    assert_eq!(world.all().image_names[NAME].last_rollback_ms(), None);
    assert_eq!(deploy(world, &new), (2, None));
}

#[test]
fn copy_of_latest_build_outlasts_a_rolled_back_service() {
    let world = &mut World::new(1);
    let old = name(world, "h1", 1);
    deploy(world, &old);
    let new = name(world, "h1", 2);
    deploy(world, &new);
    roll_back(world);
    let remove = WorkloadCommand::Remove(service_id(1));
    world.submit(remove).unwrap();
    let lingering = usage(world).lingering(node_id(1), world.now_ms);
    assert_eq!(lingering, [Arc::new(new)]);
}

#[test]
fn rollback_in_the_previous_protocol_holds_after_the_upgrade() {
    let world = &mut previous_release();
    let old = name(world, "h1", 1);
    deploy(world, &old);
    let new = name(world, "h1", 2);
    deploy(world, &new);
    roll_back(world);
    // Managers of the previous release have the same state.
    let encoded = codec::encode(world.all()).unwrap();
    assert!(codec::versioned(&encoded).unwrap().0 <= OLDEST_PEER);
    let change = Box::new(NodeChange {
        protocol: Some(codec::NEWEST_VERSION),
        ..NodeChange::default()
    });
    let id = node_id(1);
    world.done(Command::UpdateNode { id, change });
    assert_eq!(request(world, 2, Intent::Deploy, Some(&new)), (2, None));
    assert_eq!(deploy(world, &new), (1, Some(Notice::RolledBack)));
}

#[test]
fn name_outlasts_its_service_and_its_copy() {
    let world = &mut World::new(1);
    let build = name(world, "h1", 1);
    deploy(world, &build);
    world
        .submit(WorkloadCommand::Remove(service_id(1)))
        .unwrap();
    for (node, age_ms, count) in [(1, 0, 1), (1, DAY_MS, 0), (2, 0, 0)] {
        let lingering = usage(world).lingering(node_id(node), world.now_ms + age_ms);
        assert_eq!(lingering.len(), count);
    }
    assert_eq!(request(world, 1, Intent::Deploy, None), (1, None));
}

#[test]
fn only_former_names_are_forgotten_and_pinned_ones_last() {
    let world = &mut World::new(1);
    for number in 0..FORMER_IMAGE_NAMES + 20 {
        let release = Release {
            name: format!("app:{number}"),
            ..name(world, "h1", u8::from(number == 1))
        };
        define(world, if number == 0 { 1 } else { 2 }, Arc::new(release));
    }
    let names = &world.all().image_names;
    assert_eq!(names.len(), FORMER_IMAGE_NAMES + 4);
    let known = ["app:0", "app:1", "app:2"].map(|name| names.contains_key(name));
    assert_eq!(known, [true, true, false]);
}

#[test]
fn rollback_of_an_earlier_pin_holds() {
    for is_before_upgrade in [true, false] {
        let world = &mut World::new(2);
        world.define(built(1));
        let bad = name(world, "h1", 2);
        world.define(built(2));
        if is_before_upgrade {
            roll_back(world);
        }
        world.wait(60_000);
        let tasks = world.all().tasks.clone();
        for command in release::conversions(world.all(), &world.versions) {
            world.submit(command).unwrap();
        }
        world.wait(60_000);
        assert!(world.all().tasks.keys().eq(tasks.keys()));
        assert_eq!(release::conversions(world.all(), &world.versions), []);
        if !is_before_upgrade {
            roll_back(world);
        }
        assert_eq!(deploy(world, &bad).0, 1);
    }
}

#[test]
fn tasks_run_only_on_the_built_architectures() {
    for mode in [
        json!({"Global": {}}),
        json!({"Replicated": {"Replicas": 2}}),
    ] {
        let world = &mut World::new(2);
        let architecture = "aarch64".to_owned();
        world.set_engine(
            2,
            EngineInfo {
                architecture,
                ..engine()
            },
        );
        for (built, nodes) in [(&["amd64", "arm64"][..], &[1, 2][..]), (&["arm64"], &[2])] {
            let pins = (1..).zip(built).map(|(build, architecture)| ImagePin {
                architecture: (*architecture).to_owned(),
                ..pin(build)
            });
            let release = Release {
                pins: pins.map(Arc::new).collect(),
                ..name(world, "h1", 0)
            };
            world.define(Definition {
                release: Some(Arc::new(release)),
                ..definition(1, &spec("app", 0, &[("Mode", mode.clone())]))
            });
            world.wait(60_000);
            let tasks = world.tasks(|task| task.is_wanted());
            assert!(
                tasks.iter().all(|task| task.is_serving()),
                "{}",
                world.problems()
            );
            let mut used =
                Vec::from_iter(tasks.iter().map(|task| task.plan.node.unwrap().bytes()[1]));
            used.sort_unstable();
            used.dedup();
            assert_eq!(used, nodes, "{mode}");
        }
    }
}

/// Returns a build with the further pin that 0.5.0 stored for an attestation.
fn with_attestation(mut release: Release) -> Release {
    let attestation = ImagePin {
        config: [0xaa; 32],
        bytes: 1000,
        ..ImagePin::default()
    };
    release.pins.insert(0, Arc::new(attestation));
    release
}

#[test]
fn stored_attestation_does_not_count() {
    let world = &mut World::new(2);
    let built = name(world, "h1", 1);
    let stored = with_attestation(built.clone());
    assert_eq!(release::describe(&stored), release::describe(&built));
    define(world, 1, Arc::new(stored));
    world.wait(60_000);
    let row = &world.all().services[&service_id(1)];
    let version = world.versions.current(row).unwrap();
    assert_eq!(version.pin_for("x86_64"), built.pins.first());
    assert!(usage(world).kept().keys().eq(&built.pins));

    // The manager's image is still the deployed one, also after it has got its name anew.
    let fingerprint = version.fingerprint;
    let renamed = name(world, "h1", 1);
    for (intent, local) in [
        (Intent::Keep, &built),
        (Intent::Deploy, &built),
        (Intent::Deploy, &renamed),
    ] {
        assert_eq!(request(world, 1, intent, Some(local)), (1, None));
        assert_eq!(world.all().image_names[NAME].last_rollback_ms(), None);
        let row = &world.all().services[&service_id(1)];
        assert_eq!(
            world.versions.current(row).unwrap().fingerprint,
            fingerprint
        );
    }
}

#[test]
fn attestation_alone_pins_nothing() {
    let world = &mut World::new(1);
    assert!(!with_attestation(name(world, "h1", 0)).is_pinned());
}
