//! Encrypted published ports beside plain ones, without ESP or keys, and in an upgrade.

use anyhow::{Result, ensure};
use weft_cluster_tests::backend::spread;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, options};
use weft_cluster_tests::eventually;
use weft_cluster_tests::weft::Release::{Current, Older, Previous};
use weft_cluster_tests::wiretap::Wiretap;

use crate::encryption::secret::may_make_devices;

cases![
    plain_ports_are_undisturbed,
    port_avoids_nodes_without_keys,
    upgraded_port_waits_for_esp
];

const ENTRY: &str = "198.18.0.1";

/// Publishes a service with a network of its own, and with the backend `NAME-backend` on h2.
pub(crate) fn publish(cluster: &Cluster, name: &str, option: &str, port: u16) -> Result<()> {
    cluster.weft(1, &format!("network create {name} {option}"))?;
    cluster.weft(
        1,
        &format!(
            "service create {name} --network {name} --publish {port}:80 --publish {port}:80/udp"
        ),
    )?;
    cluster.backend(
        2,
        name,
        &format!("{name}-backend"),
        80,
        &format!("--service {name}"),
    )?;
    cluster.settle(1)
}

fn answers(cluster: &Cluster, port: u16) -> Result<()> {
    eventually("the port answers", || {
        cluster.client(OUTSIDE).tcp(ENTRY, port, 1)
    })
    .map(drop)
}

/// Whether the backend's answers are readable on the underlay of h2 during `action`.
fn is_readable(cluster: &Cluster, name: &str, action: impl FnOnce() -> Result<()>) -> Result<bool> {
    let wiretap = Wiretap::start(cluster, 2, "eth0", &[format!("{name}-backend").as_bytes()])?;
    action()?;
    Ok(wiretap.stop()?.patterns > 0)
}

fn block(cluster: &Cluster, host: usize, packets: &str) -> Result<()> {
    let table = format!(
        "table ip block {{ chain in {{ type filter hook prerouting priority -400; {packets} drop; }}; }}"
    );
    cluster.sh(host, &["nft", &table]).map(drop)
}

fn unblock(cluster: &Cluster, host: usize) -> Result<()> {
    cluster
        .sh(host, &["nft", "delete table ip block"])
        .map(drop)
}

pub(crate) fn doctor_says(cluster: &Cluster, host: usize, text: &str) -> Result<()> {
    eventually(text, || {
        let said = cluster.try_weft(host, "doctor --format json")?.stdout;
        ensure!(said.contains(text), "{said}");
        Ok(())
    })
}

fn plain_ports_are_undisturbed() -> Result<()> {
    may_make_devices()?;
    let cluster = Cluster::up(2)?;
    publish(&cluster, "plain", "", 8080)?;
    answers(&cluster, 8080)?;
    let client = cluster.client(OUTSIDE);
    let loads = ["tcp", "udp"].map(|protocol| client.load(protocol, ENTRY, 8080, 100, None));

    // Only the container is on an encrypted network, not its service.
    publish(&cluster, "secret", "", 8081)?;
    answers(&cluster, 8081)?;
    let mut open = client.hold(ENTRY, 8081)?;
    cluster.weft(1, "network create back --encrypted")?;
    cluster.sh(
        2,
        &[
            "sh",
            "-ec",
            "weft attach back --pid $(pgrep -nf 'serve [s]ecret-backend')",
        ],
    )?;
    cluster.settle(1)?;
    ensure!(!is_readable(&cluster, "secret", || open
        .ask()
        .and_then(|_| answers(&cluster, 8081)))?);
    let trace = cluster.weft(1, "trace h1 h1:8081")?;
    ensure!(
        trace.contains("network ingress") && trace.contains("wfh-ingress"),
        "{trace}"
    );

    cluster.weft(1, "service update secret --publish-add 8082:81/udp")?;
    cluster.settle(1)?;
    let trace = cluster.try_weft(1, "trace h1 h1:8082/udp")?;
    ensure!(
        trace.stdout.contains("does not listen on 81/udp"),
        "{trace:?}"
    );

    block(&cluster, 2, "udp dport 4500")?;
    ensure!(client.is_blocked(ENTRY, 8081)?);
    doctor_says(&cluster, 1, "esp-blocked")?;
    cluster.weft(1, "service rm secret")?;
    cluster.settle(1)?;
    let objects = cluster.sh(1, &["sh", "-c", "ip link; ip rule; nft list tables"])?;
    ensure!(
        !["wfh-ingress", "0x800", "weft-mesh"]
            .iter()
            .any(|it| objects.contains(it)),
        "{objects}"
    );
    loads
        .into_iter()
        .try_for_each(|load| load?.finish()?.none_failed())
}

