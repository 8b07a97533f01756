//! Carries QUIC packets to nodes that this one cannot dial, and back.
//!
//! Such a node has a placeholder address, so TLS, roles and exported keys stay end to end. Its packets take two ways:
//!
//! - A *circuit* is a stream through the agent of a relay. It needs only the control port, and so precedes the keys of ESP.
//! - The *tunnel* is the pair's ESP, on whatever path that has. It outlasts the relay's agent. Its packets begin with a
//!   byte that tells whether the sender hears the receiver there. Once both do, circuits fall idle and end.

use std::collections::{BTreeMap, VecDeque};
use std::io::IoSliceMut;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::ReadBuf;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::Instant;
use weft_base::backoff::Backoff;
use weft_base::mutex::lock;
use weft_model::{NodeId, limits};

/// The size that every QUIC path carries (RFC 9000 section 14). Longer datagrams are dropped, so none follows.
pub(super) const LONGEST: usize = 1200;
/// First byte of placeholders. No real packet has a multicast source.
const PLACEHOLDERS: u8 = 239;
/// Time for which a packet from the tunnel shows that it works: more than the interval of keep-alives.
const FRESH: Duration = Duration::from_millis(1500);
/// Limits for waiting datagrams of all nodes and of one circuit, and for the circuits of one node.
const INBOX: usize = 1024;
const OUTBOX: usize = 128;
const CIRCUITS: usize = 4;
/// Pauses after no relay has reached a node, which is probably down.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));

/// A socket inside the encrypted tunnels between hosts.
#[derive(Clone, Debug)]
pub struct Tunnel {
    socket: Arc<UdpSocket>,
    addresses: BTreeMap<NodeId, SocketAddr>,
    nodes: BTreeMap<SocketAddr, NodeId>,
}

impl Tunnel {
    /// Length of the longest UDP payload that it must carry.
    pub const PAYLOAD: u32 = LONGEST as u32 + 1;

    /// `addresses` are those of the other nodes' sockets.
    pub fn new(socket: Arc<UdpSocket>, addresses: BTreeMap<NodeId, SocketAddr>) -> Self {
        Self {
            nodes: addresses.iter().map(|(node, at)| (*at, *node)).collect(),
            socket,
            addresses,
        }
    }
}

/// Whether an address stands for a node instead of a place.
pub fn is_placeholder(addr: SocketAddr) -> bool {
    matches!(addr.ip().to_canonical(), IpAddr::V4(ip) if ip.octets()[0] == PLACEHOLDERS)
}

#[derive(Debug, Default)]
pub(super) struct Detours(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    detours: BTreeMap<NodeId, Detour>,
    nodes: BTreeMap<IpAddr, NodeId>,
    /// Number of placeholders so far.
    count: u32,
    inbox: VecDeque<(NodeId, Bytes)>,
    reader: Option<Waker>,
    tunnel: Option<Tunnel>,
}

#[derive(Debug)]
struct Detour {
    placeholder: SocketAddr,
    /// The one that has delivered last comes first.
    circuits: VecDeque<mpsc::Sender<Bytes>>,
    /// When a packet has come through the tunnel, and one that says the same of this node's.
    heard: Option<Instant>,
    confirmed: Option<Instant>,
    /// Consecutive searches for a relay without success, and the earliest time of the next.
    failures: u32,
    next_search: Option<Instant>,
}

/// The transport's end of a circuit.
#[derive(Debug)]
pub(super) struct CircuitEnd {
    pub(super) circuit: Circuit,
    /// Datagrams to send. Dropping it ends the circuit.
    pub(super) outbox: mpsc::Receiver<Bytes>,
    /// The number of searches that have failed before.
    pub(super) failures: u32,
}

/// Identifies a circuit.
#[derive(Debug)]
pub(super) struct Circuit {
    node: NodeId,
    handle: mpsc::WeakSender<Bytes>,
}

fn is_fresh(at: Option<Instant>) -> bool {
    at.is_some_and(|at| at.elapsed() < FRESH)
}

