//! The rules that lead the kernel's ESP along the selected paths.
//!
//! An SA keeps the peer's name as its address. The rules find the pair in the SPI, because all peers behind a relay
//! share an address. A new path changes two map entries, and no SA:
//!
//! ```text
//! table inet weft-esp-paths {
//!     chain incoming {
//!         type filter hook input priority 30002;
//!         udp dport 4500 ip daddr LOCAL ip saddr set PAIR map @sender goto own-port
//!         udp dport 4500 ip daddr LOCAL RECEIVER @others goto relay-port
//!     }
//!     chain outgoing {
//!         type route hook output priority raw - 2;
//!         udp dport 4500 ip saddr LOCAL PAIR @lost drop
//!         udp dport 4500 ip saddr LOCAL udp dport set PAIR map @port ip daddr set PAIR map @address
//!     }
//! }
//! ```
//!
//! The host's routes and filters see only the addresses on the wire. The second rule keeps ESP for other hosts from the
//! kernel, which would drop it. It follows the host's firewall, so that needs no rule for the relay's socket.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use weft_netns::nft::condition::{is_family, is_udp_to};
use weft_netns::nft::{
    Chain, Elements, Expr, Hook, KeyType, Map, MapData, MapTarget, PayloadBase, Register, Rule,
    TableContent,
};
use weft_netns::{Family, octets};

use crate::rewrite::{
    DESTINATION_PORT, PRIORITY_FROM_WIRE, PRIORITY_TO_WIRE, SOURCE_PORT, UDP_SUM, clear_udp_sum,
    port_rules, set_destination, set_port, set_source,
};
use crate::steering::{Pair, SteeringSpec};

/// Name of the table, which exists while the paths are steered.
pub(super) const TABLE: &str = "weft-esp-paths";
/// Offset of the SPI from the UDP header.
const SPI: u32 = 8;
const R: Register = Register::R1;

const SENDER: &str = "sender";
const ADDRESS: &str = "address";
const PORT: &str = "port";
const LOST: &str = "lost";
const OTHERS: &str = "others";
const OWN_PORT: &str = "own-port";
const RELAY_PORT: &str = "relay-port";

/// Everything that the table depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PathRules {
    pub(super) local: SocketAddr,
    pub(super) relay_port: u16,
    pub(super) spec: SteeringSpec,
    /// By the names of the peers that have one.
    pub(super) destinations: BTreeMap<IpAddr, SocketAddr>,
}

impl PathRules {
    /// Whether each peer is reached at its name.
    pub(super) fn is_plain(&self) -> bool {
        let mut destinations = self.destinations.iter();
        destinations.all(|(name, to)| *to == SocketAddr::new(*name, self.local.port()))
    }

    pub(super) fn content(&self) -> TableContent {
        let chain = |name| Chain::new(TABLE, name);
        // No other four-byte type of `nft` has network byte order.
        let map = |name, target| Map::new(TABLE, name, &[KeyType::IPV4_ADDR], target);
        let address = || MapTarget::value(&[KeyType::address(Family::of(self.local.ip()))]);
        TableContent {
            chains: vec![
                chain("incoming").at("filter", Hook::INPUT, PRIORITY_FROM_WIRE),
                chain("outgoing").at("route", Hook::OUTPUT, PRIORITY_TO_WIRE),
                chain(OWN_PORT),
                chain(RELAY_PORT),
            ],
            maps: vec![
                map(SENDER, address()),
                map(ADDRESS, address()),
                map(PORT, MapTarget::value(&[KeyType::PORT])),
                map(LOST, MapTarget::Nothing),
                map(OTHERS, MapTarget::Nothing),
            ],
            rules: self.rules(),
            elements: self.elements(),
        }
    }

    fn rules(&self) -> Vec<Rule> {
        let family = Family::of(self.local.ip());
        let is_esp = [&is_family(family)[..], &is_udp_to(self.local.port())].concat();
        let is_local = |address| [&is_esp[..], &[address, R.is(&octets(self.local.ip()))]].concat();
        let arriving = is_local(R.destination_address(family));
        let leaving = is_local(R.source_address(family));
        let spi = |mask: u32| {
            [
                R.payload(PayloadBase::TRANSPORT, SPI, 4),
                R.masked(&mask.to_be_bytes()),
            ]
        };
        let pair = spi(Pair::MASK);
        // The kernel sends ESP over IPv4 without a UDP checksum (RFC 3948 section 2.1).
        let sum = (family == Family::V6).then_some(UDP_SUM);
        let rule = |chain, parts: &[&[Expr]]| Rule::new(TABLE, chain, parts.concat());
        let mut from_name = vec![R.mapped(SENDER), set_source(family)];
        if family == Family::V6 {
            from_name.extend(clear_udp_sum());
        }
        from_name.push(Expr::goto(OWN_PORT));
        let to_port = [R.mapped(PORT), set_port(DESTINATION_PORT, sum)];
        let to_address = [R.mapped(ADDRESS), set_destination(family)];
        let to_relay = [R.is_in(OTHERS), Expr::goto(RELAY_PORT)];
        let mut rules = vec![
            rule("incoming", &[&arriving, &pair, &from_name]),
            rule("outgoing", &[&leaving, &pair, &[R.is_in(LOST), Expr::DROP]]),
            rule("outgoing", &[&leaving, &pair, &to_port, &pair, &to_address]),
            rule(
                "incoming",
                &[&arriving, &spi(Pair::RECEIVER_MASK), &to_relay],
            ),
        ];
        rules.extend(port_rules(TABLE, OWN_PORT, SOURCE_PORT, self.local.port()));
        rules.extend(port_rules(
            TABLE,
            RELAY_PORT,
            DESTINATION_PORT,
            self.relay_port,
        ));
        rules
    }

    fn elements(&self) -> BTreeMap<String, Elements> {
        let names = [SENDER, ADDRESS, PORT, LOST, OTHERS];
        let mut elements = BTreeMap::from(names.map(|name| (name.to_owned(), Elements::new())));
        let mut add = |name: &str, key: u32, data| {
            let entries = elements.entry(name.to_owned()).or_default();
            entries.insert(key.to_be_bytes().to_vec(), data);
        };
        for (name, peer) in &self.spec.peers {
            let [from, to] = [
                [peer.number, self.spec.number],
                [self.spec.number, peer.number],
            ]
            .map(|[sender, receiver]| Pair { sender, receiver }.bits());
            add(SENDER, from, MapData::Value(octets(*name)));
            add(OTHERS, to & Pair::RECEIVER_MASK, MapData::Other);
            match self.destinations.get(name) {
                Some(at) if at.is_ipv4() == self.local.is_ipv4() => {
                    add(ADDRESS, to, MapData::Value(octets(at.ip())));
                    add(PORT, to, MapData::Value(at.port().to_be_bytes().to_vec()));
                }
                _ => add(LOST, to, MapData::Other),
            }
        }
        elements
    }
}
