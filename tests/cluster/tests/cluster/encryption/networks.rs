//! Encrypted networks never send clear-text frames between hosts.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::ping::steady;
use weft_cluster_tests::wiretap::{CLEAR, Wiretap};
use weft_cluster_tests::{PATIENCE, eventually, kernel};
use weft_lab::{PATTERN, PingSpec};

use crate::encryption::secret::{may_make_devices, options_with};

cases![
    encryption_is_reported,
    worker_cannot_disable_it,
    switching_raises_no_alarm,
    live_switch_leaks_nothing,
    absent_agent_gets_nothing_clear,
    missing_barrier_blocks_traffic,
    missing_device_blocks_traffic,
    missing_tun_blocks_traffic,
    killed_data_path_leaks_nothing,
    ingress_network_is_encrypted,
];

/// Payload of pings.
const PING: &[u8] = &[PATTERN; 32];

fn encryption_is_reported() -> Result<()> {
    let cluster = Cluster::up(1)?;
    cluster.weft(1, "network create plain")?;
    cluster.weft(1, "network create secret --encrypted --label tier=a")?;
    for (name, encrypted, mtu) in [("plain", false, 1450), ("secret", true, 1408)] {
        let network = cluster.json(1, &format!("network inspect {name}"))?;
        ensure!(network["encrypted"] == encrypted, "{network}");
        ensure!(network["mtu"] == mtu, "{network}");
    }
    let listed = cluster.weft(1, "network ls")?;
    let shown = |name: &str| {
        listed
            .lines()
            .any(|l| l.contains(name) && l.contains("encrypted"))
    };
    ensure!(shown("secret") && !shown("plain"), "{listed}");

    let wide = cluster.try_weft(1, "network create wide --encrypted --mtu 1450")?;
    ensure!(
        wide.status == 0 && wide.stderr.contains("leaves 1408"),
        "{wide:?}"
    );
    let network = cluster.json(1, "network inspect wide")?;
    ensure!(network["mtu"] == 1450, "{network}");
    ensure!(network["warnings"][0].as_str().is_some(), "{network}");

    cluster.weft(
        1,
        "network update secret --label-rm tier --label-add zone=b",
    )?;
    let labels = cluster.json(1, "network inspect secret")?["labels"].take();
    ensure!(labels == serde_json::json!({"zone": "b"}), "{labels}");
    cluster.refused(1, "network update secret", 2, &["nothing to change"])?;
    cluster.refused(1, "network update nobody --encrypted true", 1, &["nobody"])?;
    cluster.refused(
        1,
        "network update secret --encrypted maybe",
        2,
        &["true", "false"],
    )?;

    cluster.weft(1, "network rm ingress")?;
    cluster.weft(1, "network create ingress --ingress --encrypted")?;
    let ingress = cluster.json(1, "network inspect ingress")?;
    ensure!(
        ingress["encrypted"] == true && ingress["vni"] == 4096,
        "{ingress}"
    );
    Ok(())
}

fn worker_cannot_disable_it() -> Result<()> {
    let cluster = Cluster::looking_again_every("1h")?;
    cluster.weft(2, "network create web --encrypted")?;
    let off = "network update web --encrypted false";
    cluster.refused(2, off, 1, &["worker", "run this on a manager"])?;
    ensure!(cluster.json(1, "network inspect web")?["encrypted"] == true);
    cluster.weft(1, off)?;
    cluster.weft(2, "network update web --encrypted true")?;
    Ok(())
}

fn switching_raises_no_alarm() -> Result<()> {
    let web = Web::open(&[])?;
    for encrypted in [true, false, true] {
        web.encrypt(encrypted)?;
        web.cluster.settle(1)?;
        web.reaches()?;
    }
    for host in [1, 2] {
        let history = web.cluster.weft(host, "events --since 1h --until now")?;
        ensure!(
            !history.contains("repaired") && !history.contains("warning"),
            "{history}"
        );
    }
    Ok(())
}

/// Network `web` on a manager and a worker: containers `a` and `c` on the manager, `b` on the worker.
struct Web {
    cluster: Cluster,
    id: String,
    near: IpAddr,
    far: IpAddr,
}

