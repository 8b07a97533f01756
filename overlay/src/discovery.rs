//! The frames of ARP and neighbour discovery by which nodes ask for an address, offer it and announce it.

use std::net::IpAddr;

use etherparse::icmpv6::Icmpv6PayloadSlice;
use etherparse::{
    ArpEthIpv4Packet, ArpOperation, EtherType, Ethernet2Header, Icmpv6Slice, IpNumber,
    Ipv6FlowLabel, Ipv6Header,
};
use socket2::SockFilter;
use weft_netns::neighbour::{Discovery, HOP_LIMIT, Station, arp_frame, parse_arp};

use crate::spec::Mac;

const BROADCAST: Mac = Mac([0xff; 6]);
/// The flow label that marks a solicitation as an offer.
const OFFER: u32 = 0x7766;

/// Offsets in a frame, for the socket filter.
mod offset {
    pub(super) const ARP_SENDER: usize = 28;
    pub(super) const ARP_TARGET: usize = 38;
    pub(super) const NEXT_HEADER: usize = 20;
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
        IpAddr::V4(address) => {
            let request = ArpEthIpv4Packet {
                operation: ArpOperation::REQUEST,
                sender_mac: mac.0,
                sender_ipv4: address.octets(),
                target_mac: Mac::ZERO.0,
                target_ipv4: address.octets(),
            };
            arp_frame(BROADCAST.0, &request)
        }
        IpAddr::V6(address) => {
            let discovery = Discovery {
                source: Station {
                    mac: mac.0,
                    address,
                },
                destination: Station::ALL_NODES,
                target: address,
                flow_label: Ipv6FlowLabel::ZERO,
            };
            discovery.advertisement().to_vec()
        }
    }
}

/// Builds a question for `address` from a link with a MAC address and an own address.
pub(crate) fn question(address: IpAddr, (mac, own): (Mac, IpAddr), kind: Question) -> Vec<u8> {
    let receiver = match kind {
        Question::Broadcast => None,
        Question::Unicast(receiver) | Question::Offer(receiver) => Some(receiver),
    };
    match address {
        IpAddr::V4(address) => {
            let request = ArpEthIpv4Packet {
                operation: ArpOperation::REQUEST,
                sender_mac: mac.0,
                // A probe has no sender address (RFC 5227 section 2.1.1), so no reverse path filter applies.
                sender_ipv4: [0; 4],
                target_mac: match kind {
                    Question::Offer(receiver) => receiver.0,
                    _ => Mac::ZERO.0,
                },
                target_ipv4: address.octets(),
            };
            arp_frame(receiver.unwrap_or(BROADCAST).0, &request)
        }
        IpAddr::V6(address) => {
            let own = match own {
                IpAddr::V6(own) => own,
                IpAddr::V4(_) => mac.link_local(),
            };
            let flow_label = if matches!(kind, Question::Offer(_)) {
                OFFER
            } else {
                0
            };
            let discovery = Discovery {
                source: Station {
                    mac: mac.0,
                    address: own,
                },
                destination: receiver.map_or(Station::solicited_node(address), |Mac(mac)| {
                    Station { mac, address }
                }),
                target: address,
                flow_label: flow_label.try_into().unwrap_or_default(),
            };
            discovery.solicitation().to_vec()
        }
    }
}

/// Returns the sender and the meaning of a frame that concerns `address`, as a link with `own` receives it.
pub(crate) fn parse(frame: &[u8], address: IpAddr, own: Mac) -> Option<(Mac, Message)> {
    let (ethernet, payload) = Ethernet2Header::from_slice(frame).ok()?;
    let to = Mac(ethernet.destination);
    // A promiscuous link also receives the frames of other machines.
    if to.is_unicast() && to != own {
        return None;
    }
    let question = |is_offer| match (to == own, is_offer) {
        (false, _) => Message::Question(Question::Broadcast),
        (true, false) => Message::Question(Question::Unicast(own)),
        (true, true) => Message::Question(Question::Offer(own)),
    };
    match (address, ethernet.ether_type) {
        (IpAddr::V4(address), EtherType::ARP) => {
            let packet = parse_arp(payload)?;
            let from = Mac(packet.sender_mac);
            if packet.sender_ipv4 == address.octets() {
                return Some((from, Message::Claim));
            }
            let is_asked =
                packet.operation == ArpOperation::REQUEST && packet.target_ipv4 == address.octets();
            let is_offer = packet.sender_ipv4 == [0; 4] && packet.target_mac == own.0;
            is_asked.then(|| (from, question(is_offer)))
        }
        (IpAddr::V6(address), EtherType::IPV6) => {
            // The socket filter cuts off the options, so the length in the header does not apply.
            let (header, payload) = Ipv6Header::from_slice(payload).ok()?;
            if header.next_header != IpNumber::IPV6_ICMP || header.hop_limit != HOP_LIMIT {
                return None;
            }
            let message = match Icmpv6Slice::from_slice(payload)
                .ok()?
                .payload_slice()
                .ok()?
            {
                Icmpv6PayloadSlice::NeighborAdvertisement(body)
                    if body.target_address() == address =>
                {
                    Message::Claim
                }
                Icmpv6PayloadSlice::NeighborSolicitation(body)
                    if body.target_address() == address =>
                {
                    question(header.traffic_class == 0 && header.flow_label.value() == OFFER)
                }
                _ => return None,
            };
            Some((Mac(ethernet.source), message))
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
            EtherType::ARP.0,
            [
                load(libc::BPF_W, offset::ARP_SENDER),
                equals(address.to_bits(), 2, 0),
                load(libc::BPF_W, offset::ARP_TARGET),
                equals(address.to_bits(), 0, 1),
            ],
        ),
        IpAddr::V6(address) => (
            EtherType::IPV6.0,
            [
                load(libc::BPF_B, offset::NEXT_HEADER),
                equals(IpNumber::IPV6_ICMP.0.into(), 0, 3),
                load(libc::BPF_W, FRAME_BYTES - 4),
                equals(address.to_bits() as u32, 0, 1),
            ],
        ),
    };
    (protocol, [a, b, c, d, keep(FRAME_BYTES), keep(0)])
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

    /// Agents of different releases elect the holder of an address with these frames.
    #[test]
    fn frames_keep_their_bytes() {
        let frames: Vec<_> = samples()
            .map(|(_, _, frame, _)| weft_base::hex::encode(&frame))
            .collect();
        let golden = [
            "ffffffffffff0200000000010806000108000604000102000000000100000000000000000000c0000209",
            "0200000000020200000000010806000108000604000102000000000100000000000000000000c0000209",
            "0200000000020200000000010806000108000604000102000000000100000000020000000002c0000209",
            "ffffffffffff02000000000108060001080006040001020000000001c0000209000000000000c0000209",
            "3333ff00000902000000000186dd6000000000203aff20010db8000000000000000000000001ff0200000000000000000001ff000009\
             87001c190000000020010db80000000000000000000000090101020000000001",
            "02000000000202000000000186dd6000000000203aff20010db800000000000000000000000120010db8000000000000000000000009\
             8700ec640000000020010db80000000000000000000000090101020000000001",
            "02000000000202000000000186dd6000776600203aff20010db800000000000000000000000120010db8000000000000000000000009\
             8700ec640000000020010db80000000000000000000000090101020000000001",
            "33330000000102000000000186dd6000000000203aff20010db8000000000000000000000009ff020000000000000000000000000001\
             8800f91a2000000020010db80000000000000000000000090201020000000001",
        ];
        assert_eq!(frames, golden);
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
