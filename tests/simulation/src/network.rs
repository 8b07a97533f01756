//! A network in memory, with loss, delay, partitions, NAT, changing addresses and DNS.

mod router;
mod socket;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, sleep};
use weft_base::mutex::lock;
use weft_model::is_public;

pub use self::router::Router;
pub(crate) use self::socket::HostInterface;

/// A host's place in its cluster, from 0.
pub type HostIndex = usize;

/// Handle to the network. Clones share it.
#[derive(Clone, Debug)]
pub struct Network(Arc<Mutex<Wires>>);

/// The state of the network, which a scenario may change at any time.
#[derive(Debug)]
pub struct Wires {
    /// How each host is connected.
    pub hosts: Vec<Uplink>,
    /// The routers with NAT.
    pub routers: Vec<Router>,
    /// The directions in which nothing passes.
    pub cuts: BTreeSet<Direction>,
    /// Share of the datagrams that get lost.
    pub loss_percent: u8,
    /// Range of a datagram's delay. Datagrams overtake each other within it.
    pub delay_ms: RangeInclusive<u64>,
    /// The records of DNS.
    pub names: BTreeMap<String, IpAddr>,
    sockets: BTreeMap<Port, UnboundedSender<Datagram>>,
    started: Instant,
    /// Digest of the time, the ends and the length of every datagram.
    trace: DefaultHasher,
}

/// A host's connection to the network.
#[derive(Clone, Copy, Debug)]
pub struct Uplink {
    /// Its only address.
    pub address: IpAddr,
    /// The place of its router in [`Wires::routers`]; `None` without NAT.
    pub router: Option<usize>,
    /// Whether any packet enters or leaves it.
    pub is_plugged: bool,
}

/// One direction between two hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Direction {
    /// The sender.
    pub from: HostIndex,
    /// The receiver.
    pub to: HostIndex,
}

/// A UDP port of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Port {
    host: HostIndex,
    number: u16,
}

#[derive(Debug)]
struct Datagram {
    source: SocketAddr,
    payload: Vec<u8>,
}

impl Network {
    /// Connects these hosts with a delay of a millisecond, and without loss.
    pub fn new(hosts: Vec<Uplink>, routers: Vec<Router>) -> Self {
        Self(Arc::new(Mutex::new(Wires {
            hosts,
            routers,
            cuts: BTreeSet::new(),
            loss_percent: 0,
            delay_ms: 1..=1,
            names: BTreeMap::new(),
            sockets: BTreeMap::new(),
            started: Instant::now(),
            trace: DefaultHasher::new(),
        })))
    }

    /// Returns the state. The caller must not wait while it holds it.
    pub fn wires(&self) -> MutexGuard<'_, Wires> {
        lock(&self.0)
    }

    fn send(&self, from: Port, to: SocketAddr, payload: &[u8]) {
        let mut wires = self.wires();
        (wires.started.elapsed(), from, to, payload.len()).hash(&mut wires.trace);
        let Some((receiver, source)) = wires.route(from, to) else {
            return;
        };
        if fastrand::u8(..100) < wires.loss_percent {
            return;
        }
        let delay = Duration::from_millis(fastrand::u64(wires.delay_ms.clone()));
        let payload = payload.to_vec();
        tokio::spawn(async move {
            sleep(delay).await;
            // The socket may have been closed meanwhile.
            let _ = receiver.send(Datagram { source, payload });
        });
    }
}

impl Wires {
    /// Cuts both directions between two hosts.
    pub fn cut(&mut self, one: HostIndex, other: HostIndex) {
        self.cuts.insert(Direction {
            from: one,
            to: other,
        });
        self.cuts.insert(Direction {
            from: other,
            to: one,
        });
    }

    /// Returns a digest of all datagrams so far. Two runs with equal digests have done the same.
    pub fn digest(&self) -> u64 {
        self.trace.finish()
    }

    /// Returns the socket that a datagram reaches, and the source that it sees.
    fn route(
        &mut self,
        from: Port,
        to: SocketAddr,
    ) -> Option<(UnboundedSender<Datagram>, SocketAddr)> {
        let sender = self.hosts[from.host];
        if !sender.is_plugged {
            return None;
        }
        let mut source = SocketAddr::new(sender.address, from.number);
        let mut target = to;
        let mut site = sender.router;
        if is_public(to.ip()) {
            if let Some(router) = sender.router {
                source = self.routers[router].outward(source, to);
            }
            site = self
                .routers
                .iter()
                .position(|router| router.address() == to.ip());
            if let Some(router) = site {
                // Few routers let their hosts use the public address.
                if sender.router == site {
                    return None;
                }
                target = self.routers[router].inward(source, to.port())?;
            }
        }
        let is_target =
            |host: &Uplink| host.is_plugged && host.router == site && host.address == target.ip();
        let host = self.hosts.iter().position(is_target)?;
        if self.cuts.contains(&Direction {
            from: from.host,
            to: host,
        }) {
            return None;
        }
        let socket = self.sockets.get(&Port {
            host,
            number: target.port(),
        })?;
        Some((socket.clone(), source))
    }
}
