//! Faults between two workers, as the manager and the clients see them.

use anyhow::{Context, Result, ensure};
use weft_api::types::{Cause, Finding, Flow, FlowReport, Status};
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::eventually;

use super::mesh::{Mesh, PEER, says};

cases![
    broken_tunnel_is_avoided,
    path_faults_reach_the_manager,
    stopped_agent_is_no_broken_path,
];

const FAR: &str = "weft exec far.web --";

/// Makes the provider's network drop these packets on their way to a host.
pub(super) fn provider(mesh: &Mesh, host: usize, packets: &[&str]) -> Result<()> {
    let rules: String = packets.iter().map(|it| format!("{it} drop; ")).collect();
    let chain = "chain in { type filter hook ingress device eth0 priority 0;";
    let replace = "add table netdev wire; delete table netdev wire";
    let script = format!("{replace}; table netdev wire {{ {chain} {rules} }}; }}");
    mesh.sh(host, &["nft", &script]).map(drop)
}

fn status(mesh: &Mesh, host: usize) -> Result<Status> {
    Ok(serde_json::from_value(mesh.json(host, "status")?)?)
}

/// Waits until the manager's status has exactly these causes, each with its nodes.
pub(super) fn until_listed(mesh: &Mesh, expected: &[(Cause, &str)]) -> Result<Vec<Finding>> {
    eventually(&format!("the manager lists {expected:?}"), || {
        let Status {
            findings,
            unexamined,
            ..
        } = status(mesh, 1)?;
        let found = findings.iter().map(|it| (it.cause, it.nodes.join(" ")));
        let is_expected = found.eq(expected
            .iter()
            .map(|(cause, nodes)| (*cause, (*nodes).to_owned())));
        ensure!(
            is_expected && unexamined.is_empty(),
            "{findings:#?} {unexamined:?}"
        );
        Ok(findings)
    })
}

fn broken_tunnel_is_avoided() -> Result<()> {
    let mesh = Mesh::up()?;
    mesh.weft(
        3,
        &format!("run --detach --name db2 --network web --service db -- {PEER} serve"),
    )?;
    let db1 = mesh.address(1, "db1.web")?;
    let is_balanced = || -> Result<bool> {
        let table = mesh.on(3, &format!("{FAR} nft list ruleset"))?;
        Ok(table
            .split(|c: char| c != '.' && !c.is_ascii_digit())
            .any(|word| word == db1))
    };
    mesh.until_says(
        1,
        "weft trace far db:80 || true",
        "Probed 2 of 2 pairs of hosts; all work",
    )?;
    provider(&mesh, 3, &["ip saddr 198.18.0.2 udp dport 4789"])?;
    // The message may change until both workers have reported.
    eventually("the doctor agrees with the status", || {
        let listed = until_listed(&mesh, &[(Cause::TunnelBlocked, "h2 h3")])?;
        let message = &listed[0].message;
        says(message, &["from h2 (198.18.0.2) to h3 (198.18.0.3)"])?;
        let found = mesh.json(1, "doctor")?;
        ensure!(
            found == serde_json::to_value(&listed)?,
            "{found:#} {listed:#?}"
        );
        says(&mesh.weft(1, "status")?, &[message])
    })?;
    // A connection to the other worker would hang.
    let loses_nothing = || {
        mesh.on(3, &format!("timeout 20 {FAR} {PEER} tcp db 80 20"))?;
        let ask = |host| format!("timeout 20 {PEER} tcp 198.18.0.{host} 8080 20");
        mesh.on(OUTSIDE, &format!("{}; {}", ask(2), ask(3)))
    };
    for host in [2, 3] {
        mesh.until_says(host, "weft status", "use other backends")?;
        mesh.settle(host)?;
    }
    eventually("far avoids db1", || {
        (!is_balanced()?).then_some(()).context("it has db1")
    })?;
    loses_nothing()?;
    mesh.host(3)?.kill_agent()?;
    mesh.start_agent(3)?;
    mesh.settle(3)?;
    loses_nothing()?;
    let traced = mesh.try_weft(1, "trace far db:80")?;
    says(
        &traced.stdout,
        &["these fail: h3 to h2", "db:80 at db1 on h2"],
    )?;
    ensure!(traced.status == 1, "{traced:?}");
    failures_are_counted(&mesh)?;
    provider(&mesh, 3, &[])?;
    until_listed(&mesh, &[])?;
    eventually("far uses db1 again", || {
        is_balanced()?.then_some(()).context("it lacks db1")
    })?;
    mesh.until_says(
        1,
        "weft events --since 1h --until now h2 | grep cleared",
        "VXLAN packets",
    )
}

