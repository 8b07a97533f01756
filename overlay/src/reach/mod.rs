//! Tests the path between hosts as tunnels use it: through a VXLAN device on each host that belongs to
//! no network.
//!
//! The device uses the port, source ports and checksum settings of the networks' devices. It is in a
//! namespace that ends with the agent. There, the host's packet filter does not apply to decapsulated
//! packets, and the kernel replies to them.

mod message;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use nix::net::if_::if_nametoindex;
use socket2::{Domain, Protocol, Type};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};
use weft_netns::engine::{Setting, requests};
use weft_netns::objects::{Entry, Forward, Route};
use weft_netns::rtnl::{Rtnl, RtnlRequest};
use weft_netns::{Family, Netns, fnv1a};

use crate::host::send_probe;
use crate::kernel::test_device;
use crate::plan::interface::{ROUTE_METRIC, ROUTE_PROTOCOL};
use crate::spec::{Mac, Vtep};

/// VNI of the test device: the highest one, which the cluster only assigns to a network on request.
pub const TEST_VNI: u32 = (1 << 24) - 1;
const DEVICE: &str = "wftest";
/// Number of requests to an unresponsive host, and the timeout of each.
const ATTEMPTS: usize = 4;
const PATIENCE: Duration = Duration::from_millis(400);

/// VXLAN device for reachability tests. Its calls block for a few milliseconds, except
/// [`TunnelTest::socket`] and the use of that socket.
#[derive(Debug)]
pub struct TunnelTest {
    vtep: Vtep,
    peers: BTreeSet<IpAddr>,
    netns: Netns,
    rtnl: Rtnl,
    index: u32,
}

impl TunnelTest {
    /// Creates the device, with tunnels in the calling thread's network namespace.
    ///
    /// # Errors
    /// When the kernel rejects a request, with a description.
    pub fn open(vtep: Vtep) -> Result<Self, String> {
        let text = |error: weft_netns::NetnsError| error.to_string();
        let host = Netns::current().map_err(text)?;
        let netns = Netns::anonymous().map_err(text)?;
        let mut device = test_device(TEST_VNI, vtep);
        device.settings.insert(Setting::Mac(mac(vtep.local)));
        let make = requests::create(DEVICE, &device, &[requests::inside(&netns)]);
        let made = Rtnl::open(&host)?.change(&make);
        made.map_err(|error| error.to_string())?;
        // These sysctls are inherited from the host.
        let quiet = [
            ("ipv4/conf/all/forwarding", "0"),
            ("ipv6/conf/all/forwarding", "0"),
        ];
        netns.set_sysctls(&quiet).map_err(text)?;
        let index = netns.run(|| if_nametoindex(DEVICE)).map_err(text)?;
        let index = index.map_err(|error| error.to_string())?;
        let mut test = Self {
            vtep,
            peers: BTreeSet::new(),
            rtnl: Rtnl::open(&netns)?,
            netns,
            index,
        };
        test.change(&[
            RtnlRequest::add_address(index, IpNet::from(vtep.local)),
            requests::raise(index),
        ])?;
        Ok(test)
    }

    /// Returns the local VTEP.
    pub fn vtep(&self) -> Vtep {
        self.vtep
    }

    /// Returns the VTEP addresses of the tested hosts.
    pub fn peers(&self) -> &BTreeSet<IpAddr> {
        &self.peers
    }

    /// Adds a host by its VTEP address.
    ///
    /// # Errors
    /// When the kernel rejects a request, with a description.
    pub fn add(&mut self, peer: IpAddr) -> Result<(), String> {
        let route = Route::<u32>::new(ROUTE_PROTOCOL, IpNet::from(peer), ROUTE_METRIC);
        let (index, mac) = (self.index, mac(peer));
        self.change(&[
            Entry::Forward(Forward::to(mac, peer)).set(index),
            Entry::Neighbour(peer, Some(mac)).set(index),
            RtnlRequest::ensure(RouteNetlinkMessage::NewRoute(route.message(Some(index)))),
        ])?;
        self.peers.insert(peer);
        Ok(())
    }

    fn change(&mut self, requests: &[RtnlRequest]) -> Result<(), String> {
        let results = self.rtnl.change_all(requests).into_iter();
        let done: Result<(), _> = results.collect();
        done.map_err(|error| error.to_string())
    }

    /// Opens the socket for [`ask`]. Call it inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel rejects a request.
    pub fn socket(&self) -> io::Result<UdpSocket> {
        let (domain, protocol) = match self.vtep.local {
            IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
            IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
        };
        let socket = self.netns.socket(domain, Type::RAW, Some(protocol));
        let socket = socket.map_err(io::Error::other)?;
        socket.set_nonblocking(true)?;
        // Raw sockets send and receive like UDP sockets.
        UdpSocket::from_std(socket.into())
    }
}

impl Drop for TunnelTest {
    /// Deletes the device to free the VNI immediately; the namespace's cleanup would do so later.
    fn drop(&mut self) {
        let _ = self.rtnl.change(&requests::delete(DEVICE));
    }
}

/// Sends requests to hosts through the tunnels. Returns the hosts that responded, each with the
/// milliseconds by which its clock is ahead of this host's, ignoring whole days. Over IPv6, the
/// difference is unknown.
pub async fn ask(socket: &UdpSocket, peers: &BTreeSet<IpAddr>) -> BTreeMap<IpAddr, Option<i64>> {
    let mut answers = BTreeMap::new();
    let mut buffer = [0; 2048];
    for _ in 0..ATTEMPTS {
        let asked = Instant::now();
        for peer in { peers.iter() }.filter(|peer| !answers.contains_key(*peer)) {
            request(socket, *peer);
        }
        while answers.len() < peers.len() {
            let received = timeout_at(asked + PATIENCE, socket.recv_from(&mut buffer)).await;
            let Ok(received) = received else {
                break;
            };
            let Ok((length, from)) = received else {
                continue;
            };
            let from = from.ip();
            let packet = buffer.get(..length).unwrap_or_default();
            let answer = message::answer(packet, Family::of(from), now_ms());
            if let Some(ahead) = answer.filter(|_| peers.contains(&from)) {
                answers.entry(from).or_insert(ahead);
            }
        }
    }
    answers
}

/// Sends requests to a host and ignores its replies. [`hear`] returns them there.
pub fn send(socket: &UdpSocket, peer: IpAddr) {
    for _ in 0..ATTEMPTS {
        request(socket, peer);
    }
}

fn request(socket: &UdpSocket, peer: IpAddr) {
    send_probe(socket, &message::request(Family::of(peer), now_ms()), peer);
}

/// Waits for a request of another host. Returns the host's VTEP address.
///
/// # Errors
/// When the socket cannot be read.
pub async fn hear(socket: &UdpSocket) -> io::Result<IpAddr> {
    let mut buffer = [0; 2048];
    loop {
        let (length, from) = socket.recv_from(&mut buffer).await?;
        let packet = buffer.get(..length).unwrap_or_default();
        if message::is_request(packet, Family::of(from.ip())) {
            return Ok(from.ip());
        }
    }
}

/// Returns the milliseconds since midnight, UTC.
fn now_ms() -> u32 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.map_or(0, |now| now.as_millis());
    u32::try_from(now % u128::from(message::DAY_MS)).unwrap_or_default()
}

/// Returns the MAC address of the test device on the host with the VTEP address `address`.
fn mac(address: IpAddr) -> Mac {
    let [a, b, c, d] = match address {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(address) => fnv1a(&address.octets()).to_be_bytes(),
    };
    Mac([0x02, 0x77, a, b, c, d])
}
