//! Keeps bulk flows from filling the receive buffer of a socket, which is large enough for bursts.
//!
//! The buffer is a single queue of sealed packets, so a flow that fills it delays all others. Each flow may
//! therefore take an allowance of bytes from one backlog, which ends when the socket is empty. Beyond that it loses
//! a packet, which slows a sender that reacts to loss. While the backlog lasts, it loses ever longer runs of them.

use super::backlog::{BURST_BYTES, FLOWS, FlowKind, flow_index};
use crate::offload::frame::{Frame, TCP};

/// Allowance of a stream: a core opens these bytes in about a millisecond. Other flows get [`BURST_BYTES`].
const STREAM_ALLOWANCE: usize = 1 << 20;
/// Bytes that pass between two runs of dropped packets, so that the sender can notice the loss.
const BYTES_BETWEEN_RUNS: usize = 512 << 10;
/// Factor from one run's length to the next, for senders that ignore single losses, as BBR does.
const RUN_GROWTH: usize = 4;
/// Packets of the longest run.
const LONGEST_RUN: usize = 1024;
/// TCP's flag for the last segment of a write.
const PSH: u8 = 0x08;
/// Smallest length of a relayed datagram that counts as part of a stream.
const LONG_DATAGRAM: usize = 1024;

/// Shares of the flows in the current backlog.
#[derive(Debug)]
pub(super) struct Throttle {
    shares: Vec<Share>,
    is_used: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Share {
    bytes: usize,
    /// Completed runs of dropped packets.
    runs: u32,
    /// Packets dropped in the current run.
    dropped: usize,
}

impl Throttle {
    pub(super) fn new() -> Self {
        Self {
            shares: vec![Share::default(); FLOWS],
            is_used: false,
        }
    }

    /// Returns whether a packet of the flow with this hash may pass. `kind` returns `None` to spare it.
    pub(super) fn admits(
        &mut self,
        flow: u64,
        length: usize,
        kind: impl FnOnce() -> Option<FlowKind>,
    ) -> bool {
        self.is_used = true;
        let share = &mut self.shares[flow_index(flow)];
        share.bytes = share.bytes.saturating_add(length);
        if share.bytes <= STREAM_ALLOWANCE {
            return true;
        }
        let allowance = match kind() {
            None => return true,
            Some(FlowKind::Stream) => STREAM_ALLOWANCE,
            Some(FlowKind::Other) => BURST_BYTES,
        };
        if share.bytes <= allowance {
            return true;
        }
        share.dropped += 1;
        if share.dropped >= RUN_GROWTH.saturating_pow(share.runs).min(LONGEST_RUN) {
            *share = Share {
                bytes: allowance.saturating_sub(BYTES_BETWEEN_RUNS),
                runs: share.runs.saturating_add(1),
                dropped: 0,
            };
        }
        false
    }

    /// Ends the backlog: the socket is empty.
    pub(super) fn reset(&mut self) {
        if std::mem::take(&mut self.is_used) {
            self.shares.fill(Share::default());
        }
    }
}

/// Classifies an opened frame. Spares a TCP segment that none may follow: only a timeout would repair its loss.
pub(super) fn kind_of_frame(frame: &[u8]) -> Option<FlowKind> {
    let Some(tcp) = Frame::parse(frame).filter(|shape| shape.protocol == TCP) else {
        return Some(FlowKind::Other);
    };
    let flags = frame.get(tcp.transport + 13)?;
    (tcp.payload < frame.len() && flags & PSH == 0).then_some(FlowKind::Stream)
}

/// Classifies a datagram that this host relays, and so cannot open.
pub(super) fn kind_of_sealed(datagram: &[u8]) -> FlowKind {
    if datagram.len() >= LONG_DATAGRAM {
        FlowKind::Stream
    } else {
        FlowKind::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKET: usize = 1400;

    fn dropped(throttle: &mut Throttle, flow: u64, bytes: usize, kind: Option<FlowKind>) -> usize {
        let packets = 0..bytes / PACKET;
        packets
            .filter(|_| !throttle.admits(flow << 56, PACKET, || kind))
            .count()
    }

    #[test]
    fn only_the_bulk_flow_loses_packets() {
        let mut throttle = Throttle::new();
        assert!(dropped(&mut throttle, 1, 4 << 20, Some(FlowKind::Stream)) > 0);
        assert_eq!(dropped(&mut throttle, 1, 1 << 20, None), 0);
        assert_eq!(
            dropped(&mut throttle, 2, 64 << 10, Some(FlowKind::Stream)),
            0
        );
        assert_eq!(dropped(&mut throttle, 3, 4 << 20, Some(FlowKind::Other)), 0);
    }

    #[test]
    fn losses_grow_until_the_socket_is_empty() {
        let mut throttle = Throttle::new();
        let stream =
            |throttle: &mut Throttle| dropped(throttle, 1, 2 << 20, Some(FlowKind::Stream));
        let first = stream(&mut throttle);
        assert!(stream(&mut throttle) > 2 * first);
        throttle.reset();
        assert_eq!(stream(&mut throttle), first);
    }
}
