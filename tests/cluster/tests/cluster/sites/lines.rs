//! A host's traffic follows its lines and addresses.

use anyhow::{Result, ensure};
use weft_cluster_tests::eventually;

use super::world::World;

cases![
    second_line_takes_over,
    rented_host_gets_another_address,
    hosts_exchange_their_addresses,
    encrypted_hosts_exchange_their_addresses,
    manager_is_found_at_its_name,
];

/// Forms a cluster of the manager h1 and these workers, with a container on each host.
fn form(world: &World, options: &str, manager: &str, hosts: &[usize]) -> Result<()> {
    world.weft(1, &format!("init {options}"))?;
    hosts[1..]
        .iter()
        .try_for_each(|host| world.join_at(*host, manager))?;
    world.deploy(hosts)?;
    world.is_meshed(hosts)
}

fn second_line_takes_over() -> Result<()> {
    let topology = "rented h1 1; site 2; behind 2 h2 2; site 3 fully-random; second_line 3 h2 2";
    let world = World::new(2, topology)?;
    form(&world, "", "192.0.2.1", &[1, 2])?;
    // Network managers remove the address of an interface without a carrier.
    world.survives(
        1,
        2,
        "ip -n site2 link set h2 down; ip -n h2 address flush dev eth0",
    )?;
    world.is_meshed(&[1, 2])?;
    world.has_path(["h1", "h2"], "192.0.2.103", &["h2"])?;

    let back = "ip -n site2 link set h2 up; ip -n h2 address add 198.19.2.2/24 dev eth0
        ip -n h2 route add default via 198.19.2.254; ip -n h2 link delete wwan0";
    world.survives(1, 2, back)?;
    world.is_meshed(&[1, 2])?;
    world.was_sealed()
}

fn rented_host_gets_another_address() -> Result<()> {
    let world = World::new(2, "rented h1 1; rented h2 2")?;
    form(&world, "", "192.0.2.1", &[1, 2])?;
    let script =
        "ip -n h2 address add 192.0.2.9/32 dev wan; ip -n h2 address delete 192.0.2.2/24 dev wan
        ip -n h2 route replace default dev wan";
    world.survives(1, 2, script)?;
    world.is_meshed(&[1, 2])?;
    world.was_sealed()
}

fn hosts_exchange_their_addresses() -> Result<()> {
    exchange("never")
}

fn encrypted_hosts_exchange_their_addresses() -> Result<()> {
    exchange("always")
}

fn exchange(encryption: &str) -> Result<()> {
    let world = World::new(3, "for host in h1 h2 h3; do strict $host eth0; done")?;
    form(
        &world,
        &format!("--encryption {encryption}"),
        "198.18.0.1",
        &[1, 2, 3],
    )?;
    // DHCP clients announce their address, which corrects the neighbours' caches.
    let script = "for host in h2 h3; do ip -n $host -4 address flush dev eth0; done
        ip -n h2 address add 198.18.0.3/24 dev eth0; ip -n h3 address add 198.18.0.2/24 dev eth0
        for host in h1 h2 h3; do ip -n $host neighbour flush dev eth0; done";
    world.survives(2, 3, script)?;
    world.is_meshed(&[1, 2, 3])?;
    ensure!(world.json(1, "node inspect h2")?["data_path_addr"] == "198.18.0.3");
    Ok(())
}

/// Both hosts are behind NAT, so nothing but the name leads to the manager's new address.
fn manager_is_found_at_its_name() -> Result<()> {
    let world = World::new(
        2,
        "site 2; behind 2 h1 1; forward 2 1; site 3; behind 3 h2 2",
    )?;
    let point = |address: &str| {
        let script = format!("echo {address} home.example >/etc/hosts");
        (1..=2).try_for_each(|host| world.sh(host, &["sh", "-c", &script]).map(drop))
    };
    point("192.0.2.102")?;
    form(
        &world,
        "--advertise-addr home.example",
        "home.example",
        &[1, 2],
    )?;
    world.change("redial 2 112")?;
    point("192.0.2.112")?;
    eventually("the worker reaches its manager", || {
        world.weft(2, "network create second")
    })?;
    world.is_meshed(&[1, 2])?;
    let command = world.weft(1, "token worker")?;
    ensure!(command.contains(" home.example:2377"), "{command}");
    world.was_sealed()
}