impl Web {
    fn open(agent_args: &[&str]) -> Result<Self> {
        let cluster = Cluster::looking_again_with("1h", agent_args)?;
        cluster.weft(1, "network create web")?;
        cluster.container(1, "web", "a")?;
        let far = cluster.container(2, "web", "b")?.parse()?;
        let near = cluster.container(1, "web", "c")?.parse()?;
        cluster.settle(1)?;
        let network = cluster.json(1, "network inspect web")?;
        let id = network["id"].as_str().context("no id")?.to_owned();
        let web = Self {
            cluster,
            id,
            near,
            far,
        };
        web.reaches()?;
        Ok(web)
    }

    fn encrypt(&self, encrypted: bool) -> Result<()> {
        let update = format!("network update web --encrypted {encrypted}");
        self.cluster.weft(1, &update).map(drop)
    }

    /// Waits until a host has no unencrypted tunnel, whether or not it has an encrypted one.
    fn is_closed(&self, host: usize) -> Result<()> {
        let argv = ["ip", "-j", "-d", "link", "show", "type", "vxlan"];
        eventually(&format!("h{host} has no unencrypted tunnel"), || {
            let links = kernel::ip(&self.cluster, host, Some(&self.id), &argv)?;
            let port = &links[0]["linkinfo"]["info_data"]["port"];
            ensure!(*port != CLEAR, "{links}");
            Ok(())
        })
    }

    /// Waits until ten pings in a row succeed.
    fn reaches(&self) -> Result<()> {
        let spec = PingSpec {
            timeout_ms: 1_000,
            ..PingSpec::once(self.far).times(10, 10_000)
        };
        eventually("a reaches b", || {
            let report = self.cluster.host(1)?.ping(Some("a.web"), &spec)?;
            ensure!(report.lost == 0, "{report:?}");
            Ok(())
        })
    }

    fn is_not_reached(&self) -> Result<()> {
        let spec = PingSpec {
            timeout_ms: 500,
            ..PingSpec::once(self.far).times(20, 2_000)
        };
        let report = self.cluster.host(1)?.ping(Some("a.web"), &spec)?;
        ensure!(report.received == 0, "{report:?}");
        Ok(())
    }

    fn has_mtu(&self, wanted: u64) -> Result<()> {
        eventually(&format!("the MTU is {wanted}"), || {
            let show = "exec a.web -- ip -j link show dev eth0";
            let links: Value = serde_json::from_str(&self.cluster.weft(1, show)?)?;
            ensure!(links[0]["mtu"] == wanted, "{links}");
            Ok(())
        })
    }
}

fn live_switch_leaks_nothing() -> Result<()> {
    turned_on_and_off_with(&[])
}

pub(crate) fn turned_on_and_off_with(agent_args: &[&str]) -> Result<()> {
    may_make_devices()?;
    let web = Web::open(agent_args)?;
    let cluster = &web.cluster;
    let pings = |to| {
        let spec = PingSpec::once(to).endless(10_000);
        anyhow::Ok(cluster.host(1)?.start_ping(Some("a.web"), &spec)?)
    };
    // Pings to the other host may be lost; pings on the same host must not notice the change.
    let (beyond, beside) = (pings(web.far)?, pings(web.near)?);
    for round in 0..2 {
        web.encrypt(true)?;
        web.is_closed(1)?;
        web.is_closed(2)?;
        let taps = [1, 2].map(|host| Wiretap::start(cluster, host, "eth0", &[PING]));
        web.reaches()?;
        web.has_mtu(1408)?;
        for tap in taps {
            let seen = tap?.stop()?;
            seen.is_sealed().with_context(|| format!("round {round}"))?;
        }
        web.encrypt(false)?;
        web.reaches()?;
        web.has_mtu(1450)?;
        eventually("the network has no error", || {
            let shown = cluster.json(1, "network inspect web")?;
            ensure!(shown["error"].is_null(), "{shown}");
            Ok(())
        })?;
    }
    let report = beyond.finish()?;
    ensure!(report.received > 0, "{report:?}");
    steady(&beside.finish()?, 0)
}

