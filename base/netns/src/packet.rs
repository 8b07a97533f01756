//! Packet sockets. The only file of the crate with `unsafe`.

#![expect(
    unsafe_code,
    reason = "no safe interface creates a `sockaddr_ll` or reads `PACKET_STATISTICS`"
)]

use std::io::{self, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{ControlMessageOwned, LinkAddr, MsgFlags, recvmsg, setsockopt, sockopt};
use socket2::{Domain, SockAddr, SockFilter, Socket, Type};

/// Sends frames through one interface and receives none.
#[derive(Debug)]
pub struct FrameSender(Option<Socket>);

impl FrameSender {
    /// Opens a socket for an interface of the calling thread's namespace.
    ///
    /// # Errors
    /// If there is no such interface, or the process lacks `CAP_NET_RAW`.
    pub fn open(interface: u32) -> io::Result<Self> {
        // Without a protocol, the socket receives nothing.
        let socket = Socket::new(Domain::PACKET, Type::RAW, None)?;
        bind(&socket, interface, 0)?;
        Ok(Self(Some(socket)))
    }

    /// Sends an Ethernet frame.
    ///
    /// # Errors
    /// Those of send(2).
    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        let socket = self.0.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        socket.send(frame).map(drop)
    }
}

impl Drop for FrameSender {
    /// Closes the socket on another thread, because the kernel waits for an RCU grace period: about 10 ms.
    fn drop(&mut self) {
        crate::close_later(self.0.take());
    }
}

/// Receives copies of the frames that pass interfaces in either direction.
#[derive(Debug)]
pub struct FrameReceiver(Socket);

/// Describes a frame in the caller's buffer.
#[derive(Clone, Copy, Debug)]
pub struct ReceivedFrame {
    /// Original length, which may exceed the buffer's.
    pub length: usize,
    /// Time since the Unix epoch.
    pub time: Duration,
    /// Whether the namespace has sent it.
    pub outbound: bool,
}

impl FrameReceiver {
    /// Opens a socket for one or all interfaces of the calling thread's namespace, with a buffer of `bytes`.
    ///
    /// # Errors
    /// As for [`FrameSender::open`], and if the filter is invalid.
    pub fn open(interface: Option<u32>, filter: &[SockFilter], bytes: usize) -> io::Result<Self> {
        Self::bound(
            interface.unwrap_or(0),
            libc::ETH_P_ALL as u16,
            filter,
            bytes,
        )
    }

    /// Opens a socket for the incoming frames of one `EtherType`. Other frames and outgoing ones cost nothing.
    ///
    /// # Errors
    /// As for [`open`](Self::open).
    pub fn bound(
        interface: u32,
        protocol: u16,
        filter: &[SockFilter],
        bytes: usize,
    ) -> io::Result<Self> {
        // The protocol comes last, so that no unfiltered frame is queued.
        let socket = Socket::new(Domain::PACKET, Type::RAW, None)?;
        socket.attach_filter(filter)?;
        setsockopt(&socket, sockopt::RcvBufForce, &bytes)
            .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &bytes))?;
        setsockopt(&socket, sockopt::ReceiveTimestampns, &true)?;
        bind(&socket, interface, protocol)?;
        Ok(Self(socket))
    }

    /// Reads the next frame without blocking.
    ///
    /// # Errors
    /// Those of recvmsg(2). The end of the interface is none.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<ReceivedFrame>> {
        let (mut data, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(libc::timespec));
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_TRUNC;
        let message =
            match recvmsg::<LinkAddr>(self.0.as_raw_fd(), &mut data, Some(&mut control), flags) {
                Err(Errno::EAGAIN | Errno::ENETDOWN) => return Ok(None),
                received => received?,
            };
        let time = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::ScmTimestampns(time) => Some(time.into()),
            _ => None,
        });
        Ok(Some(ReceivedFrame {
            length: message.bytes,
            time: time.unwrap_or_default(),
            outbound: message
                .address
                .is_some_and(|from| from.pkttype() == libc::PACKET_OUTGOING),
        }))
    }

    /// Returns the numbers of queued and of dropped frames since the last call.
    ///
    /// # Errors
    /// Those of getsockopt(2).
    pub fn take_statistics(&self) -> io::Result<(u32, u32)> {
        let mut counts = libc::tpacket_stats {
            tp_packets: 0,
            tp_drops: 0,
        };
        let mut length = size_of_val(&counts) as libc::socklen_t;
        // SAFETY: both pointers are valid for the call, and the kernel writes at most `length` bytes.
        Errno::result(unsafe {
            libc::getsockopt(
                self.0.as_raw_fd(),
                libc::SOL_PACKET,
                libc::PACKET_STATISTICS,
                (&raw mut counts).cast(),
                &raw mut length,
            )
        })?;
        Ok((
            counts.tp_packets.wrapping_sub(counts.tp_drops),
            counts.tp_drops,
        ))
    }
}

impl AsFd for FrameReceiver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for FrameReceiver {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

fn bind(socket: &Socket, interface: u32, protocol: u16) -> io::Result<()> {
    let index = i32::try_from(interface).map_err(|_| io::ErrorKind::NotFound)?;
    // SAFETY: the storage is zeroed, aligned, and large enough for every address type of the kernel.
    let ((), address) = unsafe {
        SockAddr::try_init(|storage, length| {
            let address = &mut *storage.cast::<libc::sockaddr_ll>();
            address.sll_family = libc::AF_PACKET as libc::sa_family_t;
            address.sll_ifindex = index;
            address.sll_protocol = protocol.to_be();
            *length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
            Ok(())
        })
    }?;
    socket.bind(&address)
}
