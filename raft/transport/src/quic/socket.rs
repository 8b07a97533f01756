//! UDP socket for QUIC, with traffic counters and explicit close.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::BindError;
use super::counters::Counters;
use super::detour::{Detours, is_placeholder};
use crate::HostNetwork;

/// Binds `listen`, with buffers of this many bytes.
pub(super) fn open(
    host: &dyn HostNetwork,
    listen: SocketAddr,
    buffer: usize,
) -> Result<Arc<dyn AsyncUdpSocket>, BindError> {
    host.bind(listen, buffer)
        .map_err(|source| match source.kind() {
            ErrorKind::AddrInUse => BindError::InUse { addr: listen },
            ErrorKind::AddrNotAvailable => BindError::NotLocal { addr: listen },
            _ => BindError::Io {
                addr: listen,
                source,
            },
        })
}

/// The socket that quinn uses. [`Self::shut`] frees the port even while closed connections still refer to the
/// socket.
#[derive(Debug)]
pub(super) struct CountedSocket {
    inner: RwLock<Option<Arc<dyn AsyncUdpSocket>>>,
    pub(super) detours: Arc<Detours>,
    counters: Arc<Counters>,
    local_addr: SocketAddr,
    may_fragment: bool,
}

impl CountedSocket {
    pub(super) fn new(
        inner: Arc<dyn AsyncUdpSocket>,
        counters: &Arc<Counters>,
    ) -> io::Result<Self> {
        Ok(Self {
            local_addr: inner.local_addr()?,
            may_fragment: inner.may_fragment(),
            inner: RwLock::new(Some(inner)),
            detours: Arc::default(),
            counters: counters.clone(),
        })
    }

    /// Closes the socket. From then on nothing is received, and sent datagrams are discarded.
    pub(super) fn shut(&self) {
        let mut inner = self.inner.write().unwrap_or_else(PoisonError::into_inner);
        *inner = None;
    }

    fn with<R>(&self, otherwise: R, act: impl FnOnce(&Arc<dyn AsyncUdpSocket>) -> R) -> R {
        let inner = self.inner.read().unwrap_or_else(PoisonError::into_inner);
        inner.as_ref().map_or(otherwise, act)
    }

    /// quinn maps IPv4 addresses on an IPv6 socket, and expects answers from there.
    pub(super) fn as_own_version(&self, addr: SocketAddr) -> SocketAddr {
        match addr.ip() {
            IpAddr::V4(ip) if self.local_addr.is_ipv6() => {
                (ip.to_ipv6_mapped(), addr.port()).into()
            }
            _ => addr,
        }
    }

    fn count_received(&self, buffer: &[u8], meta: &RecvMeta) {
        let datagrams = buffer.get(..meta.len).unwrap_or_default();
        self.counters.bytes_received.add(datagrams.len() as u64);
        for datagram in datagrams.chunks(meta.stride.max(1)) {
            self.counters.datagrams_received.one();
            if !may_be_quic(datagram) {
                self.counters.not_quic.one();
            }
        }
    }
}

/// Whether a datagram may be a QUIC packet (RFC 9000 sections 17.2 and 17.3): the fixed bit is set, except in
/// version negotiation, which has version 0. weft does not negotiate to clear the bit (RFC 9287).
fn may_be_quic(datagram: &[u8]) -> bool {
    const LONG_HEADER: u8 = 0x80;
    const FIXED_BIT: u8 = 0x40;
    match datagram {
        [first, ..] if first & FIXED_BIT != 0 => true,
        [first, 0, 0, 0, 0, ..] => first & LONG_HEADER != 0,
        _ => false,
    }
}

impl AsyncUdpSocket for CountedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller {
            socket: self,
            waiting: None,
        })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let len = transmit.contents.len();
        if is_placeholder(transmit.destination) {
            for datagram in transmit
                .contents
                .chunks(transmit.segment_size.unwrap_or(len).max(1))
            {
                self.detours.send(transmit.destination, datagram);
            }
            return Ok(());
        }
        self.with(Ok(()), |socket| socket.try_send(transmit))?;
        self.counters.bytes_sent.add(len as u64);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = self.with(Poll::Pending, |s| s.poll_recv(cx, buffers, meta));
        let mut count = match received {
            Poll::Ready(received) => received?,
            Poll::Pending => 0,
        };
        for (buffer, meta) in buffers.iter().zip(meta.iter()).take(count) {
            self.count_received(buffer, meta);
        }
        for (buffer, meta) in buffers.iter_mut().zip(meta).skip(count) {
            let Some((from, len)) = self.detours.poll_recv(cx, buffer) else {
                break;
            };
            *meta = RecvMeta {
                addr: self.as_own_version(from),
                len,
                stride: len,
                ..RecvMeta::default()
            };
            count += 1;
        }
        if count == 0 {
            return Poll::Pending;
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local_addr)
    }

    fn max_transmit_segments(&self) -> usize {
        self.with(1, |socket| socket.max_transmit_segments())
    }

    fn max_receive_segments(&self) -> usize {
        self.with(1, |socket| socket.max_receive_segments())
    }

    fn may_fragment(&self) -> bool {
        self.may_fragment
    }
}

/// Waits for space in the send buffer. Only holds the real socket while it waits.
#[derive(Debug)]
struct Poller {
    socket: Arc<CountedSocket>,
    waiting: Option<Pin<Box<dyn UdpPoller>>>,
}

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.waiting.is_none() {
            let fresh = |socket: &Arc<dyn AsyncUdpSocket>| Some(socket.clone().create_io_poller());
            this.waiting = this.socket.with(None, fresh);
        }
        let Some(waiting) = &mut this.waiting else {
            return Poll::Ready(Ok(()));
        };
        let writable = ready!(waiting.as_mut().poll_writable(cx));
        this.waiting = None;
        Poll::Ready(writable)
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;
    use crate::SystemNetwork;

    #[test]
    fn missing_fixed_bit_is_not_quic() {
        assert!(may_be_quic(&[0x40, 1, 2]));
        assert!(may_be_quic(&[0xc0, 0, 0, 0, 1]));
        assert!(may_be_quic(&[0x80, 0, 0, 0, 0, 8]));
        for other in [
            &[][..],
            &[0; 30],
            &[0x80, 0, 0, 0, 1],
            &[0x80],
            b"\x16\x03\x01",
        ] {
            assert!(!may_be_quic(other), "{other:?}");
        }
    }

    #[test]
    fn address_in_use_is_named() {
        let held = UdpSocket::bind("127.0.0.1:0").unwrap();
        let addr = held.local_addr().unwrap();
        let error = open(&SystemNetwork, addr, 1 << 16).unwrap_err().to_string();
        assert!(error.contains(&addr.to_string()), "{error}");
        assert!(error.contains("in use by another program"), "{error}");
        let error = open(&SystemNetwork, "192.0.2.1:0".parse().unwrap(), 1 << 16).unwrap_err();
        assert!(matches!(error, BindError::NotLocal { .. }), "{error}");
    }
}
