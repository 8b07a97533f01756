//! Tests the path between hosts as tunnels use it: through a VXLAN device on each host that belongs to
//! no network.
//!
//! The device uses the port, source ports and checksum settings of the networks' devices. It is in a
//! namespace that ends with the agent. There, the host's packet filter does not apply to decapsulated
//! packets, and the kernel replies to them.

mod message;
mod series;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use nix::net::if_::if_nametoindex;
use socket2::{Domain, Protocol, SockRef, Type};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout};
use weft_netns::engine::{Setting, requests};
use weft_netns::objects::{Entry, Forward, Route};
use weft_netns::rtnl::{Rtnl, RtnlRequest};
use weft_netns::{Family, Netns, fnv1a};

pub use self::series::Replies;
use self::series::Series;
use crate::host::send_probe;
use crate::kernel::test_device;
use crate::plan::interface::{ROUTE_METRIC, ROUTE_PROTOCOL};
use crate::spec::{Mac, Vtep};

/// VNI of the test device: the highest one, which the cluster only assigns to a network on request.
pub const TEST_VNI: u32 = (1 << 24) - 1;
const DEVICE: &str = "wftest";
/// Number of requests that test one direction.
const ATTEMPTS: usize = 4;
/// Time limit of a test.
const PATIENCE: Duration = Duration::from_millis(1500);
/// Requests that are sent at once, and the pause after them. Their replies fit into a socket's default buffer.
const BATCH: usize = 128;
const PAUSE: Duration = Duration::from_millis(1);
/// Receive buffer in bytes, for replies that arrive while the agent waits for a processor.
const RECEIVE_BUFFER: usize = 4 << 20;
/// Requests to all hosts of a healthy cluster, within the limits for each host.
const BUDGET: usize = 12_000;
const FEWEST: usize = 16;
const MOST: usize = 100;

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

/// Sends requests to hosts through the tunnels. Returns the hosts that replied.
pub async fn ask(socket: &UdpSocket, peers: &BTreeSet<IpAddr>) -> BTreeMap<IpAddr, Replies> {
    if let Some(peer) = peers.first() {
        // A full buffer would look like packet loss, and other hosts may send their requests at the same time.
        // The test also works without these settings.
        let options = SockRef::from(socket);
        let _ = options.attach_filter(&message::reply_filter(Family::of(*peer)));
        let _ = options.set_recv_buffer_size(RECEIVE_BUFFER);
    }
    let enough = (BUDGET / peers.len().max(1)).clamp(FEWEST, MOST);
    let mut all: BTreeMap<_, _> = { peers.iter().map(|peer| (*peer, Series::default())) }.collect();
    let mut waiting: VecDeque<IpAddr> = peers.iter().copied().collect();
    let deadline = Instant::now() + PATIENCE;
    while !waiting.is_empty() && Instant::now() < deadline {
        let batch: Vec<IpAddr> = waiting.drain(..BATCH.min(waiting.len())).collect();
        for peer in batch {
            let incomplete = all.get_mut(&peer).filter(|it| !it.is_complete(enough));
            let Some(series) = incomplete else {
                continue;
            };
            if let Some(sequence) = series.request() {
                request(socket, peer, sequence);
            }
            waiting.push_back(peer);
        }
        // Ends only by the timeout.
        let _ = timeout(PAUSE, receive(socket, &mut all)).await;
    }
    let results = all.into_iter();
    results
        .filter_map(|(peer, series)| Some((peer, series.result()?)))
        .collect()
}

async fn receive(socket: &UdpSocket, all: &mut BTreeMap<IpAddr, Series>) {
    let mut buffer = [0; 2048];
    loop {
        let Ok((length, from)) = socket.recv_from(&mut buffer).await else {
            continue;
        };
        let packet = buffer.get(..length).unwrap_or_default();
        let answer = message::answer(packet, Family::of(from.ip()), now_ms());
        if let (Some(series), Some((sequence, ahead))) = (all.get_mut(&from.ip()), answer) {
            series.reply(sequence, ahead);
        }
    }
}

/// Sends requests to a host and ignores its replies. [`hear`] returns them there.
pub fn send(socket: &UdpSocket, peer: IpAddr) {
    for _ in 0..ATTEMPTS {
        // No series reaches this number.
        request(socket, peer, u16::MAX);
    }
}

fn request(socket: &UdpSocket, peer: IpAddr, sequence: u16) {
    let packet = message::request(Family::of(peer), sequence, now_ms());
    send_probe(socket, &packet, peer);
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
