//! The cost of an idle cluster, beside Swarm and etcd; and that of the probes between hosts.

use std::time::Duration;

use anyhow::Result;
use weft_cluster_tests::cluster::Cluster;

use crate::hosts::{self, Hosts};
use crate::table::Table;
use crate::usage::{Group, Usage, WEFT};

/// Time after which a new cluster is idle.
const REST: Duration = Duration::from_secs(30);
const SPAN: Duration = Duration::from_secs(30);

/// Runs three managers and three workers of weft and of Swarm, with a container on each, and three members of etcd.
pub(crate) fn idle(table: &mut Table) -> Result<()> {
    hosts::require(&["dockerd", "etcd"])?;
    let hosts = Hosts::up(15, false)?;
    (1..=6).try_for_each(|host| hosts.start_agent(host))?;
    hosts.form(3, 6)?;
    attach_all(&hosts, 6, "web", "")?;
    start_swarm(&hosts)?;
    let members = Vec::from_iter((13..=15).map(|n| format!("m{n}=http://198.18.0.{n}:2380")));
    let etcd = (13..=15).map(|n| {
        let (url, all) = (format!("http://198.18.0.{n}:2380"), members.join(","));
        let peers = format!(
            "--listen-peer-urls {url} --initial-advertise-peer-urls {url} --initial-cluster {all}"
        );
        hosts.spawn(
            n,
            &[
                "sh",
                "-c",
                &format!("exec etcd --name m{n} --data-dir /run/etcd {peers} 2>/dev/null"),
            ],
        )
    });
    let _etcd: Vec<_> = etcd.collect::<Result<_>>()?;
    let group = |name, hosts, pattern| Group {
        name,
        hosts,
        pattern,
    };
    let groups = [
        group("weft manager", &[1, 2, 3], WEFT),
        group("weft worker", &[4, 5, 6], WEFT),
        group("Swarm manager", &[7, 8, 9], "^dockerd"),
        group("Swarm worker", &[10, 11, 12], "^dockerd"),
        group("etcd member", &[13, 14, 15], "^etcd"),
    ];
    std::thread::sleep(REST);
    for (group, usage) in groups.iter().zip(Usage::rates(&hosts, &groups, SPAN)?) {
        tell(table, group.name, usage);
    }
    Ok(())
}

fn attach_all(cluster: &Cluster, hosts: usize, network: &str, flags: &str) -> Result<()> {
    cluster.weft(1, format!("network create {network} {flags}").trim())?;
    (1..=hosts).try_for_each(|host| {
        cluster
            .container(host, network, &format!("{network}{host}"))
            .map(drop)
    })
}

fn start_swarm(hosts: &Hosts) -> Result<()> {
    (7..=12).try_for_each(|host| hosts.start_docker(host))?;
    hosts.script(7, "docker swarm init --advertise-addr eth0; docker network create --driver overlay --attachable web")?;
    for host in 8..=12 {
        let role = if host <= 9 { "manager" } else { "worker" };
        let token = hosts.script(7, &format!("docker swarm join-token --quiet {role}"))?;
        hosts.script(host, &format!("docker swarm join --token {token} h7"))?;
    }
    (7..=12).try_for_each(|host| hosts.docker_run(host, "").map(drop))
}

fn tell(table: &mut Table, name: &str, usage: Usage) {
    let traffic = format!(
        "{:.1} packets, {:.0} bytes",
        usage.sent_packets, usage.sent_bytes
    );
    table.add(
        &format!("{name}, per second"),
        format!("{:.1}", usage.processor_ms),
        "ms",
        traffic,
    );
}
