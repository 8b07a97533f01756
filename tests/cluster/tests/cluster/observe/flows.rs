//! `weft flows` with known loads.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use weft_api::types::FlowReport;
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::eventually;

use super::mesh::{API, Mesh, PEER, says};

cases![known_load_is_counted_exactly, recording_follows_its_demand];

/// Counts the packets of port 80 inside the server.
pub(crate) const WITNESS: &str = "nft 'table inet witness { \
    chain i { type filter hook input priority 0; iifname eth0 tcp dport 80 counter; }; \
    chain o { type filter hook postrouting priority 0; oifname eth0 tcp sport 80 counter; }; }'";

/// Returns connections, sent and returned bytes of `FROM TO PORT`.
fn totals(mesh: &Mesh, host: usize, options: &str, wanted: &str) -> Result<[u64; 3]> {
    let report: FlowReport =
        serde_json::from_value(mesh.json(host, format!("flows --duration 1ms {options}").trim())?)?;
    let flow = report
        .flows
        .iter()
        .find(|it| format!("{} {} {}", it.from.name, it.to.name, it.port) == wanted);
    let flow = flow.with_context(|| format!("no flow {wanted}: {report:?}"))?;
    Ok([flow.connections, flow.sent_bytes, flow.returned_bytes])
}

fn known_load_is_counted_exactly() -> Result<()> {
    let mesh = Mesh::up()?;
    let (outside, safe) = (mesh.outside()?.address(), mesh.ipv6("safe")?);
    let _server = mesh.spawn(OUTSIDE, &["sh", "-c", &format!("exec {PEER} serve")])?;
    eventually("the server listens", || {
        mesh.on(1, &format!("{PEER} tcp {outside} 80"))
    })?;
    let _older = mesh.spawn(
        1,
        &["sh", "-c", &format!("exec {API} {PEER} listen db 50051")],
    )?;
    mesh.until_says(1, &format!("{API} ss -tn"), ":50051")?;
    let _watcher = mesh.begin(1, "flows --watch", "on 3 hosts")?;
    mesh.on(2, &format!("weft exec db1 -- {WITNESS}"))?;
    for load in [
        "tcp db 80 200 20000",
        "udp far 514 30 1000",
        &format!("udp {safe} 514 40 500"),
        &format!("tcp {safe} 80 9"),
        &format!("udp {outside} 514 5 100"),
        &format!("tcp {outside} 80 6"),
    ] {
        mesh.on(1, &format!("{API} {PEER} {load}"))?;
    }
    for host in 1..=3 {
        mesh.on(OUTSIDE, &format!("{PEER} tcp 198.18.0.{host} 8080 4"))?;
    }
    mesh.weft(
        3,
        &format!("run --name brief --network web -- {PEER} tcp far 80 7"),
    )?;
    let counted = mesh.on(
        2,
        "weft exec db1 -- nft list table inet witness | sed -n 's/.* bytes //p'",
    )?;
    let bytes = counted
        .lines()
        .map(str::parse)
        .collect::<Result<Vec<u64>, _>>()?;
    ensure!(bytes.len() == 2 && bytes[0] > 4_000_000, "{bytes:?}");
    let expected: [(usize, &str, &str, &[u64]); _] = [
        (1, "", "api db 80", &[200, bytes[0], bytes[1]]),
        (
            2,
            "--by endpoint --to db --since 5m",
            "api db1 80",
            &[200, bytes[0], bytes[1]],
        ),
        (1, "", "api far 514", &[0, 30 * 1028, 30 * 38]),
        (
            1,
            "--network vault",
            "api safe 514",
            &[0, 40 * 548, 40 * 58],
        ),
        (1, "", "api safe 80", &[9]),
        (1, "", &format!("api {outside} 514"), &[0, 5 * 128, 5 * 38]),
        (1, "", &format!("api {outside} 80"), &[6]),
        (1, "--from outside", "outside db 80", &[12]),
        (1, "", "brief far 80", &[7]),
        (1, "", "api db 50051", &[0]),
    ];
    for (host, options, flow, wanted) in expected {
        let found = totals(&mesh, host, options, flow)?;
        ensure!(
            found.starts_with(wanted),
            "{flow}: {found:?} instead of {wanted:?}"
        );
    }
    partial_reports(&mesh)
}

fn partial_reports(mesh: &Mesh) -> Result<()> {
    for (host, options) in [
        (1, "--network vault"),
        (1, "--from db"),
        (1, "--to far"),
        (3, ""),
    ] {
        ensure!(
            totals(mesh, host, options, "api db 80").is_err(),
            "h{host} {options}"
        );
    }
    says(
        &mesh.weft(3, "flows --duration 1ms")?,
        &["on 1 host", "only its own endpoints"],
    )?;

    mesh.host(2)?.kill_agent()?;
    mesh.until_says(1, "cat /run/out", "warning: h2: ")?;
    ensure!(
        totals(mesh, 1, "", "api db 80")?[0] == 200,
        "the client's host has the flow too"
    );
    Ok(())
}

fn recording_follows_its_demand() -> Result<()> {
    let mesh = Mesh::up()?;
    mesh.until_clean(&[1, 2, 3])?;
    let watcher = mesh.begin(1, "flows --watch", "on 3 hosts")?;
    says(
        &mesh.remains(2)?,
        &["table inet weft-flows", "table bridge weft-flows"],
    )?;
    mesh.on(2, "nft list ruleset; for netns in /run/weft/netns/*; do nsenter --net=$netns nft list ruleset; done")?;
    watcher.stop(Signal::SIGTERM)?;
    mesh.until_clean(&[1, 2, 3])?;

    let _watcher = mesh.begin(1, "flows --watch", "on 3 hosts")?;
    mesh.host(1)?.kill_agent()?;
    mesh.until_clean(&[2, 3])?;
    // As on a kernel without owned tables.
    mesh.on(1, "nft add table inet weft-flows; nsenter --net=/run/weft/gateway nft add table bridge weft-trace-0123abcd")?;
    mesh.on(1, "nft add table inet weft-tracer")?;
    mesh.start_agent(1)?;
    eventually("only the operator's table remains", || {
        let remains = mesh.remains(1)?;
        ensure!(remains.trim() == "table inet weft-tracer", "{remains:?}");
        Ok(())
    })?;
    mesh.on(1, "nft delete table inet weft-tracer")?;
    mesh.until_clean(&[1])?;

    mesh.weft(1, "network update --flows web")?;
    mesh.host(2)?.stop_agent()?;
    mesh.start_agent(2)?;
    eventually("h2 records", || {
        says(&mesh.remains(2)?, &["bridge weft-flows"])
    })?;
    mesh.on(
        1,
        &format!("{API} {PEER} tcp db1 80 3; {API} {PEER} tcp safe 80"),
    )?;
    ensure!(totals(&mesh, 2, "", "api db 80")?[0] == 3);
    ensure!(totals(&mesh, 2, "", "api safe 80").is_err());
    mesh.weft(1, "network update web --flows false")?;
    mesh.until_clean(&[1, 2, 3])
}
