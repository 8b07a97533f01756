//! Bursts pass the queues of encryption, and what exceeds them is counted.

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::crowd::metric;
use weft_cluster_tests::eventually;
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::weft::probe_exe;
use weft_lab::PingSpec;
use weft_test_netns::tools;

use crate::encryption::secret::*;

cases![
    bursts_arrive,
    bursts_wait_for_the_process,
    bursts_wait_in_bridge_ports,
];

const COUNTED: u16 = 9999;
const METRICS: &str = "--metrics=127.0.0.1:9100";

#[derive(Clone, Copy, Debug)]
struct Burst {
    count: u64,
    length: u64,
    flows: u64,
}

/// A program that flushes its log.
const LOG: Burst = Burst {
    count: 3_000,
    length: 1_200,
    flows: 1,
};
/// As many packets as a broker sends when it closes its connections.
const FAREWELL: Burst = Burst {
    count: 18_000,
    length: 32,
    flows: 500,
};
/// More than a device holds, or one flow may queue.
const FLOOD: Burst = Burst {
    count: 25_000,
    length: 1_200,
    flows: 1,
};

/// Containers `a` on h1 and `b` on h2, which counts the datagrams of `a`.
struct Pair {
    counter: Talk,
    cluster: Cluster,
    to: String,
    sent: u64,
}

impl Pair {
    fn new(agent_args: &[&str]) -> Result<Self> {
        if !nix::unistd::geteuid().is_root() {
            return Err(tools::ignore("large socket buffers need root").into());
        }
        let mut options = options_with(2, agent_args)?;
        options.managers = 1;
        let cluster = encrypted(&options)?;
        let b = address(&cluster, "b")?;
        // The kernel keeps few packets while it resolves a neighbour.
        eventually("a reaches b", || {
            let report = cluster.host(1)?.ping(Some("a.web"), &PingSpec::once(b))?;
            ensure!(report.lost == 0, "{report:?}");
            Ok(())
        })?;
        let through = ["weft", "exec", "b.web", "--"];
        let counter = Talk::start(&cluster, 2, &through, &["count", &COUNTED.to_string()])?;
        Ok(Self {
            counter,
            cluster,
            to: format!("{b}:{COUNTED}"),
            sent: 0,
        })
    }

    fn send(&mut self, burst: Burst) -> Result<()> {
        self.sent += burst.count;
        self.send_from(&["weft", "exec", "a.web", "--"], &self.to, burst)
    }

    fn send_from(&self, through: &[&str], to: &str, burst: Burst) -> Result<()> {
        let probe = probe_exe()?;
        let numbers = [burst.count, burst.length, burst.flows].map(|number| number.to_string());
        let mut argv = through.to_vec();
        argv.extend([probe.to_str().context("a path")?, "burst", to]);
        argv.extend(numbers.iter().map(String::as_str));
        self.cluster.sh(1, &argv).map(drop)
    }

    fn missing(&mut self) -> Result<u64> {
        self.counter.tell()?;
        Ok(self.sent - self.counter.line()?.parse::<u64>()?)
    }

    fn all_arrive(&mut self) -> Result<()> {
        eventually("all datagrams have arrived", || {
            let missing = self.missing()?;
            ensure!(missing == 0, "{missing} of {} are missing", self.sent);
            Ok(())
        })
    }

    /// Runs `work` while a host's data-plane process gets no processor.
    fn stalled(&mut self, host: usize, work: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let pid = self.cluster.json(host, "status")?["dataplane"]["pid"].to_string();
        self.cluster.sh(host, &["kill", "-STOP", &pid])?;
        let outcome = work(self);
        self.cluster.sh(host, &["kill", "-CONT", &pid])?;
        outcome
    }

    /// Sends a burst, and waits until h1 has sealed it.
    fn send_to_wire(&mut self, burst: Burst) -> Result<()> {
        self.send(burst)?;
        eventually("the burst has left", || {
            let sealed = peer(&self.cluster, 1, 2)?["packets_out"].as_u64();
            ensure!(sealed >= Some(self.sent), "{sealed:?} of {}", self.sent);
            Ok(())
        })
    }

    /// Returns a counter of a host, on which status and metrics must agree.
    fn dropped(&self, host: usize, cause: &str) -> Result<u64> {
        let status = self.cluster.json(host, "status")?;
        let Some(count) = status["encryption"]["strays"][cause].as_u64() else {
            return Ok(0);
        };
        let shown = self.cluster.weft(host, "status")?;
        let line = format!("encryption_{cause}: {count}\n");
        ensure!(
            shown.contains(&line) && shown.contains("(queues)"),
            "{shown}"
        );
        let series = format!("weft_encryption_dropped_total{{peer=\"\",cause=\"{cause}\"}}");
        let served = metric(&self.cluster, host, &series)?;
        ensure!(served as u64 == count, "{series} is {served}, not {count}");
        Ok(count)
    }
}

/// `tests/vm` repeats this with the kernel's ESP.
fn bursts_arrive() -> Result<()> {
    let mut pair = Pair::new(&[])?;
    for burst in [LOG, FAREWELL] {
        pair.send(burst)?;
        pair.all_arrive()?;
    }
    Ok(())
}

fn bursts_wait_for_the_process() -> Result<()> {
    bursts_wait(&["--encryption=userspace", METRICS])
}

fn bursts_wait_in_bridge_ports() -> Result<()> {
    bursts_wait(&[PORT[0], METRICS])
}

fn bursts_wait(agent_args: &[&str]) -> Result<()> {
    let mut pair = Pair::new(agent_args)?;
    for burst in [LOG, FAREWELL] {
        pair.stalled(1, |pair| pair.send(burst))?;
        pair.all_arrive()?;
        pair.stalled(2, |pair| pair.send_to_wire(burst))?;
        pair.all_arrive()?;
    }
    excess_is_counted(&mut pair)
}

fn excess_is_counted(pair: &mut Pair) -> Result<()> {
    pair.stalled(1, |pair| pair.send(FLOOD))?;
    eventually("each missing datagram is counted", || {
        let device = pair.dropped(1, "device_queue")?;
        let backlog = pair.dropped(1, "send_queue")?;
        ensure!(device > 0 && backlog > 0, "{device} and {backlog}");
        // The agents' probes may be among the dropped packets.
        let counted = device + backlog + pair.dropped(2, "throttled")?;
        let missing = pair.missing()?;
        ensure!(counted.abs_diff(missing) < 100, "{counted} of {missing}");
        Ok(())
    })?;
    // The socket cannot tell these datagrams from ESP, and they need no time for sealing.
    let socket = format!(
        "{}:{ESP}",
        peer(&pair.cluster, 1, 2)?["vtep"]
            .as_str()
            .context("no VTEP")?
    );
    pair.stalled(2, |pair| pair.send_from(&[], &socket, FLOOD))?;
    eventually("the full buffer is counted", || {
        ensure!(pair.dropped(2, "receive_buffer")? > 0, "no drops");
        Ok(())
    })
}
