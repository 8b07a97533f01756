//! A manager and a worker with containers on a network with a fast path.

use std::net::IpAddr;
use std::ops::Deref;

use anyhow::{Context, Result, ensure};
use weft_api::types::FastPathStatus;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::{eventually, fast_path};
use weft_lab::PingSpec;
use weft_test_netns::tools;

use crate::observe::mesh::PEER;

/// Counts the IP packets that a sandbox's bridge forwards.
const WITNESS: &str = "nft 'table bridge witness {}; \
    delete table bridge witness; table bridge witness { chain c { type filter hook forward priority 0; \
    meta l4proto { tcp, udp, icmp } counter; }; }'";

/// `a` and `near` run on h1, `far` on h2. All of them serve.
pub(super) struct Pair(Cluster);

impl Pair {
    pub(super) fn up() -> Result<Self> {
        Self::with("--fast-path")
    }

    /// `flags` are those of the network.
    pub(super) fn with(flags: &str) -> Result<Self> {
        fast_path::may_load_programs()?;
        if !fast_path::has_tcx()? {
            return Err(tools::ignore("the kernel has no tcx").into());
        }
        let pair = Self(Cluster::looking_again_with(
            "1s",
            &["--metrics", "127.0.0.1:9100"],
        )?);
        for host in OUTSIDE..=2 {
            let peer = include_str!("../../observe/peer.py");
            std::fs::write(pair.file(host, "/run/peer.py")?, peer)?;
            std::fs::write(pair.file(host, "/run/tcx.py")?, include_str!("tcx.py"))?;
        }
        pair.weft(1, &format!("network create web --ipv6 {flags}"))?;
        for (host, name) in [(1, "a"), (1, "near"), (2, "far -p 8080:80")] {
            let run = format!("run --detach --network web --name {name} -- {PEER} serve");
            pair.weft(host, &run)?;
        }
        pair.settle(1)?;
        for server in ["near", "far"] {
            eventually("the server answers", || {
                pair.ask(&format!("tcp {server} 80"))
            })?;
        }
        Ok(pair)
    }

    pub(super) fn on(&self, host: usize, script: &str) -> Result<String> {
        self.sh(host, &["sh", "-ec", script])
    }

    /// Runs the client in `a`.
    pub(super) fn ask(&self, args: &str) -> Result<String> {
        self.on(1, &format!("weft exec a.web -- {PEER} {args}"))
    }

    pub(super) fn ping(&self, to: &str) -> Result<PingSpec> {
        Ok(PingSpec::once(self.address(1, to)?.parse::<IpAddr>()?))
    }

    /// Returns the prefix of commands in a network's sandbox, or in that of the `gateway`.
    pub(super) fn inside(&self, network: &str) -> Result<String> {
        if network == "gateway" {
            return Ok("nsenter --net=/run/weft/gateway".to_owned());
        }
        let shown = self.json(1, &format!("network inspect {network}"))?;
        let id = shown["id"].as_str().context("no id")?;
        Ok(format!("nsenter --net=/run/weft/netns/{id}"))
    }

    /// Runs `tcx.py` behind a prefix.
    pub(super) fn tcx(&self, host: usize, prefix: &str, args: &str) -> Result<String> {
        self.on(
            host,
            &format!("{prefix} /usr/bin/python3 -IS /run/tcx.py {args}"),
        )
    }

    /// Returns the number of packets that both hosts' bridges of a network forward during `traffic`.
    pub(super) fn bridged(
        &self,
        network: &str,
        traffic: impl FnOnce() -> Result<()>,
    ) -> Result<u64> {
        let inside = self.inside(network)?;
        for host in 1..=2 {
            self.on(host, &format!("{inside} {WITNESS}"))?;
        }
        traffic()?;
        let count = |host| -> Result<u64> {
            let listed = self.on(host, &format!("{inside} nft list table bridge witness"))?;
            let (_, rest) = listed.split_once("packets ").context("no counter")?;
            Ok(rest.split(' ').next().unwrap_or_default().parse()?)
        };
        Ok(count(1)? + count(2)?)
    }

    /// Waits until traffic to `far` passes neither a bridge nor, in a tunnel, the hosts' IP stack.
    pub(super) fn until_bypassed(&self) -> Result<()> {
        let received = || -> Result<Vec<u64>> {
            let show = format!("{} ip -j -s link show vxlan0", self.inside("web")?);
            let count = |host| {
                let shown: serde_json::Value = serde_json::from_str(&self.on(host, &show)?)?;
                { shown[0]["stats64"]["rx"]["packets"].as_u64() }.context("no counter")
            };
            (1..=2).map(count).collect()
        };
        eventually("the traffic takes the fast path", || {
            let (ping, before) = (self.ping("far")?, received()?);
            let bridged = self.bridged("web", || {
                let report = self.host(1)?.ping(Some("a.web"), &ping)?;
                ensure!(report.lost == 0, "{report:?}");
                Ok(())
            })?;
            ensure!(bridged == 0, "the bridges forwarded {bridged} packets");
            ensure!(received()? == before, "vxlan0 received packets");
            Ok(())
        })
    }

    /// Waits until a host reports this state of `web`.
    pub(super) fn until_state(&self, host: usize, active: bool, reason: &str) -> Result<()> {
        eventually(&format!("h{host} reports {active}, {reason:?}"), || {
            let states = self.api(host)?.status()?.fast_path;
            let is_wanted = |state: &FastPathStatus| {
                let given = state.reason.as_deref();
                (state.network.as_str(), state.active) == ("web", active)
                    && given.map_or(reason.is_empty(), |it| {
                        !reason.is_empty() && it.contains(reason)
                    })
            };
            ensure!(states.iter().any(is_wanted), "{states:?}");
            Ok(())
        })
    }
}

impl Deref for Pair {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}
