//! Ports in use on this host: listening programs and the ephemeral port range.

mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::time::Duration;

use weft_api::types::{Advice, Cause, Port, Protocol, SourceMode};
use weft_netns::{Sysctls, listeners};

pub use report::{keep_reporting, report};

/// Maximum number of ports or port ranges in one warning.
const MAX_NAMED: usize = 8;
/// Uptime below which the host may still be starting programs.
const BOOT: Duration = Duration::from_secs(120);

/// Snapshot of the ports in use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostPorts {
    /// Listening addresses, each with the inode of one socket.
    listening: BTreeMap<(Protocol, u16, IpAddr), u64>,
    /// Range of ephemeral ports.
    ephemeral: Option<RangeInclusive<u16>>,
    /// Ports that are excluded from the ephemeral range.
    reserved: BTreeSet<u16>,
    /// Uptime of the host.
    uptime: Option<Duration>,
}

impl HostPorts {
    /// Reads the ports of the agent's network namespace.
    ///
    /// # Errors
    /// If the kernel does not list its sockets.
    pub fn read() -> io::Result<Self> {
        let mut sysctls = Sysctls::default();
        let mut setting = |name: &str| sysctls.read(name).ok().flatten();
        let mut ports = Self {
            ephemeral: setting("ipv4/ip_local_port_range").and_then(|text| ephemeral(&text)),
            reserved: setting("ipv4/ip_local_reserved_ports")
                .map(|text| reserved(&text))
                .unwrap_or_default(),
            uptime: fs::read_to_string("/proc/uptime")
                .ok()
                .and_then(|text| uptime(&text)),
            ..Self::default()
        };
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            for socket in listeners::listeners(ip_protocol(protocol))? {
                let place = (
                    protocol,
                    socket.address.port(),
                    socket.address.ip().to_canonical(),
                );
                ports.listening.insert(place, socket.inode.into());
            }
        }
        Ok(ports)
    }

    /// Returns the addresses on which programs listen; `None` stands for all addresses. UDP sockets on
    /// ephemeral ports are clients and are ignored.
    pub(super) fn listeners(&self, protocol: Protocol, port: u16) -> BTreeSet<Option<IpAddr>> {
        if protocol == Protocol::Udp && self.is_ephemeral(port) {
            return BTreeSet::new();
        }
        let least = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let greatest = IpAddr::V6(Ipv6Addr::from_bits(u128::MAX));
        let range = (protocol, port, least)..=(protocol, port, greatest);
        let addresses = self.listening.range(range).map(|((_, _, at), _)| *at);
        addresses
            .map(|at| Some(at).filter(|at| !at.is_unspecified()))
            .collect()
    }

    /// Whether the host may still be starting programs.
    pub(super) fn is_booting(&self) -> bool {
        self.uptime.is_some_and(|uptime| uptime < BOOT)
    }

    /// Returns one warning for each kind of conflict with these service ports. `is_left` returns whether this
    /// host leaves a port to the listening program.
    pub fn warnings(&self, ports: &[Port], is_left: impl Fn(&Port) -> bool) -> Vec<Advice> {
        let taken = |left| {
            let taken = ports.iter().filter(|port| self.is_taken(port));
            named(taken.filter(|port| is_left(port) == left))
        };
        let advice = |reason, remedy| Advice::new(Cause::PublishedPort, reason, remedy);
        let kept = taken(true).map(|ports| {
            advice(
                format!("a program on this host already listens on {ports}, so the service is unreachable there"),
                "stop the program, publish another port, or use --force to take the port",
            )
        });
        let lost = taken(false).map(|ports| {
            advice(
                format!("a program on this host listens on {ports}, but its clients reach the service instead"),
                "stop the program or publish another port",
            )
        });
        let handed_out = named(
            ports
                .iter()
                .filter(|port| self.is_ephemeral(port.published)),
        );
        let range = self.ephemeral.clone().unwrap_or(0..=0);
        let handed_out = handed_out.map(|ports| {
            let (first, last) = (range.start(), range.end());
            advice(
                format!("this host's ephemeral port range {first}-{last} includes published {ports}"),
                "publish a port outside the range, or add it to net.ipv4.ip_local_reserved_ports on every host",
            )
        });
        kept.into_iter().chain(lost).chain(handed_out).collect()
    }

    /// Whether a program uses a published port. Programs that listen only on loopback addresses are
    /// unaffected and do not count.
    fn is_taken(&self, port: &Port) -> bool {
        // The data-plane process itself listens for such a port, on single addresses.
        let relayed = port.source == SourceMode::ProxyV2;
        let is_meant = |at: IpAddr| match port.ip {
            None => !at.is_loopback(),
            Some(ip) => ip == at,
        };
        let listeners = self.listeners(port.protocol, port.published);
        let mut listeners = listeners.into_iter();
        listeners.any(|at| at.is_none_or(|at| !relayed && is_meant(at)))
    }

    fn is_ephemeral(&self, port: u16) -> bool {
        let range = self.ephemeral.as_ref();
        range.is_some_and(|range| range.contains(&port)) && !self.reserved.contains(&port)
    }
}

