//! A host's routes and filters see only the addresses that are on the wire.

use anyhow::{Result, ensure};
use weft_cluster_tests::eventually;
use weft_cluster_tests::weft::probe_exe;

use super::world::World;

cases![
    two_cards_pass_a_strict_filter,
    private_ranges_may_be_blocked,
    rejected_datagrams_stay_secret,
    rejected_ipv6_datagrams_stay_secret,
    port_answers_at_an_address_that_two_hosts_have,
];

/// The hosts advertise their public cards, and then find their private network.
fn two_cards_pass_a_strict_filter() -> Result<()> {
    let world = World::new(2, "public h1 1; public h2 2")?;
    world.weft(1, "init --advertise-addr wan")?;
    world.join_at(2, "192.0.2.1")?;
    world.deploy(&[1, 2])?;
    for (from, to) in [(1, 2), (2, 1)] {
        eventually("the pair uses its private network", || {
            let path = world.path(from, to)?;
            ensure!(path["address"] == format!("198.18.0.{to}:4500"), "{path}");
            Ok(())
        })?;
    }
    world.is_meshed(&[1, 2])?;
    world.carries_stream(1, 2)?;
    world.carries_stream(2, 1)
}

fn rejected_datagrams_stay_secret() -> Result<()> {
    let world = World::new(2, "rented h1 1; site 2; behind 2 h2 2")?;
    world.weft(1, "init --advertise-addr wan")?;
    world.join_at(2, "192.0.2.1")?;
    rejects_in_secret(world)
}

fn rejected_ipv6_datagrams_stay_secret() -> Result<()> {
    let topology = "for n in 1 2; do rented h$n $n; ipv6 h$n $n only; done";
    let world = World::new(2, topology)?;
    world.weft(1, "init --advertise-addr 2001:db8::1")?;
    world.join_at(2, "[2001:db8::1]:2377")?;
    rejects_in_secret(world)
}

/// An ICMP error quotes the datagram that caused it, which the host has decrypted by then.
fn rejects_in_secret(world: World) -> Result<()> {
    world.deploy(&[1, 2])?;
    world.is_meshed(&[1, 2])?;
    let spray = world.spray(2, 1)?;
    // The rule matches the flags of VXLAN, whichever port the firewall sees.
    world.change(
        "ip netns exec h1 nft 'table inet own {
            chain in { type filter hook input priority 0; meta l4proto udp @th,64,32 0x08000000 counter reject; }
        }'",
    )?;
    eventually("the firewall rejects the datagrams", || {
        ensure!(world.counter(1, "own in")? > 100);
        Ok(())
    })?;
    drop(spray);
    world.was_sealed()
}

/// The rented host follows its provider's advice, and has a bridge with the range of the home.
fn private_ranges_may_be_blocked() -> Result<()> {
    let topology = "rented h1 1; site 2; behind 2 h2 2
        ip -n h1 link add br0 up type bridge; ip -n h1 address add 198.19.2.254/24 dev br0
        ip netns exec h1 nft 'table ip own {
            chain in { type filter hook input priority 0; iifname wan ip saddr 198.19.0.0/16 drop; }
            chain out { type filter hook output priority 0; ip daddr 198.19.0.0/16 drop; }
        }'";
    let world = World::new(2, topology)?;
    world.weft(1, "init --advertise-addr wan")?;
    world.join_at(2, "192.0.2.1")?;
    world.deploy(&[1, 2])?;
    world.is_meshed(&[1, 2])?;
    world.carries_stream(1, 2)
}

fn port_answers_at_an_address_that_two_hosts_have() -> Result<()> {
    let world = World::new(
        3,
        "rented h1 1; site 2; behind 2 h2 2; site 3; behind 3 h3 2 2",
    )?;
    world.weft(1, "init")?;
    (2..=3).try_for_each(|host| world.join_at(host, "192.0.2.1"))?;
    world.deploy(&[2, 3])?;
    world.is_meshed(&[2, 3])?;
    let probe = probe_exe()?.display().to_string();
    for (host, target) in [(2, "tcp/198.19.2.2:8083"), (3, "tcp/198.19.2.2:8082")] {
        world.sh(host, &[&probe, "marker", "ask", "someone", target])?;
    }
    world.was_sealed()
}
