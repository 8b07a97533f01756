//! The table's sets and maps, and their elements as bytes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_netns::nft::{
    Counter, Elements, KeyType, Map, MapData, MapTarget, TableContent, device_key, set_elements,
};
use weft_netns::octets;

use super::allowed::allowed_ranges;
use super::spec::{IngressSpec, ProtocolPort, mark};
use crate::layout::{padded, port_key};
use crate::spec::Family;

/// Desired state of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IngressLayout {
    pub(super) table: String,
    pub(super) spec: IngressSpec,
    /// Whether the kernel can look up a packet's socket (`CONFIG_NFT_SOCKET`).
    pub(super) sockets: bool,
}

/// A set or map of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum IngressSet {
    /// Marks of replies by zone.
    Replies,
    /// Marks of replies by host address.
    Sources(Family),
    /// Ports whose connections get another source address.
    Rewritten,
    /// Ports that admit only some sources.
    Restricted,
    /// Admitted pairs of port and source.
    Allowed(Family),
    /// Like `Rewritten`, with the destination address after the port.
    RewrittenAt(Family),
    /// Like `Restricted`, likewise.
    RestrictedAt(Family),
    /// Like `Allowed`, likewise.
    AllowedAt(Family),
    /// Pairs of source and chosen node that are the same host.
    Peers(Family),
    /// The host's devices in container networks.
    Networks,
    /// Zones by source MAC.
    Zones,
    /// Counts the SYNs of clients by port.
    Attempts,
    /// Counts the answers that accept them.
    Answers,
}

impl IngressSet {
    pub(super) const ALL: [Self; 13] = [
        Self::Answers,
        Self::Attempts,
        Self::Allowed(Family::V4),
        Self::Allowed(Family::V6),
        Self::Networks,
        Self::Peers(Family::V4),
        Self::Peers(Family::V6),
        Self::Replies,
        Self::Restricted,
        Self::Rewritten,
        Self::Sources(Family::V4),
        Self::Sources(Family::V6),
        Self::Zones,
    ];

    /// Sets that exist only while a port needs one of them.
    const BY_ADDRESS: [fn(Family) -> Self; 3] =
        [Self::AllowedAt, Self::RestrictedAt, Self::RewrittenAt];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Allowed(Family::V4) => "allowed4",
            Self::Allowed(Family::V6) => "allowed6",
            Self::AllowedAt(Family::V4) => "allowed-at4",
            Self::AllowedAt(Family::V6) => "allowed-at6",
            Self::RestrictedAt(Family::V4) => "restricted-at4",
            Self::RestrictedAt(Family::V6) => "restricted-at6",
            Self::RewrittenAt(Family::V4) => "rewritten-at4",
            Self::RewrittenAt(Family::V6) => "rewritten-at6",
            Self::Networks => "networks",
            Self::Peers(Family::V4) => "peers4",
            Self::Peers(Family::V6) => "peers6",
            Self::Replies => "replies",
            Self::Restricted => "restricted",
            Self::Rewritten => "rewritten",
            Self::Sources(Family::V4) => "sources4",
            Self::Sources(Family::V6) => "sources6",
            Self::Zones => "zones",
            Self::Attempts => "attempts",
            Self::Answers => "answers",
        }
    }

    pub(super) fn object(self, table: &str) -> Map {
        let nothing = MapTarget::Nothing;
        let mark = MapTarget::value(&[KeyType::MARK]);
        let (key, target): (&[KeyType], _) = match self {
            // Zones are 16-bit numbers, for which nftables has no named type.
            Self::Zones => (&[KeyType::ETHER_ADDR], mark),
            Self::Replies => (&[KeyType::MARK], mark),
            Self::Sources(family) => (&[KeyType::address(family)], mark),
            Self::Restricted | Self::Rewritten => (&[KeyType::PROTOCOL, KeyType::PORT], nothing),
            Self::Allowed(family) => (
                &[KeyType::PROTOCOL, KeyType::PORT, KeyType::address(family)],
                MapTarget::RangeEnd,
            ),
            Self::RestrictedAt(family) | Self::RewrittenAt(family) => (
                &[KeyType::PROTOCOL, KeyType::PORT, KeyType::address(family)],
                nothing,
            ),
            Self::AllowedAt(family) => (
                &[
                    KeyType::PROTOCOL,
                    KeyType::PORT,
                    KeyType::address(family),
                    KeyType::address(family),
                ],
                MapTarget::RangeEnd,
            ),
            Self::Attempts | Self::Answers => (&[KeyType::PORT], MapTarget::Counted { size: None }),
            Self::Networks => (&[KeyType::DEVICE], nothing),
            Self::Peers(family) => (&[KeyType::address(family); 2], nothing),
        };
        Map::new(table, self.name(), key, target)
    }
}

