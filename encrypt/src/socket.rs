//! UDP socket for ESP.
#![expect(clippy::disallowed_methods, reason = "a data path does I/O")]

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{PoisonError, RwLock};
use std::time::{Duration, Instant};

use quinn_udp::{EcnCodepoint, RecvMeta, Transmit, UdpSocketState};
use socket2::{Domain, Protocol, Socket, Type};

use crate::sys;

/// Send buffer in bytes.
const SEND_BUFFER: usize = 2 << 20;
/// Longest wait for space in the send buffer. Packets that still do not fit are dropped, as by the full queue
/// of a device.
const LONGEST_WAIT: Duration = Duration::from_millis(5);
/// Limit for the payload of all datagrams in one send: an IPv6 packet of 65,535 bytes, in which the kernel
/// includes both headers.
pub(crate) const LONGEST_SEND: usize = 65_535 - 40 - 8;

/// UDP socket bound to the VTEP address.
#[derive(Debug)]
pub(crate) struct EspSocket {
    socket: Socket,
    state: UdpSocketState,
    local: SocketAddr,
    /// See [`Self::set_sources`].
    sources: RwLock<Sources>,
}

/// This host's address by that of a destination, where it is not the VTEP.
pub(crate) type Sources = BTreeMap<IpAddr, IpAddr>;

impl EspSocket {
    /// Opens `count` sockets in this thread's network namespace. The kernel distributes received flows among
    /// them. It doubles `receive_buffer`, and counts one to two kilobytes for each datagram.
    pub(crate) fn open(
        local: SocketAddr,
        count: usize,
        receive_buffer: usize,
    ) -> io::Result<Vec<Self>> {
        (0..count)
            .map(|_| {
                let socket =
                    Socket::new(Domain::for_address(local), Type::DGRAM, Some(Protocol::UDP))?;
                if local.is_ipv6() {
                    socket.set_only_v6(true)?;
                }
                socket.set_reuse_port(count > 1)?;
                socket.bind(&local.into())?;
                Self::with(socket, receive_buffer)
            })
            .collect()
    }

    /// Continues with the socket of another process.
    pub(crate) fn adopt(fd: OwnedFd, receive_buffer: usize) -> io::Result<Self> {
        Self::with(Socket::from(fd), receive_buffer)
    }

