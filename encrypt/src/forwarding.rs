//! Forwards frames in user space, on nodes where the data path replaces the kernel's VXLAN device: a TAP is a
//! port of the network's bridge, and receives every frame for other nodes.
//!
//! All endpoints are known in advance, so nothing is learned (unlike RFC 7348 section 4). [`ForwardingTable`]
//! maps MAC addresses to VTEPs, answers ARP (RFC 826) and neighbour discovery (RFC 4861) locally, and lists
//! the VTEPs that receive broadcasts, if any do. [`ecn`] copies congestion marks from outer to inner headers.
//!
//! To transmit a packet from the TAP, remove its virtio header and call [`ForwardingTable::decide`]. For each
//! VTEP, create [`crate::offload::SegmentedPacket`] of the whole packet with [`source_port`], seal them, and
//! send them with the mark of [`ecn::outer`]. Write an answer to the TAP after an empty virtio header. To
//! deliver an opened packet, call [`ecn::decapsulate`], then use [`crate::offload::Coalescer`] without a
//! mark.

mod arp;
mod dropped;
pub mod ecn;
mod neighbour;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub use dropped::{DropCounters, FrameDropReason};

use crate::offload::frame::Frame;

/// MAC address.
pub type Mac = [u8; 6];

/// Limit for remote endpoints of one network: a /16 prefix.
pub const MAX_REMOTES: usize = 65_536;
/// Limit for addresses of one remote endpoint.
pub const MAX_ADDRESSES: usize = 16;
/// Limit for VTEPs that receive a copy of a frame.
pub const MAX_FLOOD: usize = 8192;
/// Length of the longest answer: Ethernet, IPv6, neighbour advertisement with one option.
pub const ANSWER: usize = weft_netns::neighbour::DISCOVERY_LEN;
const ETHERNET: usize = 14;

/// An endpoint on another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteSpec {
    /// Addresses for which ARP and neighbour discovery are answered.
    pub addresses: Vec<IpAddr>,
    /// VTEP address of its node.
    pub vtep: IpAddr,
}

/// Forwarding table of one network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardingTable {
    forwarding: BTreeMap<Mac, IpAddr>,
    neighbours: BTreeMap<IpAddr, Mac>,
    flood: Vec<IpAddr>,
}

/// Reason why a table was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// More than [`MAX_REMOTES`], [`MAX_ADDRESSES`] or [`MAX_FLOOD`].
    #[error(
        "forwarding table is too large: at most {MAX_REMOTES} endpoints with {MAX_ADDRESSES} \
         addresses each and {MAX_FLOOD} nodes are accepted"
    )]
    TooLarge,
    /// The MAC address is zero or a group address.
    #[error("MAC address {0:02x?} is not a unicast address")]
    NotUnicast(Mac),
    /// Two endpoints have the same address.
    #[error("two endpoints have address {0}")]
    Twice(IpAddr),
}

/// Action for a frame from the bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardingDecision<'a> {
    /// Send it to this VTEP.
    To(IpAddr),
    /// Send it to each of these VTEPs (head-end replication).
    Flood(&'a [IpAddr]),
    /// Write the answer, which has this length, to the TAP, and send nothing to the network.
    Answer(usize),
    /// Drop it.
    Drop(FrameDropReason),
}

/// Result of an ARP request or neighbour solicitation.
enum NeighbourLookup {
    /// The frame is neither of them.
    None,
    /// The address is unknown, or the request is malformed.
    Unknown,
    /// The answer has this length.
    Answered(usize),
}

impl ForwardingTable {
    /// Creates the table for these endpoints. `flood` lists the VTEPs that receive broadcasts, if any do.
    ///
    /// # Errors
    /// See [`TableError`].
    pub fn new(
        remotes: &BTreeMap<Mac, RemoteSpec>,
        flood: &BTreeSet<IpAddr>,
    ) -> Result<Self, TableError> {
        if remotes.len() > MAX_REMOTES || flood.len() > MAX_FLOOD {
            return Err(TableError::TooLarge);
        }
        let mut table = Self {
            flood: flood.iter().copied().collect(),
            ..Self::default()
        };
        for (mac, remote) in remotes {
            if is_group(mac) || *mac == [0; 6] {
                return Err(TableError::NotUnicast(*mac));
            }
            if remote.addresses.len() > MAX_ADDRESSES {
                return Err(TableError::TooLarge);
            }
            table.forwarding.insert(*mac, remote.vtep);
            for address in &remote.addresses {
                let before = table.neighbours.insert(*address, *mac);
                if before.is_some_and(|other| other != *mac) {
                    return Err(TableError::Twice(*address));
                }
            }
        }
        Ok(table)
    }

    /// Selects the action for a frame or GSO packet from the bridge.
    ///
    /// Never forwards ARP requests or neighbour solicitations, even for unknown addresses, like `proxy` of
    /// the kernel's VXLAN device.
    pub fn decide(&self, frame: &[u8], answer: &mut [u8; ANSWER]) -> ForwardingDecision<'_> {
        let Some((header, payload)) = frame.split_first_chunk::<ETHERNET>() else {
            return ForwardingDecision::Drop(FrameDropReason::Short);
        };
        let [d0, d1, d2, d3, d4, d5, .., t0, t1] = *header;
        let question = match [t0, t1] {
            [0x08, 0x06] => arp::answer(payload, &self.neighbours, answer),
            [0x86, 0xdd] => neighbour::answer(frame, &self.neighbours, answer),
            _ => NeighbourLookup::None,
        };
        match question {
            NeighbourLookup::Answered(length) => return ForwardingDecision::Answer(length),
            NeighbourLookup::Unknown => {
                return ForwardingDecision::Drop(FrameDropReason::UnknownNeighbour);
            }
            NeighbourLookup::None => {}
        }
        let destination = [d0, d1, d2, d3, d4, d5];
        if !is_group(&destination) {
            return match self.forwarding.get(&destination) {
                Some(tunnel_end) => ForwardingDecision::To(*tunnel_end),
                None => ForwardingDecision::Drop(FrameDropReason::UnknownDestination),
            };
        }
        if self.flood.is_empty() {
            return ForwardingDecision::Drop(FrameDropReason::NotFlooded);
        }
        ForwardingDecision::Flood(&self.flood)
    }
}

/// Whether the address is multicast or broadcast (IEEE 802, the first bit sent).
const fn is_group(mac: &Mac) -> bool {
    mac[0] & 1 != 0
}

/// Returns the source port of the UDP header: a hash of the frame's flow in the range of dynamic ports, as
/// recommended by RFC 7348 section 5. All frames of a flow have the same port, including GSO packets.
pub fn source_port(frame: &[u8]) -> u16 {
    let hash = match Frame::parse(frame) {
        Some(shape) => shape.flow(frame),
        // Hash the MAC addresses and the EtherType.
        None => frame.iter().take(ETHERNET).fold(0, |hash: u64, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
        }),
    };
    let [high, low, ..] = hash.to_be_bytes();
    u16::from_be_bytes([high | 0xc0, low])
}
