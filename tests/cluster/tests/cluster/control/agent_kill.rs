//! Checks that all kinds of traffic survive kills and restarts of agents.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::eventually;
use weft_cluster_tests::ping::steady;
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::weft::probe_exe;
use weft_lab::{PingReport, PingSpec};

use crate::encryption::secret::{epoch, may_make_devices, protected};
use crate::services::replacement::Ways;
use crate::services::site::{HOSTS, PORT, PUBLISHED, Site, underlay};

cases![all_traffic_survives];

/// Published port with the PROXY protocol, served by the data-plane process.
const PROXIED: u16 = 8090;
/// Server outside the cluster.
const WORLD: (&str, u16) = ("198.18.0.254", 7000);
/// Requests per second on each path.
const RATE: u32 = 50;
/// Interval between the requests of one client, in microseconds.
const PACE_US: u64 = 5_000;
/// Upper bound of the time after which connections to a dead backend are reset.
const GIVEN_UP_WITHIN: Duration = Duration::from_secs(5);

/// Covers published ports and virtual IPs over TCP and UDP, `source=proxy-v2`, persistent
/// connections, egress, and pings on a plain and on an encrypted network.
fn all_traffic_survives() -> Result<()> {
    may_make_devices()?;
    let publish = format!("--publish {PUBLISHED}:{PORT} --publish {PUBLISHED}:{PORT}/udp");
    let site = Site::open(&publish, &[(1, "a"), (2, "b")])?;
    let cluster = &site.cluster;
    let _world = open_others(&site)?;
    let outside = site.outside();
    let dataplane = || -> Result<u64> {
        let status = cluster.json(2, "status")?;
        status["dataplane"]["pid"].as_u64().context("no process")
    };
    let (process, keys) = (dataplane()?, epoch(cluster, 2, 1)?);

    let ways = Ways::start(&site, &["tcp", "udp"], &[1, 3], RATE)?;
    let world = site.inside(1).start(WORLD.0, WORLD.1, PACE_US)?;
    let mut held = [
        connected_to(&site, "b", || site.inside(1).hold(&site.vip, PORT))?,
        connected_to(&site, "b", || outside.hold(&underlay(1), PUBLISHED))?,
        connected_to(&site, "p", || outside.hold(&underlay(2), PROXIED))?,
        connected_to(&site, "world", || site.inside(1).hold(WORLD.0, WORLD.1))?,
    ];
    let ping = |from: &str, to: &str| {
        let to: std::net::IpAddr = cluster.address(1, to)?.parse()?;
        anyhow::Ok(
            cluster
                .host(1)?
                .start_ping(Some(from), &PingSpec::once(to).endless(20_000))?,
        )
    };
    let pings = [
        ping("from1.app", "from2.app")?,
        ping("s1.secret", "s2.secret")?,
    ];

    // Kill one host's agent until its node is down, and past the time when connections to a dead
    // backend are reset.
    cluster.host(2)?.kill_agent()?;
    site.until_state(3, "b", "down")?;
    cluster.weft(3, "endpoint update a.app --weight 2")?;
    std::thread::sleep(GIVEN_UP_WITHIN);
    all_answer(&mut held)?;
    cluster.start_agent(2)?;
    site.until_state(3, "b", "ready")?;
    // Then kill all agents at once.
    eventually("the proxied port answers", || {
        outside.tcp(&underlay(2), PROXIED, 1)
    })?;
    let proxied = outside.start(&underlay(2), PROXIED, PACE_US)?;
    for host in HOSTS {
        cluster.host(host)?.kill_agent()?;
    }
    for host in HOSTS {
        outside.tcp(&underlay(host), PUBLISHED, 50)?;
    }
    all_answer(&mut held)?;
    for host in HOSTS {
        cluster.host(host)?.start_agent()?;
    }
    eventually("the agents are up to date", || site.settle(1))?;
    protected(cluster, 2, 1)?;

    all_answer(&mut held)?;
    ways.none_failed()?;
    for asking in [world, proxied] {
        let tally = asking.finish()?;
        ensure!(tally.failed == 0 && !tally.answers.is_empty(), "{tally:?}");
    }
    for ping in pings {
        unharmed(&ping.finish()?)?;
    }
    ensure!(
        dataplane()? == process,
        "the data-plane process was replaced"
    );
    ensure!(epoch(cluster, 2, 1)? > keys, "the agents kept the old keys");
    Ok(())
}

/// Adds to the site: the proxied port of `p` on h2, the encrypted network of `s1` and `s2`, and a
/// server outside the cluster.
fn open_others(site: &Site) -> Result<Talk> {
    let cluster = &site.cluster;
    let probe = probe_exe()?;
    let probe = probe.to_str().context("a path that is not UTF-8")?;
    let port = format!("--publish target=80,source=proxy-v2,published={PROXIED}");
    cluster.weft(1, &format!("service create proxied --network app {port}"))?;
    let run = "run --network app --name p --service proxied --detach --";
    cluster.weft(2, &format!("{run} {probe} serve-proxied p 80"))?;
    cluster.weft(1, "network create secret --encrypted")?;
    for host in 1..=2 {
        cluster.container(host, "secret", &format!("s{host}"))?;
    }
    let port = WORLD.1.to_string();
    let world = Talk::begin(cluster, OUTSIDE, &[], &["serve", "world", &port])?;
    site.settle(1)?;
    protected(cluster, 1, 1)?;
    protected(cluster, 2, 1)?;
    eventually("everything answers", || {
        site.outside().tcp(&underlay(2), PROXIED, 1)?;
        site.inside(1).tcp(WORLD.0, WORLD.1, 1)
    })?;
    Ok(world)
}

/// Opens a persistent connection to the named server.
fn connected_to(site: &Site, name: &str, connect: impl Fn() -> Result<Talk>) -> Result<Talk> {
    eventually(&format!("a connection to {name}"), || {
        let mut talk = connect()?;
        talk.tell()?;
        let line = talk.line()?;
        ensure!(
            line.starts_with(&format!("{name} ")),
            "{line} on {}",
            site.vip
        );
        Ok(talk)
    })
}

fn all_answer(held: &mut [Talk]) -> Result<()> {
    for talk in held {
        talk.tell()?;
        let line = talk.line()?;
        ensure!(!line.starts_with("failed"), "{line}");
    }
    Ok(())
}

fn unharmed(report: &PingReport) -> Result<()> {
    ensure!(report.received > 100, "{report:?}");
    steady(report, 0)
}
