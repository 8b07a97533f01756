//! Unencrypted traffic stays on the private path that the hosts have tested.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::eventually;
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::weft::Release;
use weft_lab::PingSpec;
use weft_test_netns::tools::may_rewrite_packets;

use super::world::World;

cases![
    failed_link_leaks_nothing,
    failed_link_leaks_nothing_over_ipv6,
    routed_tunnel_keeps_to_its_hops,
    parallel_routes_of_two_lengths_lose_nothing,
    hub_of_a_vpn_is_counted_before_any_traffic,
    router_behind_proxy_arp_is_counted,
    upgrade_of_routed_hosts_loses_nothing,
    moved_host_encrypts_the_cluster,
    host_gw_accepts_only_its_segment,
];

/// Two sites whose routers have a VPN, and otherwise send private addresses to the internet.
const TWO_SITES: &str = "site 1; behind 1 h1 1; site 2; behind 2 h2 2; vpn 1 2";

fn pair(topology: &str, first: &str, second: &str) -> Result<World> {
    let world = World::new(2, topology)?;
    world.weft(1, &format!("init --advertise-addr {first}"))?;
    world.join_at(2, &format!("{first} --advertise-addr {second}"))?;
    world.deploy(&[1, 2])?;
    world.is_meshed(&[1, 2])?;
    ensure!(world.json(1, "encryption")?["encrypted"] == false);
    Ok(world)
}

/// Waits until the guard of h2 has dropped further packets.
fn is_dropping(world: &World) -> Result<()> {
    let before = world.counter(2, "weft drop-off-path")?;
    eventually("h2 drops its containers' packets", || {
        ensure!(world.counter(2, "weft drop-off-path")? > before + 20);
        Ok(())
    })
}

fn failed_link_leaks_nothing() -> Result<()> {
    let world = pair("public h1 1; public h2 2", "198.18.0.1", "198.18.0.2")?;
    link_fails(world, "198.18.0.0/24")
}

fn failed_link_leaks_nothing_over_ipv6() -> Result<()> {
    let topology = "for n in 1 2; do
        public h$n $n; ipv6 h$n $n; ip -n h$n address add fd00:50::$n/64 dev eth0 nodad
        ip netns exec h$n sh -c 'echo 1 >/proc/sys/net/ipv6/conf/eth0/keep_addr_on_down'
    done";
    link_fails(pair(topology, "fd00:50::1", "fd00:50::2")?, "fd00:50::/64")
}

fn link_fails(world: World, subnet: &str) -> Result<()> {
    let spray = world.spray(2, 1)?;
    // This mode sends on any route, whatever its own probes show.
    world.weft(1, "network update web --fast-path=true")?;
    world.settle(1)?;
    world.change(&format!("ip -n h2 route delete {subnet}"))?;
    is_dropping(&world)?;
    world.change(&format!("ip -n h2 route add {subnet} dev eth0"))?;
    world.is_meshed(&[1, 2])?;

    world.weft(1, "network update web --fast-path=false")?;
    world.settle(1)?;
    world.host(2)?.kill_agent()?;
    world.change("ip -n h2 link set eth0 down")?;
    is_dropping(&world)?;
    world.start_agent(2)?;
    is_dropping(&world)?;
    world.change("ip -n h2 link set eth0 up")?;
    world.is_meshed(&[1, 2])?;
    drop(spray);
    ensure!(
        !world.was_readable()?,
        "the internet has seen a container's bytes"
    );
    Ok(())
}

/// Waits until h1 permits so many hops to h2, or no path.
fn has_hops(world: &World, hops: Option<u8>) -> Result<()> {
    eventually("h1 has the path", || {
        let map = world.sh(1, &["nft", "list", "map", "inet", "weft", "hops"])?;
        let value = map.split_once(".2 . \"eth0\" : ").map(|(_, rest)| rest);
        let found = value.and_then(|value| value.split([',', ' ']).next()?.parse().ok());
        ensure!(found == hops, "{map}");
        Ok(())
    })
}

/// Sends so many pings from c1, 20 ms apart.
fn loses_nothing(world: &World, ping: &PingSpec, count: u32) -> Result<()> {
    let report = world
        .host(1)?
        .ping(Some("c1"), &ping.clone().times(count, 20_000))?;
    ensure!(report.lost == 0, "{report:?}");
    Ok(())
}

fn routed_tunnel_keeps_to_its_hops() -> Result<()> {
    may_rewrite_packets()?;
    let world = pair(TWO_SITES, "198.19.1.1", "198.19.2.2")?;
    has_hops(&world, Some(3))?;
    // The VNI is that of the probes.
    let count =
        "ip netns exec site1 nft 'table ip seen { chain c { type filter hook prerouting priority 0
        iifname lan udp dport 4789 @th,96,24 != 0xffffff ip ttl > 3 counter; }; }'";
    world.change(count)?;
    let (_spray, ping) = (world.spray(1, 2)?, world.ping_to(2)?);
    for mode in ["true", "false"] {
        world.weft(1, &format!("network update web --fast-path={mode}"))?;
        world.settle(1)?;
        loses_nothing(&world, &ping, 10)?;
    }

    // A host without an agent answers no probes. That must close no path, also for a new agent.
    world.host(2)?.kill_agent()?;
    world.host(1)?.kill_agent()?;
    world.start_agent(1)?;
    loses_nothing(&world, &ping, 300)?;
    world.change("ip -n site1 link delete vpn2")?;
    has_hops(&world, None)?;
    world.change("ip netns exec site1 nft list table ip seen | grep -q 'packets 0 '")?;

    world.start_agent(2)?;
    world.change("site 3; vpn 1 3 2; vpn 2 3 1")?;
    has_hops(&world, Some(4))?;
    world.is_meshed(&[1, 2])
}

