use std::io;
use std::net::{SocketAddr, UdpSocket};

use netlink_sys::{AsyncSocket as _, Socket, TokioSocket};

use crate::{Netns, NetnsError};

/// Opens sockets inside the namespace. A socket keeps its namespace, regardless of the thread that uses it.
impl Netns {
    /// Opens a blocking netlink socket; `protocol` is a number such as [`libc::NETLINK_ROUTE`].
    ///
    /// # Errors
    /// If the namespace cannot be entered or the socket cannot be created.
    pub fn netlink(&self, protocol: i32) -> Result<Socket, NetnsError> {
        self.visit(|| {
            let socket = Socket::new(protocol)?;
            socket.bind_auto()?;
            Ok(socket)
        })?
        .map_err(opening("a netlink socket"))
    }

    /// Opens a netlink socket for the current tokio runtime, for example for `rtnetlink::from_socket`.
    ///
    /// # Errors
    /// If the namespace cannot be entered or the socket cannot be created, or outside a tokio runtime.
    pub fn async_netlink(&self, protocol: i32) -> Result<TokioSocket, NetnsError> {
        TokioSocket::from_socket(self.netlink(protocol)?).map_err(opening("a netlink socket"))
    }

    /// Opens a UDP socket bound to `address`.
    ///
    /// # Errors
    /// If the namespace cannot be entered or the address cannot be bound.
    pub fn udp(&self, address: SocketAddr) -> Result<UdpSocket, NetnsError> {
        self.visit(|| UdpSocket::bind(address))?
            .map_err(opening(&format!("a UDP socket on {address}")))
    }

    /// Opens a socket of any kind, such as a raw or a packet socket.
    ///
    /// # Errors
    /// If the namespace cannot be entered or the socket cannot be created.
    pub fn socket(
        &self,
        domain: socket2::Domain,
        kind: socket2::Type,
        protocol: Option<socket2::Protocol>,
    ) -> Result<socket2::Socket, NetnsError> {
        self.visit(|| socket2::Socket::new(domain, kind, protocol))?
            .map_err(opening("a socket"))
    }
}

fn opening(socket: &str) -> impl FnOnce(io::Error) -> NetnsError + use<> {
    let doing = format!("open {socket}");
    |source| NetnsError::Inside { doing, source }
}
