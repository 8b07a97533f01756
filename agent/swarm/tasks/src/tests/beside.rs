//! Other writers on a task's host, and the services of a Swarm.

use serde_json::json;
use weft_model::command::{Command, NodeChange};
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{SwarmNames, SwarmService};

use super::world::*;
use crate::writers::{Origin, Storage, contested};

/// A path begins with `/`, and `:ro` ends what cannot be written.
fn storage(text: &str) -> [Storage; 1] {
    let name = text.trim_end_matches(":ro");
    let is_volume = !name.starts_with('/');
    [Storage {
        volume: is_volume.then(|| name.to_owned()),
        path: std::path::Path::new("/volumes").join(name),
        is_writable: name == text,
        is_remote: name == "nas",
    }]
}

#[test]
fn only_predecessors_block_a_start() {
    let mut world = World::new(1);
    world.deploy("a", 2, &[]);
    world.deploy("b", 2, &[]);
    let tasks = world.tasks(|_| true);
    let (former, task, sibling) = (&*tasks[0], &*tasks[1], &*tasks[2]);
    let mut removed = sibling.clone();
    removed.plan.desired = Desired::Remove;
    let swarm = |is_predecessor| Origin::Swarm { is_predecessor };
    for (own, origin, theirs, waits) in [
        ("/srv/db", Origin::Known(&removed), "/srv/db/", true),
        ("/srv/db/data", Origin::Forgotten, "/srv/db", true),
        ("/volumes", Origin::Forgotten, "data", true),
        ("data:ro", Origin::Known(former), "data", true),
        ("/srv/db", swarm(true), "/srv/db", true),
        ("data", swarm(false), "data", true),
        ("/srv/db", swarm(false), "/srv/db", false),
        ("data:ro", swarm(false), "data", false),
        ("nas", swarm(false), "nas", false),
        ("data", Origin::Known(sibling), "data", false),
        ("data", Origin::Forgotten, "data:ro", false),
        ("/srv/db2", Origin::Forgotten, "/srv/db", false),
        (
            "/run/docker.sock",
            Origin::Forgotten,
            "/run/docker.sock",
            false,
        ),
    ] {
        let found = contested(task, &storage(own), origin, &storage(theirs)).is_some();
        assert_eq!(found, waits, "{own} beside {theirs}");
    }
    let mut eager = task.clone();
    eager.plan.starts_first = true;
    let data = storage("data");
    assert_eq!(contested(&eager, &data, Origin::Known(former), &data), None);
    assert_eq!(contested(former, &data, Origin::Known(task), &data), None);
}

#[test]
fn service_runs_in_exactly_one_system() {
    use SwarmService::{Active, Idle, Moved, Parked};
    for (state, copy, wanted) in [
        (Parked, None, "weft migrate s1"),
        (Moved, Some("weft.parked"), "weft migrate --back s1"),
        (Active, Some("plain"), "both"),
        (Parked, Some("plain"), ""),
        (Idle, Some("plain"), ""),
        (Moved, None, ""),
    ] {
        let mut world = World::new(1);
        if let Some(label) = copy {
            world.deploy("a", 1, &[("Labels", json!({label: "x"}))]);
        }
        let swarm = SwarmNames {
            services: [("s1".to_owned(), state)].into(),
            ..SwarmNames::default()
        };
        let change = Box::new(NodeChange {
            swarm: Some(swarm.into()),
            ..NodeChange::default()
        });
        world.done(Command::UpdateNode {
            id: node_id(1),
            change,
        });
        let found =
            crate::beside::problems(world.all(), &world.versions, &world.state.view().nodes);
        let found: String = found.values().map(ToString::to_string).collect();
        assert!(
            found.contains(wanted) && found.is_empty() == wanted.is_empty(),
            "{state:?}: {found}"
        );
    }
}
