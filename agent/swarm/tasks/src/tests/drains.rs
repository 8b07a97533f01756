//! The data that a drain must account for.

use serde_json::{Value, json};
use weft_model::Availability;
use weft_model::state::testing::node_id;

use super::volumes::{on, remove, reschedule};
use super::world::*;
use crate::plan::upkeep::Upkeep;

fn global() -> (&'static str, Value) {
    ("Mode", json!({"Global": {}}))
}

/// Returns each name on h1, with what a drain does about it.
fn outcomes(world: &World) -> String {
    let all = Upkeep::new(world.input())
        .local_data(node_id(1))
        .into_iter();
    let outcomes = all.map(|data| {
        let outcome = match data.targets {
            Ok(targets) => format!("to {}", targets.join(",")),
            Err(_) if data.is_dispensable => "named".to_owned(),
            Err(_) => "fails".to_owned(),
        };
        format!("{:.8} {outcome}", data.names.join(","))
    });
    outcomes.collect::<Vec<_>>().join("; ")
}

#[test]
fn drain_accounts_for_every_mode() {
    for (replicas, fields, wanted) in [
        (0, vec![global(), mount("ledger"), on("h1")], "ledger fails"),
        (
            0,
            vec![global(), mount("/srv/db"), on("h1")],
            "/srv/db fails",
        ),
        (0, vec![global(), mount("ledger")], "ledger named"),
        (2, vec![mount("ledger")], "ledger to h3"),
        (3, vec![mount("ledger")], "ledger fails"),
        (2, vec![mount("/srv/db")], "/srv/db fails"),
        (
            2,
            vec![mount("/srv/db"), reschedule("always")],
            "/srv/db named",
        ),
        (1, vec![mount("/nginx.conf")], ""),
    ] {
        let mut world = World::new(3);
        world.deploy("a", replicas, &fields);
        assert_eq!(outcomes(&world), wanted, "{fields:?}");
    }
}

#[test]
fn data_counts_after_its_tasks_have_ended() {
    let mut world = World::new(2);
    world.deploy("a", 0, &[global(), mount("ledger"), on("h1")]);
    world.set_availability(1, Availability::Drain);
    world.settle();
    assert_eq!(outcomes(&world), "ledger fails");

    let mut world = World::new(2);
    world.deploy("a", 1, &[mount("/srv/db")]);
    remove(&mut world, 1);
    assert_eq!(outcomes(&world), "/srv/db fails");
}

#[test]
fn changed_anonymous_volume_can_move() {
    let mut world = World::new(2);
    world.deploy("av", 1, &[]);
    assert_eq!(outcomes(&world), "");
    world.write_all();
    assert_eq!(outcomes(&world), "00000000 to h2");
}

#[test]
fn host_with_a_namesake_is_tried_last() {
    let mut world = World::new(3);
    world.deploy("a", 1, &[mount("ledger")]);
    world.set_volumes(2, &["ledger"]);
    assert_eq!(outcomes(&world), "ledger to h3,h2");
}
