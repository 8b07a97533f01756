//! Tests the path between hosts as tunnels use it: through a VXLAN device on each host that belongs to
//! no network.
//!
//! The device uses the port, source ports and checksum settings of the networks' devices. It is in a
//! namespace that ends with the agent. There, the host's packet filter does not apply to decapsulated
//! packets, and the kernel replies to them.

mod message;
mod probes;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use nix::net::if_::if_nametoindex;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use weft_netns::engine::{Setting, requests};
use weft_netns::objects::{Entry, Forward, Route};
use weft_netns::rtnl::{Rtnl, RtnlRequest};
use weft_netns::{Family, Netns, fnv1a};

use self::message::IDENTIFIER;
pub use self::probes::{ProbeKind, ProbeReply, ProbeSocket};
use crate::host::send_probe;
use crate::kernel::{test_device, unprivileged_from};
use crate::plan::interface::{ROUTE_METRIC, ROUTE_PROTOCOL};
use crate::spec::{Mac, Vtep};
use crate::tunnels::source_ports;

/// VNI of the test device: the highest one, which the cluster only assigns to a network on request.
pub const TEST_VNI: u32 = (1 << 24) - 1;
/// TTL of the probes that the guard treats like containers' packets, so that they fail where those do. No kernel
/// answers with it.
pub const BOUND_TTL: u8 = 254;
const DEVICE: &str = "wftest";
/// MTU of the device: the underlay shall limit the probes.
pub(crate) const MTU: u32 = 65_000;
/// Number of requests that test one direction.
const ATTEMPTS: usize = 4;
/// Receive buffer in bytes, for replies that arrive while the agent waits for a processor.
const RECEIVE_BUFFER: usize = 4 << 20;

/// Device for reachability tests. Its calls block for a few milliseconds, except those that open a socket.
#[derive(Debug)]
pub struct TunnelTest {
    vtep: Vtep,
    /// This host's address inside the tunnel, and the VTEPs of the others by theirs.
    address: IpAddr,
    peers: BTreeMap<IpAddr, IpAddr>,
    netns: Arc<Netns>,
    rtnl: Rtnl,
    index: u32,
    is_port: bool,
}

impl TunnelTest {
    /// Creates a VXLAN device, with tunnels in the calling thread's network namespace. `address` is that of the device: the
    /// VTEP, unless other hosts have the same one or another IP version.
    ///
    /// # Errors
    /// When the kernel rejects a request, with a description.
    pub fn open(vtep: Vtep, address: IpAddr) -> Result<Self, String> {
        let text = |error: weft_netns::NetnsError| error.to_string();
        let host = Netns::current().map_err(text)?;
        let netns = Netns::anonymous().map_err(text)?;
        let mut device = test_device(TEST_VNI, vtep);
        // The host drops tunnel packets from ports that its users may bind.
        let (first, last) = source_ports(unprivileged_from(&host)?);
        device
            .settings
            .retain(|it| !matches!(it, Setting::SourcePorts(..)));
        device.settings.insert(Setting::SourcePorts(first, last));
        // Probes count the hops of the underlay with their own TTL.
        device.settings.insert(Setting::InheritedTtl);
        let make = requests::create(DEVICE, &device, &[requests::inside(&netns)]);
        let made = Rtnl::open(&host)?.change(&make);
        made.map_err(|error| error.to_string())?;
        Self::configure(vtep, address, Arc::new(netns), DEVICE, false)
    }

    /// Uses a device whose frames another program puts into the tunnels, by their destination [`mac`].
    ///
    /// # Errors
    /// When the device is missing or the kernel rejects a request, with a description.
    pub fn on_port(
        vtep: Vtep,
        address: IpAddr,
        netns: Arc<Netns>,
        device: &str,
    ) -> Result<Self, String> {
        Self::configure(vtep, address, netns, device, true)
    }

    fn configure(
        vtep: Vtep,
        address: IpAddr,
        netns: Arc<Netns>,
        device: &str,
        is_port: bool,
    ) -> Result<Self, String> {
        let text = |error: weft_netns::NetnsError| error.to_string();
        // These sysctls are inherited from the host.
        let quiet = [
            ("ipv4/conf/all/forwarding", "0"),
            ("ipv6/conf/all/forwarding", "0"),
        ];
        netns.set_sysctls(&quiet).map_err(text)?;
        let index = netns.run(|| if_nametoindex(device)).map_err(text)?;
        let index = index.map_err(|error| error.to_string())?;
        let mut test = Self {
            vtep,
            address,
            peers: BTreeMap::new(),
            rtnl: Rtnl::open(&netns)?,
            netns,
            index,
            is_port,
        };
        let mut settings = BTreeSet::from([Setting::Mtu(MTU), Setting::Mac(mac(address))]);
        // A port would count the kernel's router solicitations as dropped frames.
        settings.extend(is_port.then_some(Setting::NoLinkLocal));
        test.change(&requests::configure(index, &settings, None))?;
        test.change(&[
            RtnlRequest::add_address(index, IpNet::from(address)),
            requests::raise(index),
        ])?;
        Ok(test)
    }

    /// Returns the local VTEP.
    pub fn vtep(&self) -> Vtep {
        self.vtep
    }

    /// Returns the address of the device.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Whether it was created by [`Self::on_port`].
    pub fn is_port(&self) -> bool {
        self.is_port
    }

    /// Whether the device still exists.
    pub fn exists(&mut self) -> bool {
        matches!(self.rtnl.link_at(self.index), Ok(Some(_)))
    }

