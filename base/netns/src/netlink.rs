//! The blocking netlink client of all families: routes, netfilter, sockets and IPsec.
//!
//! The kernel processes a request during `send`, so there is nothing to wait for. One system call can also send many
//! requests, which an async connection cannot do.

pub(crate) mod attr;
mod message;

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_sys::{Socket, SocketAddr};
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use socket2::SockRef;
use zeroize::Zeroize;

pub(crate) use self::message::append;
pub use self::message::{Message, MessageBody, Messages, NetlinkRefusal, Object, Request};
use crate::Netns;

/// The kernel responds before `send` returns, so a longer wait means that a response was lost.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Room for one datagram. The kernel limits those of a dump to 32 KiB.
pub const DATAGRAM_MAX: usize = 64 << 10;
/// Attempts to read a dump that no change interrupts.
const DUMP_ATTEMPTS: usize = 4;

/// A netlink socket. It belongs to the network namespace in which it was opened.
#[derive(Debug)]
pub struct Netlink {
    socket: Socket,
    sequence: u32,
    has_secrets: bool,
}

/// Whether the objects of a response form one state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Nothing changed while the kernel listed them.
    Whole,
    /// Some objects may be missing.
    Interrupted,
}

/// A request that has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetlinkError {
    /// The kernel has rejected it, or could not finish its dump.
    #[error("{0}")]
    Refused(NetlinkRefusal),
    /// It does not fit into the socket's send buffer.
    #[error("netlink: a request of {0} bytes exceeds the send buffer")]
    TooLarge(usize),
    /// The kernel has not responded.
    #[error("netlink: no response from the kernel")]
    NoAnswer,
    /// The response cannot be decoded.
    #[error("netlink: malformed response from the kernel")]
    Malformed,
    /// Changes have interrupted every attempt at a dump.
    #[error("netlink: the kernel's tables change too quickly to read them")]
    Unsteady,
    /// The socket has failed.
    #[error("netlink: {0}")]
    Socket(String),
}

impl NetlinkError {
    /// Returns the kernel's error number, if the kernel has rejected the request.
    pub fn errno(&self) -> Option<i32> {
        match self {
            Self::Refused(refusal) => Some(refusal.errno),
            _ => None,
        }
    }
}

impl From<io::Error> for NetlinkError {
    fn from(error: io::Error) -> Self {
        Self::Socket(error.to_string())
    }
}

impl From<NetlinkError> for io::Error {
    fn from(error: NetlinkError) -> Self {
        error
            .errno()
            .map_or_else(|| Self::other(error), Self::from_raw_os_error)
    }
}

impl Netlink {
    /// Opens a socket in the calling thread's namespace. `protocol` is a number such as [`libc::NETLINK_ROUTE`].
    ///
    /// # Errors
    /// For example if the kernel lacks the protocol.
    pub fn open(protocol: i32) -> io::Result<Self> {
        let socket = Socket::new(protocol)?;
        socket.bind_auto()?;
        // Only the kernel can send to a connected socket.
        socket.connect(&SocketAddr::new(0, 0))?;
        socket.set_ext_ack(true)?;
        // Otherwise an error repeats the whole request, which may contain a key.
        socket.set_cap_ack(true)?;
        SockRef::from(&socket).set_read_timeout(Some(ANSWER_TIMEOUT))?;
        Ok(Self::adopt(socket))
    }

    /// Opens a socket in another namespace.
    ///
    /// # Errors
    /// As [`Self::open`], and if the namespace cannot be entered.
    pub fn open_in(netns: &Netns, protocol: i32) -> io::Result<Self> {
        netns
            .visit(|| Self::open(protocol))
            .map_err(io::Error::other)?
    }

    /// Continues with a socket that [`Self::open`] has made, perhaps in another process.
    pub(crate) fn adopt(socket: impl Into<Socket>) -> Self {
        Self {
            socket: socket.into(),
            sequence: 0,
            has_secrets: false,
        }
    }

    /// Sets `NETLINK_GET_STRICT_CHK`.
    pub(crate) fn check_strictly(&self) -> io::Result<()> {
        self.socket.set_netlink_strict_chk(true)
    }

    /// Erases each response after its use.
    #[must_use]
    pub fn with_secrets(self) -> Self {
        Self {
            has_secrets: true,
            ..self
        }
    }

