//! Peers behind NAT, unless the cluster [steers](super::steered) its paths.
//!
//! An SA has one address and port of the peer, which cannot change while it holds its key. The SA uses the
//! peer's own address, and nftables rules translate: they rewrite ESP packets before the kernel opens them
//! and after it has sealed them. A new NAT mapping changes two map entries, and no SA:
//!
//! ```text
//! table inet weft-esp-nat {
//!     map seen { ipv4_addr . inet_service : ipv4_addr; 192.0.2.254 . 20000 : 10.1.1.1 }
//!     map address { ipv4_addr : ipv4_addr; 10.1.1.1 : 192.0.2.254 }
//!     map port { ipv4_addr : inet_service; 10.1.1.1 : 20000 }
//!     set translated { ipv4_addr; 10.1.1.1 }
//!     chain incoming {
//!         type filter hook input priority 30002;
//!         udp dport 4500 udp sport 4500 ip saddr @translated goto home
//!         udp dport 4500 ip saddr set ip saddr . udp sport map @seen goto own-port
//!     }
//!     chain outgoing {
//!         type route hook output priority raw - 2;
//!         udp dport 4500 udp dport set ip daddr map @port ip daddr set ip daddr map @address
//!     }
//! }
//! ```
//!
//! - The kernel opens a packet from an unknown address if the key is valid, and reports the address
//!   (`XFRM_MSG_MAPPING`): [`Translation::learn`]. This packet itself is lost, since the SA's selector does
//!   not match.
//! - A peer may return to its own address. To make the kernel report this, the rules give its packets an
//!   otherwise unused source port, [`HOME`].
//! - The host needs some route to the peer's own address; the rules reroute the packets afterwards.
//! - IPv4 only.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use weft_netns::nft::condition::{is_family, is_udp_to};
use weft_netns::nft::{
    Chain, Elements, Expr, Hook, KeyType, Map, MapData, MapTarget, OwnedTable, Register, Rule,
    TableContent, TableError,
};
use weft_netns::{Family, Netns};

use crate::rewrite::{
    DESTINATION, PRIORITY_FROM_WIRE, PRIORITY_TO_WIRE, SOURCE, SOURCE_PORT, port_rules,
    set_address, set_port,
};

/// Name of the table, which exists while a peer is behind NAT.
pub(super) const TABLE: &str = "weft-esp-nat";
/// Source port for the packets of a recorded peer that come from its own address and port: `tcpmux`, which
/// sends no UDP.
const HOME: u16 = 1;
const R: Register = Register::R1;

const SEEN: &str = "seen";
const ADDRESS: &str = "address";
const PORT: &str = "port";
const TRANSLATED: &str = "translated";
const HOME_CHAIN: &str = "home";
const OWN_PORT: &str = "own-port";

/// Translated addresses of peers, by VTEP address.
type NatAddresses = BTreeMap<Ipv4Addr, SocketAddrV4>;

/// The nftables table and its current entries.
#[derive(Debug)]
pub(super) struct Translation {
    table: OwnedTable,
    esp_port: u16,
    seen: NatAddresses,
}

impl Translation {
    /// Continues with the entries of an earlier process.
    pub(super) fn open(netns: &Netns, esp_port: u16) -> Result<Self, TableError> {
        let mut table = OwnedTable::open_in(netns, TABLE)?;
        let seen = seen_in(&table.content()?.unwrap_or_default());
        Ok(Self {
            table,
            esp_port,
            seen,
        })
    }

    /// Whether any peer is behind NAT.
    pub(super) fn is_used(&self) -> bool {
        !self.seen.is_empty()
    }

    /// Returns the source address of a peer's packets if it is not the peer's own.
    pub(super) fn seen(&self, end: IpAddr) -> Option<SocketAddr> {
        let IpAddr::V4(end) = end else {
            return None;
        };
        self.seen.get(&end).copied().map(SocketAddr::V4)
    }

