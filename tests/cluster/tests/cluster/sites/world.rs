//! A lab whose hosts are connected by `tests/support/internet.sh`, with a capture of the internet.

use std::net::IpAddr;
use std::ops::Deref;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, options};
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::weft::probe_exe;
use weft_cluster_tests::wiretap::Wiretap;
use weft_cluster_tests::{eventually, marker};
use weft_lab::PingSpec;

use crate::encryption::secret::may_make_devices;

const INTERNET: &str = include_str!("../../../../support/internet.sh");
pub(super) const CONFIG: &str = "/etc/weft/weft.toml";
/// Part of every request between containers.
const CLIENT: &str = "a-customer";

pub(super) struct World {
    wiretap: Wiretap,
    cluster: Cluster,
}

impl World {
    /// Builds a topology, and starts an agent on each host.
    pub(super) fn new(hosts: usize, topology: &str) -> Result<Self> {
        Self::configured(&vec![""; hosts], topology)
    }

    /// Likewise, with a configuration for each agent.
    pub(super) fn configured(configs: &[&str], topology: &str) -> Result<Self> {
        may_make_devices()?;
        let mut options = options(configs.len())?.without_cluster().without_agents();
        options.agent_args = vec!["--config".to_owned(), CONFIG.to_owned()];
        let cluster = Cluster::with(&options)?;
        for host in cluster.status()?.hosts {
            cluster.sh(
                OUTSIDE,
                &[
                    "ip",
                    "netns",
                    "attach",
                    &host.name,
                    &host.holder.to_string(),
                ],
            )?;
        }
        change(&cluster, &format!("internet; {topology}"))?;
        let wiretap = Wiretap::start(
            &cluster,
            OUTSIDE,
            "internet",
            &[CLIENT, marker::SPRAYED].map(str::as_bytes),
        )?;
        let world = Self { wiretap, cluster };
        (1..)
            .zip(configs)
            .try_for_each(|(host, config)| world.start(host, config))?;
        Ok(world)
    }

    pub(super) fn start(&self, host: usize, config: &str) -> Result<()> {
        std::fs::write(self.file(host, CONFIG)?, config)?;
        self.start_agent(host)
    }

    /// Runs functions of `tests/support/internet.sh`.
    pub(super) fn change(&self, script: &str) -> Result<()> {
        change(self, script)
    }

    /// Returns the arguments with which a host joins the cluster of h1.
    pub(super) fn joining(&self, role: &str, rest: &str) -> Result<String> {
        Ok(format!(
            "join --token {} {rest}",
            self.weft(1, &format!("token {role} -q"))?.trim()
        ))
    }

    pub(super) fn join_at(&self, host: usize, rest: &str) -> Result<()> {
        self.weft(host, &self.joining("worker", rest)?).map(drop)
    }

    /// Creates the plain network `web`, with the server cN on each of these hosts.
    pub(super) fn deploy(&self, hosts: &[usize]) -> Result<()> {
        // Stack files often have this MTU, which is too large for ESP.
        self.weft(1, "network create web --mtu 1450 --multicast")?;
        hosts.iter().try_for_each(|host| self.serve(*host))
    }

    /// Starts the server cN, which is also the only backend of the published port 808N.
    pub(super) fn serve(&self, host: usize) -> Result<()> {
        self.weft(
            1,
            &format!("service create s{host} --network web --publish 808{host}:80"),
        )?;
        self.settle(1)?;
        let serve = format!("{} marker serve 80", probe_exe()?.display());
        self.weft(
            host,
            &format!("run --network web --name c{host} --service s{host} --detach -- {serve}"),
        )?;
        self.settle(1)
    }

    pub(super) fn ping_to(&self, host: usize) -> Result<PingSpec> {
        Ok(PingSpec::once(
            self.address(host, &format!("c{host}"))?.parse::<IpAddr>()?,
        ))
    }

    /// Waits until all these hosts exchange packets of every size, between containers and through published ports.
    pub(super) fn is_meshed(&self, hosts: &[usize]) -> Result<()> {
        let ask = format!("{} marker ask {CLIENT}", probe_exe()?.display());
        for &to in hosts {
            let address = self.address(to, &format!("c{to}"))?;
            for &from in hosts.iter().filter(|from| **from != to) {
                let script = format!(
                    "weft exec c{from} -- {ask} tcp/{address}:80 udp/{address}:80; {ask} tcp/127.0.0.1:808{to}"
                );
                eventually(&format!("h{from} reaches h{to}"), || {
                    self.sh(from, &["sh", "-ec", &script])
                })?;
            }
        }
        Ok(())
    }

