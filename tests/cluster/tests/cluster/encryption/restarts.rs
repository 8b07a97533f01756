//! Encrypted networks during upgrades and after the loss of a device.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, options};
use weft_cluster_tests::eventually;
use weft_cluster_tests::weft::{probe_exe, weft_exe};
use weft_lab::PingSpec;

use crate::encryption::secret::*;

cases![upgrade_waits_for_connections, removed_device_is_restored,];

/// Waits until no ping is lost.
fn reached(cluster: &Cluster, from: (usize, &str), to: IpAddr) -> Result<()> {
    eventually("the peer is reachable", || {
        let spec = PingSpec::once(to).times(5, 5_000);
        let report = cluster.host(from.0)?.ping(Some(from.1), &spec)?;
        ensure!(report.lost == 0, "{report:?}");
        Ok(())
    })
}

fn upgrade_waits_for_connections() -> Result<()> {
    let cluster = encrypted(&options(2)?)?;
    let probe = probe_exe()?;
    let probe = probe.to_str().context("a path that is not UTF-8")?;
    let create = "service create app --network web --health tcp:80";
    let publish = "--publish target=80,source=proxy-v2,published=8080";
    cluster.weft(1, &format!("{create} {publish}"))?;
    let run = "run --network web --name c --service app --detach --";
    cluster.weft(2, &format!("{run} {probe} serve-proxied c 80"))?;
    cluster.weft(1, "wait --service app --timeout 60s")?;
    let outside = cluster.client(OUTSIDE);
    eventually("the port answers", || outside.tcp("198.18.0.2", 8080, 1))?;
    let before = cluster.json(2, "status")?["dataplane"]["pid"].clone();
    let mut held = outside.hold("198.18.0.2", 8080)?;
    held.tell()?;
    held.line()?;
    // A copy is a different file, as after an upgrade.
    let own = weft_exe()?;
    let dir = format!("{}.upsets-{}", own.display(), std::process::id());
    let copy = format!("{dir}/weft");
    std::fs::create_dir_all(&dir)?;
    let upgraded = || -> Result<()> {
        cluster.sh(2, &["cp", own.to_str().context("a path")?, &copy])?;
        let before_upgrade = epoch(&cluster, 2, 1)?;
        cluster.host(2)?.kill_agent()?;
        let agent = format!("exec {copy} agent >/dev/null 2>&1");
        let agent = cluster.spawn(2, &["sh", "-c", &agent])?;
        eventually("a new process has taken over, with new keys", || {
            let status = cluster.json(2, "status")?;
            let pid = &status["dataplane"]["pid"];
            ensure!(pid.is_u64() && *pid != before, "{status}");
            ensure!(status["encryption"]["error"].is_null(), "{status}");
            ensure!(epoch(&cluster, 2, 1)? > before_upgrade, "{status}");
            Ok(())
        })?;
        let old = format!("/proc/{before}/exe");
        ensure!(
            cluster.run(2, &["test", "-e", &old])?.status == 0,
            "the old process has exited"
        );
        reached(&cluster, (1, "a.web"), address(&cluster, "b")?)?;
        drop(held);
        eventually("the old process has exited", || {
            let there = cluster.run(2, &["test", "-e", &old])?;
            ensure!(there.status != 0, "it is running");
            Ok(())
        })?;
        drop(agent);
        Ok(())
    };
    let outcome = upgraded();
    let _ = std::fs::remove_dir_all(&dir);
    outcome
}

fn removed_device_is_restored() -> Result<()> {
    let cluster = encrypted(&options(2)?)?;
    is_reached_without(&cluster, |cluster| {
        let remove = ["ip", "link", "delete", "wf-esp"];
        cluster.sh(2, &remove).map(drop)
    })
}

/// Checks that containers reach each other after `take_away` has removed something from h2.
pub(crate) fn is_reached_without(
    cluster: &Cluster,
    take_away: impl FnOnce(&Cluster) -> Result<()>,
) -> Result<()> {
    let watch = cluster.host(2)?.start_watch()?;
    take_away(cluster)?;
    let (a, b) = (address(cluster, "a")?, address(cluster, "b")?);
    reached(cluster, (1, "a.web"), b)?;
    reached(cluster, (2, "b.web"), a)?;
    sealed(watch)
}
