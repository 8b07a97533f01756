//! The default: a host uses the fast path only where that changes nothing but speed.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::crowd::metric;
use weft_cluster_tests::eventually;
use weft_cluster_tests::ping::steady;

use super::pair::Pair;
use crate::operator::doctor_remedies::finds_only;

cases![
    new_networks_have_it,
    firewall_applies,
    filters_and_drivers_are_followed,
    faults_end_it,
    it_needs_its_probes,
    end_of_probes_is_no_repair,
];

pub(super) const CLOSED_FIREWALL: &str = "nft 'table ip closed { chain c { type filter hook input priority 0; \
    udp dport 4789 drop; }; }'";

/// The host's interface for probes.
const PROBES: &str = "wffp16777215";

fn new_networks_have_it() -> Result<()> {
    let cluster = Cluster::up(1)?;
    let has_mode = |network: &str, mode: &str| {
        let shown = cluster.json(1, &format!("network inspect {network}"))?;
        ensure!(shown["fast_path_mode"] == mode, "{shown}");
        ensure!(shown["fast_path"] == (mode == "on"), "{shown}");
        Ok(())
    };
    has_mode("ingress", "auto")?;
    for (name, flags, mode) in [
        ("usual", "", "auto"),
        ("slow", "--fast-path=false", "off"),
        ("local", "--driver bridge", "off"),
    ] {
        cluster.weft(1, &format!("network create {name} {flags}"))?;
        has_mode(name, mode)?;
    }
    for (value, mode) in [
        ("auto", "auto"),
        ("true", "on"),
        ("auto", "auto"),
        ("false", "off"),
    ] {
        cluster.weft(1, &format!("network update --fast-path {value} slow"))?;
        has_mode("slow", mode)?;
    }
    cluster.weft(1, "network update usual --mtu 1400")?;
    has_mode("usual", "auto")?;
    let refused = "network update local --fast-path=auto";
    cluster.refused(1, refused, 1, &["--fast-path", "overlay"])
}

fn firewall_applies() -> Result<()> {
    let pair = Pair::with("")?;
    pair.until_bypassed()?;
    pair.on(2, CLOSED_FIREWALL)?;
    pair.until_state(2, false, "this host's firewall")?;
    ensure!(pair.host(1)?.ping(Some("a.web"), &pair.ping("far")?)?.lost == 1);
    pair.on(2, "nft delete table ip closed")?;
    pair.until_bypassed()?;

    // The probes pass this rule, so only the report of the change explains the pause.
    let pauses = || -> Result<usize> {
        let log = std::fs::read_to_string(pair.host(2)?.log())?;
        Ok(log.matches("the tunnel is being probed").count())
    };
    let before = pauses()?;
    pair.on(2, "nft add table inet other")?;
    eventually("h2 pauses the fast path", || {
        ensure!(pauses()? > before);
        Ok(())
    })?;
    pair.until_bypassed()
}

fn filters_and_drivers_are_followed() -> Result<()> {
    let pair = Pair::with("")?;
    pair.until_bypassed()?;
    for discipline in ["clsact", "ingress"] {
        let filter = "tc filter add dev eth0 ingress bpf bytecode '1,6 0 0 0'";
        pair.on(2, &format!("tc qdisc add dev eth0 {discipline}; {filter}"))?;
        pair.until_state(2, false, "eth0 has a tc filter")?;
        ensure!(pair.tcx(2, "", "list eth0")?.is_empty());
        ensure!(pair.bridged("web", || pair.ask("tcp far 80").map(drop))? > 0);
        pair.on(2, &format!("tc qdisc del dev eth0 {discipline}"))?;
        pair.until_bypassed()?;
    }
    let ping = pair.ping("far")?.endless(5_000);
    let ping = pair.host(1)?.start_ping(Some("a.web"), &ping)?;
    // Another program's place is before weft's, where it sees all packets.
    pair.tcx(2, "", "foreign eth0")?;
    eventually("weft's program is the last", || {
        let listed = pair.tcx(2, "", "list eth0")?;
        ensure!(listed.contains("\nweft_uplink"), "{listed}");
        Ok(())
    })?;
    pair.host(2)?.kill_agent()?;
    pair.start_agent(2)?;
    pair.until_state(2, true, "")?;
    steady(&ping.finish()?, 0)?;

    let bridge = "ip link add lan up address $(cat /sys/class/net/eth0/address) type bridge
        ip link set eth0 master lan; ip route add 198.18.0.1 dev lan src 198.18.0.2";
    pair.on(2, bridge)?;
    pair.until_state(2, false, "the driver bridge of lan is not tested")?;
    eventually("the ordinary path works", || pair.ask("tcp far 80")).map(drop)
}

/// The card loses the packets that the host's IP stack has not marked.
fn faults_end_it() -> Result<()> {
    let pair = Pair::with("")?;
    pair.until_bypassed()?;
    let fault = "nft 'table ip marks { chain c { type filter hook output priority 0; \
            udp dport 4789 ip dscp set cs1; }; }'
        tc qdisc add dev eth0 clsact
        tc filter add dev eth0 egress protocol ip u32 match ip dport 4789 0xffff match ip tos 0 0xfc \
            action mirred egress redirect dev lo";
    pair.on(1, fault)?;
    pair.until_state(1, false, "fail only on the fast path")?;
    pair.ask("tcp far 80 3")?;
    pair.until_state(2, true, "")?;
    finds_only(&pair, 1, &[("fast-path", "-", "probes to h2 fail only")])?;
    pair.on(1, "tc filter del dev eth0 egress")?;
    pair.until_bypassed()?;
    finds_only(&pair, 1, &[]).map(drop)
}

/// Without probes, a worker would not notice a new firewall rule.
fn it_needs_its_probes() -> Result<()> {
    let pair = Pair::with("")?;
    pair.until_bypassed()?;
    let take = format!("ip link delete {PROBES}; ip link add {PROBES} type bridge");
    eventually("another interface has the name", || pair.on(2, &take))?;
    pair.until_state(2, false, "cannot be probed")?;
    finds_only(&pair, 1, &[("fast-path", "h2", PROBES)])?;
    pair.ask("tcp far 80")?;
    pair.on(2, CLOSED_FIREWALL)?;
    ensure!(pair.host(1)?.ping(Some("a.web"), &pair.ping("far")?)?.lost == 1);
    pair.on(2, "nft delete table ip closed")?;
    pair.on(2, &format!("ip link delete {PROBES} type bridge"))?;
    pair.until_bypassed()
}

fn end_of_probes_is_no_repair() -> Result<()> {
    let pair = Pair::with("")?;
    pair.until_bypassed()?;
    // It keeps the map, but has no other host to probe.
    pair.weft(1, "network create solo")?;
    pair.container(2, "solo", "c")?;
    pair.settle(1)?;
    let repairs = metric(&pair, 2, "weft_kernel_repairs_total")?;
    for network in ["ingress", "web"] {
        pair.weft(1, &format!("network update {network} --fast-path=false"))?;
    }
    eventually("the probes end", || {
        pair.on(2, &format!("! ip link show {PROBES}"))
    })?;
    let passes = || metric(&pair, 2, "weft_reconcile_passes_total");
    let before = passes()?;
    eventually("the agent compares everything", || {
        ensure!(passes()? > before + 5);
        Ok(())
    })?;
    ensure!(metric(&pair, 2, "weft_kernel_repairs_total")? == repairs);
    Ok(())
}
