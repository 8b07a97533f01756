//! Merges consecutive ports that allow the same clients, so that a wide range costs as much as one port.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::spec::{IngressSpec, ProtocolPort};

/// The clients of consecutive ports of one protocol.
pub(super) struct AllowedRange<'a> {
    /// The only destination address, if any.
    pub(super) address: Option<IpAddr>,
    pub(super) first: ProtocolPort,
    pub(super) last: ProtocolPort,
    pub(super) prefixes: &'a BTreeSet<IpNet>,
}

/// Returns the content of [`IngressSpec::allowed`] and [`IngressSpec::allowed_at`].
pub(super) fn allowed_ranges(spec: &IngressSpec) -> Vec<AllowedRange<'_>> {
    let single = |address, port, prefixes| AllowedRange {
        address,
        first: port,
        last: port,
        prefixes,
    };
    let everywhere = spec
        .allowed
        .iter()
        .map(|(port, prefixes)| single(None, *port, prefixes));
    let at_address = spec
        .allowed_at
        .iter()
        .map(|((port, address), prefixes)| single(Some(*address), *port, prefixes));
    let mut ranges = Vec::from_iter(everywhere.chain(at_address));
    ranges.sort_by_key(|range| (range.address, range.first));
    ranges.dedup_by(|next, range| {
        let (protocol, number) = range.last;
        let follows = number
            .checked_add(1)
            .is_some_and(|number| next.first == (protocol, number));
        let merges = follows && next.address == range.address && next.prefixes == range.prefixes;
        if merges {
            range.last = next.last;
        }
        merges
    });
    ranges
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use super::*;
    use crate::spec::Protocol;

    #[test]
    fn only_equal_neighbours_merge() {
        let mut spec = IngressSpec::default();
        let port = |number| (Protocol::Udp, NonZeroU16::new(number).unwrap());
        let clients = |prefix: &str| BTreeSet::from([prefix.parse().unwrap()]);
        for number in (10_000..=20_001).chain([20_003]) {
            spec.allowed.insert(port(number), clients("10.0.0.0/8"));
        }
        spec.allowed.insert(port(20_001), clients("10.0.0.0/9"));
        for address in ["192.0.2.1", "192.0.2.2"] {
            for number in [1, 2] {
                spec.allowed_at.insert(
                    (port(number), address.parse().unwrap()),
                    clients("10.0.0.0/8"),
                );
            }
        }
        let ranges = allowed_ranges(&spec);
        let bounds = ranges
            .iter()
            .map(|range| range.first.1.get()..=range.last.1.get());
        assert_eq!(
            Vec::from_iter(bounds),
            [
                10_000..=20_000,
                20_001..=20_001,
                20_003..=20_003,
                1..=2,
                1..=2
            ]
        );
    }
}