impl State {
    fn detour(&mut self, node: NodeId) -> &mut Detour {
        // Only former nodes can fill the table, and the next dial restores a member's entry.
        if self.detours.len() >= 2 * limits::NODES {
            self.detours.clear();
            self.nodes.clear();
        }
        let detour = self.detours.entry(node).or_insert_with(|| {
            self.count = self.count.wrapping_add(1);
            let [_, a, b, c] = self.count.to_be_bytes();
            let ip = Ipv4Addr::new(PLACEHOLDERS, a, b, c).into();
            self.nodes.insert(ip, node);
            Detour {
                placeholder: SocketAddr::new(ip, limits::CONTROL_PORT),
                circuits: VecDeque::new(),
                heard: None,
                confirmed: None,
                failures: 0,
                next_search: None,
            }
        });
        detour.circuits.retain(|circuit| !circuit.is_closed());
        detour
    }

    fn add_circuit(&mut self, node: NodeId) -> CircuitEnd {
        let (sender, outbox) = mpsc::channel(OUTBOX);
        let (detour, handle) = (self.detour(node), sender.downgrade());
        detour.circuits.truncate(CIRCUITS - 1);
        detour.circuits.push_back(sender);
        CircuitEnd {
            circuit: Circuit { node, handle },
            outbox,
            failures: detour.failures,
        }
    }

    /// Reads a packet of a known node from the tunnel, without its first byte.
    fn poll_tunnel(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Option<(NodeId, usize)> {
        loop {
            let (tunnel, mut read) = (self.tunnel.as_ref()?, ReadBuf::new(buffer));
            let Poll::Ready(from) = tunnel.socket.poll_recv_from(cx, &mut read) else {
                return None;
            };
            let Ok(from) = from else {
                cx.waker().wake_by_ref();
                return None;
            };
            let length = read.filled().len();
            if let (Some(&node), 2..) = (tunnel.nodes.get(&from), length) {
                let (detour, now) = (self.detour(node), Instant::now());
                detour.heard = Some(now);
                detour.confirmed = (buffer[0] != 0).then_some(now);
                buffer.copy_within(1..length, 0);
                return Some((node, length - 1));
            }
        }
    }
}

impl Detours {
    pub(super) fn set_tunnel(&self, tunnel: Option<Tunnel>) {
        let mut state = lock(&self.0);
        state.tunnel = tunnel;
        state.reader.iter().for_each(Waker::wake_by_ref);
    }

    /// Returns the address to dial for a node, if any way may lead there.
    pub(super) fn placeholder(&self, node: NodeId) -> Option<SocketAddr> {
        let mut state = lock(&self.0);
        let mut tunnel = state.tunnel.iter();
        let has_tunnel = tunnel.any(|it| it.addresses.contains_key(&node));
        let detour = state.detour(node);
        (has_tunnel || !detour.circuits.is_empty()).then_some(detour.placeholder)
    }

    /// Adds a circuit that the other node has opened.
    pub(super) fn accept(&self, node: NodeId) -> CircuitEnd {
        lock(&self.0).add_circuit(node)
    }

    /// Adds a circuit if a dial needs one. Its datagrams wait while the caller searches for a relay.
    pub(super) fn begin_search(&self, node: NodeId) -> Option<CircuitEnd> {
        let mut state = lock(&self.0);
        let detour = state.detour(node);
        let is_due = detour.next_search.is_none_or(|at| at <= Instant::now());
        (is_due && detour.circuits.is_empty() && !is_fresh(detour.confirmed))
            .then(|| state.add_circuit(node))
    }

    pub(super) fn end_search(&self, node: NodeId, has_found: bool) {
        let mut state = lock(&self.0);
        let detour = state.detour(node);
        detour.next_search = (!has_found).then(|| Instant::now() + PAUSE.nth(detour.failures));
        detour.failures = if has_found {
            0
        } else {
            detour.failures.saturating_add(1)
        };
    }

    /// Takes a datagram from a circuit. The answers return through that one.
    pub(super) fn deliver(&self, circuit: &Circuit, datagram: Bytes) {
        let mut state = lock(&self.0);
        let circuits = &mut state.detour(circuit.node).circuits;
        let own = circuit.handle.upgrade();
        if let Some(place) =
            own.and_then(|own| circuits.iter().position(|it| it.same_channel(&own)))
        {
            circuits.swap(0, place);
        }
        if state.inbox.len() < INBOX && datagram.len() <= LONGEST {
            state.inbox.push_back((circuit.node, datagram));
            state.reader.iter().for_each(Waker::wake_by_ref);
        }
    }

