//! Messages of nftrace: the rules and policies that packets with [`MetaKey::TRACE`](super::MetaKey::TRACE) match.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use libc::NETLINK_NETFILTER;
use netlink_sys::Socket;

use super::Verdict;
use super::batch::SUBSYSTEM;
use super::expr::read_verdict_fields;
use crate::Netns;
use crate::netlink::attr::{Attrs, Malformed};
use crate::netlink::{MessageBody, Messages, Object};
use crate::nfnetlink::attributes;
use crate::nfnetlink::enlarge;

/// `NFNLGRP_NFTRACE`.
const GROUP: u32 = 9;
/// `NFT_MSG_TRACE`.
const KIND: u16 = SUBSYSTEM << 8 | 17;
/// Offset of the table's family, after the netlink header.
const FAMILY_OFFSET: usize = 16;
/// A message has three names of at most 256 bytes, and short headers.
const MESSAGE_MAX: usize = 4096;
/// Messages of one read; more than the socket's buffer holds.
const READS_MAX: usize = 20_000;

/// A rule or policy that a packet has matched.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceMessage {
    /// Identifies the packet within one hook.
    pub id: u32,
    /// Family of the table, as `nft` names it.
    pub family: &'static str,
    /// The table.
    pub table: String,
    /// The chain.
    pub chain: String,
    /// Handle of the rule; `None` for the chain's policy.
    pub rule: Option<u64>,
    /// `None` if the evaluation continues.
    pub verdict: Option<Verdict>,
    /// Beginning of the IP header; only in the first message of a base chain.
    pub network: Vec<u8>,
    /// Beginning of the transport header, likewise.
    pub transport: Vec<u8>,
    /// Index of the input device, or zero.
    pub input: u32,
    /// Index of the output device, or zero.
    pub output: u32,
}

impl TraceMessage {
    /// Decodes a datagram, which has one message. Returns `None` for malformed and other messages.
    pub fn decode(datagram: &[u8]) -> Option<Self> {
        let MessageBody::Object(object @ Object { kind: KIND, .. }) =
            Messages::new(datagram).next()?.ok()?.body
        else {
            return None;
        };
        let family = match i32::from(*datagram.get(FAMILY_OFFSET)?) {
            libc::NFPROTO_INET => "inet",
            libc::NFPROTO_IPV4 => "ip",
            libc::NFPROTO_IPV6 => "ip6",
            libc::NFPROTO_BRIDGE => "bridge",
            libc::NFPROTO_NETDEV => "netdev",
            _ => return None,
        };
        Self::read(family, attributes(object).ok()?).ok()
    }

    /// Reads `enum nft_trace_attributes`.
    fn read(family: &'static str, attrs: Attrs<'_>) -> Result<Self, Malformed> {
        let mut message = Self {
            family,
            ..Self::default()
        };
        for attr in attrs {
            let attr = attr?;
            match attr.kind {
                1 => message.table = attr.string(),
                2 => message.chain = attr.string(),
                3 => message.rule = Some(attr.u64()?),
                5 => message.verdict = read_verdict_fields(attr)?,
                6 => message.id = attr.u32()?,
                8 => message.network = attr.value.to_vec(),
                9 => message.transport = attr.value.to_vec(),
                10 => message.input = attr.u32()?,
                12 => message.output = attr.u32()?,
                16 if attr.u32()? == 0 => message.verdict = Some(Verdict::Drop),
                16 => message.verdict = Some(Verdict::Accept),
                _ => {}
            }
        }
        Ok(message)
    }
}

/// Receives the trace messages of a namespace.
#[derive(Debug)]
pub struct TraceMonitor {
    socket: Socket,
    overflowed: bool,
}

impl TraceMonitor {
    /// Subscribes to the messages.
    ///
    /// # Errors
    /// If the namespace cannot be entered, or the kernel has no netfilter netlink.
    pub fn open(netns: &Netns) -> io::Result<Self> {
        let socket = netns.netlink(NETLINK_NETFILTER).map_err(io::Error::other)?;
        // Only the kernel can send to a connected socket.
        socket.connect(&netlink_sys::SocketAddr::new(0, 0))?;
        enlarge(&socket)?;
        socket.add_membership(GROUP)?;
        Ok(Self {
            socket,
            overflowed: false,
        })
    }

    /// Returns the queued messages without blocking.
    ///
    /// # Errors
    /// Those of recv(2).
    pub fn read(&mut self) -> io::Result<Vec<TraceMessage>> {
        let mut messages = Vec::new();
        let mut buffer = vec![0; MESSAGE_MAX];
        for _ in 0..READS_MAX {
            match self.socket.recv(&mut buffer, libc::MSG_DONTWAIT) {
                Ok(length) => messages.extend(TraceMessage::decode(&buffer[..length])),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => self.overflowed = true,
                Err(error) => return Err(error),
            }
        }
        Ok(messages)
    }

    /// Whether the kernel has discarded messages.
    pub fn has_overflowed(&self) -> bool {
        self.overflowed
    }
}

impl AsFd for TraceMonitor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
