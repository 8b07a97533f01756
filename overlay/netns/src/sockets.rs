use std::io;
use std::net::{SocketAddr, UdpSocket};

use netlink_sys::{AsyncSocket as _, Socket, TokioSocket};
use tokio::runtime::Handle;

use crate::{Netns, NetnsError};

/// Opens sockets inside the namespace. A socket keeps its namespace, regardless of the thread that uses it.
impl Netns {
    /// Opens a blocking netlink socket; `protocol` is one of [`netlink_sys::protocols`].
    ///
    /// # Errors
    /// If the namespace cannot be entered or the socket cannot be created.
    pub fn netlink(&self, protocol: isize) -> Result<Socket, NetnsError> {
        self.visit(|| {
            let mut socket = Socket::new(protocol)?;
            socket.bind_auto()?;
            Ok(socket)
        })?
        .map_err(opening("a netlink socket"))
    }

    /// Opens a netlink socket for the current tokio runtime, for example for `rtnetlink::from_socket`.
    ///
    /// # Errors
    /// If the namespace cannot be entered or the socket cannot be created.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn async_netlink(&self, protocol: isize) -> Result<TokioSocket, NetnsError> {
        let runtime = Handle::current();
        self.visit(|| {
            let _inside = runtime.enter();
            let mut socket = TokioSocket::new(protocol)?;
            socket.socket_mut().bind_auto()?;
            Ok(socket)
        })?
        .map_err(opening("a netlink socket"))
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
