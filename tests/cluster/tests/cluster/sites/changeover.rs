//! A running cluster changes to encryption and back.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::eventually;
use weft_cluster_tests::weft::Release::{Current, Older, Previous};

use super::world::World;
use crate::encryption::ports::doctor_says;

cases![
    remote_join_fails_no_request,
    setting_changes_both_ways_with_bridge_ports,
    upgraded_cluster_encrypts_itself,
];

/// h1 and h2 have a private network and a public address each, and h3 is at home.
pub(super) const TWO_CARDS: &str = "public h1 1; public h2 2; site 2; behind 2 h3 3";

/// Runs an action while requests go from h1 to h2 in every way, and requires that none fails.
fn undisturbed(world: &World, action: impl FnOnce() -> Result<()>) -> Result<()> {
    let outside = world.client(OUTSIDE);
    let mut loads = Vec::new();
    for (name, option, port) in [("plain", "", 9080), ("secret", "--encrypted", 9081)] {
        world.weft(1, &format!("network create {name} {option}"))?;
        world.weft(
            1,
            &format!(
                "service create {name} --network {name} --publish {port}:80 --publish {port}:80/udp"
            ),
        )?;
        world.backend(
            2,
            name,
            &format!("{name}-backend"),
            80,
            &format!("--service {name}"),
        )?;
        world.settle(1)?;
        eventually("the port answers", || outside.tcp("198.18.0.1", port, 1))?;
        loads.extend(
            ["tcp", "udp"].map(|protocol| outside.load(protocol, "198.18.0.1", port, 50, None)),
        );
    }
    let mut open = outside.hold("198.18.0.1", 9080)?;
    let ping = world
        .host(1)?
        .start_ping(Some("c1"), &world.ping_to(2)?.endless(5_000))?;
    action()?;
    world.settle(1)?;
    open.ask()?;
    let report = ping.finish()?;
    ensure!(report.lost == 0, "{report:?}");
    loads
        .into_iter()
        .try_for_each(|load| load?.finish()?.none_failed())
}

fn remote_join_fails_no_request() -> Result<()> {
    let world = World::new(3, TWO_CARDS)?;
    world.weft(1, "init --advertise-addr eth0")?;
    world.join_at(2, "198.18.0.1")?;
    world.deploy(&[1, 2])?;
    ensure!(world.accepts_vxlan(2)?);
    undisturbed(&world, || world.join_at(3, "192.0.2.1"))?;
    world.serve(3)?;
    world.is_meshed(&[1, 2, 3])?;
    ensure!(!world.accepts_vxlan(2)?);
    world.has_path(["h1", "h2"], "198.18.0.2", &[])?;
    world.has_path(["h3", "h2"], "192.0.2.2", &["h3"])?;

    let ping = world
        .host(3)?
        .start_ping(Some("c3"), &world.ping_to(2)?.endless(5_000))?;
    world.host(2)?.kill_agent()?;
    world.start_agent(2)?;
    world.is_meshed(&[2, 3])?;
    world.settle(1)?;
    let report = ping.finish()?;
    ensure!(report.lost == 0, "{report:?}");
    world.was_sealed()
}

fn setting_changes_both_ways_with_bridge_ports() -> Result<()> {
    let world = World::configured(&["", "[encryption]\npath = 'userspace-port'"], "true")?;
    world.form(1, 2)?;
    world.deploy(&[1, 2])?;
    world.refused(2, "encryption always", 1, &["manager"])?;
    undisturbed(&world, || {
        for (mode, is_plain) in [("always", false), ("auto", true)] {
            world.weft(1, &format!("encryption {mode}"))?;
            world.settle(1)?;
            world.is_meshed(&[1, 2])?;
            ensure!(world.accepts_vxlan(2)? == is_plain, "{mode}");
        }
        Ok(())
    })
}

fn upgraded_cluster_encrypts_itself() -> Result<()> {
    let world = World::new(3, "rented h1 1; rented h2 2; site 2; behind 2 h3 3")?;
    let change_all = |release| (1..=3).try_for_each(|host| world.change_release(host, release));
    change_all(Older)?;
    world.weft(1, "init")?;
    (2..=3).try_for_each(|host| world.join_at(host, "192.0.2.1"))?;
    world.deploy(&[1, 2, 3])?;
    change_all(Previous)?;
    world.is_meshed(&[1, 2])?;
    doctor_says(&world, 1, "weft encryption always")?;

    change_all(Current)?;
    eventually("the cluster is encrypted", || {
        let encryption = world.json(1, "encryption")?;
        ensure!(encryption["encrypted"] == true, "{encryption}");
        Ok(())
    })?;
    world.settle(1)?;
    ensure!(!world.accepts_vxlan(2)?);
    world.is_meshed(&[1, 2, 3])?;
    ensure!(world.json(1, "encryption")?["warning"].is_null());
    ensure!(world.was_readable()?, "the capture misses clear text");
    Ok(())
}