fn port_avoids_nodes_without_keys() -> Result<()> {
    may_make_devices()?;
    let cluster = Cluster::unformed(3)?;
    cluster.form(1, 3)?;
    block(&cluster, 3, "ip saddr 198.18.0.2 udp dport 2377")?;
    publish(&cluster, "secret", "--encrypted", 8080)?;
    cluster.backend(3, "secret", "near", 80, "--service secret")?;
    let client = cluster.client(OUTSIDE);
    let backends = |entry| Ok::<_, anyhow::Error>(spread(&client.tcp(entry, 8080, 6)?).len());
    let reaches_both = |entry| {
        eventually("both backends answer", || {
            ensure!(backends(entry)? == 2);
            Ok(())
        })
    };
    reaches_both(ENTRY)?;
    cluster.settle(1)?;
    ensure!(backends("198.18.0.3")? == 1);
    doctor_says(&cluster, 3, "no-keys")?;
    unblock(&cluster, 3)?;
    reaches_both("198.18.0.3")
}

fn upgraded_port_waits_for_esp() -> Result<()> {
    may_make_devices()?;
    let cluster = Cluster::with(&options(2)?.without_cluster().without_agents())?;
    let change_all = |release| (1..=2).try_for_each(|host| cluster.change_release(host, release));
    (1..=2).try_for_each(|host| cluster.start_release(host, Older))?;
    cluster.form(1, 2)?;
    block(&cluster, 2, "udp dport 4500")?;
    publish(&cluster, "secret", "--encrypted", 8080)?;
    answers(&cluster, 8080)?;
    change_all(Previous)?;
    doctor_says(&cluster, 1, "esp-blocked")?;
    let client = cluster.client(OUTSIDE);
    let loads = ["tcp", "udp"].map(|protocol| client.load(protocol, ENTRY, 8080, 50, None));
    let mut open = client.hold(ENTRY, 8080)?;

    change_all(Current)?;
    doctor_says(&cluster, 1, "esp-blocked")?;
    ensure!(cluster.json(1, "status")?.to_string().contains("in clear"));
    cluster.weft(1, "service update secret --publish-add 8081:80")?;
    cluster.settle(1)?;
    ensure!(client.is_blocked(ENTRY, 8081)?, "a new port is clear");
    ensure!(is_readable(&cluster, "secret", || open.ask().map(drop))?);

    unblock(&cluster, 2)?;
    eventually("the warning ends", || {
        ensure!(!cluster.json(1, "status")?.to_string().contains("in clear"));
        Ok(())
    })?;
    let leaks = is_readable(&cluster, "secret", || {
        open.ask()?;
        answers(&cluster, 8081)?;
        loads
            .into_iter()
            .try_for_each(|load| load?.finish()?.none_failed())?;
        block(&cluster, 2, "udp dport 4500")?;
        change_all(Current)?;
        doctor_says(&cluster, 1, "esp-blocked")?;
        ensure!(client.is_blocked(ENTRY, 8080)?, "the port is clear again");
        Ok(())
    })?;
    ensure!(!leaks);
    Ok(())
}
