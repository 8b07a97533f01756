//! A taken or closed port, and the loss of the only public host, each leave a way on.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::eventually;
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::weft::probe_exe;

use super::world::World;

cases![
    host_keeps_its_ipsec_daemon,
    closed_port_is_found_before_admission,
    unusable_port_is_refused,
    managers_behind_nat_invite_a_host,
];

/// Starts two rented hosts that exchange traffic, and an agent on h3.
fn running_pair(third: &str) -> Result<World> {
    let world = World::new(3, &format!("rented h1 1; rented h2 2; {third}"))?;
    world.weft(1, "init")?;
    world.join_at(2, "192.0.2.1")?;
    world.deploy(&[1, 2])?;
    world.is_meshed(&[1, 2])?;
    Ok(world)
}

/// Requires that h3 is refused for this reason, and that the remedy lets it in.
fn joins_on_another_port(world: World, reason: &str) -> Result<()> {
    let join = world.joining("worker", "192.0.2.1")?;
    world.refused(3, &join, 1, &["4500/udp", reason, "weft encryption --port"])?;
    ensure!(world.weft(1, "node ls -q")?.lines().count() == 2);

    world.weft(1, "encryption --port 4600")?;
    world.weft(3, &join)?;
    world.serve(3)?;
    world.is_meshed(&[1, 2, 3])?;
    ensure!(world.path(3, 1)?["address"] == "192.0.2.1:4600");
    // The former port is free for other programs.
    eventually("h1 releases the port", || {
        ensure!(!world.has_udp_port(1, 4500)?);
        Ok(())
    })?;
    world.was_sealed()
}

fn host_keeps_its_ipsec_daemon() -> Result<()> {
    let world = running_pair("site 2; behind 2 h3 3")?;
    let _daemon = Talk::begin(&world, 3, &[], &["marker", "serve", "4500"])?;
    eventually("the daemon listens", || {
        ensure!(world.has_udp_port(3, 4500)?);
        Ok(())
    })?;
    joins_on_another_port(world, "uses on this host")
}

fn closed_port_is_found_before_admission() -> Result<()> {
    let world = running_pair("rented h3 3; only_ports h3 2377,4600")?;
    joins_on_another_port(world, "no test packet passes")
}

fn unusable_port_is_refused() -> Result<()> {
    let world = running_pair("only_ports h2 2377,4500,4600")?;
    let _program = Talk::begin(&world, 2, &[], &["marker", "serve", "4600"])?;
    eventually("the program listens", || {
        ensure!(world.has_udp_port(2, 4600)?);
        Ok(())
    })?;
    world.refused(1, "encryption --port 4600", 1, &["node h2"])?;
    world.refused(
        1,
        "encryption --port 4700",
        1,
        &["no test packet passes", "h2"],
    )?;
    ensure!(world.path(1, 2)?["address"] == "192.0.2.2:4500");
    world.is_meshed(&[1, 2])
}

fn managers_behind_nat_invite_a_host() -> Result<()> {
    let topology = "rented h1 1; site 2 fully-random; behind 2 h2 2; behind 2 h3 3; rented h4 4";
    let world = World::new(4, topology)?;
    world.weft(1, "init")?;
    for host in [2, 3] {
        world.weft(host, &world.joining("manager", "192.0.2.1")?)?;
    }
    world.deploy(&[2])?;
    world.host(1)?.kill_agent()?;
    world.change("ip -n h1 link delete wan")?;
    eventually("the lost host is removed", || world.weft(2, "node rm h1"))?;
    let hint = world.try_weft(2, "token manager")?.stderr;
    ensure!(
        hint.contains("behind NAT") && hint.contains("--invite"),
        "{hint}"
    );

    let token = world.weft(2, "token manager --invite 192.0.2.4 -q")?;
    world.weft(4, &format!("join --token {} --invited", token.trim()))?;
    let probe = probe_exe()?.display().to_string();
    eventually("the new host serves the home's port", || {
        world.sh(
            OUTSIDE,
            &[&probe, "marker", "ask", "someone", "tcp/192.0.2.4:8082"],
        )
    })?;
    world.was_sealed()
}