    /// Requires that a stream of one second between two containers arrives completely, and has more than a trickle.
    /// The capture cannot keep up with it, so [`Self::was_sealed`] must not follow.
    pub(super) fn carries_stream(&self, from: usize, to: usize) -> Result<()> {
        let [client, server] = [from, to].map(|host| format!("c{host}"));
        let target = format!("{}:81", self.address(to, &server)?);
        let receiver = Talk::start(
            self,
            to,
            &["weft", "exec", &server, "--"],
            &["tcp-serve", &target],
        )?;
        let sender = Talk::begin(
            self,
            from,
            &["weft", "exec", &client, "--"],
            &["tcp-send", &target, "1"],
        )?;
        let sent = sender.last_line()?;
        let received: usize = receiver.last_line()?.parse()?;
        ensure!(
            sent.starts_with(&format!("{received} ")) && received > 200_000,
            "{received} of {sent}"
        );
        Ok(())
    }

    /// Requires that a container answers again within 10 s of a change of the topology.
    pub(super) fn survives(&self, from: usize, to: usize, script: &str) -> Result<()> {
        let ping = self.ping_to(to)?.times(50, 200_000);
        self.change(script)?;
        // The last request leaves within 10 s.
        let report = self.host(from)?.ping(Some(&format!("c{from}")), &ping)?;
        ensure!(report.lost < 50, "{report:?}");
        println!("traffic returns after {:?} µs", report.first_reply_us);
        Ok(())
    }

    /// Sends marked datagrams from one container to another, until the result is dropped.
    pub(super) fn spray(&self, from: usize, to: usize) -> Result<Talk> {
        let target = format!("{}:80", self.address(to, &format!("c{to}"))?);
        Talk::start(
            self,
            from,
            &["weft", "exec", &format!("c{from}"), "--"],
            &["marker", "spray", &target],
        )
    }

    /// Waits until the manager h1 shows a measured path with this address and NAT.
    pub(super) fn has_path(&self, [from, to]: [&str; 2], ip: &str, nat: &[&str]) -> Result<()> {
        eventually("the status has the path", || {
            let paths = self.json(1, "status")?["paths"].take();
            let path = paths
                .as_array()
                .into_iter()
                .flatten()
                .find(|it| it["from"] == from && it["to"] == to);
            let path = path.context("no path")?;
            ensure!(
                path["address"]
                    .as_str()
                    .is_some_and(|it| it.starts_with(&format!("{ip}:"))),
                "{path}"
            );
            ensure!(
                path["nat"] == Value::from(nat)
                    && path["encrypted"] == true
                    && path["rtt_us"].is_u64(),
                "{path}"
            );
            Ok(())
        })
    }

    /// Returns the path from one host to another, as the first one shows it.
    pub(super) fn path(&self, from: usize, to: usize) -> Result<Value> {
        let paths = self.json(from, "status")?["paths"].take();
        let mut paths = paths.as_array().into_iter().flatten();
        let path =
            paths.find(|it| it["from"] == format!("h{from}") && it["to"] == format!("h{to}"));
        path.cloned().context("no path")
    }

    /// Whether a host's kernel listens for plain VXLAN.
    pub(super) fn accepts_vxlan(&self, host: usize) -> Result<bool> {
        self.has_udp_port(host, 4789)
    }

    pub(super) fn has_udp_port(&self, host: usize, port: u16) -> Result<bool> {
        let sockets = self.sh(host, &["cat", "/proc/net/udp", "/proc/net/udp6"])?;
        Ok(sockets.contains(&format!(":{port:04X} ")))
    }

    /// Returns the packets of the first counter in a chain, given with its table.
    pub(super) fn counter(&self, host: usize, chain: &str) -> Result<u64> {
        let list = self.sh(host, &["nft", &format!("list chain inet {chain}")])?;
        let mut words = list
            .split_whitespace()
            .skip_while(|word| *word != "packets");
        Ok(words.nth(1).context("no counter")?.parse()?)
    }

    /// Fails if the internet has ever carried a container's bytes or any VXLAN.
    pub(super) fn was_sealed(self) -> Result<()> {
        let seen = self.wiretap.stop()?;
        ensure!(seen.clear == 0, "{} packets of plain VXLAN", seen.clear);
        seen.is_sealed()
    }

    /// Whether the internet has carried a container's bytes.
    pub(super) fn was_readable(self) -> Result<bool> {
        Ok(self.wiretap.stop()?.patterns > 0)
    }
}

fn change(cluster: &Cluster, script: &str) -> Result<()> {
    let ran = cluster.run(OUTSIDE, &["sh", "-ec", &format!("{INTERNET}{script}")])?;
    ensure!(ran.status == 0, "{script}: {}", ran.stderr);
    Ok(())
}

impl Deref for World {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}