    /// Sends a datagram to a placeholder. QUIC retransmits lost data, and ignores duplicates.
    pub(super) fn send(&self, to: SocketAddr, datagram: &[u8]) -> Option<()> {
        let mut state = lock(&self.0);
        let node = *state.nodes.get(&to.ip().to_canonical())?;
        if datagram.len() > LONGEST {
            return None;
        }
        let Detour {
            heard, confirmed, ..
        } = *state.detour(node);
        if let Some(tunnel) = &state.tunnel
            && let Some(at) = tunnel.addresses.get(&node)
        {
            let packet = [&[u8::from(is_fresh(heard))], datagram].concat();
            let socket = socket2::SockRef::from(&*tunnel.socket);
            if socket.send_to(&packet, &(*at).into()).is_ok() && is_fresh(confirmed) {
                return Some(());
            }
        }
        let circuit = state.detour(node).circuits.front()?;
        circuit.try_send(Bytes::copy_from_slice(datagram)).ok()
    }

    /// Fills a buffer with the next datagram. Returns its placeholder and length.
    pub(super) fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut IoSliceMut<'_>,
    ) -> Option<(SocketAddr, usize)> {
        let mut state = lock(&self.0);
        let received = match state.inbox.pop_front() {
            Some((node, datagram)) => {
                buffer.get_mut(..datagram.len())?.copy_from_slice(&datagram);
                Some((node, datagram.len()))
            }
            None => state.poll_tunnel(cx, buffer),
        };
        if !state
            .reader
            .as_ref()
            .is_some_and(|it| it.will_wake(cx.waker()))
        {
            state.reader = Some(cx.waker().clone());
        }
        received.map(|(node, length)| (state.detour(node).placeholder, length))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    const NODES: [NodeId; 2] = [NodeId::new([1; 10]), NodeId::new([2; 10])];

    async fn receive(detours: &Detours) -> Vec<u8> {
        let mut buffer = [0; 1500];
        let received = poll_fn(|cx| {
            let received = detours.poll_recv(cx, &mut IoSliceMut::new(&mut buffer));
            received.map_or(Poll::Pending, Poll::Ready)
        });
        let (from, length) = received.await;
        assert!(is_placeholder(from));
        buffer[..length].to_vec()
    }

    #[tokio::test]
    async fn circuit_is_used_until_the_tunnel_works_both_ways() {
        let ends = [Detours::default(), Detours::default()];
        let mut sockets = Vec::new();
        for _ in &ends {
            sockets.push(Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap()));
        }
        assert_eq!(ends[0].placeholder(NODES[1]), None);
        for (own, other) in [(0, 1), (1, 0)] {
            let addresses = [(NODES[other], sockets[other].local_addr().unwrap())];
            ends[own].set_tunnel(Some(Tunnel::new(sockets[own].clone(), addresses.into())));
        }
        let mut circuit = ends[0].begin_search(NODES[1]).unwrap();
        let send = |own: usize, text: &[u8]| {
            ends[own].send(ends[own].placeholder(NODES[1 - own]).unwrap(), text)
        };
        // The other end has heard nothing yet, so its packet confirms nothing.
        send(1, b"first");
        assert_eq!(receive(&ends[0]).await, b"first");
        send(0, b"both");
        assert_eq!(circuit.outbox.try_recv().unwrap(), &b"both"[..]);
        assert_eq!(receive(&ends[1]).await, b"both");
        send(1, b"heard");
        assert_eq!(receive(&ends[0]).await, b"heard");
        send(0, b"tunnel");
        assert_eq!(receive(&ends[1]).await, b"tunnel");
        assert!(circuit.outbox.is_empty() && send(0, &[0; LONGEST + 1]).is_none());
    }

    #[test]
    fn searches_pause_after_a_failure() {
        let detours = Detours::default();
        let first = detours.begin_search(NODES[0]);
        assert!(first.is_some() && detours.begin_search(NODES[0]).is_none());
        drop(first);
        (0..9).for_each(|_| detours.end_search(NODES[0], false));
        assert!(detours.begin_search(NODES[0]).is_none());
        assert_eq!(detours.placeholder(NODES[0]), None);
    }
}
