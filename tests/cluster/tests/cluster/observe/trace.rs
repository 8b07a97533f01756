//! `weft trace` on working paths and with planted faults.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use weft_api::types::Trace;
use weft_api::types::TraceOutcome::{
    self, Dropped, Explained, HostDown, Loopback, Lost, NoBackend, NoCommonNetwork, NoRoute,
    Reached, Refused, ReversePath, Underlay, UnknownName,
};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::durations;
use weft_cluster_tests::eventually;
use weft_lab::Cable;

use super::mesh::{API, Mesh, PEER, says};

cases![
    working_paths_are_followed,
    filters_are_named,
    other_faults_are_named,
    ipv6_underlay_is_followed
];

const DB: &str = "weft exec db1 --";

/// Traces from h1. `end` is the node and place of the verdict.
fn expect(
    mesh: &Cluster,
    args: &str,
    outcome: TraceOutcome,
    end: &str,
    words: &[&str],
) -> Result<Trace> {
    // Other tests may starve an agent. Only such a trace is repeated, never a wrong verdict.
    let (trace, status) = eventually("all hosts answer within 3 s", || {
        let start = Instant::now();
        let ran = mesh.try_weft(1, &format!("trace {args} --format json"))?;
        durations::check(args, start.elapsed(), Duration::from_secs(3))?;
        let trace: Trace = serde_json::from_str(&ran.stdout).context(ran.stderr)?;
        ensure!(
            trace.warnings.len() == usize::from(outcome == HostDown),
            "{args}: {trace:#?}"
        );
        Ok((trace, ran.status))
    })?;
    let verdict = &trace.verdict;
    let found = [verdict.node.clone(), verdict.place.clone()]
        .map(Option::unwrap_or_default)
        .join(" ");
    ensure!(
        (verdict.outcome, found.trim()) == (outcome, end),
        "{args}: {trace:#?}"
    );
    let has_failed = !matches!(outcome, Reached | Explained);
    ensure!(
        status == i32::from(has_failed) && verdict.remedy.is_some() == has_failed,
        "{args}: {status}"
    );
    says(&format!("{verdict:?}"), words)?;
    Ok(trace)
}

fn has_path(trace: &Trace, wanted: &str) -> Result<()> {
    let path = |answer| {
        trace
            .hops
            .iter()
            .filter(move |hop| hop.answer == answer)
            .map(|hop| format!("{} {}", hop.node, hop.place))
    };
    ensure!(
        path(false).eq(wanted.split(", ")) && path(true).rev().eq(path(false)),
        "{trace:#?}"
    );
    Ok(())
}

fn working_paths_are_followed() -> Result<()> {
    let mesh = Mesh::up()?;
    let _server = mesh.spawn(OUTSIDE, &["sh", "-c", &format!("exec {PEER} serve")])?;
    for args in [
        "api db:80",
        "api db.web:80 -6",
        "api.vault tasks.db:80",
        "api db1:80",
    ] {
        let trace = expect(&mesh, args, Reached, "h2 container db1", &["answer after"])?;
        has_path(
            &trace,
            "h1 container api, h1 network web, h1 tunnel, h2 tunnel, h2 network web, h2 container db1",
        )?;
    }
    for args in [
        "far db:80",
        "db db:80",
        "api db:514/udp",
        "far h1:8080",
        "db1 h2:8080",
        "h3 h1:8082/udp",
        "h3 h1:8080",
        "h1 127.0.0.1:8080",
    ] {
        expect(&mesh, args, Reached, "h2 container db1", &[])?;
    }
    for args in ["api safe:80", "api safe:80 -6", "api safe:514/udp -6"] {
        expect(&mesh, args, Reached, "h2 container safe", &["answer after"])?;
    }
    let outside = mesh.outside()?.address();
    eventually("the server listens", || {
        mesh.on(1, &format!("{PEER} tcp {outside} 80"))
    })?;
    let egress = expect(&mesh, &format!("far {outside}:80"), Reached, "", &[])?;
    has_path(&egress, "h3 container far, h3 gateway, h3 host")?;
    ensure!(
        expect(&mesh, "api db:80 --dry-run", Explained, "", &[])?
            .hops
            .is_empty()
    );
    let words = [
        "1 of 1 backends ready",
        "balanced to db1",
        "\napi reached container db1 on h2",
    ];
    eventually("all hosts answer", || {
        says(&mesh.weft(1, "trace api db:80")?, &words)
    })?;
    outside_clients(&mesh)?;
    refusals(&mesh)
}

fn refusals(mesh: &Mesh) -> Result<()> {
    says(
        &mesh.weft(3, "trace far db:80")?,
        &["far reached", "only its own endpoints"],
    )?;
    mesh.refused(
        3,
        "trace api db:80",
        1,
        &["only its own endpoints", "such as h1"],
    )?;
    mesh.refused(
        1,
        "trace nobody db:80",
        1,
        &["no container, service or node `nobody`"],
    )?;
    mesh.refused(1, "trace api db", 1, &["`db`", "NAME:PORT"])?;
    mesh.until_clean(&[1, 2, 3])
}

