//! Netlink socket for netfilter's subsystems.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::{Mutex, MutexGuard, PoisonError};

use libc::NETLINK_NETFILTER;
use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL};
use nix::sys::socket::{NetlinkAddr, getsockname, setsockopt, sockopt};

use super::error::NftError;
use crate::Netns;
use crate::netlink::attr::{AttrWriter, Attrs, Malformed};
use crate::netlink::{self, Consistency, Netlink, NetlinkError, Object, Request};

/// `struct nfgenmsg`: family, version, resource id.
const NFGENMSG_LEN: usize = 4;
/// Send buffer in bytes: a transaction is one datagram and must fit. 300,000 elements take 12 MB.
const SEND_BUFFER: usize = 64 << 20;
/// Receive buffer in bytes: holds all errors of a failed transaction at once.
const RECEIVE_BUFFER: usize = 4 << 20;
/// Limit for objects in one dump.
const OBJECTS_MAX: usize = 4_000_000;

/// Returns the number of this process's sockets with each port. Ports repeat between namespaces.
fn own_ports() -> MutexGuard<'static, BTreeMap<u32, usize>> {
    static PORTS: Mutex<BTreeMap<u32, usize>> = Mutex::new(BTreeMap::new());
    PORTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns whether a socket of this process has a port. The kernel takes the process ID, or else a random number.
pub(crate) fn is_own_port(port: u32) -> bool {
    own_ports().contains_key(&port)
}

/// A netfilter netlink socket. It belongs to the network namespace in which it was opened.
#[derive(Debug)]
pub(crate) struct NetfilterSocket {
    pub(crate) netlink: Netlink,
    port: u32,
    /// Whether the ruleset changed during a dump since this flag was last cleared.
    pub(crate) interrupted: bool,
}

/// Type of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetfilterRequest {
    pub(crate) subsystem: u16,
    pub(crate) kind: u16,
    /// `AF_*`, or `NFPROTO_INET`.
    pub(crate) family: u8,
    /// Whether the response is a list of objects.
    pub(crate) dump: bool,
}

impl NetfilterSocket {
    /// Opens a socket in the calling thread's network namespace.
    ///
    /// # Errors
    /// [`NftError::Open`], for example if the kernel has no netfilter netlink.
    pub(crate) fn open() -> Result<Self, NftError> {
        let netlink = Netlink::open(NETLINK_NETFILTER).map_err(NftError::Open)?;
        enlarge(&netlink).map_err(NftError::Open)?;
        Self::new(netlink)
    }

    /// Continues with a socket that another process has opened.
    ///
    /// # Errors
    /// [`NftError::Open`], if it is no netlink socket.
    pub(crate) fn inherit(socket: OwnedFd) -> Result<Self, NftError> {
        let inherited = Self::new(Netlink::adopt(socket))?;
        // That process may have ended before it has read its responses.
        inherited.netlink.drain();
        Ok(inherited)
    }

    fn new(netlink: Netlink) -> Result<Self, NftError> {
        let address = getsockname::<NetlinkAddr>(netlink.as_fd().as_raw_fd());
        let port = address.map_err(|errno| NftError::Open(errno.into()))?.pid();
        *own_ports().entry(port).or_default() += 1;
        Ok(Self {
            netlink,
            port,
            interrupted: false,
        })
    }

    /// Opens a socket in another network namespace.
    ///
    /// # Errors
    /// As [`open`](Self::open), and if the namespace cannot be entered.
    pub(crate) fn open_in(netns: &Netns) -> Result<Self, NftError> {
        netns
            .visit(Self::open)
            .map_err(|error| NftError::Open(io::Error::other(error)))?
    }

    /// Returns the socket's netlink port, which identifies the owner of a table.
    pub(crate) fn port(&self) -> u32 {
        self.port
    }

    /// Sends a request and reads all responses, up to the end of a dump or the acknowledgement.
    ///
    /// # Errors
    /// [`NftError`].
    pub(crate) fn query(
        &mut self,
        operation: &str,
        query: NetfilterRequest,
        content: impl FnOnce(&mut AttrWriter),
        answer: impl FnMut(u16, Attrs<'_>) -> Result<(), Malformed>,
    ) -> Result<(), NftError> {
        let flags = if query.dump { NLM_F_DUMP } else { NLM_F_ACK };
        self.exchange(operation, query, flags, content, answer)
    }

    /// Creates an object; fails if it exists.
    pub(crate) fn create(
        &mut self,
        operation: &str,
        query: NetfilterRequest,
        content: impl FnOnce(&mut AttrWriter),
    ) -> Result<(), NftError> {
        self.exchange(
            operation,
            query,
            NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL,
            content,
            |_, _| Ok(()),
        )
    }

    fn exchange(
        &mut self,
        operation: &str,
        query: NetfilterRequest,
        flags: u16,
        content: impl FnOnce(&mut AttrWriter),
        mut answer: impl FnMut(u16, Attrs<'_>) -> Result<(), Malformed>,
    ) -> Result<(), NftError> {
        let mut message = Vec::new();
        let kind = query.subsystem << 8 | query.kind;
        append_request(
            &mut message,
            kind,
            flags,
            0,
            [query.family, 0, 0, 0],
            content,
        )?;
        let mut count = 0;
        let take = |object: Object<'_>| {
            count += 1;
            if object.kind >> 8 != query.subsystem || count > OBJECTS_MAX {
                return Err(NetlinkError::Malformed);
            }
            Ok(answer(object.kind & 0xff, attributes(object)?)?)
        };
        let consistency = self
            .netlink
            .exchange(&mut Request::of_message(&message, flags), take);
        self.interrupted |=
            consistency.map_err(NftError::of(operation))? == Consistency::Interrupted;
        Ok(())
    }
}

/// Appends a request to a datagram.
///
/// # Errors
/// [`NftError::Overlong`].
pub(crate) fn append_request(
    datagram: &mut Vec<u8>,
    kind: u16,
    flags: u16,
    sequence: u32,
    nfgenmsg: [u8; NFGENMSG_LEN],
    content: impl FnOnce(&mut AttrWriter),
) -> Result<(), NftError> {
    let mut attrs = AttrWriter::default();
    content(&mut attrs);
    let attrs = attrs.finish().ok_or(NftError::Overlong)?;
    netlink::append(datagram, kind, flags, sequence, &[&nfgenmsg, &attrs]);
    Ok(())
}

/// Returns the attributes of an object of a netfilter subsystem.
pub(crate) fn attributes(object: Object<'_>) -> Result<Attrs<'_>, Malformed> {
    object.after(NFGENMSG_LEN).map(Attrs::new)
}

impl AsFd for NetfilterSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.netlink.as_fd()
    }
}

impl Drop for NetfilterSocket {
    fn drop(&mut self) {
        let mut ports = own_ports();
        if let Some(count @ 2..) = ports.remove(&self.port) {
            ports.insert(self.port, count - 1);
        }
    }
}

/// Enlarges the socket's buffers beyond the system's limits, or up to them if the process lacks the
/// privilege, as in a user namespace.
pub(crate) fn enlarge(socket: &impl AsFd) -> io::Result<()> {
    setsockopt(socket, sockopt::SndBufForce, &SEND_BUFFER)
        .or_else(|_| setsockopt(socket, sockopt::SndBuf, &SEND_BUFFER))?;
    setsockopt(socket, sockopt::RcvBufForce, &RECEIVE_BUFFER)
        .or_else(|_| setsockopt(socket, sockopt::RcvBuf, &RECEIVE_BUFFER))?;
    Ok(())
}
