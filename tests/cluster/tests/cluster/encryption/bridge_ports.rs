//! Encrypted networks that use bridge ports instead of VXLAN devices, as on kernels without
//! segmentation of UDP tunnels: on all hosts, and on one of several.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::weft::probe_exe;
use weft_cluster_tests::wiretap::Wiretap;
use weft_cluster_tests::{eventually, kernel};
use weft_lab::{PingSpec, PullSpec};

use super::{keys, networks, restarts, wire};
use crate::encryption::secret::*;

cases![
    live_switch_leaks_nothing,
    killed_data_path_leaks_nothing,
    ingress_network_is_encrypted,
    rekeying_leaks_and_loses_nothing,
    clear_frames_are_dropped,
    replayed_packets_are_dropped,
    rekeying_under_load_loses_nothing,
    upgrade_keeps_keys,
    ipv6_data_path_works,
    removed_port_is_restored,
    multicast_uses_bridge_ports,
    both_forms_interoperate,
];

/// Payload of pings.
const PING: &[u8] = &[0x77; 32];
const HEARD: u16 = 9999;
/// A multicast group for local use (RFC 2365).
const GROUP: &str = "239.1.1.1";

fn live_switch_leaks_nothing() -> Result<()> {
    networks::turned_on_and_off_with(PORT)
}

fn killed_data_path_leaks_nothing() -> Result<()> {
    networks::data_path_is_killed_with(PORT)
}

fn ingress_network_is_encrypted() -> Result<()> {
    networks::ingress_with(PORT)
}

fn rekeying_leaks_and_loses_nothing() -> Result<()> {
    wire::nothing_is_in_clear_with(&[PORT[0], "--rekey=1s"])
}

fn clear_frames_are_dropped() -> Result<()> {
    wire::clear_frames_are_dropped_with(PORT)
}

fn replayed_packets_are_dropped() -> Result<()> {
    wire::replayed_and_damaged_packets_with(PORT)
}

fn rekeying_under_load_loses_nothing() -> Result<()> {
    keys::replaced_under_load_with(&[PORT[0], "--rekey=1s"])
}

fn upgrade_keeps_keys() -> Result<()> {
    keys::another_program_with(PORT)
}

fn ipv6_data_path_works() -> Result<()> {
    keys::another_data_path_with(PORT)
}

fn network_id(cluster: &Cluster, network: &str) -> Result<String> {
    let network = cluster.json(1, &format!("network inspect {network}"))?;
    Ok(network["id"].as_str().context("no id")?.to_owned())
}

fn removed_port_is_restored() -> Result<()> {
    let cluster = encrypted(&options_with(2, PORT)?)?;
    let network = network_id(&cluster, "web")?;
    for host in 1..=2 {
        let links = kernel::links(&cluster, host, Some(&network))?;
        let has = |name: &str| links.iter().any(|link| link == name);
        ensure!(has("esp0") && !has("vxlan0"), "h{host}: {links:?}");
    }
    let encryption = cluster.json(1, "status")?["encryption"].take();
    ensure!(
        encryption["path"] == "userspace" && encryption["form"] == "port",
        "{encryption}"
    );
    let shown = cluster.weft(1, "status")?;
    ensure!(shown.contains("userspace-port"), "{shown}");
    restarts::is_reached_without(&cluster, |cluster| {
        let remove = ["ip", "link", "delete", "esp0"];
        kernel::ip(cluster, 2, Some(&network), &remove).map(drop)
    })
}

fn multicast_uses_bridge_ports() -> Result<()> {
    may_make_devices()?;
    let probe = probe_exe()?;
    let probe = probe.to_str().context("a path that is not UTF-8")?;
    let cluster = Cluster::with(&options_with(2, PORT)?)?;
    let tap = Wiretap::start(&cluster, 2, "eth0", &[b"to-the-group"])?;
    for (network, flag) in [("plain", ""), ("many", "--multicast")] {
        cluster.weft(1, &format!("network create {network} --encrypted {flag}"))?;
        cluster.container(1, network, "a")?;
        cluster.container(2, network, "b")?;
    }
    cluster.settle(1)?;
    protected(&cluster, 1, 1)?;
    protected(&cluster, 2, 1)?;
    for (network, expected) in [("plain", false), ("many", true)] {
        let to: IpAddr = cluster.address(1, &format!("b.{network}"))?.parse()?;
        let from = format!("a.{network}");
        eventually("b is reachable", || {
            let report = cluster.host(1)?.ping(Some(&from), &PingSpec::once(to))?;
            ensure!(report.lost == 0, "{report:?}");
            Ok(())
        })?;
        let route = format!("exec {from} -- ip route add {GROUP} dev eth0");
        cluster.weft(1, &route)?;
        let join = format!("exec b.{network} -- ip address add {GROUP}/32 dev eth0 autojoin");
        cluster.weft(2, &join)?;
        let port = HEARD.to_string();
        let inside = format!("b.{network}");
        let through = ["weft", "exec", &inside, "--"];
        let mut heard = Talk::start(&cluster, 2, &through, &["hear", &port])?;
        // Datagrams arrive in order, so a missing first one was dropped.
        for (to, text) in [(GROUP, "to-the-group"), (&to.to_string(), "to-one")] {
            let argv = ["weft", "exec", &from, "--", probe, "say", to, &port, text];
            cluster.sh(1, &argv)?;
        }
        let line = heard.line()?;
        let first = if expected { "to-the-group" } else { "to-one" };
        ensure!(line == first, "{network}: {line:?} arrived");
    }
    let seen = tap.stop()?;
    ensure!(seen.patterns == 0 && seen.inner == 0, "{seen:?}");
    Ok(())
}

fn both_forms_interoperate() -> Result<()> {
    let mut options = options_with(3, &["--rekey=1s"])?;
    for (host, form) in [("h1", "port"), ("h2", "vxlan"), ("h3", "vxlan")] {
        let arg = format!("--encryption=userspace-{form}");
        options.host_args.insert(host.to_owned(), vec![arg]);
    }
    let cluster = encrypted(&options)?;
    for (host, form) in [(1, "port"), (2, "vxlan"), (3, "vxlan")] {
        let encryption = cluster.json(host, "status")?["encryption"].take();
        ensure!(encryption["form"] == form, "h{host}: {encryption}");
    }
    let taps = [1, 2, 3].map(|host| Wiretap::start(&cluster, host, "eth0", &[PING]));
    let names = ["a", "b", "c"];
    let mut servers = Vec::new();
    for (host, name) in (1..).zip(names) {
        servers.push(server(&cluster, host, name)?);
    }
    let before = epoch(&cluster, 1, 2)?;
    for (host, name) in (1..).zip(names) {
        let from = format!("{name}.web");
        for other in names.into_iter().filter(|other| *other != name) {
            let to = address(&cluster, other)?;
            let spec = PingSpec::once(to).times(20, 2_000);
            let report = cluster.host(host)?.ping(Some(&from), &spec)?;
            ensure!(report.lost == 0, "{from} to {other}: {report:?}");
            let spec = PullSpec {
                from: SocketAddr::new(to, SERVER),
                bytes: 4 << 20,
            };
            cluster.host(host)?.pull(Some(&from), &spec)?;
        }
    }
    eventually("the keys were replaced", || {
        let now = epoch(&cluster, 1, 2)?;
        ensure!(now >= before + 2, "{now}");
        Ok(())
    })?;
    for tap in taps {
        let seen = tap?.stop()?;
        seen.is_sealed()?;
        ensure!(seen.clear == 0, "{seen:?}");
    }
    Ok(())
}
