//! Receive direction: from the peers to the devices.

use std::io::IoSliceMut;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::MutexGuard;
use std::sync::atomic::Ordering::Relaxed;

use quinn_udp::RecvMeta;

use crate::PacketRefusal;
use crate::datapath::DeviceForm;
use crate::esp::{Encapsulated, NON_ESP_MARKER, Spi, classify};
use crate::forwarding::{FrameDropReason, ecn};
use crate::inner::InnerHeaders;
use crate::offload::{self, Coalescer, MergeConfig, OpenedPayload};
use crate::outlet::{Outlet, Sockets};
use crate::sa::InboundSaEntry;

use super::backlog::{FlowKind, spread};
use super::engine::DeviceQueues;
use super::tables::{DatapathPeer, DatapathTables};
use super::throttle::{Throttle, kind_of_frame, kind_of_sealed};
use crate::socket::EspSocket;
use crate::steering::Handled;

/// Buffers filled at once, each with datagrams of one sender.
pub(super) const BUFFERS: usize = 8;
/// Length of a buffer: the kernel discards the excess (`UDP_GRO`).
const BUFFER: usize = 65_535;

/// Size of a socket's receive buffer, which the kernel doubles. It holds the bursts of several peers.
pub(super) const RECEIVE_BUFFER: usize = 16 << 20;

/// Length of an empty datagram (RFC 768): a test packet, or a keepalive from a peer with kernel ESP.
const EMPTY: usize = 8;

/// Receive state of one thread.
pub(super) struct Receive {
    buffers: [Box<[u8]>; BUFFERS],
    meta: [RecvMeta; BUFFERS],
    coalescer: Coalescer,
    outlet: Outlet,
    throttle: Throttle,
}

impl Receive {
    pub(super) fn new(config: MergeConfig) -> Self {
        Self {
            buffers: std::array::from_fn(|_| vec![0; BUFFER].into_boxed_slice()),
            meta: [RecvMeta::default(); BUFFERS],
            coalescer: Coalescer::new(config),
            outlet: Outlet::default(),
            throttle: Throttle::new(),
        }
    }

    /// Notes that the thread's sockets are empty.
    pub(super) fn end_backlog(&mut self) {
        self.throttle.reset();
    }

    /// Updates the hardware address of the tunnel device.
    pub(super) fn set_mac(&mut self, mac: [u8; 6]) {
        let mut config = *self.coalescer.config();
        if let offload::MergedHeaders::Tunnel(wrapper) = &mut config.form
            && wrapper.mac != mac
        {
            wrapper.mac = mac;
            self.coalescer = Coalescer::new(config);
        }
    }

    /// Receives datagrams, opens their packets and writes these to the devices. Returns the number of filled
    /// buffers, at most [`BUFFERS`]. Answers and relayed datagrams leave through `own`, or the second socket.
    pub(super) fn forward(
        &mut self,
        tables: &DatapathTables,
        source: &DeviceQueues,
        socket: &EspSocket,
        own: &EspSocket,
        now_ms: u64,
    ) -> usize {
        let mut slices = self
            .buffers
            .each_mut()
            .map(|buffer| IoSliceMut::new(buffer));
        // Errors report earlier sends (ICMP), and need no action here.
        let filled = socket.receive(&mut slices, &mut self.meta).unwrap_or(0);
        let mut opener = Opener {
            tables,
            coalescer: &mut self.coalescer,
            outlet: &mut self.outlet,
            throttle: (filled == BUFFERS).then_some(&mut self.throttle),
            sockets: tables.sockets(own),
            now_ms,
            current: None,
        };
        for (index, (meta, buffer)) in self
            .meta
            .iter()
            .zip(&mut self.buffers)
            .take(filled)
            .enumerate()
        {
            let length = meta.len.min(buffer.len());
            let stride = if meta.stride == 0 {
                length
            } else {
                meta.stride
            };
            let tos = meta.ecn.map_or(0, |ecn| ecn as u8);
            let mut at = 0;
            while at < length {
                let end = length.min(at + stride);
                opener.open(meta.addr, tos, index, buffer, at..end);
                at = end;
            }
        }
        drop(opener);
        self.outlet.flush(tables.sockets(own));
        if filled > 0 {
            let buffers = &self.buffers;
            self.coalescer.flush(
                |index| buffers.get(index).map_or(&[], |buffer| &**buffer),
                |merged| match source {
                    // Fails while the device is down, for example.
                    DeviceQueues::Tunnel(tap) => {
                        if tap.write(merged.slices).is_err() {
                            let count = merged.segments as u64;
                            tables.undelivered.fetch_add(count, Relaxed);
                        }
                    }
                    DeviceQueues::Ports { thread, .. } => {
                        if let Some(port) = tables.ports.open(merged.vni.get()) {
                            port.write(*thread, merged.slices, merged.segments);
                        }
                    }
                },
            );
        }
        filled
    }
}

/// Opens datagrams. Keeps the current SA locked, since consecutive ones mostly belong to the same.
struct Opener<'a> {
    tables: &'a DatapathTables,
    coalescer: &'a mut Coalescer,
    outlet: &'a mut Outlet,
    /// Present while more datagrams may wait.
    throttle: Option<&'a mut Throttle>,
    sockets: Sockets<'a>,
    now_ms: u64,
    current: Option<Current<'a>>,
}