impl IngressLayout {
    /// Returns the whole table.
    pub(super) fn content(&self) -> TableContent {
        let elements = self
            .sets()
            .map(|set| (set.name().to_owned(), self.elements(set)));
        let rules = self.rules();
        TableContent {
            chains: self.chains(&rules),
            maps: self.maps(),
            rules,
            elements: elements.collect(),
        }
    }

    fn maps(&self) -> Vec<Map> {
        self.sets().map(|set| set.object(&self.table)).collect()
    }

    fn sets(&self) -> impl Iterator<Item = IngressSet> {
        let is_used = !self.spec.allowed_at.is_empty() || !self.spec.snat_at.is_empty();
        let by_address = IngressSet::BY_ADDRESS.into_iter().filter(move |_| is_used);
        IngressSet::ALL
            .into_iter()
            .chain(by_address.flat_map(|set| Family::ALL.map(set)))
    }

    fn elements(&self, set: IngressSet) -> Elements {
        let spec = &self.spec;
        match set {
            IngressSet::Replies => {
                let entries = spec.entries.values().map(|number| {
                    let zone = padded(&number.to_ne_bytes());
                    (zone.to_vec(), value(mark(*number)))
                });
                entries.collect()
            }
            IngressSet::Sources(family) => {
                let sources = spec.sources.iter();
                let sources = sources.filter(|(own, _)| Family::of(**own) == family);
                let marks = sources.map(|(own, mark)| (octets(*own), value(*mark)));
                marks.collect()
            }
            IngressSet::Attempts | IngressSet::Answers => counters(&spec.counted_ports),
            IngressSet::Networks => set_elements(spec.networks.iter().map(|name| device_key(name))),
            IngressSet::Zones => {
                let entries = spec.entries.iter().map(|(mac, number)| {
                    let zone = padded(&number.to_ne_bytes());
                    (mac.to_vec(), MapData::Value(zone.to_vec()))
                });
                entries.collect()
            }
            IngressSet::Rewritten => set_elements(spec.snat_ports.iter().map(port_key)),
            IngressSet::Restricted => set_elements(spec.allowed.keys().map(port_key)),
            IngressSet::Allowed(family) => allowed(spec, family, None),
            IngressSet::RewrittenAt(family) => {
                set_elements(spec.snat_at.iter().filter_map(|at| key_at(family, at)))
            }
            IngressSet::RestrictedAt(family) => {
                set_elements(spec.allowed_at.keys().filter_map(|at| key_at(family, at)))
            }
            IngressSet::AllowedAt(family) => allowed(spec, family, Some(family)),
            IngressSet::Peers(family) => {
                let peers = spec.peers.iter();
                let peers = peers.filter(|peer| Family::of(peer.host) == family);
                set_elements(peers.map(|peer| [peer.host, peer.mesh].map(octets).concat()))
            }
        }
    }
}

pub(super) fn counters(ports: &BTreeSet<u16>) -> Elements {
    ports
        .iter()
        .map(|port| {
            (
                port.to_be_bytes().to_vec(),
                MapData::Counter(Counter::default()),
            )
        })
        .collect()
}

fn value(mark: u32) -> MapData {
    MapData::Value(mark.to_ne_bytes().to_vec())
}

/// Returns the key of a port on an address, if that has this family.
fn key_at(family: Family, (port, address): &(ProtocolPort, IpAddr)) -> Option<Vec<u8>> {
    (Family::of(*address) == family).then(|| [port_key(port), octets(*address)].concat())
}

