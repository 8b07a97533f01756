//! Frames of ARP (RFC 826) and neighbour discovery (RFC 4861).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use socket2::SockFilter;

use crate::checksum::checksum;
use crate::spec::Mac;

const BROADCAST: Mac = Mac([0xff; 6]);
/// `ff02::1`, the all-nodes group.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Prefix of the solicited-node groups (RFC 4291 section 2.7.1).
const SOLICITED_NODE: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
/// Start of an ARP request: Ethernet, IPv4, the lengths of their addresses, and the operation.
const ARP_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
const ICMP6: u8 = 58;
/// Shows that a packet has passed no router.
const HOP_LIMIT: u8 = 255;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// First word of an IPv6 header.
const PLAIN: [u8; 4] = [0x60, 0, 0, 0];
/// The same word with the flow label of an offer.
const OFFER: [u8; 4] = [0x60, 0, 0x77, 0x66];

/// Offsets in a frame.
mod offset {
    pub(super) const SOURCE: usize = 6;
    pub(super) const PROTOCOL: usize = 12;
    pub(super) const PAYLOAD: usize = 14;
    pub(super) const ARP_SENDER_MAC: usize = 22;
    pub(super) const ARP_SENDER: usize = 28;
    pub(super) const ARP_TARGET_MAC: usize = 32;
    pub(super) const ARP_TARGET: usize = 38;
    pub(super) const NEXT_HEADER: usize = 20;
    pub(super) const ICMP_TYPE: usize = 54;
    pub(super) const ICMP_TARGET: usize = 62;
}

/// Bytes of a frame that [`parse`] needs.
pub(crate) const FRAME_BYTES: usize = offset::ICMP_TARGET + 16;

/// The receivers of a question for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// Every machine that may have the address.
    Broadcast,
    /// One machine.
    Unicast(Mac),
    /// One node, which should take the address. Kernels treat it as an ordinary question.
    Offer(Mac),
}

/// The meaning of a frame for one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    /// The sender has the address.
    Claim,
    /// The sender asks for it.
    Question(Question),
}

/// Builds a gratuitous ARP request (RFC 5227 section 3), or an unsolicited advertisement that overrides cached entries
/// (RFC 4861 section 7.2.6).
pub(crate) fn announcement(address: IpAddr, mac: Mac) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp(BROADCAST, (mac, address), (Mac::ZERO, address)),
        IpAddr::V6(address) => {
            let head = [ADVERTISEMENT, 0, 0, 0, 0x20, 0, 0, 0];
            // Option 2, length of one eight-byte unit: the target's MAC address.
            let message = [&head[..], &address.octets(), &[2, 1], &mac.0].concat();
            icmp6(
                PLAIN,
                (mac, address),
                (group_mac(ALL_NODES), ALL_NODES),
                message,
            )
        }
    }
}