fn ip_protocol(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => listeners::IPPROTO_TCP,
        Protocol::Udp => listeners::IPPROTO_UDP,
    }
}

/// Parses `/proc/uptime`: seconds since boot, followed by another number.
fn uptime(text: &str) -> Option<Duration> {
    let seconds: f64 = text.split_whitespace().next()?.parse().ok()?;
    Duration::try_from_secs_f64(seconds).ok()
}

/// Parses two numbers separated by white space.
fn ephemeral(text: &str) -> Option<RangeInclusive<u16>> {
    let mut numbers = text.split_whitespace().map(str::parse);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(first)), Some(Ok(last))) => Some(first..=last),
        _ => None,
    }
}

/// Parses a list such as `8080,9148-9150`.
fn reserved(text: &str) -> BTreeSet<u16> {
    let ranges = text.trim().split(',').filter_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse::<u16>().ok()?..=last.parse::<u16>().ok()?)
    });
    ranges.flatten().collect()
}

fn named<'a>(ports: impl Iterator<Item = &'a Port>) -> Option<String> {
    port_list(&ports.map(|port| (port.protocol, port.published)).collect())
}

/// Formats ports as `port 8080/tcp` or `ports 80-81/tcp, 53/udp`; `None` if there are none.
pub(super) fn port_list(sorted: &BTreeSet<(Protocol, u16)>) -> Option<String> {
    let mut ranges: Vec<(Protocol, u16, u16)> = Vec::new();
    for &(protocol, port) in sorted {
        match ranges.last_mut() {
            Some((same, _, last)) if *same == protocol && *last + 1 == port => *last = port,
            _ => ranges.push((protocol, port, port)),
        }
    }
    let mut words: Vec<String> = ranges
        .iter()
        .take(MAX_NAMED)
        .map(|(protocol, first, last)| match first == last {
            true => format!("{first}/{protocol}"),
            false => format!("{first}-{last}/{protocol}"),
        })
        .collect();
    if ranges.len() > MAX_NAMED {
        words.push("and others".to_owned());
    }
    match sorted.len() {
        0 => None,
        1 => Some(format!("port {}", words.join(", "))),
        _ => Some(format!("ports {}", words.join(", "))),
    }
}

#[cfg(test)]
impl HostPorts {
    /// A host with programs that listen on one port.
    pub(super) fn listening_on(protocol: Protocol, port: u16, at: &[&str]) -> Self {
        let places = at
            .iter()
            .map(|at| ((protocol, port, at.parse().unwrap()), 0));
        Self {
            listening: places.collect(),
            ..Self::default()
        }
    }

    pub(super) fn set_uptime(&mut self, uptime: Duration) {
        self.uptime = Some(uptime);
    }
}

#[cfg(test)]
mod tests;
