//! A holder must serve, on the right link.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::eventually;
use weft_cluster_tests::floating::FLOATING;

use super::{FLOATING6, answers, served, shows, site};

cases![
    address_leaves_a_host_that_shuts_clients_out,
    address_goes_only_to_a_better_host,
    address_leaves_a_host_without_cluster_or_agent,
    links_follow_the_routes,
    address_of_keepalived_is_taken_over
];

fn on(cluster: &Cluster, host: usize, script: &str) -> Result<String> {
    cluster.sh(host, &["sh", "-ec", script])
}

fn until_held_by(cluster: &Cluster, hosts: &[usize]) -> Result<usize> {
    eventually("the address moves", || {
        let holder = cluster.holder(FLOATING)?;
        ensure!(hosts.contains(&holder), "h{holder} has it");
        Ok(holder)
    })
}

fn address_goes_only_to_a_better_host() -> Result<()> {
    let cluster = site(&[2])?;
    let reject = |host, verb| {
        on(
            &cluster,
            host,
            &format!("iptables {verb} FORWARD -i eth0 -j REJECT"),
        )
    };
    for host in [3, 2, 1] {
        on(&cluster, host, "ip route add default via 198.18.0.254")?;
        reject(host, "-I")?;
    }
    shows(
        &cluster,
        1,
        "status",
        "does not serve 8080/tcp, because no candidate is better",
    )?;
    ensure!(cluster.holders(FLOATING)? == [1]);
    reject(3, "-D")?;
    until_held_by(&cluster, &[3])?;
    answers(&cluster, FLOATING)?;
    reject(2, "-D")?;
    on(&cluster, 3, "ip route del default")?;
    until_held_by(&cluster, &[2])?;
    ensure!(
        cluster.holders(FLOATING6)? == [1],
        "faults of IPv4 have moved the other address"
    );
    Ok(())
}

fn address_leaves_a_host_without_cluster_or_agent() -> Result<()> {
    let cluster = site(&[1])?;
    for change in ["--node h2", "--node h2 --node h3"] {
        cluster.weft(1, &format!("floating-ip update {FLOATING} {change}"))?;
    }
    cluster.settle(1)?;
    on(&cluster, 2, "iptables -I INPUT -i eth0 -p udp -j DROP")?;
    until_held_by(&cluster, &[3])?;
    answers(&cluster, FLOATING)?;
    on(&cluster, 2, "iptables -D INPUT 1")?;
    cluster.host(3)?.kill_agent()?;
    cluster.weft(1, "node rm --force h3")?;
    until_held_by(&cluster, &[2])?;
    served(&cluster).map(drop)
}

/// The other hosts lose these clients too, but only at the holder's backend.
fn address_leaves_a_host_that_shuts_clients_out() -> Result<()> {
    let cluster = site(&[1, 2, 3])?;
    for host in [3, 2, 1] {
        on(&cluster, host, "ip route add default via 198.18.0.254")?;
    }
    on(
        &cluster,
        1,
        "iptables -I FORWARD -p tcp --syn ! -s 198.18.0.0/24 -j DROP",
    )?;
    shows(
        &cluster,
        1,
        "doctor",
        "connections through other hosts to its backends fail too",
    )?;
    until_held_by(&cluster, &[2, 3]).map(drop)
}

fn links_follow_the_routes() -> Result<()> {
    let cluster = Cluster::up(1)?;
    on(
        &cluster,
        1,
        "ip link add spare link eth0 up type macvlan mode bridge; ip address add 198.18.0.51/24 dev spare metric 600",
    )?;
    // As DHCPv6 and a router's advertisement leave it.
    on(
        &cluster,
        1,
        "ip address add fd00:18::1/128 dev eth0 nodad; ip route add fd00:18::/64 dev eth0 proto ra",
    )?;
    for address in [FLOATING, FLOATING6] {
        eventually("the subnet is known", || {
            cluster.weft(1, &format!("floating-ip create {address}"))
        })?;
        on(
            &cluster,
            1,
            &format!("ip -o address show dev eth0 | grep {address}"),
        )?;
    }
    Ok(())
}

fn address_of_keepalived_is_taken_over() -> Result<()> {
    let cluster = Cluster::up(2)?;
    on(
        &cluster,
        2,
        &format!("ip address add {FLOATING}/32 dev eth0"),
    )?;
    let create = format!("floating-ip create {FLOATING}");
    eventually("the refusal names the option", || {
        cluster.refused(1, &create, 1, &["h2", "--take-over"])
    })?;
    cluster.refused(
        1,
        "floating-ip create 198.18.0.2 --take-over",
        1,
        &["belongs to node h2"],
    )?;
    cluster.weft(1, &format!("{create} --take-over"))?;
    shows(&cluster, 1, "status", &format!("{FLOATING} is held by h2"))?;
    on(
        &cluster,
        2,
        &format!("ip address del {FLOATING}/32 dev eth0"),
    )?;
    cluster.holder(FLOATING)?;
    on(&cluster, OUTSIDE, &format!("ping -c 1 -w 10 {FLOATING}")).map(drop)
}
