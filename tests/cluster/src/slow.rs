//! Slow links and slow disks for the hosts of a lab, without netem or device mapper.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::{Cluster, OUTSIDE, Running};
use crate::eventually;

/// Files with the current delays in milliseconds: on each host, and on the host without an agent.
const FLUSH_FILE: &str = "/run/flush-ms";
const ROUND_TRIP_FILE: &str = "/run/round-trip-ms";
/// Path of the library on each host.
const LIBRARY: &str = "/run/slow-flush.so";
/// Runs a command in the namespace of the lab's bridge, which is that of the lab's first process.
const AT_BRIDGE: [&str; 2] = ["nsenter", "--net=/proc/1/ns/net"];
/// Creates the relay's input. The kernel segments offloaded packets before they reach it.
const RELAY_INPUT: &str = "ip link show underlay
    ip link add slow gso_max_segs 1 type veth peer name relay
    ip link set slow up; ip link set relay up";

/// Starts a lab's agents, with a library that lets [`set_flush_time`] delay their flushes.
pub fn start_agents(cluster: &Cluster, hosts: usize) -> Result<()> {
    let compile = format!(
        "printf %s \"$0\" | cc -shared -fPIC -DSETTING='\"{FLUSH_FILE}\"' -o {LIBRARY} -x c -"
    );
    cluster.sh(
        OUTSIDE,
        &["sh", "-c", &compile, include_str!("slow/flush.c")],
    )?;
    for host in 1..=hosts {
        fs::copy(
            cluster.file(OUTSIDE, LIBRARY)?,
            cluster.file(host, LIBRARY)?,
        )?;
        // The host's /etc may contain a link to the machine's file.
        let preload = format!("rm -f /etc/ld.so.preload; echo {LIBRARY} >/etc/ld.so.preload");
        cluster.sh(host, &["sh", "-ec", &preload])?;
        cluster.start_agent(host)?;
    }
    Ok(())
}

/// Sets the duration of each flush on these hosts.
pub fn set_flush_time(cluster: &Cluster, hosts: &[usize], time: Duration) -> Result<()> {
    { hosts.iter() }.try_for_each(|host| set(cluster, *host, FLUSH_FILE, time))
}

fn set(cluster: &Cluster, host: usize, file: &str, time: Duration) -> Result<()> {
    let written = fs::write(cluster.file(host, file)?, time.as_millis().to_string());
    written.with_context(|| format!("cannot write {file}"))
}

/// A relay beside the lab's bridge that delays IPv4 packets.
pub struct SlowLinks<'a> {
    cluster: &'a Cluster,
    _relay: Running,
}

impl<'a> SlowLinks<'a> {
    /// Starts the relay for the first `hosts` hosts. It delays nothing yet.
    pub fn new(cluster: &'a Cluster, hosts: usize) -> Result<Self> {
        at_bridge(cluster, &["sh", "-ec", RELAY_INPUT])?;
        set(cluster, OUTSIDE, ROUND_TRIP_FILE, Duration::ZERO)?;
        let script = include_str!("slow/relay.py");
        let relay = [
            "python3",
            "-c",
            script,
            "relay",
            "underlay",
            ROUND_TRIP_FILE,
        ];
        let relay = cluster.spawn(OUTSIDE, &[&AT_BRIDGE[..], &relay].concat())?;
        eventually("the relay listens", || {
            let sockets = at_bridge(cluster, &["ss", "--packet", "--all"])?;
            ensure!(sockets.contains(":relay"), "{sockets}");
            Ok(())
        })?;
        let ports: Vec<String> = (1..=hosts).map(|host| format!("h{host}")).collect();
        let table = format!(
            "table netdev slow {{ set far {{ type ipv4_addr; }}; chain in {{ \
             type filter hook ingress devices = {{ {} }} priority 0; \
             ip saddr @far fwd to slow; ip daddr @far fwd to slow; }}; }}",
            ports.join(", ")
        );
        at_bridge(cluster, &["nft", &table])?;
        Ok(Self {
            cluster,
            _relay: relay,
        })
    }

    /// Sets the round trip between each of these hosts and any other host. All other paths have no delay.
    pub fn set_round_trip(&self, hosts: &[usize], time: Duration) -> Result<()> {
        set(self.cluster, OUTSIDE, ROUND_TRIP_FILE, time)?;
        let mut rules = "flush set netdev slow far".to_owned();
        for host in hosts {
            let address = self.cluster.host(*host)?.address();
            rules += &format!("; add element netdev slow far {{ {address} }}");
        }
        at_bridge(self.cluster, &["nft", &rules]).map(drop)
    }
}

fn at_bridge(cluster: &Cluster, argv: &[&str]) -> Result<String> {
    cluster.sh(OUTSIDE, &[&AT_BRIDGE, argv].concat())
}