fn absent_agent_gets_nothing_clear() -> Result<()> {
    may_make_devices()?;
    let web = Web::open(&[])?;
    let cluster = &web.cluster;
    let away = cluster.host(2)?;
    away.kill_agent()?;
    web.encrypt(true)?;
    web.is_closed(1)?;
    // Its kernel still has the unencrypted tunnel, and h1 has no key for it.
    let tap = Wiretap::start(cluster, 1, "eth0", &[PING])?;
    web.is_not_reached()?;
    let seen = tap.stop()?;
    ensure!(seen.patterns == 0 && seen.inner == 0, "{seen:?}");

    away.start_agent()?;
    away.wait_ready(PATIENCE)?;
    web.is_closed(2)?;
    let tap = Wiretap::start(cluster, 2, "eth0", &[PING])?;
    web.reaches()?;
    tap.stop()?.is_sealed()
}

/// Owns the table that blocks clear-text datagrams until `/run/let-go` exists (nft(8): the owner is
/// the process that keeps the socket).
const HOLD_TABLE: &str = "{ echo 'add table inet weft-esp { flags owner; }'; \
                          until [ -e /run/let-go ]; do sleep 0.1; done; } | nft -i";

fn missing_barrier_blocks_traffic() -> Result<()> {
    may_make_devices()?;
    let web = Web::open(&[])?;
    let cluster = &web.cluster;
    let _holder = cluster.spawn(1, &["sh", "-c", HOLD_TABLE])?;
    eventually("another process owns the table", || {
        let tables = cluster.sh(1, &["nft", "list", "tables"])?;
        ensure!(tables.contains("weft-esp"), "{tables}");
        Ok(())
    })?;
    web.encrypt(true)?;
    web.is_closed(1)?;
    web.is_closed(2)?;
    let tap = Wiretap::start(cluster, 1, "eth0", &[PING])?;
    eventually("the reason is reported", || {
        let endpoint = cluster.json(1, "endpoint inspect a.web")?;
        ensure!(endpoint["state"] == "failed", "{endpoint}");
        for object in [endpoint, cluster.json(1, "network inspect web")?] {
            let error = object["error"].as_str().unwrap_or_default();
            ensure!(error.contains("weft-esp"), "{object}");
        }
        Ok(())
    })?;
    web.is_not_reached()?;
    let seen = tap.stop()?;
    ensure!(seen.patterns == 0 && seen.inner == 0, "{seen:?}");
    cluster.sh(1, &["touch", "/run/let-go"])?;
    web.reaches()
}

fn missing_device_blocks_traffic() -> Result<()> {
    may_make_devices()?;
    let web = Web::open(&[])?;
    let cluster = &web.cluster;
    // A device of another program with the same name.
    cluster.sh(1, &["ip", "link", "add", "wf-esp", "type", "bridge"])?;
    web.encrypt(true)?;
    web.is_closed(1)?;
    web.is_closed(2)?;
    let tap = Wiretap::start(cluster, 1, "eth0", &[PING])?;
    eventually("the reason is reported", || {
        let status = cluster.json(1, "status")?;
        let error = status["encryption"]["error"].as_str().unwrap_or_default();
        ensure!(error.contains("wf-esp"), "{status}");
        Ok(())
    })?;
    web.is_not_reached()?;
    let seen = tap.stop()?;
    ensure!(seen.patterns == 0 && seen.inner == 0, "{seen:?}");
    cluster.sh(1, &["ip", "link", "del", "wf-esp"])?;
    web.reaches()
}