/// The tunnel from h2 to h3 is blocked.
fn failures_are_counted(mesh: &Mesh) -> Result<()> {
    let _watcher = mesh.begin(1, "flows --watch", "on 3 hosts")?;
    let vacant6 = format!(
        "{}:dead",
        mesh.ipv6("far.web")?
            .rsplit_once(':')
            .context("no address")?
            .0
    );
    for (host, from, to, port, is_refused) in [
        (2, "db1", "far", 80, false),
        (2, "db1", "api", 82, true),
        (3, "far", "10.0.1.200", 0, false),
        (3, "far", &vacant6, 0, false),
    ] {
        eventually(
            &format!("flows counts the failures of {from} to {to}"),
            || {
                mesh.on(
                    host,
                    &format!(
                        "! timeout 1.5 weft exec {from}.web -- {PEER} tcp {to} {}",
                        port.max(80)
                    ),
                )?;
                let report = mesh.json(1, "flows --duration 1ms --by endpoint")?;
                let FlowReport { flows, .. } = serde_json::from_value(report)?;
                let is_it =
                    |it: &&Flow| (&*it.from.name, &*it.to.name, it.port) == (from, to, port);
                let flow = flows
                    .iter()
                    .find(is_it)
                    .with_context(|| format!("{flows:?}"))?;
                let failed = if is_refused {
                    flow.refused
                } else {
                    flow.unanswered
                };
                ensure!(failed > 0 && failed == flow.connections, "{flow:?}");
                Ok(())
            },
        )?;
    }
    Ok(())
}

fn path_faults_reach_the_manager() -> Result<()> {
    let mesh = Mesh::up()?;
    mesh.container(3, "vault", "safe3")?;
    until_listed(&mesh, &[])?;
    let lossy = "ip saddr 198.18.0.2 udp dport 4789 numgen random mod 10 < 3";
    provider(&mesh, 3, &["udp dport 4500", lossy])?;
    until_listed(
        &mesh,
        &[
            (Cause::EspBlocked, "h1 h3 h2"),
            (Cause::TunnelLossy, "h2 h3"),
        ],
    )?;
    provider(
        &mesh,
        3,
        &[
            "ip saddr 198.18.0.2 meta l4proto icmp",
            "ip saddr 198.18.0.2 ip length > 1400",
        ],
    )?;
    provider(&mesh, 2, &["ip saddr 198.18.0.3 meta l4proto icmp"])?;
    until_listed(&mesh, &[(Cause::NarrowPath, "h2 h3")])?;
    mesh.until_says(3, &format!("{FAR} ip link show eth0"), "mtu 1350")?;
    mesh.on(3, &format!("timeout 20 {FAR} {PEER} tcp db1 80 1 100000"))
        .map(drop)
}

fn stopped_agent_is_no_broken_path() -> Result<()> {
    let mesh = Mesh::up()?;
    // Without a manager, no node is marked down. A real fault shows that enough time has passed.
    mesh.host(1)?.stop_agent()?;
    provider(&mesh, 3, &["ip saddr 198.18.0.2 udp dport 4789"])?;
    let own_path = |host| {
        eventually("the worker finds only its own path", || {
            let found = status(&mesh, host)?.findings;
            let mut paths = found
                .iter()
                .filter(|it| matches!(it.cause, Cause::TunnelBlocked | Cause::EspBlocked));
            ensure!(
                paths.clone().count() == 1 && paths.all(|it| it.nodes == ["h2", "h3"]),
                "{found:#?}"
            );
            Ok(())
        })
    };
    own_path(2).and(own_path(3))?;
    provider(&mesh, 3, &[])?;
    eventually("the path has returned", || {
        let avoided = mesh.on(2, "cat /run/weft/avoided")?;
        (avoided == "[]").then_some(()).context(avoided)
    })?;
    mesh.start_agent(1)?;
    until_listed(&mesh, &[])?;
    // The agents cannot ask each other either.
    provider(&mesh, 3, &["ip saddr 198.18.0.2"])?;
    until_listed(&mesh, &[(Cause::TunnelBlocked, "h2 h3")])?;
    let history = mesh.on(2, "weft events --since 1h --until now | grep 'packets ('")?;
    ensure!(!history.contains("h1 ("), "{history}");
    Ok(())
}