    /// Records the source address of a packet with a key of peer `end`, as reported for its SA. Ignores the
    /// address of another peer, unless that peer is behind NAT.
    pub(super) fn learn(
        &mut self,
        end: IpAddr,
        from: SocketAddr,
        is_peer: impl Fn(IpAddr) -> bool,
    ) -> Result<(), TableError> {
        let is_another = from.ip() != end && from.port() == self.esp_port && is_peer(from.ip());
        let is_taken = is_another && self.seen(from.ip()).is_none();
        let (IpAddr::V4(end), SocketAddr::V4(from), false) = (end, from, is_taken) else {
            return Ok(());
        };
        let seen = learned(&self.seen, self.esp_port, end, from);
        self.set(seen)
    }

    /// Sets addresses that no packet has confirmed yet. They displace no other peer, because only one host behind a router
    /// has the usual port there.
    pub(super) fn suggest(
        &mut self,
        moves: &[(IpAddr, SocketAddr)],
        is_peer: impl Fn(IpAddr) -> bool,
    ) -> Result<(), TableError> {
        let mut seen = self.seen.clone();
        for pair in moves {
            if let (IpAddr::V4(end), SocketAddr::V4(to)) = *pair
                && (*to.ip() == end || !is_peer((*to.ip()).into()))
                && !seen.values().any(|taken| *taken == to)
            {
                seen = learned(&seen, self.esp_port, end, to);
            }
        }
        if seen == self.seen {
            return Ok(());
        }
        self.set(seen)
    }

    /// Removes entries of former peers, and repairs external changes.
    pub(super) fn keep(&mut self, is_peer: impl Fn(IpAddr) -> bool) -> Result<(), TableError> {
        if !self.is_used() {
            return Ok(());
        }
        let mut seen = self.seen.clone();
        seen.retain(|end, _| is_peer((*end).into()));
        self.set(seen)
    }

    /// Removes the table.
    pub(super) fn remove(&mut self) -> Result<(), TableError> {
        self.seen.clear();
        self.table.remove()
    }

    fn set(&mut self, seen: NatAddresses) -> Result<(), TableError> {
        if seen.is_empty() {
            self.table.remove()?;
        } else {
            self.table.reconcile(&content(&seen, self.esp_port))?;
        }
        self.seen = seen;
        Ok(())
    }
}

/// Returns the entries after a packet of peer `end` came from `from`.
fn learned(seen: &NatAddresses, esp_port: u16, end: Ipv4Addr, from: SocketAddrV4) -> NatAddresses {
    let mut seen = seen.clone();
    if from == SocketAddrV4::new(end, HOME) {
        seen.remove(&end);
        return seen;
    }
    // The rules replaced a recorded address by that peer's own: look up the original.
    let other = Some(from.ip()).filter(|other| from.port() == esp_port && **other != end);
    let from = other
        .and_then(|other| seen.get(other))
        .copied()
        .unwrap_or(from);
    seen.retain(|peer, there| *peer != end && *there != from);
    if from != SocketAddrV4::new(end, esp_port) {
        seen.insert(end, from);
    }
    seen
}

/// Reads the entries from the table's content.
fn seen_in(content: &TableContent) -> NatAddresses {
    let elements = content.elements.get(SEEN).into_iter().flatten();
    let entry = |(key, data): (&Vec<u8>, &MapData)| {
        let MapData::Value(end) = data else {
            return None;
        };
        let [a, b, c, d, high, low, ..] = key[..] else {
            return None;
        };
        let from = SocketAddrV4::new([a, b, c, d].into(), u16::from_be_bytes([high, low]));
        let end: [u8; 4] = end.as_slice().try_into().ok()?;
        Some((end.into(), from))
    };
    elements.filter_map(entry).collect()
}