    fn with(socket: Socket, receive_buffer: usize) -> io::Result<Self> {
        let bytes = |bytes: usize| libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX);
        let fd = socket.as_fd();
        // Without the privilege in the initial user namespace, the sysctl limits apply.
        if sys::force_buffer(fd, libc::SO_RCVBUFFORCE, bytes(receive_buffer)).is_err() {
            socket.set_recv_buffer_size(receive_buffer)?;
        }
        if sys::force_buffer(fd, libc::SO_SNDBUFFORCE, bytes(SEND_BUFFER)).is_err() {
            socket.set_send_buffer_size(SEND_BUFFER)?;
        }
        let state = configure(&socket)?;
        Self::of(socket, state)
    }

    /// Sends and receives on the socket of the kernel's ESP. That keeps its options, because `UDP_GRO` could destroy its
    /// packets.
    pub(crate) fn borrow(fd: BorrowedFd<'_>, like: &Self) -> io::Result<Self> {
        let socket = Socket::from(fd.try_clone_to_owned()?);
        socket.set_nonblocking(true)?;
        sys::allow_fragments(socket.as_fd(), like.is_ipv4(), false)?;
        Self::of(socket, configure(&like.socket)?)
    }

    fn of(socket: Socket, state: UdpSocketState) -> io::Result<Self> {
        let local = socket.local_addr()?.as_socket();
        Ok(Self {
            local: local.ok_or(io::ErrorKind::InvalidInput)?,
            socket,
            state,
            sources: RwLock::default(),
        })
    }

    /// Selects the source of further datagrams. If a packet rule replaced it instead, batches would get wrong checksums
    /// on a device without checksum offload.
    pub(crate) fn set_sources(&self, sources: Sources) {
        *self.sources.write().unwrap_or_else(PoisonError::into_inner) = sources;
    }

    fn source(&self, to: IpAddr) -> Option<IpAddr> {
        let sources = self.sources.read().unwrap_or_else(PoisonError::into_inner);
        sources.get(&to).copied()
    }

    pub(crate) fn local(&self) -> SocketAddr {
        self.local
    }

    /// Returns how many datagrams the kernel has dropped at the full receive buffer, or for a wrong checksum.
    /// Merged datagrams may count as one.
    pub(crate) fn dropped(&self) -> u64 {
        // Fails only before Linux 4.12.
        sys::socket_drops(self.as_fd()).map_or(0, u64::from)
    }

    pub(crate) fn is_ipv4(&self) -> bool {
        self.local.is_ipv4()
    }

    /// Like [`Self::send`], and lets the underlay fragment the datagrams.
    pub(crate) fn send_fragmented(
        &self,
        to: SocketAddr,
        ecn: u8,
        contents: &[u8],
        segment: usize,
    ) -> u64 {
        // After a failure, long datagrams count as not sent.
        let _ = sys::allow_fragments(self.as_fd(), self.is_ipv4(), true);
        let failed = self.send(to, ecn, contents, segment);
        let _ = sys::allow_fragments(self.as_fd(), self.is_ipv4(), false);
        failed
    }

    /// Returns the limit for datagrams in one send: 1 without segmentation support.
    pub(crate) fn most_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    /// Sends one datagram, or several of `segment` bytes, of which the last may be shorter. Returns the
    /// number of datagrams that were not sent.
    pub(crate) fn send(&self, to: SocketAddr, ecn: u8, contents: &[u8], segment: usize) -> u64 {
        let ecn = EcnCodepoint::from_bits(ecn);
        let single = contents.len() <= segment;
        let mut transmit = Transmit {
            destination: to,
            ecn,
            contents,
            segment_size: (!single).then_some(segment),
            src_ip: self.source(to.ip()),
        };
        let Err(error) = self.send_in_time(&transmit) else {
            return 0;
        };
        // Devices without checksum offload reject segmentation: EIO, or EINVAL before Linux 6.11. From then
        // on `most_segments` is 1. A datagram that is too long for the path fails the whole send, so the
        // other ones are sent separately.
        let retry = [Some(libc::EIO), Some(libc::EINVAL), Some(libc::EMSGSIZE)];
        if single || !retry.contains(&error.raw_os_error()) {
            return contents.len().div_ceil(segment) as u64;
        }
        let mut failed = 0;
        for datagram in contents.chunks(segment) {
            transmit.contents = datagram;
            transmit.segment_size = None;
            failed += u64::from(self.send_in_time(&transmit).is_err());
        }
        failed
    }

    fn send_in_time(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut start = None;
        loop {
            match self.state.try_send((&self.socket).into(), transmit) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let start = *start.get_or_insert_with(Instant::now);
                    let left = LONGEST_WAIT.saturating_sub(start.elapsed());
                    if left < Duration::from_millis(1) {
                        return Err(error);
                    }
                    sys::poll([(self.as_fd(), libc::POLLOUT)], left)?;
                }
                other => return other,
            }
        }
    }

    /// Receives datagrams, several of one sender in each buffer; `WouldBlock` if there are none. Each buffer
    /// must have 65,535 bytes: the kernel discards the excess.
    pub(crate) fn receive(
        &self,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> io::Result<usize> {
        self.state.recv((&self.socket).into(), buffers, meta)
    }
}

impl AsFd for EspSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl From<EspSocket> for OwnedFd {
    fn from(socket: EspSocket) -> Self {
        socket.socket.into()
    }
}

/// Enables segmentation, merging and ECN.
fn configure(socket: &Socket) -> io::Result<UdpSocketState> {
    let state = UdpSocketState::new(socket.into())?;
    // The library asks for timestamps. While any socket does, the kernel reads the clock for every packet of the host.
    sys::disable_timestamps(socket.as_fd())?;
    Ok(state)
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::{getsockopt, sockopt};

    use super::*;

    #[test]
    fn sockets_ask_for_no_timestamps() {
        let sockets = EspSocket::open("127.0.0.1:0".parse().unwrap(), 1, 4096).unwrap();
        let has_timestamps = || getsockopt(&sockets[0], sockopt::ReceiveTimestampns).unwrap();
        assert!(!has_timestamps());

        let other = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        EspSocket::borrow(other.as_fd(), &sockets[0]).unwrap();
        assert!(!has_timestamps());
    }
}