fn parallel_routes_of_two_lengths_lose_nothing() -> Result<()> {
    let topology = format!(
        "{TWO_SITES}; ip -n site1 route delete 198.19.2.0/24; ip -n site2 route delete 198.19.1.0/24
        site 3; vpn 1 3 2; vpn 2 3 1
        ip netns exec site1 sh -c 'echo 1 >/proc/sys/net/ipv4/fib_multipath_hash_policy'
        ip -n site1 route replace 198.19.2.0/24 nexthop via 198.19.2.254 dev vpn2 onlink nexthop via 198.19.3.254 dev vpn3 onlink"
    );
    let world = pair(&topology, "198.19.1.1", "198.19.2.2")?;
    has_hops(&world, Some(4))?;
    loses_nothing(&world, &world.ping_to(2)?, 10)
}

fn hub_of_a_vpn_is_counted_before_any_traffic() -> Result<()> {
    may_rewrite_packets()?;
    let world = World::new(2, "spoke h1 1 off; spoke h2 2 off")?;
    world.weft(1, "init --advertise-addr 198.19.9.1")?;
    world.join_at(2, "198.19.9.1")?;
    has_hops(&world, Some(2))?;
    world.deploy(&[1, 2])?;
    world.is_meshed(&[1, 2])
}

fn router_behind_proxy_arp_is_counted() -> Result<()> {
    may_rewrite_packets()?;
    let world = pair("spoke h1 1 on; spoke h2 2 on", "198.19.9.1", "198.19.9.2")?;
    has_hops(&world, Some(2))
}

fn upgrade_of_routed_hosts_loses_nothing() -> Result<()> {
    let world = World::new(2, TWO_SITES)?;
    (1..=2).try_for_each(|host| world.change_release(host, Release::Previous))?;
    world.weft(1, "init")?;
    world.join_at(2, "198.19.1.1")?;
    world.deploy(&[1, 2])?;
    world.is_meshed(&[1, 2])?;
    let ping = world
        .host(1)?
        .start_ping(Some("c1"), &world.ping_to(2)?.endless(5_000))?;
    world.change_release(1, Release::Current)?;
    has_hops(&world, Some(3))?;
    world.change_release(2, Release::Current)?;
    world.settle(1)?;
    world.is_meshed(&[1, 2])?;
    let report = ping.finish()?;
    ensure!(report.lost == 0, "{report:?}");
    Ok(())
}

fn moved_host_encrypts_the_cluster() -> Result<()> {
    let topology = "site 1; behind 1 h1 1; forward 1 1; behind 1 h2 2; site 2";
    let world = pair(topology, "198.19.1.1", "198.19.1.2")?;
    let sprays = [world.spray(1, 2)?, world.spray(2, 1)?];
    world.change("behind 2 h2 22")?;
    eventually("h2 finds its manager", || world.join_at(2, "192.0.2.101"))?;
    eventually("the cluster is encrypted", || {
        ensure!(world.json(1, "encryption")?["encrypted"] == true);
        Ok(())
    })?;
    world.is_meshed(&[1, 2])?;
    drop(sprays);
    ensure!(
        !world.was_readable()?,
        "the internet has seen a container's bytes"
    );
    Ok(())
}

fn host_gw_accepts_only_its_segment() -> Result<()> {
    let world = World::new(2, "public h2 2")?;
    world.weft(1, "init")?;
    world.join_at(2, "198.18.0.1")?;
    world.weft(
        1,
        "network create flat --driver host-gw --subnet 10.77.0.0/24 --internal",
    )?;
    world.container(1, "flat", "friend")?;
    let target = world.container(2, "flat", "target")?;
    world.settle(1)?;
    let mut heard = Talk::start(
        &world,
        2,
        &["weft", "exec", "target", "--"],
        &["hear", "9999"],
    )?;
    world.change(&format!(
        "ip netns exec h2 sh -c 'echo 2 >/proc/sys/net/ipv4/conf/all/rp_filter'
        ip address add 10.77.0.99/32 dev lo; ip route add {target} via 192.0.2.2 src 10.77.0.99"
    ))?;
    let say = |host, through: &[&str], text| {
        // The probe exits after it has sent the datagram.
        let _ = Talk::begin(&world, host, through, &["say", &target, "9999", text])?.line();
        anyhow::Ok(())
    };
    say(OUTSIDE, &[], "a stranger")?;
    eventually("h2 refuses the datagram", || {
        ensure!(world.counter(2, "weft-hosts refused")? > 0);
        Ok(())
    })?;
    say(1, &["weft", "exec", "friend", "--"], "a friend")?;
    ensure!(heard.line()? == "a friend");
    Ok(())
}
