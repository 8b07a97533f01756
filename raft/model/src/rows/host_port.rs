//! Ports of one node that lead to one of its containers.
//!
//! They are a label of the endpoint. Managers of every version store labels, so containers with host ports also start
//! while a cluster is being upgraded.

use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use super::{Endpoint, Labels, Protocol, PublishMode, PublishedPort, SourceMode};
use crate::limits::PORTS_PER_ENDPOINT;

/// Label of an endpoint: its host ports as `[IP:]FIRST[-LAST]:TARGET[/udp]`, separated by spaces.
pub const LABEL_HOST_PORTS: &str = "weft.host-ports";

/// Consecutive ports of a node that lead to consecutive ports of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// Transport.
    pub protocol: Protocol,
    /// Address of the node. An unspecified one stands for all of its family, and `None` for all.
    pub ip: Option<IpAddr>,
    /// First port of the node.
    pub first: u16,
    /// Last port of the node.
    pub last: u16,
    /// First port of the container.
    pub target: u16,
}

impl HostPort {
    /// Reads the host ports in an endpoint's labels.
    ///
    /// # Errors
    /// If they are malformed, too many, or overlap.
    pub fn parse(labels: &Labels) -> Result<Vec<Self>, String> {
        let Some(label) = labels.get(LABEL_HOST_PORTS) else {
            return Ok(Vec::new());
        };
        let ports = label
            .split_whitespace()
            .map(|word| Self::parse_one(word).ok_or_else(|| invalid(word)));
        Self::merge(ports.collect::<Result<_, _>>()?)
    }

    /// Returns the value of [`LABEL_HOST_PORTS`] for these ports.
    ///
    /// # Errors
    /// As for [`Self::parse`].
    pub fn label(ports: Vec<Self>) -> Result<String, String> {
        let words: Vec<String> = Self::merge(ports)?.iter().map(Self::to_string).collect();
        Ok(words.join(" "))
    }

    /// Returns the ports of the node.
    pub fn numbers(&self) -> RangeInclusive<u16> {
        self.first..=self.last
    }

    /// Returns each port in the form that services use.
    pub fn each(self) -> impl Iterator<Item = PublishedPort> {
        let pairs = self.numbers().zip(self.target..=u16::MAX);
        pairs.map(move |(published, target)| PublishedPort {
            published,
            target,
            protocol: self.protocol,
            mode: PublishMode::Host,
            ip: self.ip,
            source: SourceMode::Preserve,
            allow_from: Vec::new(),
            force: false,
        })
    }

    /// Returns the first port that both need, if they are on the same node.
    pub fn overlap(&self, other: &Self) -> Option<u16> {
        let first = self.first.max(other.first);
        let has_port = self.protocol == other.protocol && first <= self.last.min(other.last);
        (has_port && self.is_on(other.ip)).then_some(first)
    }

    /// Whether a service's port is one of these.
    pub fn includes(&self, port: &PublishedPort) -> bool {
        self.protocol == port.protocol
            && self.numbers().contains(&port.published)
            && self.is_on(port.ip)
    }

    /// Whether the ports have an address in common with `ip`, which has the meaning of [`Self::ip`].
    pub fn is_on(&self, ip: Option<IpAddr>) -> bool {
        self.ip.zip(ip).is_none_or(|(one, other)| {
            let is_any = one.is_unspecified() || other.is_unspecified();
            one == other || is_any && one.is_ipv4() == other.is_ipv4()
        })
    }

    fn parse_one(word: &str) -> Option<Self> {
        let (word, protocol) = match word.split_once('/').unwrap_or((word, "tcp")) {
            (word, "tcp") => (word, Protocol::Tcp),
            (word, "udp") => (word, Protocol::Udp),
            _ => return None,
        };
        let mut parts = word.rsplitn(3, ':');
        let (target, numbers) = (parts.next()?, parts.next()?);
        let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let ip = parts.next().map(|ip| ip.trim_matches(['[', ']']).parse());
        Some(Self {
            protocol,
            ip: ip.transpose().ok()?,
            first: first.parse().ok()?,
            last: last.parse().ok()?,
            target: target.parse().ok()?,
        })
    }

