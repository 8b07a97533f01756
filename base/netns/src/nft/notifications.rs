//! nf_tables change notifications (multicast group 7).

use std::fmt;
use std::io;

use libc::NETLINK_NETFILTER;
use netlink_sys::{AsyncSocket as _, AsyncSocketExt as _, TokioSocket};
use socket2::{SockFilter, SockRef};

use super::batch::SUBSYSTEM;
use crate::Netns;
use crate::netlink::{MessageBody, Messages};
use crate::nfnetlink::attributes;
use crate::nfnetlink::is_own_port;

/// `NFNLGRP_NFTABLES`: multicast group of a `NETLINK_NETFILTER` socket for changes of tables.
pub const GROUP: u32 = 7;
/// `NFT_MSG_NEWGEN`: reports a transaction without its table.
const NEWGEN: u16 = 15;
/// `NFTA_TABLE_NAME`, `NFTA_CHAIN_TABLE`, `NFTA_RULE_TABLE` and so on: the same number for all objects.
const TABLE_NAME: u16 = 1;

/// Classic BPF program that accepts notifications of family `ip`, which follows the netlink header in each message.
/// A transaction of another family, such as weft's, then wakes nobody.
const IPV4_ONLY: [SockFilter; 4] = [
    SockFilter::new(code(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS), 0, 0, 16),
    SockFilter::new(
        code(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K),
        0,
        1,
        libc::NFPROTO_IPV4 as u32,
    ),
    SockFilter::new(code(libc::BPF_RET | libc::BPF_K), 0, 0, u32::MAX),
    SockFilter::new(code(libc::BPF_RET | libc::BPF_K), 0, 0, 0),
];
/// Maximum number of notifications that are read at once.
const READS_MAX: usize = 64;

/// Waits for changes of the `ip` tables of a network namespace.
pub struct Ipv4TableMonitor {
    socket: TokioSocket,
}

impl Ipv4TableMonitor {
    /// Starts monitoring. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If the namespace cannot be entered, or the kernel has no netfilter netlink.
    pub fn open(netns: &Netns) -> io::Result<Self> {
        let socket = netns
            .async_netlink(NETLINK_NETFILTER)
            .map_err(io::Error::other)?;
        SockRef::from(socket.socket_ref()).attach_filter(&IPV4_ONLY)?;
        socket.socket_ref().add_membership(GROUP)?;
        Ok(Self { socket })
    }

    /// Waits for changes, and discards the notifications so far. Cancel safe.
    pub async fn changed(&self) {
        // Content and errors do not matter: an overflow of the buffer is a change, too.
        let _ = self.socket.recv(&mut [0]).await;
        for _ in 0..READS_MAX {
            let flags = libc::MSG_DONTWAIT;
            let read = (self.socket.socket_ref()).recv(&mut [0], flags);
            if read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                return;
            }
        }
    }
}

impl fmt::Debug for Ipv4TableMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ipv4TableMonitor").finish_non_exhaustive()
    }
}

/// Returns the code of an instruction, which has 16 bits.
const fn code(bits: u32) -> u16 {
    bits as u16
}

/// A change in a datagram of [`GROUP`].
#[derive(Debug, Default)]
pub struct TableChange {
    /// The name of its table; `None` if that is unreadable.
    pub table: Option<String>,
    /// Whether it comes from a socket that this process still has.
    pub is_own: bool,
}

/// Returns each change in a datagram of [`GROUP`].
pub fn changed_tables(datagram: &[u8]) -> impl Iterator<Item = TableChange> + '_ {
    Messages::new(datagram).filter_map(|message| {
        let Ok(message) = message else {
            return Some(TableChange::default());
        };
        match message.body {
            MessageBody::Object(object)
                if object.kind >> 8 == SUBSYSTEM && object.kind & 0xff != NEWGEN =>
            {
                let name = attributes(object)
                    .and_then(|attrs| attrs.find(TABLE_NAME))
                    .ok()
                    .flatten();
                Some(TableChange {
                    table: name.map(|name| name.string()),
                    is_own: is_own_port(message.port),
                })
            }
            _ => None,
        }
    })
}
