//! Listening sockets of the relay.

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::{TcpListener, TcpStream};

/// Connections waiting to be accepted, as far as the host allows (`net.core.somaxconn`).
const BACKLOG: i32 = 4096;

/// Listens on an address that need not exist yet (`IP_FREEBIND`, ip(7)). Must be called inside a tokio
/// runtime.
pub(super) fn listen(at: SocketAddr, mss: Option<u16>) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(at), Type::STREAM, Some(Protocol::TCP))?;
    match at {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => {
            socket.set_only_v6(true)?;
            socket.set_freebind_v6(true)?;
        }
    }
    // Allow binding despite connections in TIME_WAIT.
    socket.set_reuse_address(true)?;
    if let Some(mss) = mss {
        socket.set_tcp_mss(mss.into())?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&at.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Sets the maximum segment size of connections accepted from now on.
pub(super) fn set_mss(socket: &TcpListener, mss: Option<u16>) -> io::Result<()> {
    mss.map_or(Ok(()), |mss| SockRef::from(socket).set_tcp_mss(mss.into()))
}

/// Returns the client's original destination, before address translation on this host.
pub(super) fn destination(stream: &TcpStream) -> io::Result<SocketAddr> {
    let own = stream.local_addr()?;
    let socket = SockRef::from(stream);
    let original = match own {
        SocketAddr::V4(_) => socket.original_dst_v4(),
        SocketAddr::V6(_) => socket.original_dst_v6(),
    };
    // Fails for connections that are not tracked.
    Ok(original.ok().and_then(|at| at.as_socket()).unwrap_or(own))
}
