//! A join that cannot work names the cause, and leaves the cluster as it was.

use anyhow::{Result, ensure};
use weft_cluster_tests::eventually;

use super::changeover::TWO_CARDS;
use super::world::World;

cases![
    unready_members_are_named,
    hosts_that_cannot_meet_are_named,
    public_lan_can_stay_plain
];

fn count_nodes(world: &World) -> Result<usize> {
    Ok(world.weft(1, "node ls -q")?.lines().count())
}

fn unready_members_are_named() -> Result<()> {
    let world = World::new(3, &format!("{TWO_CARDS}; only_ports h2 2377,4789"))?;
    world.weft(1, "init --advertise-addr eth0")?;
    world.join_at(2, "198.18.0.1")?;
    world.deploy(&[1, 2])?;
    let join = world.joining("worker", "192.0.2.1")?;
    let ping = world
        .host(1)?
        .start_ping(Some("c1"), &world.ping_to(2)?.endless(20_000))?;
    world.refused(
        3,
        &join,
        1,
        &["no ESP passes between h1 and h2", "4500/udp"],
    )?;
    eventually("the test has ended", || {
        ensure!(!world.sh(2, &["nft", "list tables"])?.contains("weft-esp"));
        Ok(())
    })?;

    world.host(2)?.kill_agent()?;
    eventually("h2 is down", || {
        ensure!(world.json(1, "node inspect h2")?["status"] == "down");
        Ok(())
    })?;
    world.refused(3, &join, 1, &["the agent of h2 does not respond"])?;
    let report = ping.finish()?;
    ensure!(report.lost == 0 && count_nodes(&world)? == 2, "{report:?}");
    Ok(())
}

fn hosts_that_cannot_meet_are_named() -> Result<()> {
    let world = World::new(
        3,
        "rented h1 1; site 1 fully-random; behind 1 h2 2; site 2 fully-random; behind 2 h3 3",
    )?;
    world.weft(1, "init")?;
    world.join_at(2, "192.0.2.1")?;
    world.weft(1, "node update h1 --label-add weft.relay=false")?;
    let join = world.joining("worker", "192.0.2.1")?;
    world.refused(
        3,
        &join,
        1,
        &["this host and h2", "both are behind NAT", "weft.relay"],
    )?;
    ensure!(count_nodes(&world)? == 2);

    // The remedy works.
    world.change("forward 2 3")?;
    world.weft(3, &join)?;
    world.deploy(&[2, 3])?;
    world.is_meshed(&[2, 3])?;
    world.was_sealed()
}

fn public_lan_can_stay_plain() -> Result<()> {
    let world = World::new(2, "rented h1 1; rented h2 2; only_ports h1 2377,4789")?;
    world.weft(1, "init")?;
    let join = world.joining("worker", "192.0.2.1")?;
    world.refused(2, &join, 1, &["no test packet passes", "4500/udp"])?;
    world.weft(1, "encryption never")?;
    world.weft(2, &join)?;
    world.deploy(&[1, 2])?;
    world.is_meshed(&[1, 2])?;
    ensure!(world.was_readable()?);
    Ok(())
}