/// Builds a question for `address` from a link with a MAC address and an own address.
pub(crate) fn question(address: IpAddr, (mac, own): (Mac, IpAddr), kind: Question) -> Vec<u8> {
    let (to, is_offer) = match kind {
        Question::Broadcast => (None, false),
        Question::Unicast(to) => (Some(to), false),
        Question::Offer(to) => (Some(to), true),
    };
    match (address, own) {
        // A probe has no sender address (RFC 5227 section 2.1.1), so no reverse path filter applies.
        (IpAddr::V4(address), _) => {
            let target = to.filter(|_| is_offer).unwrap_or(Mac::ZERO);
            arp(
                to.unwrap_or(BROADCAST),
                (mac, Ipv4Addr::UNSPECIFIED),
                (target, address),
            )
        }
        (IpAddr::V6(address), own) => {
            let own = match own {
                IpAddr::V6(own) => own,
                IpAddr::V4(_) => mac.link_local(),
            };
            let group =
                Ipv6Addr::from_bits(SOLICITED_NODE.to_bits() | (address.to_bits() & 0xff_ffff));
            let to = to.map_or((group_mac(group), group), |to| (to, address));
            let head = [SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
            // Option 1: the source's MAC address.
            let message = [&head[..], &address.octets(), &[1, 1], &mac.0].concat();
            icmp6(
                if is_offer { OFFER } else { PLAIN },
                (mac, own),
                to,
                message,
            )
        }
    }
}

/// Returns the sender and the meaning of a frame that concerns `address`, as a link with `own` receives it.
pub(crate) fn parse(frame: &[u8], address: IpAddr, own: Mac) -> Option<(Mac, Message)> {
    let to = Mac(field(frame, 0)?);
    // A promiscuous link also receives the frames of other machines.
    if to.is_unicast() && to != own {
        return None;
    }
    let question = |is_offer| match (to == own, is_offer) {
        (false, _) => Message::Question(Question::Broadcast),
        (true, false) => Message::Question(Question::Unicast(own)),
        (true, true) => Message::Question(Question::Offer(own)),
    };
    let start: [u8; 8] = field(frame, offset::PAYLOAD)?;
    match (address, u16::from_be_bytes(field(frame, offset::PROTOCOL)?)) {
        (IpAddr::V4(address), ARP) if start[..6] == ARP_REQUEST[..6] => {
            let from = Mac(field(frame, offset::ARP_SENDER_MAC)?);
            let sender = field(frame, offset::ARP_SENDER)?;
            if sender == address.octets() {
                return Some((from, Message::Claim));
            }
            let is_asked =
                start == ARP_REQUEST && field(frame, offset::ARP_TARGET)? == address.octets();
            let is_offer = sender == [0; 4] && field(frame, offset::ARP_TARGET_MAC)? == own.0;
            is_asked.then(|| (from, question(is_offer)))
        }
        (IpAddr::V6(address), IPV6) if start[6..] == [ICMP6, HOP_LIMIT] => {
            let message = match field(frame, offset::ICMP_TYPE)? {
                [ADVERTISEMENT, 0] => Message::Claim,
                [SOLICITATION, 0] => question(start[..4] == OFFER),
                _ => return None,
            };
            let from = Mac(field(frame, offset::SOURCE)?);
            (field(frame, offset::ICMP_TARGET)? == address.octets()).then_some((from, message))
        }
        _ => None,
    }
}

/// Returns the `EtherType` of the frames about an address, and a socket filter that drops most other ones.
pub(crate) fn filter(address: IpAddr) -> (u16, [SockFilter; 6]) {
    let load = |size: u32, at: usize| {
        SockFilter::new(
            (libc::BPF_LD | libc::BPF_ABS | size) as u16,
            0,
            0,
            at as u32,
        )
    };
    let equals = |value, then, otherwise| {
        SockFilter::new(
            (libc::BPF_JMP | libc::BPF_JEQ) as u16,
            then,
            otherwise,
            value,
        )
    };
    let keep = |bytes: usize| SockFilter::new(libc::BPF_RET as u16, 0, 0, bytes as u32);
    let (protocol, [a, b, c, d]) = match address {
        IpAddr::V4(address) => (
            ARP,
            [
                load(libc::BPF_W, offset::ARP_SENDER),
                equals(address.to_bits(), 2, 0),
                load(libc::BPF_W, offset::ARP_TARGET),
                equals(address.to_bits(), 0, 1),
            ],
        ),
        IpAddr::V6(address) => (
            IPV6,
            [
                load(libc::BPF_B, offset::NEXT_HEADER),
                equals(ICMP6.into(), 0, 3),
                load(libc::BPF_W, FRAME_BYTES - 4),
                equals(address.to_bits() as u32, 0, 1),
            ],
        ),
    };
    (protocol, [a, b, c, d, keep(FRAME_BYTES), keep(0)])
}

fn field<const N: usize>(frame: &[u8], at: usize) -> Option<[u8; N]> {
    frame.get(at..)?.first_chunk().copied()
}

fn arp(to: Mac, (mac, sender): (Mac, Ipv4Addr), (target_mac, target): (Mac, Ipv4Addr)) -> Vec<u8> {
    let header = [&to.0[..], &mac.0, &ARP.to_be_bytes(), &ARP_REQUEST].concat();
    [
        &header[..],
        &mac.0,
        &sender.octets(),
        &target_mac.0,
        &target.octets(),
    ]
    .concat()
}

/// Wraps a message, and fills in its checksum.
fn icmp6(
    first_word: [u8; 4],
    from: (Mac, Ipv6Addr),
    to: (Mac, Ipv6Addr),
    mut message: Vec<u8>,
) -> Vec<u8> {
    let length = u8::try_from(message.len()).unwrap_or_default();
    let addresses = [from.1.octets(), to.1.octets()].concat();
    let pseudo = [&addresses[..], &[0, 0, 0, length, 0, 0, 0, ICMP6], &message].concat();
    message[2..4].copy_from_slice(&checksum(&pseudo).to_be_bytes());
    let ethernet = [&to.0.0[..], &from.0.0, &IPV6.to_be_bytes()].concat();
    [
        &ethernet[..],
        &first_word,
        &[0, length, ICMP6, HOP_LIMIT],
        &addresses,
        &message,
    ]
    .concat()
}

/// Returns the MAC address of a multicast group (RFC 2464 section 7).
fn group_mac(group: Ipv6Addr) -> Mac {
    let [.., a, b, c, d] = group.octets();
    Mac([0x33, 0x33, a, b, c, d])
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENDER: Mac = Mac([2, 0, 0, 0, 0, 1]);
    const OWN: Mac = Mac([2, 0, 0, 0, 0, 2]);

    /// Returns an address, another one of its subnet, and the frames about the first with their meanings.
    fn samples() -> impl Iterator<Item = (IpAddr, IpAddr, Vec<u8>, Message)> {
        let pairs = [["192.0.2.9", "192.0.2.1"], ["2001:db8::9", "2001:db8::1"]];
        pairs.into_iter().flat_map(|pair| {
            let [address, other] = pair.map(|it| it.parse().unwrap());
            let kinds = [
                Question::Broadcast,
                Question::Unicast(OWN),
                Question::Offer(OWN),
            ];
            let questions = kinds.map(|it| {
                (
                    question(address, (SENDER, other), it),
                    Message::Question(it),
                )
            });
            let frames = questions
                .into_iter()
                .chain([(announcement(address, SENDER), Message::Claim)]);
            frames.map(move |(frame, message)| (address, other, frame, message))
        })
    }

    #[test]
    fn frames_concern_one_address_and_receiver() {
        for (address, other, frame, message) in samples() {
            assert_eq!(parse(&frame, address, OWN), Some((SENDER, message)));
            assert_eq!(parse(&frame, other, OWN), None);
            let is_for_all = matches!(
                message,
                Message::Claim | Message::Question(Question::Broadcast)
            );
            assert_eq!(parse(&frame, address, Mac([2; 6])).is_some(), is_for_all);
        }
    }

    #[test]
    fn damaged_frames_cause_no_panic() {
        let mut random = fastrand::Rng::with_seed(1);
        for (address, _, frame, _) in samples() {
            assert_eq!(parse(&frame[..offset::ARP_SENDER], address, OWN), None);
            for _ in 0..10_000 {
                let mut frame = frame.clone();
                let at = random.usize(..frame.len());
                frame[at] = random.u8(..);
                parse(&frame[..random.usize(..=frame.len())], address, OWN);
            }
        }
    }
}
