//! The demo's encryption steps.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_api::types::{Endpoint, ProtectedPeer, ProtectionState, Status};

use super::page::listed;
use super::service::PUBLISHED;
use super::steps::{
    Checked, POLL, RETURN_LIMIT, check, check_unharmed, endless, failed, first, ip, read,
};
use crate::{Host, Lab, LabError, PingSpec, PullSpec, WatchReport};

/// Rekey interval of the demo, short enough to observe.
pub(super) const REKEY: &str = "1s";
/// Number of rekeys to wait for.
const EPOCHS: u64 = 2;
/// UDP port of ESP (RFC 3948), and the port of the demo's backends.
const ESP: u16 = 4500;
const TARGET: u16 = 80;
/// Number of pings whose payload is searched for on the wire, and their length.
const PINGS: u32 = 50;
const PING_LENGTH: u16 = 1000;
/// Length of each transfer in bytes.
const TRANSFER: u64 = 8 << 20;
/// Number of hosts, from the first on, whose pairs are checked.
const HOSTS: usize = 3;

pub(super) const UNAVAILABLE: &str =
    "no encryption: this user may use neither the kernel's ESP nor /dev/net/tun; try it as root";

/// Whether the lab's agents have a data path for encrypted networks.
pub(super) fn may_encrypt(host: &Host) -> Result<bool, LabError> {
    if File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")
        .is_ok()
    {
        return Ok(true);
    }
    // An agent tests the kernel's ESP when it first needs it.
    let weft = |line: &str| host.weft(&Vec::from_iter(line.split(' ')));
    weft("network create trial --encrypted")?;
    weft("service create trial --network trial --publish 8080:80")?;
    weft("wait --service trial --timeout 30s")?;
    let status: Status = read(host, &["status", "--format", "json"])?;
    weft("service rm trial")?;
    weft("network rm trial")?;
    Ok(status.encryption.is_some_and(|it| it.path == "kernel"))
}

/// Waits until every pair of nodes has agreed on keys.
pub(super) fn agreed(hosts: &[Host]) -> Checked<()> {
    let start = Instant::now();
    for host in hosts {
        loop {
            let status: Status = read(host, &["status", "--format", "json"])?;
            let encryption = status.encryption;
            let error = encryption.as_ref().and_then(|all| all.error.clone());
            let peers = encryption.map(|all| all.peers).unwrap_or_default();
            let is_done = |peer: &ProtectedPeer| peer.state == ProtectionState::Protected;
            if peers.len() + 1 == hosts.len() && peers.iter().all(is_done) {
                break;
            }
            if start.elapsed() > RETURN_LIMIT {
                let why = error.unwrap_or_else(|| format!("{peers:?}"));
                return Err(failed(format!("{} has no keys: {why}", host.name())));
            }
            std::thread::sleep(POLL);
        }
    }
    let pairs = hosts.len() * (hosts.len() - 1) / 2;
    let paths = paths(hosts)?;
    Ok((
        (),
        format!("{pairs} pairs of nodes have negotiated keys; ESP in {paths}"),
    ))
}

/// Pings and transfers data between all pairs of hosts while their underlay traffic is captured;
/// then waits for rekeys during further pings.
pub(super) fn sealed(hosts: &[Host], endpoints: &[Endpoint]) -> Checked<()> {
    let pairs = pairs(hosts, endpoints);
    let watches = { hosts.iter().take(HOSTS) }.map(Host::start_watch);
    let watches: Vec<_> = watches.collect::<Result<_, _>>()?;
    let mut slowest = f64::INFINITY;
    for pair in &pairs {
        slowest = slowest.min(pair.exchange()?);
    }
    let (replaced, sent) = replace(&pairs)?;
    let mut esp = 0;
    for watch in watches {
        esp += sealed_frames(&watch.finish()?)?;
    }
    let count = pairs.len();
    Ok((
        (),
        format!(
            "{count} pairs of hosts: {esp} ESP frames captured, 0 unencrypted\n\
             pings and {} MiB for each pair, at {slowest:.2} Gbit/s or more\n\
             rekeyed h1 to h2 from key {replaced}, and all other pairs; {sent} \
             packets, lost: 0",
            TRANSFER >> 20,
        ),
    ))
}

/// Transfers data from each backend through the first host's published port, and captures at other hosts.
pub(super) fn port_is_sealed(lab: &Lab, hosts: &[Host]) -> Checked<()> {
    let watches = hosts.iter().take(HOSTS).skip(1).map(Host::start_watch);
    let watches: Vec<_> = watches.collect::<Result<_, _>>()?;
    let spec = PullSpec {
        from: (first(hosts)?.address(), PUBLISHED).into(),
        bytes: TRANSFER / 8,
    };
    for _ in hosts {
        lab.outside()?.pull(None, &spec)?;
    }
    let mut esp = 0;
    for watch in watches {
        esp += sealed_frames(&watch.finish()?)?;
    }
    Ok((
        (),
        format!(
            "downloads from h1:{PUBLISHED}, at the backends' hosts: {esp} ESP frames, 0 unencrypted"
        ),
    ))
}