    /// Returns the VTEPs of the tested hosts, by the addresses of their devices.
    pub fn peers(&self) -> &BTreeMap<IpAddr, IpAddr> {
        &self.peers
    }

    /// Adds the host whose device has `address`, unless it has it.
    ///
    /// # Errors
    /// When the kernel rejects a request, with a description.
    pub fn add_missing(&mut self, address: IpAddr, vtep: IpAddr) -> Result<(), String> {
        if self.peers.contains_key(&address) {
            return Ok(());
        }
        if let (IpAddr::V4(own), false) = (address, self.is_port || address != vtep) {
            self.add(twin(own).into(), vtep)?;
        }
        self.add(address, vtep)?;
        self.peers.insert(address, vtep);
        Ok(())
    }

    /// Makes an address behind a VTEP reachable.
    fn add(&mut self, address: IpAddr, vtep: IpAddr) -> Result<(), String> {
        let route = Route::<u32>::new(ROUTE_PROTOCOL, IpNet::from(address), ROUTE_METRIC);
        let (index, mac) = (self.index, mac(address));
        if !self.is_port {
            self.change(&[Entry::Forward(Forward::to(mac, vtep)).set(index)])?;
        }
        self.change(&[
            Entry::Neighbour(address, Some(mac)).set(index),
            RtnlRequest::ensure(RouteNetlinkMessage::NewRoute(route.message(Some(index)))),
        ])
    }

    fn change(&mut self, requests: &[RtnlRequest]) -> Result<(), String> {
        let results = self.rtnl.change_all(requests).into_iter();
        let done: Result<(), _> = results.collect();
        done.map_err(|error| error.to_string())
    }

    /// Opens the socket for [`send`]. Call it inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel rejects a request.
    pub fn socket(&self) -> io::Result<UdpSocket> {
        // Raw sockets send and receive like UDP sockets.
        UdpSocket::from_std(self.raw_socket()?.into())
    }

    /// Opens a UDP socket at a port of the device. Call it inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel rejects a request.
    pub fn bind(&self, port: u16) -> io::Result<UdpSocket> {
        let local = SocketAddr::new(self.address, port);
        let socket = self
            .netns
            .socket(Domain::for_address(local), Type::DGRAM.nonblocking(), None);
        let socket = socket.map_err(io::Error::other)?;
        socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
        // A new IPv6 address is tentative for a moment.
        if local.is_ipv6() {
            socket.set_freebind_v6(true)?;
        }
        socket.bind(&local.into())?;
        UdpSocket::from_std(socket.into())
    }

    /// Opens the socket for [`hear`]. Call it inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel rejects a request.
    pub fn listener(&self) -> io::Result<UdpSocket> {
        let socket = self.raw_socket()?;
        socket.attach_filter(&message::request_filter(self.family()))?;
        UdpSocket::from_std(socket.into())
    }

    /// Opens a socket for single probes. Sockets with different numbers do not receive each other's replies.
    ///
    /// # Errors
    /// When the kernel rejects a request.
    pub fn probe_socket(&self, number: u8) -> io::Result<ProbeSocket> {
        ProbeSocket::new(
            self.netns.clone(),
            self.raw_socket()?,
            self.family(),
            IDENTIFIER + 1 + u16::from(number),
        )
    }

    fn family(&self) -> Family {
        Family::of(self.address)
    }

    fn raw_socket(&self) -> io::Result<Socket> {
        let (domain, protocol) = match self.family() {
            Family::V4 => (Domain::IPV4, Protocol::ICMPV4),
            Family::V6 => (Domain::IPV6, Protocol::ICMPV6),
        };
        let socket = self.netns.socket(domain, Type::RAW, Some(protocol));
        let socket = socket.map_err(io::Error::other)?;
        socket.set_nonblocking(true)?;
        probes::set_ttl(&socket, self.family(), BOUND_TTL)?;
        Ok(socket)
    }
}

impl Drop for TunnelTest {
    /// Deletes a VXLAN device to free the VNI immediately; the namespace's cleanup would do so later.
    fn drop(&mut self) {
        let _ = self.rtnl.change(&requests::delete(DEVICE));
    }
}

/// Sends requests to a host and ignores its replies. [`hear`] returns them there.
pub fn send(socket: &UdpSocket, peer: IpAddr) {
    let packet = message::request(Family::of(peer), IDENTIFIER, 0, now_ms());
    for _ in 0..ATTEMPTS {
        send_probe(socket, &packet, peer);
    }
}

/// Waits for a request of another host. Returns the address of its device.
///
/// # Errors
/// When the socket cannot be read.
pub async fn hear(socket: &UdpSocket) -> io::Result<IpAddr> {
    Ok(socket.recv_from(&mut [0; 64]).await?.1.ip())
}

/// Returns the milliseconds since midnight, UTC.
fn now_ms() -> u32 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.map_or(0, |now| now.as_millis());
    u32::try_from(now % u128::from(message::DAY_MS)).unwrap_or_default()
}

/// Returns the source address of a host's probes on the fast path. No host has an address in 240.0.0.0/4.
pub(crate) fn twin(vtep: Ipv4Addr) -> Ipv4Addr {
    vtep | Ipv4Addr::new(240, 0, 0, 0)
}

/// Returns the MAC address of the test device with this address.
pub fn mac(address: IpAddr) -> Mac {
    let [a, b, c, d] = match address {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(address) => fnv1a(&address.octets()).to_be_bytes(),
    };
    Mac([0x02, 0x77, a, b, c, d])
}
