//! Lists and aborts the TCP connections of the current network namespace.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use libc::NETLINK_SOCK_DIAG;
use netlink_packet_core::NLM_F_ACK;
use netlink_packet_sock_diag::constants::{IPPROTO_TCP, TCP_ESTABLISHED};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};

use crate::listeners::{dump, encode};
use crate::netlink::Netlink;

/// Type of the request that aborts a socket (linux/sock_diag.h).
const SOCK_DESTROY: u16 = 21;

/// A TCP socket with a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TcpConnection {
    /// Its own end.
    pub local: SocketAddr,
    /// Its peer.
    pub remote: SocketAddr,
    /// Whether the handshake is complete, and neither side has closed.
    pub is_established: bool,
    family: u8,
    id: SocketId,
}

/// Lists the connections that may still carry data. Mapped IPv4 addresses appear as IPv4.
///
/// # Errors
/// If the kernel lacks `sock_diag` for TCP.
pub fn list() -> io::Result<Vec<TcpConnection>> {
    let states = StateFlags::all() - StateFlags::LISTEN - StateFlags::TIME_WAIT - StateFlags::CLOSE;
    let sockets = dump(IPPROTO_TCP, states)?.into_iter().map(|socket| {
        let id = socket.header.socket_id;
        TcpConnection {
            local: SocketAddr::new(id.source_address.to_canonical(), id.source_port),
            remote: SocketAddr::new(id.destination_address.to_canonical(), id.destination_port),
            is_established: socket.header.state == TCP_ESTABLISHED,
            family: socket.header.family,
            id,
        }
    });
    Ok(sockets.collect())
}

/// Returns the connections that wait until their server accepts them: the port, and a number that is never reused.
///
/// # Errors
/// As for [`list`].
pub fn unaccepted() -> io::Result<BTreeSet<(u16, u64)>> {
    let listeners = dump(IPPROTO_TCP, StateFlags::LISTEN)?
        .into_iter()
        .map(|socket| socket.header);
    let ports = BTreeSet::from_iter(
        listeners
            .filter(|it| it.recv_queue > 0)
            .map(|it| it.socket_id.source_port),
    );
    // The second dump walks a large table.
    if ports.is_empty() {
        return Ok(BTreeSet::new());
    }
    let sockets = dump(
        IPPROTO_TCP,
        StateFlags::ESTABLISHED | StateFlags::CLOSE_WAIT,
    )?
    .into_iter()
    .map(|socket| socket.header);
    let waiting = sockets.filter(|it| it.inode == 0 && ports.contains(&it.socket_id.source_port));
    Ok(waiting
        .map(|it| {
            (
                it.socket_id.source_port,
                u64::from_ne_bytes(it.socket_id.cookie),
            )
        })
        .collect())
}

/// Aborts a connection: its program gets an error, and its peer a reset.
///
/// # Errors
/// If the connection has ended, or the kernel lacks `CONFIG_INET_DIAG_DESTROY`.
pub fn destroy(connection: &TcpConnection) -> io::Result<()> {
    let request = InetRequest {
        family: connection.family,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id: connection.id.clone(),
    };
    let mut request = encode(SOCK_DESTROY, NLM_F_ACK, request);
    Netlink::open(NETLINK_SOCK_DIAG)?.exchange(&mut request, |_| Ok(()))?;
    Ok(())
}
