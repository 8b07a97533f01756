//! Sockets of a container's DNS server.

use std::io;
use std::net::{
    IpAddr, Ipv4Addr, SocketAddr, TcpListener as StdTcpListener, UdpSocket as StdUdpSocket,
};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, UdpSocket};
use weft_lb::dns::PORT;
use weft_netns::Netns;

/// Connections waiting to be accepted.
const BACKLOG: i32 = 64;

/// UDP and TCP socket of a container.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) udp: Arc<UdpSocket>,
    pub(super) tcp: Arc<TcpListener>,
}

impl Sockets {
    /// Opens the sockets in a container. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// With a one-line reason.
    pub(super) fn open(netns: &Netns, address: Ipv4Addr) -> Result<Self, String> {
        let at = SocketAddr::from((address, PORT));
        let opened = netns.visit(|| Ok::<_, String>((udp(at)?, tcp(at)?)));
        let (udp, tcp) = opened.map_err(|error| error.to_string())??;
        let into_tokio = || -> io::Result<Self> {
            Ok(Self {
                udp: Arc::new(UdpSocket::from_std(udp)?),
                tcp: Arc::new(TcpListener::from_std(tcp)?),
            })
        };
        into_tokio().map_err(|error| error.to_string())
    }

    /// Adopts the sockets of a predecessor. Must be called inside a tokio runtime.
    pub(super) fn adopt(udp: OwnedFd, tcp: OwnedFd) -> io::Result<Self> {
        let (udp, tcp) = (StdUdpSocket::from(udp), StdTcpListener::from(tcp));
        // The predecessor has set this already: the flag belongs to the shared open file description.
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Self {
            udp: Arc::new(UdpSocket::from_std(udp)?),
            tcp: Arc::new(TcpListener::from_std(tcp)?),
        })
    }
}

fn udp(at: SocketAddr) -> Result<StdUdpSocket, String> {
    let open = || -> io::Result<StdUdpSocket> {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
        bind(&socket, at)?;
        Ok(socket.into())
    };
    open().map_err(|error| refused("UDP", at.ip(), &error))
}

fn tcp(at: SocketAddr) -> Result<StdTcpListener, String> {
    let open = || -> io::Result<StdTcpListener> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP))?;
        bind(&socket, at)?;
        socket.listen(BACKLOG)?;
        Ok(socket.into())
    };
    open().map_err(|error| refused("TCP", at.ip(), &error))
}

fn bind(socket: &Socket, at: SocketAddr) -> io::Result<()> {
    // The loopback device may not be up yet.
    socket.set_freebind_v4(true)?;
    // Allow binding despite connections in TIME_WAIT, and beside a program that listens on another address
    // with the same option.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&at.into())
}

fn refused(protocol: &str, address: IpAddr, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => format!(
            "{protocol} port {PORT} of {address} is taken by a program in the container; let it \
             listen on the container's own address"
        ),
        _ => format!("cannot open {protocol} port {PORT} of {address}: {error}"),
    }
}
