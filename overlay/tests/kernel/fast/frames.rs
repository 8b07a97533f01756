//! Generates frames and tunnel packets: valid ones, and ones with a few forged or damaged fields.

use fastrand::Rng;

use crate::lab::{VXLAN_PORT, mac};

/// Every frame ends with this text and its number.
pub(super) const TAG: &[u8] = b"weft-fast";
/// Endpoints of h1, then of h2. The last number belongs to nobody.
const ENDPOINTS: [u8; 6] = [2, 4, 5, 3, 6, 77];

pub(super) struct Generator(pub(super) Rng);

impl Generator {
    /// Returns `usual` most of the time.
    fn mostly<T: Copy>(&mut self, usual: T, others: &[T]) -> T {
        if self.0.u8(..12) == 0 {
            self.pick(others)
        } else {
            usual
        }
    }

    pub(super) fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.0.usize(..all.len())]
    }

    /// Returns a frame of an endpoint. Its IP destination belongs to nobody, so it has no answer.
    pub(super) fn frame(&mut self, from: u8, number: u16) -> Vec<u8> {
        let to = mac(self.pick(&ENDPOINTS)).0;
        let to = self.mostly(
            to,
            &[[0xff; 6], [1, 0, 0x5e, 0, 0, 1], [1, 0x80, 0xc2, 0, 0, 0]],
        );
        let other = mac(self.pick(&ENDPOINTS)).0;
        let source = self.mostly(mac(from).0, &[other, other, [0; 6], [3; 6]]);
        let mut frame = [to, source].concat();
        let tags: [&[u8]; 3] = [
            &[0x81, 0, 0, 0],
            &[0x81, 0, 0, 7],
            &[0x81, 0, 0, 0, 0x81, 0, 0, 0],
        ];
        frame.extend(self.mostly(&[][..], &tags));
        // 200 is reserved.
        let sender = self.mostly(from, &[2, 3, 4, 200, 0]);
        let length = self.mostly(100, &[80, 1449, 1450, 1451, 1454]);
        let (protocol, mut packet) = if self.0.bool() {
            ([8, 0], self.ipv4(sender, length))
        } else {
            ([0x86, 0xdd], self.ipv6(sender, length))
        };
        frame.extend(self.mostly(protocol, &[[8, 0], [0x86, 0xdd], [8, 6], [0x88, 0xb5]]));
        packet.resize(usize::from(length) - TAG.len() - 2, 0);
        [&frame, &packet, TAG, &number.to_be_bytes()].concat()
    }

    fn ipv4(&mut self, sender: u8, length: u16) -> Vec<u8> {
        let mut header = vec![self.mostly(0x45, &[0x46, 0x44, 0x65]), self.0.u8(..)];
        header.extend(
            self.mostly(length, &[20, length - 1, length + 1])
                .to_be_bytes(),
        );
        header.extend([0, self.0.u8(..2), self.mostly(0x40, &[0, 0x20, 1]), 0, 64]);
        header.extend([self.pick(&[1, 6, 17]), 0, 0]);
        header.extend(if sender == 0 {
            [0; 4]
        } else {
            [10, 0, 1, sender]
        });
        header.extend([10, 0, 1, 99]);
        header
    }

    fn ipv6(&mut self, sender: u8, length: u16) -> Vec<u8> {
        let address = |n| [&[0xfd, 0x11][..], &[0; 13], &[n]].concat();
        let mut header = vec![self.mostly(0x60, &[0x40]), self.0.u8(..), 0, 0];
        header.extend(self.mostly(length - 40, &[0, length]).to_be_bytes());
        let next = self.pick(&[6, 17, 17, 58, 0]);
        header.extend([next, self.pick(&[64, 255])]);
        let mut source = if sender == 0 {
            vec![0; 16]
        } else {
            address(sender)
        };
        source[self.0.usize(..16)] ^= self.mostly(0, &[0x10]);
        header.extend(source);
        header.extend(address(99));
        if next == 0 {
            header.extend([58, 0, 1, 4, 0, 0, 0, 0]);
        }
        // As ICMPv6: an echo request, a router or neighbour advertisement, a redirect.
        header.push(self.pick(&[128, 134, 136, 137]));
        header
    }

    /// Returns a packet from h2 to h1, whose uplink has the address `card`.
    pub(super) fn tunnel_packet(&mut self, card: [u8; 6], number: u16) -> Vec<u8> {
        let from = self.pick(&[3, 6]);
        let inner = self.frame(from, number);
        let length = 36 + inner.len() as u16;
        let mut ip = vec![0x45, self.0.u8(..)];
        ip.extend(self.mostly(length, &[length + 1, length - 1]).to_be_bytes());
        ip.extend(
            [
                &number.to_be_bytes()[..],
                &[self.mostly(0, &[0x40, 0x20, 1]), 0],
            ]
            .concat(),
        );
        ip.extend([64, self.mostly(17, &[136]), 0, 0]);
        // 3 is a member without endpoints, and 9 a stranger.
        ip.extend([198, 18, 0, self.mostly(2, &[3, 9, 1])]);
        ip.extend([198, 18, 0, self.mostly(1, &[8])]);
        let check = checksum(&ip) ^ self.mostly(0, &[1]);
        ip[10..12].copy_from_slice(&check.to_be_bytes());
        let udp = [
            600,
            self.mostly(VXLAN_PORT, &[VXLAN_PORT + 1]),
            self.mostly(length - 20, &[length, length - 21]),
            self.mostly(0, &[0x1234]),
        ];
        let flags: u32 = self.mostly(0x0800_0000, &[0, 0x0c00_0000, 0x0800_0001]);
        let vni: u32 = self.mostly(4097 << 8, &[4098 << 8, 4099 << 8, 4097 << 8 | 1]);
        let card = self.mostly(card, &[[2; 6]]);
        let tag = self.mostly(&[][..], &[&[0x81, 0, 0, 7]]);
        let ethernet = [&card[..], &[2, 0, 0, 0, 0, 2], tag, &[8, 0]].concat();
        let vxlan = [flags, vni].map(u32::to_be_bytes).concat();
        [
            ethernet,
            ip,
            udp.map(u16::to_be_bytes).concat(),
            vxlan,
            inner,
        ]
        .concat()
    }
}

pub(super) fn checksum(header: &[u8]) -> u16 {
    let words = header.chunks(2);
    let sum: u32 = words
        .map(|it| u32::from(it[0]) << 8 | u32::from(it[1]))
        .sum();
    let sum = (sum >> 16) + (sum & 0xffff);
    !(sum + (sum >> 16)) as u16
}