    /// Checks ports, and joins consecutive ones.
    fn merge(mut ports: Vec<Self>) -> Result<Vec<Self>, String> {
        ports.sort_unstable();
        ports.dedup();
        let count: usize = ports.iter().map(|port| port.numbers().len()).sum();
        if count > PORTS_PER_ENDPOINT {
            return Err(format!(
                "{count} host ports are too many; a container can have at most {PORTS_PER_ENDPOINT}"
            ));
        }
        let mut merged: Vec<Self> = Vec::new();
        for port in ports {
            if port.first == 0 || port.target == 0 || port.last_target().is_none() {
                return Err(invalid(&port.to_string()));
            }
            if let Some(number) = merged.iter().find_map(|other| other.overlap(&port)) {
                return Err(format!(
                    "host port {number}/{} is specified twice; use it once, or on different addresses",
                    port.protocol
                ));
            }
            match merged.last_mut().filter(|before| before.precedes(&port)) {
                Some(before) => before.last = port.last,
                None => merged.push(port),
            }
        }
        Ok(merged)
    }

    fn last_target(&self) -> Option<u16> {
        self.target.checked_add(self.last.checked_sub(self.first)?)
    }

    fn precedes(&self, next: &Self) -> bool {
        (self.protocol, self.ip) == (next.protocol, next.ip)
            && Some(self.last) == next.first.checked_sub(1)
            && self.last_target() == next.target.checked_sub(1)
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ip {
            Some(IpAddr::V4(ip)) => write!(f, "{ip}:")?,
            Some(IpAddr::V6(ip)) => write!(f, "[{ip}]:")?,
            None => {}
        }
        write!(f, "{}", self.first)?;
        if self.last != self.first {
            write!(f, "-{}", self.last)?;
        }
        match self.protocol {
            Protocol::Tcp => write!(f, ":{}", self.target),
            Protocol::Udp => write!(f, ":{}/udp", self.target),
        }
    }
}

impl Endpoint {
    /// Whether it has the label [`LABEL_HOST_PORTS`].
    pub fn has_host_ports(&self) -> bool {
        self.labels.contains_key(LABEL_HOST_PORTS)
    }

    /// Returns its host ports. An invalid label, which only earlier versions accept, stands for none.
    pub fn host_ports(&self) -> impl Iterator<Item = HostPort> + use<> {
        HostPort::parse(&self.labels)
            .unwrap_or_default()
            .into_iter()
    }
}

fn invalid(word: &str) -> String {
    format!(
        "host port `{}` is invalid; use [IP:]FIRST[-LAST]:TARGET[/udp] with ports from 1 to 65535",
        word.escape_debug()
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rewritten(label: &str) -> Result<String, String> {
        let labels = [(LABEL_HOST_PORTS.to_owned(), label.to_owned())];
        HostPort::label(HostPort::parse(&labels.into())?)
    }

    #[test]
    fn consecutive_ports_are_joined() {
        let label = rewritten("81:91 80:90/udp 80:90/tcp 82:99 80:90 [::]:7:7 0.0.0.0:7:8");
        assert_eq!(
            label.unwrap(),
            "80-81:90 82:99 0.0.0.0:7:8 [::]:7:7 80:90/udp"
        );
    }

    #[test]
    fn invalid_ports_are_refused() {
        for label in [
            "80",
            "0:80",
            "80:0",
            "81-80:1",
            "1-2:65535",
            "80:80/sctp",
            "h1:80:80",
        ] {
            assert!(
                rewritten(label).unwrap_err().contains("is invalid"),
                "{label}"
            );
        }
        assert!(rewritten("1-1024:1").is_ok());
        assert!(rewritten("1-1025:1").unwrap_err().contains("at most 1024"));
        assert!(
            rewritten("70-90:1 127.0.0.1:80:2")
                .unwrap_err()
                .contains("80/tcp is specified twice")
        );
    }

    proptest! {
        #[test]
        fn label_is_stable(
            text in r"((\[::1?\]:|0.0.0.0:)?(6553)?[0-6](-(6553)?[0-6])?:(6553)?[0-6](/udp)? ){0,3}.?"
        ) {
            if let Ok(label) = rewritten(&text) {
                prop_assert_eq!(rewritten(&label), Ok(label));
            }
        }
    }
}