/// Returns the key ranges of a family's clients, for the ports on one address of the family `at` or else on all.
fn allowed(spec: &IngressSpec, family: Family, at: Option<Family>) -> Elements {
    let mut elements = Elements::new();
    for range in allowed_ranges(spec) {
        if range.address.map(Family::of) != at {
            continue;
        }
        let destination = range.address.map(octets).unwrap_or_default();
        let key = |port, client| [port_key(port), destination.clone(), octets(client)].concat();
        let prefixes = range
            .prefixes
            .iter()
            .copied()
            .filter(|prefix| Family::of(prefix.addr()) == family);
        // Ranges must not overlap.
        for prefix in IpNet::aggregate(&prefixes.collect()) {
            let end = key(&range.last, prefix.broadcast());
            elements.insert(key(&range.first, prefix.network()), MapData::RangeEnd(end));
        }
    }
    elements
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use super::*;
    use crate::spec::Protocol;

    fn layout(spec: IngressSpec) -> IngressLayout {
        let table = "weft-ingress".to_owned();
        let sockets = true;
        IngressLayout {
            table,
            spec,
            sockets,
        }
    }

    #[test]
    fn elements_match_the_rules() {
        let port = (Protocol::Udp, NonZeroU16::new(0x1234).unwrap());
        let layout = layout(IngressSpec {
            entries: [([2, 0x42, 10, 0, 0, 2], 2)].into(),
            peers: [("192.0.2.1", "10.0.0.1"), ("2001:db8::1", "fd00::1")]
                .map(|(host, mesh)| crate::ingress::PeerAddress {
                    host: host.parse().unwrap(),
                    mesh: mesh.parse().unwrap(),
                })
                .into(),
            snat_ports: [port].into(),
            sources: [("192.0.2.9".parse().unwrap(), 7)].into(),
            ..IngressSpec::default()
        });
        let zone = [2u16.to_ne_bytes(), [0; 2]].concat();
        assert_eq!(
            layout.elements(IngressSet::Replies),
            [(zone.clone(), value(0x1002))].into()
        );
        let zone = MapData::Value(zone);
        let sources = layout.elements(IngressSet::Sources(Family::V4));
        assert_eq!(sources, [(vec![192, 0, 2, 9], value(7))].into());
        assert!(layout.elements(IngressSet::Sources(Family::V6)).is_empty());
        assert_eq!(
            layout.elements(IngressSet::Zones),
            [(vec![2, 0x42, 10, 0, 0, 2], zone)].into()
        );
        let key = vec![17, 0, 0, 0, 0x12, 0x34, 0, 0];
        assert_eq!(
            layout.elements(IngressSet::Rewritten),
            [(key, MapData::Other)].into()
        );
        let key = vec![192, 0, 2, 1, 10, 0, 0, 1];
        let peers4 = layout.elements(IngressSet::Peers(Family::V4));
        assert_eq!(peers4, [(key, MapData::Other)].into());
        assert_eq!(layout.elements(IngressSet::Peers(Family::V6)).len(), 1);
        for (set, map) in IngressSet::ALL.into_iter().zip(layout.maps()) {
            let mut keys = layout.elements(set).into_keys();
            assert!(keys.all(|key| key.len() == map.key_len as usize));
        }
    }

    #[test]
    fn prefixes_become_disjoint_ranges() {
        let port = (Protocol::Tcp, NonZeroU16::new(80).unwrap());
        let prefixes = ["10.0.0.0/8", "10.1.0.0/16", "192.0.2.7/32", "2001:db8::/32"];
        let prefixes = prefixes.map(|prefix| prefix.parse().unwrap()).into();
        let layout = layout(IngressSpec {
            allowed: [(port, prefixes)].into(),
            ..IngressSpec::default()
        });
        assert_eq!(layout.elements(IngressSet::Restricted).len(), 1);
        let key = |address: [u8; 4]| [vec![6, 0, 0, 0, 0, 80, 0, 0], address.to_vec()].concat();
        let range = |first, last| (key(first), MapData::RangeEnd(key(last)));
        assert_eq!(
            layout.elements(IngressSet::Allowed(Family::V4)),
            [
                range([10, 0, 0, 0], [10, 255, 255, 255]),
                range([192, 0, 2, 7], [192, 0, 2, 7])
            ]
            .into()
        );
        assert_eq!(layout.elements(IngressSet::Allowed(Family::V6)).len(), 1);
    }
}