fn missing_tun_blocks_traffic() -> Result<()> {
    const NAME: &str = "told-by-the-backend";
    let web = Web::open(&["--encryption=userspace"])?;
    let cluster = &web.cluster;
    cluster.weft(1, "service create site --network web --publish 8080:80")?;
    cluster.backend(2, "web", NAME, 80, "--service site")?;
    let outside = cluster.client(OUTSIDE);
    eventually("the backend answers", || outside.tcp("198.18.0.1", 8080, 1))?;
    cluster.sh(1, &["mount", "-t", "tmpfs", "tmpfs", "/dev/net"])?;
    cluster.weft(1, "network update ingress --encrypted true")?;
    web.encrypt(true)?;
    cluster.settle(1)?;
    let tap = Wiretap::start(cluster, 1, "eth0", &[PING, NAME.as_bytes()])?;
    eventually("the reason is reported", || {
        let problems = cluster.json(1, "status")?["problems"].to_string();
        ensure!(problems.contains("/dev/net/tun"), "{problems}");
        Ok(())
    })?;
    web.is_not_reached()?;
    ensure!(outside.is_blocked("198.18.0.1", 8080)?, "the port answers");
    let seen = tap.stop()?;
    ensure!(seen.patterns == 0 && seen.inner == 0, "{seen:?}");
    Ok(())
}

fn killed_data_path_leaks_nothing() -> Result<()> {
    data_path_is_killed_with(&[])
}

pub(crate) fn data_path_is_killed_with(agent_args: &[&str]) -> Result<()> {
    may_make_devices()?;
    let web = Web::open(agent_args)?;
    let cluster = &web.cluster;
    web.encrypt(true)?;
    web.is_closed(1)?;
    web.is_closed(2)?;
    web.reaches()?;
    let spec = PingSpec::once(web.far).endless(10_000);
    let pings = cluster.host(1)?.start_ping(Some("a.web"), &spec)?;
    let taps = [1, 2].map(|host| Wiretap::start(cluster, host, "eth0", &[PING]));
    for host in 1..=2 {
        let process = || {
            let pid = cluster.json(host, "status")?["dataplane"]["pid"].as_u64();
            pid.context("no process")
        };
        let before = process()?;
        cluster.sh(host, &["kill", "-KILL", &before.to_string()])?;
        eventually("a new process has started", || {
            let now = process()?;
            ensure!(now != before, "{now}");
            Ok(())
        })?;
        web.reaches()?;
    }
    for tap in taps {
        let seen = tap?.stop()?;
        seen.is_sealed()?;
        ensure!(seen.clear == 0, "{seen:?}");
    }
    let report = pings.finish()?;
    ensure!(report.received > 0, "{report:?}");
    Ok(())
}

fn ingress_network_is_encrypted() -> Result<()> {
    ingress_with(&[])
}

pub(crate) fn ingress_with(agent_args: &[&str]) -> Result<()> {
    const NAME: &str = "told-by-the-backend";
    may_make_devices()?;
    let cluster = Cluster::with(&options_with(2, agent_args)?)?;
    cluster.weft(1, "network create app")?;
    let create = "service create web --network app --health tcp:80 --publish 8080:80";
    cluster.weft(1, create)?;
    cluster.backend(2, "app", NAME, 80, "--service web")?;
    let outside = cluster.client(OUTSIDE);
    // Through a node without a backend.
    let asks = || {
        eventually("the backend answers", || {
            let answers = outside.tcp("198.18.0.1", 8080, 3)?;
            let client: IpAddr = "198.18.0.254".parse()?;
            let right = { answers.iter() }.all(|a| a.name == NAME && a.peer == client);
            ensure!(right && answers.len() == 3, "{answers:?}");
            Ok(())
        })
    };
    let tapped = |work: &dyn Fn() -> Result<()>| {
        let tap = Wiretap::start(&cluster, 2, "eth0", &[NAME.as_bytes()])?;
        work()?;
        tap.stop()
    };
    asks()?;
    let seen = tapped(&asks)?;
    ensure!(seen.patterns >= 3, "the capture missed it: {seen:?}");

    cluster.weft(1, "network update ingress --encrypted true")?;
    cluster.settle(1)?;
    let seen = tapped(&asks)?;
    seen.is_sealed()?;
    ensure!(seen.clear == 0, "{seen:?}");
    cluster.weft(1, "network update ingress --encrypted false")?;
    cluster.settle(1)?;
    let seen = tapped(&asks)?;
    ensure!(seen.patterns >= 3, "{seen:?}");
    Ok(())
}
