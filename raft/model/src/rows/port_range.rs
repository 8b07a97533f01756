//! Treats long lists of published ports as the ranges that their operator wrote.

use std::collections::BTreeMap;

use super::PublishedPort;

/// Consecutive published ports with consecutive targets and the same settings. It may be a single port.
#[derive(Clone, Copy, Debug)]
pub struct PortRange<'a> {
    /// The lowest port.
    pub first: &'a PublishedPort,
    last: &'a PublishedPort,
}

impl<'a> PortRange<'a> {
    /// Splits a list into ranges, in its order.
    pub fn split(ports: &'a [PublishedPort]) -> impl Iterator<Item = Self> {
        let follows = |port: &PublishedPort, next: &PublishedPort| {
            let expected = PublishedPort {
                published: port.published.wrapping_add(1),
                target: port.target.wrapping_add(1),
                ..port.clone()
            };
            *next == expected
        };
        ports.chunk_by(follows).filter_map(|run| {
            Some(Self {
                first: run.first()?,
                last: run.last()?,
            })
        })
    }

    /// Formats its ports on the nodes as `80` or `80-89`.
    pub fn published(&self) -> String {
        span(self.first.published, self.last.published)
    }

    /// Formats its ports on the endpoints likewise.
    pub fn targets(&self) -> String {
        span(self.first.target, self.last.target)
    }
}

fn span(first: u16, last: u16) -> String {
    if first == last {
        return first.to_string();
    }
    format!("{first}-{last}")
}

impl PublishedPort {
    /// Returns those of the `wanted` ports that a service lacks, or has with other settings.
    pub fn added<'a>(
        present: &[Self],
        wanted: impl IntoIterator<Item = &'a Self>,
    ) -> impl Iterator<Item = &'a Self> {
        let present: BTreeMap<_, _> = present.iter().map(|port| (port.key(), port)).collect();
        wanted
            .into_iter()
            .filter(move |port| present.get(&port.key()) != Some(port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::{Protocol, PublishMode, SourceMode};

    fn port(published: u16, target: u16) -> PublishedPort {
        PublishedPort {
            published,
            target,
            protocol: Protocol::Udp,
            mode: PublishMode::Ingress,
            ip: None,
            source: SourceMode::Preserve,
            allow_from: Vec::new(),
            force: false,
        }
    }

    #[test]
    fn range_ends_at_a_gap_or_another_setting() {
        let mut ports = vec![
            port(10, 20),
            port(11, 21),
            port(12, 22),
            port(13, 24),
            port(14, 25),
        ];
        ports[4].source = SourceMode::Snat;
        let ranges = PortRange::split(&ports)
            .map(|range| format!("{}:{}", range.published(), range.targets()));
        assert_eq!(Vec::from_iter(ranges), ["10-12:20-22", "13:24", "14:25"]);
    }

    #[test]
    fn changed_port_counts_as_added() {
        let wanted = [port(1, 1), port(2, 9), port(3, 3)];
        assert!(PublishedPort::added(&[port(1, 1), port(2, 2)], &wanted).eq(&wanted[1..]));
    }
}
