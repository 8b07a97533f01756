//! Captures and sends frames with a packet socket (packet(7)).

use std::cell::RefCell;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{LinkAddr, bind, recvfrom, setsockopt, sockopt};
use socket2::{Domain, Protocol, Socket, Type};

/// Every frame, outgoing ones too.
const ETH_P_ALL: u16 = 3;
/// Largest frame: a GSO packet and its headers.
const FRAME_MAX: usize = 1 << 17;
/// Receive buffer: a transfer at full speed must not overflow it.
const BUFFER: usize = 64 << 20;

/// Queues the sent and received frames of the namespace in which it was opened. All errors panic.
pub struct Wire {
    socket: Socket,
    ifindex: Option<usize>,
    buffer: RefCell<Vec<u8>>,
}

impl Wire {
    /// Captures on all links.
    pub fn all() -> Self {
        let protocol = Protocol::from(i32::from(ETH_P_ALL.to_be()));
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))
            .expect("a packet socket");
        // With CAP_NET_ADMIN, the buffer may exceed the host's limit.
        setsockopt(&socket, sockopt::RcvBufForce, &BUFFER)
            .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &BUFFER))
            .expect("a receive buffer");
        Self {
            socket,
            ifindex: None,
            buffer: RefCell::new(vec![0; FRAME_MAX]),
        }
    }

    /// Captures on one link.
    pub fn on(ifname: &str) -> Self {
        let link = getifaddrs()
            .expect("the links")
            .filter(|found| found.interface_name == ifname)
            .find_map(|found| found.address?.as_link_addr().copied())
            .unwrap_or_else(|| panic!("no interface {ifname}"));
        let mut wire = Self::all();
        bind(wire.socket.as_raw_fd(), &link).expect(ifname);
        wire.ifindex = Some(link.ifindex());
        wire
    }

    /// Returns the next frame, or `None` after a pause of `wait`.
    pub fn receive(&self, wait: Duration) -> Option<Vec<u8>> {
        let mut buffer = self.buffer.borrow_mut();
        loop {
            match recvfrom::<LinkAddr>(self.socket.as_raw_fd(), &mut buffer) {
                // Before `bind`, the socket received from every link.
                Ok((_, Some(from))) if self.ifindex.is_some_and(|own| own != from.ifindex()) => {}
                Ok((length, _)) => return Some(buffer[..length].to_vec()),
                Err(Errno::EAGAIN) if self.times_out(PollFlags::POLLIN, wait) => return None,
                Err(Errno::EAGAIN | Errno::ENETDOWN) => {}
                Err(error) => panic!("cannot capture: {error}"),
            }
        }
    }

    /// Returns the queued frames in order.
    pub fn frames(&self) -> Vec<Vec<u8>> {
        std::iter::from_fn(|| self.receive(Duration::ZERO)).collect()
    }

    /// Sends a frame on the link of [`Wire::on`], past the host's IP filters.
    pub fn send(&self, frame: &[u8]) {
        assert!(!self.times_out(PollFlags::POLLOUT, crate::DEADLINE));
        assert_eq!(self.socket.send(frame).expect("a frame sent"), frame.len());
    }

    /// As [`Wire::send`], for a frame that the link may refuse.
    pub fn offer(&self, frame: &[u8]) {
        let _ = self.socket.send(frame);
    }

    fn times_out(&self, event: PollFlags, wait: Duration) -> bool {
        let wait = PollTimeout::try_from(wait).expect("a time limit");
        poll(&mut [PollFd::new(self.socket.as_fd(), event)], wait) == Ok(0)
    }
}

/// Returns the destination port and the payload of a UDP frame over IPv4 or IPv6.
pub fn udp(frame: &[u8]) -> Option<(u16, &[u8])> {
    /// `IPPROTO_UDP`.
    const UDP: u8 = 17;
    let at = match frame.get(12..14)? {
        [0x08, 0x00] if *frame.get(23)? == UDP => 14 + usize::from(frame[14] & 0x0f) * 4,
        [0x86, 0xdd] if *frame.get(20)? == UDP => 14 + 40,
        _ => return None,
    };
    let (header, payload) = frame.get(at..)?.split_at_checked(8)?;
    Some((u16::from_be_bytes([header[2], header[3]]), payload))
}

/// Reports whether a frame contains these bytes at any offset.
pub fn contains(frame: &[u8], text: &[u8]) -> bool {
    frame.windows(text.len()).any(|part| part == text)
}
