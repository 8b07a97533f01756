//! Rules of a cluster that is encrypted as a whole.

use std::net::IpAddr;

use weft_netns::Family;
use weft_netns::nft::condition::{is_family, is_udp, is_udp_to};
use weft_netns::nft::{
    Chain, Expr, Hook, KeyType, Map, MapData, MapTarget, MetaKey, PayloadBase, Register, Rule,
    TableContent,
};

use super::{ARRIVED, HostSpec, R, TABLE, VNI_LEN, VNI_OFFSET, set_elements};
use crate::rewrite::{
    DESTINATION, DESTINATION_PORT, PRIORITY_FILTERED, PRIORITY_FROM_VTEP, PRIORITY_TO_VTEP, SOURCE,
    set_address, set_port,
};

/// This host's address by that of a peer, where it is not the VTEP; and these pairs.
const SOURCES: &str = "sources";
const PAIRS: &str = "pairs";
const TO_VTEP: &str = "to-vtep";
const FROM_VTEP: &str = "from-vtep";

const OWN_PORT: &str = "own-port";
const FILTERED: &str = "filtered";
/// Mark of decrypted packets while they have the port of ESP.
pub(super) const MARK_AS_ESP: u32 = 0x0786;

/// Lets a host with a private and a public interface meet each peer on the right one. Both data paths receive
/// only at the VTEP, and the kernel's ESP also sends only from there.
pub(super) fn add_routes(content: &mut TableContent, spec: &HostSpec) {
    let routes = Vec::from_iter(spec.routes.iter().filter(|route| route.local != spec.local));
    let (IpAddr::V4(vtep), false) = (spec.local, routes.is_empty()) else {
        return;
    };
    let address = KeyType::IPV4_ADDR;
    content.maps.extend([
        Map::new(TABLE, SOURCES, &[address], MapTarget::value(&[address])),
        Map::new(TABLE, PAIRS, &[address, address], MapTarget::Nothing),
    ]);
    let sources = routes.iter().map(|it| {
        (
            it.remote.octets().to_vec(),
            MapData::Value(it.local.octets().to_vec()),
        )
    });
    let pairs = routes
        .iter()
        .map(|it| [it.remote.octets(), it.local.octets()].concat());
    content
        .elements
        .insert(SOURCES.to_owned(), sources.collect());
    content
        .elements
        .insert(PAIRS.to_owned(), set_elements(pairs));
    content.chains.extend([
        Chain::new(TABLE, TO_VTEP).at("filter", Hook::INPUT, PRIORITY_TO_VTEP),
        Chain::new(TABLE, FROM_VTEP).at("route", Hook::OUTPUT, PRIORITY_FROM_VTEP),
    ]);
    let second = Register::slot(1);
    let arriving = [
        &is_family(Family::V4)[..],
        &is_udp_to(spec.esp_port),
        &[
            R.source_address(Family::V4),
            second.destination_address(Family::V4),
            R.is_in(PAIRS),
        ],
        &[R.constant(vtep.octets()), set_address(DESTINATION)],
    ];
    let leaving = [
        &is_family(Family::V4)[..],
        &is_udp(),
        &[R.source_port(), R.is(&spec.esp_port.to_be_bytes())],
        &[R.source_address(Family::V4), R.is(&vtep.octets())],
        &[
            R.destination_address(Family::V4),
            R.mapped(SOURCES),
            set_address(SOURCE),
        ],
    ];
    content.rules.extend([
        Rule::new(TABLE, TO_VTEP, arriving.concat()),
        Rule::new(TABLE, FROM_VTEP, leaving.concat()),
    ]);
}

/// A packet passes the host's firewall again after its decryption. It then keeps the port at which it has arrived, so that
/// one rule permits it. The inner port returns afterwards, so the checksum needs no update.
pub(super) fn add_single_port(content: &mut TableContent, spec: &HostSpec) {
    let Some(exceptions) = &spec.as_esp_except else {
        return;
    };
    content.maps.push(Map::new(
        TABLE,
        OWN_PORT,
        &[KeyType::IPV4_ADDR],
        MapTarget::Nothing,
    ));
    let networks = exceptions
        .iter()
        .map(|vni| (vni << 8).to_be_bytes().to_vec());
    content
        .elements
        .insert(OWN_PORT.to_owned(), set_elements(networks));
    content
        .chains
        .push(Chain::new(TABLE, FILTERED).at("filter", Hook::INPUT, PRIORITY_FILTERED));
    let rule = |chain, conditions: [Expr; 2], port: u16, mark: u32| {
        let changes = [
            R.constant(port.to_be_bytes()),
            set_port(DESTINATION_PORT, None),
            R.constant(mark.to_ne_bytes()),
            R.set_meta(MetaKey::MARK),
        ];
        Rule::new(
            TABLE,
            chain,
            [&conditions[..], &is_udp(), &changes].concat(),
        )
    };
    let is_covered = [
        R.payload(PayloadBase::TRANSPORT, VNI_OFFSET, VNI_LEN),
        R.is_not_in(OWN_PORT),
    ];
    let is_marked = [R.meta(MetaKey::MARK), R.is(&MARK_AS_ESP.to_ne_bytes())];
    // The earlier rules of the first chain have dropped all packets that were not decrypted.
    content.rules.extend([
        rule(ARRIVED, is_covered, spec.esp_port, MARK_AS_ESP),
        rule(FILTERED, is_marked, spec.inner_port, 0),
    ]);
}