    /// Sends a request, and passes each object of the response to `take`.
    ///
    /// # Errors
    /// Those of the kernel, also at the end of a dump, and those of `take`.
    pub fn exchange(
        &mut self,
        request: &mut Request,
        mut take: impl FnMut(Object<'_>) -> Result<(), NetlinkError>,
    ) -> Result<Consistency, NetlinkError> {
        let sequence = self.reserve(1);
        // Without these flags, nothing follows the object.
        let has_end = request.flags() & (NLM_F_ACK | NLM_F_DUMP) != 0;
        self.send(request.numbered(sequence))?;
        let mut consistency = Consistency::Whole;
        self.receive_until(|message| {
            // It belongs to an earlier request that was abandoned.
            if message.sequence != sequence {
                return None;
            }
            if message.is_interrupted {
                consistency = Consistency::Interrupted;
            }
            match message.body {
                MessageBody::Object(object) => match take(object) {
                    Ok(()) if has_end => None,
                    taken => Some(taken),
                },
                MessageBody::Ack | MessageBody::Done => Some(Ok(())),
                MessageBody::Refused(refusal) => Some(Err(NetlinkError::Refused(refusal))),
                MessageBody::Other => None,
            }
        })??;
        Ok(consistency)
    }

    /// Requests one object. Returns `None` for the error numbers in `absent`.
    ///
    /// # Errors
    /// As [`Self::exchange`].
    pub fn get<T>(
        &mut self,
        mut request: Request,
        absent: &[i32],
        read: impl Fn(Object<'_>) -> Result<T, NetlinkError>,
    ) -> Result<Option<T>, NetlinkError> {
        let mut found = None;
        let outcome = self.exchange(&mut request, |object| {
            found = Some(read(object)?);
            Ok(())
        });
        match outcome {
            Err(error) if !error.errno().is_some_and(|errno| absent.contains(&errno)) => Err(error),
            _ => Ok(found),
        }
    }

    /// Requests all objects of a kind, and returns what `keep` extracts from each. The list is never partial.
    ///
    /// # Errors
    /// As [`Self::exchange`], and [`NetlinkError::Unsteady`].
    pub fn dump<T>(
        &mut self,
        mut request: Request,
        keep: impl Fn(Object<'_>) -> Result<Option<T>, NetlinkError>,
    ) -> Result<Vec<T>, NetlinkError> {
        for _ in 0..DUMP_ATTEMPTS {
            let mut objects = Vec::new();
            let consistency = self.exchange(&mut request, |object| {
                objects.extend(keep(object)?);
                Ok(())
            })?;
            if consistency == Consistency::Whole {
                return Ok(objects);
            }
        }
        Err(NetlinkError::Unsteady)
    }

    /// Reserves sequence numbers for a batch of requests. Returns the first one.
    pub(crate) fn reserve(&mut self, count: u32) -> u32 {
        let first = self.next_sequence();
        self.sequence = self.sequence.wrapping_add(count);
        first
    }

    /// Returns the sequence number of the next request.
    pub(crate) fn next_sequence(&self) -> u32 {
        self.sequence.wrapping_add(1)
    }

    /// Sends encoded requests in one datagram.
    pub(crate) fn send(&self, bytes: &[u8]) -> Result<(), NetlinkError> {
        match self.socket.send(bytes, 0) {
            Ok(_) => Ok(()),
            Err(error) if error.raw_os_error() == Some(libc::EMSGSIZE) => {
                Err(NetlinkError::TooLarge(bytes.len()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Passes the kernel's messages to `handle` until it returns a result.
    pub(crate) fn receive_until<T>(
        &self,
        mut handle: impl FnMut(Message<'_>) -> Option<T>,
    ) -> Result<T, NetlinkError> {
        // Not kept, because each container may have several idle sockets.
        let mut datagram = Vec::with_capacity(DATAGRAM_MAX);
        loop {
            datagram.clear();
            let result = match recv(
                &self.socket,
                spare_capacity(&mut datagram),
                RecvFlags::TRUNC,
            ) {
                Ok((_, length)) if length > datagram.len() => Some(Err(NetlinkError::Malformed)),
                Ok(_) => Messages::new(&datagram)
                    .find_map(|message| message.map(&mut handle).transpose()),
                // After an overflow of the receive buffer, the first responses are still queued.
                Err(Errno::INTR | Errno::NOBUFS) => None,
                Err(Errno::WOULDBLOCK) => Some(Err(NetlinkError::NoAnswer)),
                Err(errno) => Some(Err(io::Error::from(errno).into())),
            };
            if self.has_secrets {
                datagram.as_mut_slice().zeroize();
            }
            if let Some(result) = result {
                return result;
            }
        }
    }

    /// Discards queued responses, which frees the receive buffer.
    pub(crate) fn drain(&self) {
        // The socket reports an earlier overflow once.
        while let Ok(_) | Err(Errno::NOBUFS) = recv(&self.socket, &mut [0_u8], RecvFlags::DONTWAIT)
        {
        }
    }
}

impl AsFd for Netlink {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixDatagram;

    use netlink_packet_core::NLM_F_DUMP_INTR;

    use super::*;

    const OBJECT: u16 = 16;
    const DONE: u16 = 3;

    /// Dumps from a kernel that sends these messages: type, flags, sequence number and content.
    fn dump(messages: &[(u16, u16, u32, i32)]) -> Result<Vec<Vec<u8>>, NetlinkError> {
        let (client, kernel) = UnixDatagram::pair().unwrap();
        client.set_nonblocking(true).unwrap();
        for (kind, flags, sequence, content) in messages {
            let mut bytes = Vec::new();
            append(
                &mut bytes,
                *kind,
                *flags,
                *sequence,
                &[&content.to_ne_bytes()],
            );
            kernel.send(&bytes).unwrap();
        }
        let request = Request::new(OBJECT, NLM_F_DUMP, &[]);
        Netlink::adopt(OwnedFd::from(client))
            .dump(request, |object| Ok(Some(object.payload().to_vec())))
    }

    #[test]
    fn failed_dump_is_no_short_list() {
        let error = dump(&[(OBJECT, 0, 1, 7), (DONE, 0, 1, -libc::ENOENT)]).unwrap_err();
        assert_eq!(error.errno(), Some(libc::ENOENT));
        assert_eq!(dump(&[(OBJECT, 0, 1, 7)]), Err(NetlinkError::NoAnswer));
        assert_eq!(dump(&[(DONE, 0, 1, 0)]), Ok(Vec::new()));
    }

    #[test]
    fn interrupted_dump_is_repeated() {
        let messages = [
            (OBJECT, NLM_F_DUMP_INTR, 1, 7),
            (DONE, 0, 1, 0),
            (OBJECT, 0, 1, 8),
            (OBJECT, 0, 2, 9),
            (DONE, 0, 2, 0),
        ];
        assert_eq!(dump(&messages), Ok(vec![9_i32.to_ne_bytes().to_vec()]));
        let always = [1, 2, 3, 4].map(|sequence| (DONE, NLM_F_DUMP_INTR, sequence, 0));
        assert_eq!(dump(&always), Err(NetlinkError::Unsteady));
    }
}