struct Current<'a> {
    spi: Spi,
    entry: MutexGuard<'a, InboundSaEntry>,
    peer: &'a DatapathPeer,
    /// Recorded address of the peer, from its newest packet.
    remote: Option<SocketAddr>,
}

impl Opener<'_> {
    /// Returns whether a packet may pass, and otherwise counts it.
    fn admits(
        &mut self,
        flow: u64,
        length: usize,
        kind: impl FnOnce() -> Option<FlowKind>,
    ) -> bool {
        let throttle = self.throttle.as_mut();
        let is_admitted = throttle.is_none_or(|throttle| throttle.admits(flow, length, kind));
        if !is_admitted {
            self.tables.throttled.fetch_add(1, Relaxed);
        }
        is_admitted
    }

    /// Handles a probe, or ESP for another host.
    fn steer(&mut self, from: SocketAddr, tos: u8, datagram: &[u8]) {
        // Other threads may wait for this SA.
        self.current = None;
        let mut steering = self.tables.steering();
        let handled = steering.receive(self.now_ms, from, datagram);
        self.tables.follow(&mut steering);
        drop(steering);
        if let (Handled::Forward(_), Some(spi)) = (&handled, datagram.first_chunk()) {
            let flow = spread(u32::from_be_bytes(*spi));
            if !self.admits(flow, datagram.len(), || Some(kind_of_sealed(datagram))) {
                return;
            }
        }
        let is_taken = self.outlet.take(self.sockets, handled, datagram, tos);
        if !is_taken && !datagram.starts_with(&NON_ESP_MARKER) {
            self.tables.inbound.stray(PacketRefusal::UnknownSpi);
        }
    }

    fn open(
        &mut self,
        from: SocketAddr,
        tos: u8,
        buffer: usize,
        bytes: &mut [u8],
        at: Range<usize>,
    ) {
        let tables = self.tables;
        let Some(datagram) = bytes.get_mut(at.clone()) else {
            return;
        };
        let spi = match classify(datagram) {
            Ok(Encapsulated::Esp(spi)) if !tables.is_foreign(spi) => spi,
            Ok(Encapsulated::Keepalive) => return,
            Ok(_) => return self.steer(from, tos, datagram),
            Err(cause) => {
                tables.inbound.stray(cause);
                return;
            }
        };
        if self
            .current
            .as_ref()
            .is_none_or(|current| current.spi != spi)
        {
            self.current = None;
            let peer = tables
                .names
                .get(&spi)
                .and_then(|name| tables.peers.get(&name.peer));
            let (Some(peer), Some(entry)) = (peer, tables.inbound.lock(spi)) else {
                tables.inbound.stray(PacketRefusal::UnknownSpi);
                return;
            };
            self.current = Some(Current {
                spi,
                entry,
                peer,
                remote: None,
            });
        }
        let Some(current) = &mut self.current else {
            return;
        };
        let Current { entry, peer, .. } = current;
        let before = entry.association().top();
        let opened = entry.open(datagram);
        if matches!(opened, Ok(_) | Err(PacketRefusal::Dummy)) {
            let newest = entry.association().top() > before;
            // Record it once for consecutive packets.
            let moved = newest && current.remote != Some(from) && tables.spec.steering.is_none();
            peer.received(self.now_ms, moved.then_some(from));
            if moved {
                current.remote = Some(from);
            }
        }
        let Ok(opened) = opened else {
            return;
        };
        let payload = datagram.get(opened.payload.clone()).unwrap_or_default();
        if payload.len() == EMPTY {
            return;
        }
        let Ok((inner, frame)) = InnerHeaders::parse(payload, tables.spec.inner_port) else {
            entry.refuse(PacketRefusal::BadInner);
            return;
        };
        if !peer.networks.contains(&inner.vni.get()) {
            peer.foreign_network.fetch_add(1, Relaxed);
            return;
        }
        let start = at.start + opened.payload.start;
        let arrival = OpenedPayload {
            peer: peer.end,
            tos,
            inner,
            buffer,
            frame: start + frame.start..start + frame.end,
        };
        self.deliver(arrival, bytes);
    }

    /// Passes an opened payload of the current SA to the coalescer.
    fn deliver(&mut self, mut arrival: OpenedPayload, bytes: &mut [u8]) {
        let tables = self.tables;
        let frame = bytes.get(arrival.frame.clone()).unwrap_or_default();
        if !self.admits(spread(arrival.inner.source), frame.len(), || {
            kind_of_frame(frame)
        }) {
            return;
        }
        if tables.spec.form == DeviceForm::Port && !decapsulate(tables, &mut arrival, bytes) {
            return;
        }
        if self.coalescer.push(arrival, bytes).is_err()
            && let Some(current) = &mut self.current
        {
            current.entry.refuse(PacketRefusal::BadInner);
        }
    }
}

/// Replaces the decapsulation of the kernel's VXLAN device. Returns whether to deliver the frame.
fn decapsulate(tables: &DatapathTables, arrival: &mut OpenedPayload, bytes: &mut [u8]) -> bool {
    let Some(port) = tables.ports.open(arrival.inner.vni.get()) else {
        tables.no_port.fetch_add(1, Relaxed);
        return false;
    };
    let frame = bytes.get_mut(arrival.frame.clone()).unwrap_or_default();
    if ecn::decapsulate(frame, arrival.tos).is_err() {
        port.drop_frames(FrameDropReason::Congested, 1);
        return false;
    }
    arrival.tos = 0;
    true
}