fn outside_clients(mesh: &Mesh) -> Result<()> {
    let client = mesh.outside()?.address();
    let wait = |to: &str| -> Result<_> {
        let waiting = mesh.begin(
            1,
            &format!("trace --wait {client} {to} --format json"),
            "waiting",
        )?;
        mesh.until_says(2, &format!("{DB} nft list tables"), "weft-trace")?;
        mesh.until_says(
            3,
            "nsenter --net=/run/weft/gateway nft list tables",
            "weft-trace",
        )?;
        Ok(waiting)
    };
    for (to, port) in [("h3:8080", 8080), ("db:8081", 8081)] {
        let waiting = wait(to)?;
        mesh.on(1, &format!("{PEER} tcp 198.18.0.2 {port}"))?;
        mesh.on(OUTSIDE, &format!("{PEER} tcp 198.18.0.3 {port} 3"))?;
        let (status, text) = (waiting.wait()?.status, mesh.on(1, "cat /run/out")?);
        ensure!(status == 0, "{text}");
        let path = "h3 host, h3 network ingress, h3 tunnel, \
                    h2 tunnel, h2 network ingress, h2 host, h2 gateway, h2 container db1";
        has_path(&serde_json::from_str(&text)?, path)?;
    }
    wait("h3:8080")?.stop(Signal::SIGTERM)?;
    mesh.until_clean(&[1, 2, 3])?;
    ensure!(
        mesh.try_weft(1, "trace --wait 192.0.2.1 h1:8080 --timeout 1s")?
            .status
            == 4
    );
    Ok(())
}

fn filters_are_named() -> Result<()> {
    let mesh = Mesh::up()?;
    let egress = format!("api {}:443", mesh.outside()?.address());
    #[rustfmt::skip]
    let faults = [
        (1, "", "forward", "tcp dport 443 drop", egress.as_str(), "h1 host", "allow 443/tcp"),
        (2, "", "forward", "tcp dport 80 drop", "h3 h1:8080", "h2 host", "allow 80/tcp"),
        (1, "", "output", "udp dport 4789 drop", "api db:80", "h1 tunnel", "allow 4789/udp"),
        (2, "", "input", "udp dport 4789 drop", "api db:80 -6", "h2 tunnel", "allow 4789/udp from 198.18.0.1"),
        (1, "", "input", "udp dport 4789 drop", "api db:80", "h1 tunnel", "allow 4789/udp from 198.18.0.2"),
        (2, "", "input", "udp dport 4500 drop", "api safe:80", "h2 tunnel", "allow 4500/udp"),
        (1, "", "output", "udp dport 4500 drop", "api safe:514/udp", "h1 tunnel", "ESP"),
        (1, "", "input", "udp dport 4500 drop", "api safe:80 -6", "h1 tunnel", "allow 4500/udp from 198.18.0.2"),
        (1, API, "output", "tcp dport 80 drop", "api db:80", "h1 container api", "drops the probe"),
        (2, DB, "input", "tcp dport 80 reject with tcp reset", "api db:80", "h2 container db1", "weft exec db1.web"),
        (2, DB, "output", "tcp sport 80 drop", "api db:80 -6", "h2 container db1", "drops the answer"),
    ];
    for (host, enter, hook, rule, args, end, word) in faults {
        let chain =
            format!("chain wall {{ type filter hook {hook} priority 0; counter; {rule}; }}");
        mesh.on(host, &format!("{enter} nft 'table inet fw {{ {chain}; }}'"))?;
        let trace = expect(
            &mesh,
            args,
            Dropped,
            end,
            &["table inet fw, chain wall, rule 2", word],
        )?;
        let handle = trace
            .verdict
            .rule
            .and_then(|rule| rule.handle)
            .context("no handle")?;
        let listed = mesh.on(
            host,
            &format!("{enter} nft -a list table inet fw; {enter} nft delete table inet fw"),
        )?;
        says(&listed, &[&format!("{rule} # handle {handle}")])?;
    }
    for (program, word) in [
        ("iptables-nft", "table ip filter, chain INPUT, policy"),
        ("iptables-legacy", "in INPUT, outside nftables"),
    ] {
        mesh.on(2, &format!("{DB} {program} -P INPUT DROP"))?;
        expect(&mesh, "api db:80", Dropped, "h2 container db1", &[word])?;
        mesh.on(2, &format!("{DB} {program} -P INPUT ACCEPT"))?;
    }
    // A filter on the device precedes the host's hooks, like one in the network.
    mesh.on(
        2,
        "nft 'table netdev cloud { chain in { type filter hook ingress device eth0 priority 0; \
         udp dport { 4789, 4500 } drop; }; }'",
    )?;
    expect(
        &mesh,
        "api db:80",
        Underlay,
        "h1 tunnel",
        &["does not arrive at h2", "4789/udp"],
    )?;
    let text = mesh.try_weft(1, "trace api safe:80")?.stdout;
    says(
        text.lines().last().unwrap_or_default(),
        &["does not arrive at h2", "Remedy: allow ESP on 4500/udp"],
    )
}

