//! The ports on which backends listen, and those on which they fail.

use std::collections::BTreeSet;
use std::fmt;

use clap::ValueEnum;

use super::{Endpoint, Protocol, PublishedPort};

/// Label of an endpoint: the ports on which its container refuses or ignores clients, separated by spaces. Its node
/// maintains it.
pub const LABEL_FAILING: &str = "weft.failing";
/// Limit for the ports of that label.
pub const FAILING_PORTS_MAX: usize = 64;
/// So many consecutive ports are a range. Swarm's API lists the ports of a range one by one.
const RANGE_MIN: usize = 4;

/// A port of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TargetPort {
    /// Its transport.
    pub protocol: Protocol,
    /// Its number.
    pub number: u16,
}

impl TargetPort {
    /// Parses the form `80/tcp`.
    pub fn parse(text: &str) -> Option<Self> {
        let (number, protocol) = text.split_once('/')?;
        Some(Self {
            protocol: Protocol::from_str(protocol, false).ok()?,
            number: number.parse().ok().filter(|number| *number > 0)?,
        })
    }

    /// Returns the ports on which a server is expected to listen all the time. It opens those of a range only for a call
    /// or a transfer, unless it has no others and they are TCP ports.
    pub fn steady(ports: impl IntoIterator<Item = Self>) -> BTreeSet<Self> {
        let ports = Vec::from_iter(BTreeSet::from_iter(ports));
        let runs = ports
            .chunk_by(|one, next| one.protocol == next.protocol && next.number - one.number == 1);
        let single: BTreeSet<Self> = runs
            .filter(|run| run.len() < RANGE_MIN)
            .flatten()
            .copied()
            .collect();
        if single.is_empty() {
            return ports
                .into_iter()
                .filter(|port| port.protocol == Protocol::Tcp)
                .collect();
        }
        single
    }

    /// Returns the value of [`LABEL_FAILING`] for these ports.
    pub fn label(ports: &BTreeSet<Self>) -> String {
        let words = ports
            .iter()
            .take(FAILING_PORTS_MAX)
            .map(ToString::to_string);
        Vec::from_iter(words).join(" ")
    }
}

impl fmt::Display for TargetPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol)
    }
}

impl PublishedPort {
    /// Returns the port of the endpoints.
    pub fn target_port(&self) -> TargetPort {
        TargetPort {
            protocol: self.protocol,
            number: self.target,
        }
    }
}

impl Endpoint {
    /// Returns the ports of its [`LABEL_FAILING`].
    pub fn failing_ports(&self) -> impl Iterator<Item = TargetPort> {
        let words = self
            .labels
            .get(LABEL_FAILING)
            .into_iter()
            .flat_map(|label| label.split(' '));
        words.take(FAILING_PORTS_MAX).filter_map(TargetPort::parse)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steady(ports: &str) -> String {
        TargetPort::label(&TargetPort::steady(
            ports.split(' ').filter_map(TargetPort::parse),
        ))
    }

    #[test]
    fn ranges_are_optional() {
        assert_eq!(
            steady("5060/udp 100/udp 101/udp 102/udp 103/udp"),
            "5060/udp"
        );
        assert_eq!(steady("21/tcp 100/tcp 101/tcp 102/tcp 103/tcp"), "21/tcp");
        assert_eq!(steady("100/udp 101/udp 102/udp 103/udp"), "");
        for ports in ["80/tcp 81/tcp 82/tcp 83/udp", "80/tcp 81/tcp 82/tcp 83/tcp"] {
            assert_eq!(steady(ports), ports);
        }
    }

    #[test]
    fn malformed_ports_are_skipped() {
        assert_eq!(steady("0/tcp 80 80/sctp /udp 65536/tcp 53/udp"), "53/udp");
    }
}
