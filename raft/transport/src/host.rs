//! The host's network: sockets, routes, addresses and DNS. A simulation replaces it with a network in memory.

mod port_check;

use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{setsockopt, sockopt};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
use socket2::{Domain, Protocol, Type};
use tokio::net::lookup_host;
use tokio::time::timeout;

pub use self::port_check::PortCheck;

/// Timeout of a DNS lookup.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Everything that the control plane asks of its host's network.
pub trait HostNetwork: Debug + Send + Sync {
    /// Opens a UDP socket with buffers of this many bytes. An unspecified address accepts both IP versions, if the
    /// host permits that.
    ///
    /// # Errors
    /// Those of `bind(2)`.
    fn bind(&self, listen: SocketAddr, buffer: usize) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// Returns the source address of packets to a destination; `None` without a route.
    fn source_towards(&self, destination: SocketAddr) -> Option<IpAddr>;

    /// Whether an interface has this address. The call may block.
    fn has_address(&self, ip: IpAddr) -> bool;

    /// Returns the addresses of a DNS name; none if the lookup fails.
    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Vec<IpAddr>>;

    /// Returns whether this host gets an answer in a test of a UDP port, which the other host runs at the same time.
    /// It fails if this host cannot take part.
    fn check_port(&self, check: PortCheck) -> BoxFuture<'_, io::Result<bool>>;
}

/// The network namespace of this process.
#[derive(Clone, Copy, Debug)]
pub struct SystemNetwork;

impl HostNetwork for SystemNetwork {
    fn bind(&self, listen: SocketAddr, buffer: usize) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let both = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), listen.port());
        if listen.ip() == Ipv4Addr::UNSPECIFIED
            && let Ok(socket) = open(both, buffer)
        {
            return TokioRuntime.wrap_udp_socket(socket);
        }
        TokioRuntime.wrap_udp_socket(open(listen, buffer)?)
    }

    fn source_towards(&self, destination: SocketAddr) -> Option<IpAddr> {
        weft_base::route::source_towards(destination)
    }

    fn has_address(&self, ip: IpAddr) -> bool {
        let Ok(mut links) = getifaddrs() else {
            return false;
        };
        links.any(|link| {
            let address = link.address.as_ref();
            let v4 = address.and_then(|address| Some(IpAddr::from(address.as_sockaddr_in()?.ip())));
            let v6 =
                address.and_then(|address| Some(IpAddr::from(address.as_sockaddr_in6()?.ip())));
            v4.or(v6) == Some(ip.to_canonical())
        })
    }

    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Vec<IpAddr>> {
        Box::pin(async move {
            match timeout(RESOLVE_TIMEOUT, lookup_host((name, 0))).await {
                Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
                Ok(Err(_)) | Err(_) => Vec::new(),
            }
        })
    }

    fn check_port(&self, check: PortCheck) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(check.run())
    }
}

fn open(listen: SocketAddr, buffer: usize) -> io::Result<UdpSocket> {
    let domain = Domain::for_address(listen);
    let socket = socket2::Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    if let IpAddr::V6(ip) = listen.ip() {
        socket.set_only_v6(!ip.is_unspecified())?;
    }
    // Without CAP_NET_ADMIN, the kernel grants at most `net.core.rmem_max` and `wmem_max`.
    if setsockopt(&socket, sockopt::RcvBufForce, &buffer).is_err() {
        socket.set_recv_buffer_size(buffer)?;
    }
    if setsockopt(&socket, sockopt::SndBufForce, &buffer).is_err() {
        socket.set_send_buffer_size(buffer)?;
    }
    socket.bind(&listen.into())?;
    Ok(socket.into())
}