fn other_faults_are_named() -> Result<()> {
    let mesh = Mesh::up()?;
    expect(
        &mesh,
        "far safe:80",
        NoCommonNetwork,
        "",
        &["far is on web, safe on vault"],
    )?;
    expect(
        &mesh,
        "api nobody:80",
        UnknownName,
        "",
        &["nobody is no service"],
    )?;
    expect(
        &mesh,
        "api db:81",
        Loopback,
        "h2 container db1",
        &["127.0.0.1:81", "0.0.0.0"],
    )?;
    expect(
        &mesh,
        "api db:82",
        Refused,
        "h2 container db1",
        &["does not listen on 82/tcp", "80, 50051"],
    )?;
    expect(
        &mesh,
        "api db:82/udp",
        Refused,
        "h2 container db1",
        &["does not listen on 82/udp"],
    )?;
    expect(
        &mesh,
        "api 198.18.0.99:80",
        Lost,
        "h1 host",
        &["has left host h1 on eth0"],
    )?;

    mesh.weft(1, "network create closed --internal")?;
    mesh.weft(1, "service create sick --network closed --health tcp:80")?;
    mesh.weft(
        2,
        "run --detach --name inner --network closed --service sick -- sleep 999",
    )?;
    expect(
        &mesh,
        "inner sick:80",
        NoBackend,
        "",
        &["no ready backend", "its containers are"],
    )?;
    expect(
        &mesh,
        "inner 198.18.0.99:80",
        NoRoute,
        "h2 container inner",
        &["--internal"],
    )?;
    broken_paths(&mesh)
}

fn broken_paths(mesh: &Mesh) -> Result<()> {
    let strict = "for f in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 1 >$f; done";
    let route = format!("ip route add {} dev wfgw", mesh.address(1, "api.web")?);
    mesh.on(2, &format!("{DB} sh -ec '{strict}; {route}'"))?;
    expect(
        mesh,
        "api db:80",
        ReversePath,
        "h2 container db1",
        &["rp_filter"],
    )?;

    mesh.host(3)?.set_cable(Cable::Silent)?;
    expect(mesh, "api far:80", HostDown, "h3 host", &[])?;
    mesh.until_says(1, "weft node inspect h3", "\"down\"")?;
    for args in ["api far:80", "far api:80", "api h3:8080"] {
        expect(mesh, args, HostDown, "h3 host", &["host h3 is down"])?;
    }
    Ok(())
}

fn ipv6_underlay_is_followed() -> Result<()> {
    let cluster = Cluster::unformed(2)?;
    let on = |host, script: &str| cluster.sh(host, &["sh", "-ec", script]);
    for host in [1, 2] {
        on(
            host,
            &format!("ip address add 2001:db8::{host}/64 dev eth0 nodad"),
        )?;
    }
    cluster.weft(1, "init --advertise-addr 2001:db8::1 --encryption never")?;
    let token = cluster.weft(1, "token worker -q")?;
    cluster.weft(
        2,
        &format!(
            "join --token {} --advertise-addr 2001:db8::2 [2001:db8::1]:2377",
            token.trim()
        ),
    )?;
    cluster.weft(1, "network create web --ipv6 --flows")?;
    cluster.container(1, "web", "api")?;
    cluster.weft(
        2,
        "run --detach --name db --network web --publish 8080:80 -- busybox httpd -f -h /proc",
    )?;
    eventually("the port answers", || {
        on(1, "busybox wget -qO- http://[2001:db8::1]:8080/version")
    })?;
    for args in [
        "api db:80",
        "api db:80 -6",
        "h1 h1:8080",
        "api [2001:db8::2]:8080",
    ] {
        expect(&cluster, args, Reached, "h2 container db", &[])?;
    }
    let flows = || cluster.weft(1, "flows --duration 1ms --from api --to h2");
    let of_traces = flows()?;
    ensure!(!of_traces.contains("8080/tcp"), "{of_traces}");
    on(
        1,
        "weft exec api -- busybox wget -qO- http://[2001:db8::2]:8080/version",
    )?;
    says(&flows()?, &["8080/tcp"])?;
    on(2, "ip6tables-nft -A INPUT -p udp --dport 4789 -j DROP")?;
    let words = [
        "table ip6 filter, chain INPUT, rule 1",
        "allow 4789/udp from 2001:db8::1",
    ];
    expect(&cluster, "api db:80", Dropped, "h2 tunnel", &words).map(drop)
}
