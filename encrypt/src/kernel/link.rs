//! XFRM netlink sockets.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};

use libc::NETLINK_XFRM;
use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_sys::Socket;
use weft_netns::Netns;
use weft_netns::netlink::{DATAGRAM_MAX, MessageBody, Messages, Netlink, NetlinkError, Request};

use super::message::{Mapping, XfrmMessage, kind, read_mapping};

/// Limit for notifications that are read before they are processed.
const MOST_TOLD: usize = 4096;

/// An XFRM socket in one network namespace.
#[derive(Debug)]
pub(super) struct XfrmSocket(Netlink);

impl XfrmSocket {
    pub(super) fn open(netns: &Netns) -> Result<Self, NetlinkError> {
        // The kernel lists associations with their keys.
        Ok(Self(Netlink::open_in(netns, NETLINK_XFRM)?.with_secrets()))
    }

    /// Performs a change.
    pub(super) fn change(&mut self, message: &XfrmMessage) -> Result<(), NetlinkError> {
        let mut request = Request::new(message.kind, NLM_F_ACK, &message.body);
        self.0.exchange(&mut request, |_| Ok(())).map(drop)
    }

    /// Performs a change. Ignores error numbers in `settled`, which mean that nothing had to change.
    pub(super) fn settle(
        &mut self,
        message: &XfrmMessage,
        settled: &[i32],
    ) -> Result<(), NetlinkError> {
        match self.change(message) {
            Err(error) if error.errno().is_some_and(|errno| settled.contains(&errno)) => Ok(()),
            other => other,
        }
    }

    /// Requests one object; `None` if it does not exist.
    pub(super) fn get<T>(
        &mut self,
        message: &XfrmMessage,
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, NetlinkError> {
        let request = Request::new(message.kind, 0, &message.body);
        let found = self
            .0
            .get(request, &[libc::ESRCH], |object| Ok(read(object.payload())))?;
        Ok(found.flatten())
    }

    /// Requests all objects of a kind.
    pub(super) fn dump<T>(
        &mut self,
        kind: u16,
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<Vec<T>, NetlinkError> {
        let request = Request::new(kind, NLM_F_DUMP, &[]);
        self.0.dump(request, |object| Ok(read(object.payload())))
    }
}

/// Receives notifications about packets whose source address differs from their SA's.
#[derive(Debug)]
pub(super) struct Mappings(Socket);

impl Mappings {
    /// `XFRMNLGRP_MAPPING`.
    const GROUP: u32 = 8;

    pub(super) fn open(netns: &Netns) -> Result<Self, NetlinkError> {
        let socket = netns.netlink(NETLINK_XFRM);
        let socket = socket.map_err(|e| NetlinkError::Socket(e.to_string()))?;
        socket.add_membership(Self::GROUP)?;
        socket.set_nonblocking(true)?;
        Ok(Self(socket))
    }

    /// Returns the newest notification of each SA. Lost ones do no harm: every further packet repeats them.
    pub(super) fn read(&self) -> BTreeMap<u32, Mapping> {
        let mut told = BTreeMap::new();
        let mut buffer = vec![0; DATAGRAM_MAX];
        for _ in 0..MOST_TOLD {
            let Ok(length) = self.0.recv(&mut buffer, 0) else {
                break;
            };
            for message in Messages::new(&buffer[..length]).flatten() {
                if let MessageBody::Object(object) = message.body
                    && object.kind == kind::MAPPING
                    && let Some(mapping) = read_mapping(object.payload())
                {
                    told.insert(mapping.spi, mapping);
                }
            }
        }
        told
    }
}

impl AsFd for Mappings {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