/// Returns the number of captured ESP frames; fails without any, or if a payload was readable.
fn sealed_frames(seen: &WatchReport) -> Result<u64, LabError> {
    let sealed = seen.udp.get(&ESP).copied().unwrap_or(0);
    check(sealed > 0, || format!("no ESP on the wire: {:?}", seen.udp))?;
    check(seen.clear == 0, || {
        format!(
            "{} unencrypted frames on the wire: {:?}",
            seen.clear, seen.udp
        )
    })?;
    Ok(sealed)
}

/// Two hosts, and a container on each.
struct DemoHosts<'a> {
    hosts: [&'a Host; 2],
    ends: [&'a Endpoint; 2],
}

fn pairs<'a>(hosts: &'a [Host], endpoints: &'a [Endpoint]) -> Vec<DemoHosts<'a>> {
    let all: Vec<_> = hosts.iter().zip(endpoints).take(HOSTS).collect();
    let mut pairs = Vec::new();
    for (index, (host, end)) in all.iter().enumerate() {
        for (other, far) in all.iter().skip(index + 1) {
            pairs.push(DemoHosts {
                hosts: [host, other],
                ends: [end, far],
            });
        }
    }
    pairs
}

impl DemoHosts<'_> {
    /// Sends pings with payload and a transfer; returns the transfer's rate in Gbit/s.
    fn exchange(&self) -> Result<f64, LabError> {
        let ([here, there], [from, to]) = (self.hosts, self.ends);
        let pings = PingSpec {
            size: PING_LENGTH,
            ..PingSpec::once(ip(to)).times(PINGS, 1000)
        };
        check_unharmed(&here.ping(Some(&from.name), &pings)?)?;
        let spec = PullSpec {
            from: SocketAddr::new(ip(&backend(there)?), TARGET),
            bytes: TRANSFER,
        };
        let pulled = here.pull(Some(&from.name), &spec)?;
        Ok(TRANSFER as f64 * 8.0 / (pulled.micros.max(1) as f64 * 1e3))
    }
}

/// Waits until the keys of all pairs were replaced, in both directions, while each pair pings.
/// Returns the first pair's key numbers and the number of packets sent; fails if any was lost.
fn replace(pairs: &[DemoHosts<'_>]) -> Result<(String, u64), LabError> {
    let start = |pair: &DemoHosts<'_>| {
        let (here, [from, to]) = (pair.hosts[0], pair.ends);
        here.start_ping(Some(&from.name), &endless(to))
    };
    let pingers: Vec<_> = pairs.iter().map(start).collect::<Result<_, _>>()?;
    let directions = pairs.iter().flat_map(|pair| {
        let [one, two] = pair.hosts;
        [(one, two), (two, one)]
    });
    let before: Vec<_> = directions
        .map(|(host, peer)| Ok((host, peer, epoch(host, peer)?)))
        .collect::<Result<_, LabError>>()?;
    let mut replaced = String::new();
    for (host, peer, before) in before {
        let after = wait_epoch(host, peer, before + EPOCHS)?;
        if replaced.is_empty() {
            replaced = format!("{before} to {after}");
        }
    }
    let mut sent = 0;
    for pinger in pingers {
        let report = pinger.finish()?;
        check_unharmed(&report)?;
        sent += report.sent;
    }
    Ok((replaced, sent))
}

/// Returns the service's backend on a host.
fn backend(host: &Host) -> Result<Endpoint, LabError> {
    let number = host.name().trim_start_matches('h');
    let name = format!("web{number}");
    read(host, &["endpoint", "inspect", &name, "--format", "json"])
}

fn wait_epoch(host: &Host, peer: &Host, wanted: u64) -> Result<u64, LabError> {
    let start = Instant::now();
    loop {
        let now = epoch(host, peer)?;
        if now >= wanted {
            return Ok(now);
        }
        if start.elapsed() > RETURN_LIMIT {
            return Err(failed(format!(
                "the current key is still {now}, expected {wanted}"
            )));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn epoch(host: &Host, peer: &Host) -> Result<u64, LabError> {
    let peers = peers(host)?;
    let found = peers.iter().find(|known| known.name == peer.name());
    let epoch = found.and_then(|known| known.epoch_out);
    epoch.ok_or_else(|| failed(format!("no key for {}: {peers:?}", peer.name())))
}

fn peers(host: &Host) -> Result<Vec<ProtectedPeer>, LabError> {
    let status: Status = read(host, &["status", "--format", "json"])?;
    Ok(status.encryption.map(|all| all.peers).unwrap_or_default())
}

/// Describes the ESP data path: one for all hosts, or each path with its hosts.
fn paths(hosts: &[Host]) -> Result<String, LabError> {
    let mut by_path: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for host in hosts {
        let status: Status = read(host, &["status", "--format", "json"])?;
        let path = match status.encryption.map(|all| all.path).as_deref() {
            Some("kernel") => "the kernel",
            _ => "user space",
        };
        by_path
            .entry(path)
            .or_default()
            .push(host.name().to_owned());
    }
    let said = match by_path.len() {
        1 => by_path.into_keys().map(str::to_owned).collect(),
        _ => { by_path.into_iter() }
            .map(|(path, hosts)| format!("{path} on {}", listed(&hosts)))
            .collect::<Vec<_>>(),
    };
    Ok(said.join(", in "))
}
