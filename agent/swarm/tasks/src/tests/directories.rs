//! Bound directories that were replaced, and disks that are missing.

use serde_json::json;
use weft_model::workload::Disk;

use super::volumes::{remove, says};
use super::world::*;

const DISK: Disk = Disk { id: 1, boot: None };
const OTHER_DISK: Disk = Disk { id: 2, boot: None };
const PATH: &str = "/srv/site";

fn running() -> World {
    let mut world = World::new(1);
    world.deploy("a", 1, &[mount(PATH)]);
    world
}

#[test]
fn deployment_confirms_only_a_full_directory_on_its_disk() {
    for (disk, is_empty, wanted) in [
        (DISK, false, "b1"),
        (DISK, true, ""),
        (OTHER_DISK, false, ""),
    ] {
        let mut world = running();
        world.replace(1, PATH, disk, is_empty);
        world.deploy("b", 1, &[mount(PATH)]);
        assert_eq!(
            world.serving().replace("a1", ""),
            wanted,
            "{disk:?}, {is_empty}"
        );
    }
}

#[test]
fn replaced_directory_is_reported_until_a_deployment() {
    let mut world = running();
    world.replace(1, PATH, DISK, false);
    world.settle();
    let warnings = world.inventory().warnings();
    assert!(
        warnings[0]
            .advice
            .reason
            .contains("/srv/site on node h1 is replaced")
    );
    world.crash();
    says(&world, &["weft volume accept /srv/site h1", ":ro"]);
    world.deploy("a", 1, &[mount(PATH)]);
    assert_eq!(world.serving(), "a1");
    assert!(world.inventory().warnings().is_empty());
}

#[test]
fn missing_disk_outlasts_its_service() {
    for (disk, wanted) in [(OTHER_DISK, ""), (DISK, "a1")] {
        let mut world = running();
        remove(&mut world, 1);
        world.replace(1, PATH, disk, true);
        world.settle();
        world.deploy("a", 1, &[mount(PATH)]);
        assert_eq!(world.serving(), wanted);
    }
}

#[test]
fn directory_in_memory_is_new_after_a_boot() {
    let in_memory = |id, boot| Disk {
        id,
        boot: Some(boot),
    };
    for (disk, wanted) in [(in_memory(2, 2), "a1"), (in_memory(2, 1), "")] {
        let mut world = World::new(1);
        world.replace(1, PATH, in_memory(1, 1), false);
        world.deploy("a", 1, &[mount(PATH)]);
        world.replace(1, PATH, disk, true);
        world.crash();
        assert_eq!(world.serving(), wanted);
    }
}

#[test]
fn global_service_waits_for_its_disk() {
    let mut world = World::new(2);
    world.deploy("a", 0, &[mount(PATH), ("Mode", json!({"Global": {}}))]);
    world.replace(1, PATH, OTHER_DISK, true);
    world.crash();
    assert_eq!(world.serving(), "a2");
    says(&world, &["weft volume accept /srv/site h1"]);
    world.accept(PATH, Some(1)).unwrap();
    world.settle();
    assert_eq!(world.serving(), "a1 a2");
}
