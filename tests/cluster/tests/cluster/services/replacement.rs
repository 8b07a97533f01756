//! Replacement of backends and loss of a host, under requests at a constant rate.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::backend::{Loading, Report};
use weft_cluster_tests::durations;
use weft_cluster_tests::eventually;
use weft_lab::Cable;

use crate::services::site::{HOSTS, PORT, PUBLISHED, Site, rounded, underlay};

cases![
    replaced_backends_fail_no_request,
    dead_leader_fails_nothing_once_down,
];

/// Number of times that all backends are replaced; alternately starts the new or stops the old one first.
const ROUNDS: usize = 2;
/// Requests per second on each of the four paths during a rolling update.
const RATE: u32 = 125;
/// Requests per second on each path while a host is lost.
const MODEST_RATE: u32 = 50;
/// Time limit to detect a dead host, even on a slow machine.
const DOWN_WITHIN: Duration = Duration::from_secs(30);

/// Continuous requests on several paths in parallel.
pub(crate) struct Ways {
    loading: Vec<(String, Loading)>,
}

impl Ways {
    /// Sends `rate` requests per second on each path: from outside through each of these hosts, and
    /// from its container to the virtual IP.
    pub(crate) fn start(
        site: &Site,
        protocols: &[&str],
        hosts: &[usize],
        rate: u32,
    ) -> Result<Self> {
        let mut loading = Vec::new();
        for protocol in protocols {
            for host in hosts {
                let load = site.load(protocol, *host, rate)?;
                loading.push((format!("{protocol} through h{host}"), load));
                let load = site
                    .inside(*host)
                    .load(protocol, &site.vip, PORT, rate, None)?;
                loading.push((format!("{protocol} in h{host}"), load));
            }
        }
        Ok(Self { loading })
    }

    /// Stops the requests and returns the report of each path.
    fn finish(mut self) -> Result<Vec<(String, Report)>> {
        for (_, loading) in &mut self.loading {
            loading.stop()?;
        }
        let ended = self.loading.into_iter().map(|(way, loading)| {
            let report = loading.finish().with_context(|| way.clone())?;
            println!("    {way}: {report}");
            Ok((way, report))
        });
        ended.collect()
    }

    /// Stops the requests and fails if any of them has failed.
    pub(crate) fn none_failed(self) -> Result<Vec<(String, Report)>> {
        let reports = self.finish()?;
        for (way, report) in &reports {
            report.none_failed().with_context(|| way.clone())?;
        }
        Ok(reports)
    }
}

/// One host has two backends, one has one, and one has none.
fn replaced_backends_fail_no_request() -> Result<()> {
    let places = [(1, "a"), (1, "b"), (2, "c")];
    let options = format!("--publish {PUBLISHED}:{PORT} --drain-timeout 5s");
    let mut site = Site::open(&options, &[(1, "a0"), (1, "b0"), (2, "c0")])?;
    let ways = Ways::start(&site, &["tcp"], &[1, 3], RATE)?;
    for round in 0..ROUNDS {
        for (host, letter) in places {
            let (old, new) = (format!("{letter}{round}"), format!("{letter}{}", round + 1));
            if round % 2 == 0 {
                site.join(host, &new)?;
                site.leave(&old)?;
            } else {
                site.leave(&old)?;
                site.join(host, &new)?;
            }
        }
    }
    for (way, report) in ways.none_failed()? {
        ensure!(report.answers.len() > places.len(), "{way}: {report:?}");
    }
    Ok(())
}

/// The leader's host is cut off abruptly, with its agent and its backend.
fn dead_leader_fails_nothing_once_down() -> Result<()> {
    let mut site = Site::open(&format!("--publish {PUBLISHED}:{PORT}"), &[])?;
    let victim = site.cluster.leader(1)?;
    let others: Vec<usize> = HOSTS.into_iter().filter(|host| *host != victim).collect();
    let &[with, without] = others.as_slice() else {
        anyhow::bail!("not two others")
    };
    site.join(victim, "dead")?;
    site.join(with, "alive")?;
    let ways = Ways::start(&site, &["tcp"], &others, MODEST_RATE)?;
    for host in &others {
        site.outside().tcp(&underlay(*host), PUBLISHED, 20)?;
    }
    let died = SystemTime::now();
    let host = site.cluster.host(victim)?;
    host.set_cable(Cable::Silent)?;
    host.kill_agent()?;
    site.kill_servers(victim);
    // The node is marked down only after a new leader is elected.
    eventually("every kernel reflects the dead node", || {
        site.until_state(without, "dead", "down")?;
        site.settle(without)
    })?;
    let down = SystemTime::now();
    let took = down.duration_since(died)?;
    for host in &others {
        let published = site.outside().tcp(&underlay(*host), PUBLISHED, 100)?;
        let inside = site.inside(*host).tcp(&site.vip, PORT, 100)?;
        let mut all = published.iter().chain(&inside);
        ensure!(
            all.all(|answer| answer.name == "alive"),
            "answered by the dead backend"
        );
    }
    println!(
        "    down in every kernel {:?} after its death",
        rounded(took)
    );
    for (way, report) in ways.finish()? {
        let after = |when: Option<SystemTime>| {
            let after = when.and_then(|when| when.duration_since(died).ok());
            after.map_or("none".to_owned(), |after| format!("{:?}", rounded(after)))
        };
        let (failed, met) = (after(report.last_failed), after(report.last_slow));
        println!("    {way}: the last that failed began after {failed}, that was slow {met}");
        ensure!(report.last_failed <= Some(down), "{way}: {report:?}");
        ensure!(report.answers.contains_key("dead"), "{way}: {report:?}");
    }
    durations::check("the time until the node is down", took, DOWN_WITHIN)
}