fn content(seen: &NatAddresses, esp_port: u16) -> TableContent {
    let is_esp = [&is_family(Family::V4)[..], &is_udp_to(esp_port)].concat();
    let source = R.source_address(Family::V4);
    let destination = R.destination_address(Family::V4);
    let home = [
        &is_esp[..],
        &[R.source_port(), R.is(&esp_port.to_be_bytes())],
        &[source.clone(), R.is_in(TRANSLATED), Expr::goto(HOME_CHAIN)],
    ];
    let incoming = [
        &is_esp[..],
        &[source, Register::slot(1).source_port(), R.mapped(SEEN)],
        &[set_address(SOURCE), Expr::goto(OWN_PORT)],
    ];
    // The kernel sends ESP over IPv4 without a UDP checksum (RFC 3948 section 2.1).
    let outgoing = [
        &is_esp[..],
        &[destination.clone(), R.mapped(PORT), set_port(2, None)],
        &[destination, R.mapped(ADDRESS), set_address(DESTINATION)],
    ];
    let rule = |chain, exprs| Rule::new(TABLE, chain, exprs);
    let chain = |name| Chain::new(TABLE, name);
    let mut rules = vec![
        rule("incoming", home.concat()),
        rule("incoming", incoming.concat()),
        rule("outgoing", outgoing.concat()),
    ];
    rules.extend(port_rules(TABLE, HOME_CHAIN, SOURCE_PORT, HOME));
    rules.extend(port_rules(TABLE, OWN_PORT, SOURCE_PORT, esp_port));
    TableContent {
        chains: vec![
            chain("incoming").at("filter", Hook::INPUT, PRIORITY_FROM_WIRE),
            chain("outgoing").at("route", Hook::OUTPUT, PRIORITY_TO_WIRE),
            chain(HOME_CHAIN),
            chain(OWN_PORT),
        ],
        maps: maps(),
        rules,
        elements: elements(seen),
    }
}

fn maps() -> Vec<Map> {
    let (address, port) = (KeyType::IPV4_ADDR, KeyType::PORT);
    let map = |name, key: &[KeyType], target| Map::new(TABLE, name, key, target);
    vec![
        map(SEEN, &[address, port], MapTarget::value(&[address])),
        map(ADDRESS, &[address], MapTarget::value(&[address])),
        map(PORT, &[address], MapTarget::value(&[port])),
        map(TRANSLATED, &[address], MapTarget::Nothing),
    ]
}

fn elements(seen: &NatAddresses) -> BTreeMap<String, Elements> {
    let mut elements = BTreeMap::<String, Elements>::new();
    for (end, from) in seen {
        let (end, address) = (end.octets().to_vec(), from.ip().octets().to_vec());
        let port = from.port().to_be_bytes().to_vec();
        let key = [&address[..], &port, &[0; 2]].concat();
        for (name, key, data) in [
            (SEEN, key, MapData::Value(end.clone())),
            (ADDRESS, end.clone(), MapData::Value(address)),
            (PORT, end.clone(), MapData::Value(port)),
            (TRANSLATED, end, MapData::Other),
        ] {
            elements
                .entry(name.to_owned())
                .or_default()
                .insert(key, data);
        }
    }
    elements
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Ipv4Addr = Ipv4Addr::new(10, 1, 1, 1);
    const SECOND: Ipv4Addr = Ipv4Addr::new(10, 1, 1, 2);

    fn outside(port: u16) -> SocketAddrV4 {
        SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 254), port)
    }

    fn learn(seen: &mut NatAddresses, end: Ipv4Addr, from: SocketAddrV4) {
        *seen = learned(seen, 4500, end, from);
    }

    #[test]
    fn last_packet_sets_peer_address() {
        let mut seen = NatAddresses::new();
        learn(&mut seen, FIRST, outside(20_000));
        learn(&mut seen, SECOND, outside(20_001));
        assert_eq!(
            seen,
            [(FIRST, outside(20_000)), (SECOND, outside(20_001))].into()
        );
        learn(&mut seen, FIRST, outside(20_007));
        assert_eq!(seen[&FIRST], outside(20_007));
        // The kernel reports packets from its own address with this port.
        learn(&mut seen, FIRST, SocketAddrV4::new(FIRST, HOME));
        assert_eq!(seen, [(SECOND, outside(20_001))].into());
        learn(&mut seen, SECOND, SocketAddrV4::new(SECOND, 4500));
        assert_eq!(seen, NatAddresses::new());
    }

    #[test]
    fn rewritten_address_is_reassigned() {
        let mut seen = NatAddresses::from([(FIRST, outside(20_000))]);
        learn(&mut seen, SECOND, SocketAddrV4::new(FIRST, 4500));
        assert_eq!(seen, [(SECOND, outside(20_000))].into());
    }

    #[test]
    fn table_round_trips_peer_addresses() {
        let seen = NatAddresses::from([(FIRST, outside(20_000)), (SECOND, outside(4500))]);
        assert_eq!(seen_in(&content(&seen, 4500)), seen);
    }
}
