//! Generates the frames of TCP and UDP connections: valid ones, and ones with a forged or damaged field.

use fastrand::Rng;

use super::frames::{Generator, TAG, checksum};
use super::{CARD, Sender};
use crate::lab::{VXLAN_PORT, address, address6, mac};

/// The endpoints of h1, then one of h2.
const PARTIES: [u8; 4] = [2, 4, 5, 3];
pub(super) const SERVER_PORTS: [u16; 3] = [80, 81, 82];
pub(super) const FLOOD_PORT: u16 = 9;
/// Connections that take turns.
const OPEN: usize = 24;
/// Bytes after the IP header.
const LENGTH: u16 = 48;

const FIN: u8 = 1;
const SYN: u8 = 2;
const RST: u8 = 4;
const ACK: u8 = 16;

#[derive(Clone, Copy)]
struct End {
    party: u8,
    port: u16,
}

#[derive(Clone, Copy)]
struct Conversation {
    client: End,
    server: End,
    is_tcp: bool,
    is_ipv6: bool,
    sent: u16,
}

pub(super) struct Conversations {
    random: Generator,
    open: Vec<Conversation>,
}

impl Conversations {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: Generator(Rng::with_seed(seed)),
            open: Vec::new(),
        }
    }

    pub(super) fn next(&mut self, number: u16) -> (Sender, Vec<u8>) {
        if self.open.len() < OPEN {
            let new = self.begin(10_000 + number);
            self.open.push(new);
        }
        let index = self.random.0.usize(..self.open.len());
        let talk = self.open[index];
        self.open[index].sent += 1;
        let (is_reply, flags) = match talk.sent {
            0 => (false, SYN),
            1 => (true, SYN | ACK),
            2 => (false, ACK),
            _ if self.random.0.u8(..60) == 0 => {
                self.open.swap_remove(index);
                (self.random.0.bool(), FIN | ACK)
            }
            _ => (self.random.0.bool(), ACK),
        };
        let ends = if is_reply {
            [talk.server, talk.client]
        } else {
            [talk.client, talk.server]
        };
        let mut frame = build(&talk, ends, flags, number);
        if talk.sent > 2 && self.random.0.u8(..5) == 0 {
            self.damage(&talk, &mut frame);
        }
        match ends[0].party {
            3 => (Sender::Underlay, wrap(&frame)),
            party => (Sender::Container(party), frame),
        }
    }

    /// Returns the datagram of a new flow for each number.
    pub(super) fn flood(number: u16) -> (Sender, Vec<u8>) {
        let end = |party, port| End { party, port };
        let talk = Conversation {
            client: end(4, 1000 + number),
            server: end(2, FLOOD_PORT),
            is_tcp: false,
            is_ipv6: false,
            sent: 0,
        };
        let frame = build(&talk, [talk.client, talk.server], 0, number);
        (Sender::Container(4), frame)
    }

    fn begin(&mut self, port: u16) -> Conversation {
        let mut parties = PARTIES;
        self.random.0.shuffle(&mut parties);
        Conversation {
            client: End {
                party: parties[0],
                port,
            },
            server: End {
                party: parties[1],
                port: self.random.pick(&[80, 80, 81, 81, 82]),
            },
            is_tcp: self.random.0.u8(..3) > 0,
            is_ipv6: self.random.0.bool(),
            sent: 0,
        }
    }

    fn damage(&mut self, talk: &Conversation, frame: &mut [u8]) {
        let transport = frame.len() - usize::from(LENGTH);
        let party = self.random.pick(&PARTIES);
        match self.random.0.u8(..7) {
            0 => frame[..6].copy_from_slice(&mac(party).0),
            1 => frame[6..12].copy_from_slice(&mac(party).0),
            // Either port.
            2 => frame[transport + self.random.0.usize(..4)] ^= 0x02,
            3 if talk.is_ipv6 => frame[transport - 1] = party,
            3 => frame[24] ^= 1,
            4 | 5 if talk.is_tcp => {
                frame[transport + 13] = self.random.pick(&[0, FIN, SYN | FIN, SYN | RST | ACK]);
            }
            _ if talk.is_tcp => frame[transport + 12] = self.random.pick(&[0x40, 0xf0]),
            _ => frame[transport + 5] = self.random.pick(&[7, LENGTH as u8 + 1]),
        }
    }
}

fn build(talk: &Conversation, [from, to]: [End; 2], flags: u8, number: u16) -> Vec<u8> {
    let mut frame = [mac(to.party).0, mac(from.party).0].concat();
    let protocol = if talk.is_tcp { 6 } else { 17 };
    if talk.is_ipv6 {
        frame.extend([0x86, 0xdd, 0x60, 0, 0, 0, 0, LENGTH as u8, protocol, 64]);
        for end in [from, to] {
            frame.extend(weft_netns::octets(address6(end.party)));
        }
    } else {
        let ends = [from, to].map(|it| address(it.party).octets());
        frame.extend(ipv4(ends, protocol, LENGTH));
    }
    let mut rest = [from.port, to.port].map(u16::to_be_bytes).concat();
    if talk.is_tcp {
        let sequence = u32::from(talk.sent) * 100;
        rest.extend([sequence, 0].map(u32::to_be_bytes).concat());
        // In a segment without data, the tag follows the end of the options.
        let is_bare = flags != ACK || number.is_multiple_of(4);
        let header = if is_bare { LENGTH as u8 } else { 20 };
        rest.extend([header << 2, flags, 0xff, 0xff]);
    } else {
        rest.extend(LENGTH.to_be_bytes());
    }
    rest.resize(usize::from(LENGTH) - TAG.len() - 2, 0);
    [&frame, &rest, TAG, &number.to_be_bytes()].concat()
}

/// Returns the EtherType and the header.
fn ipv4(ends: [[u8; 4]; 2], protocol: u8, length: u16) -> Vec<u8> {
    let [high, low] = (20 + length).to_be_bytes();
    let mut header = vec![0x45, 0, high, low, 0, 0, 0x40, 0, 64, protocol, 0, 0];
    header.extend(ends.concat());
    let check = checksum(&header);
    header[10..12].copy_from_slice(&check.to_be_bytes());
    [&[8, 0], &header[..]].concat()
}

/// Returns the tunnel packet from h2.
fn wrap(frame: &[u8]) -> Vec<u8> {
    let length = 16 + frame.len() as u16;
    let ip = ipv4([[198, 18, 0, 2], [198, 18, 0, 1]], 17, length);
    let udp = [600, VXLAN_PORT, length, 0].map(u16::to_be_bytes).concat();
    let vxlan = [0x0800_0000, 4097 << 8].map(u32::to_be_bytes).concat();
    [&CARD[..], &[2, 0, 0, 0, 0, 2], &ip, &udp, &vxlan, frame].concat()
}
