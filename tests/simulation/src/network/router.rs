//! A router that translates its hosts' addresses, and admits only replies.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::Instant;

/// Time after which an unused mapping ends. Linux keeps one without an answer for as long.
const LIFETIME: Duration = Duration::from_secs(30);

/// A router with NAT.
#[derive(Clone, Debug)]
pub struct Router {
    address: IpAddr,
    /// Whether a flow keeps its port if that is free. Otherwise each flow gets a random one.
    keeps_ports: bool,
    /// The host that gets the packets to its port from any sender.
    pub forwarded: Option<SocketAddr>,
    /// By their outer ends.
    mappings: BTreeMap<Flow, Mapping>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Flow {
    remote: SocketAddr,
    public_port: u16,
}

#[derive(Clone, Copy, Debug)]
struct Mapping {
    inner: SocketAddr,
    used: Instant,
}

impl Router {
    /// Returns a router with this public address.
    pub fn new(address: IpAddr, keeps_ports: bool) -> Self {
        Self {
            address,
            keeps_ports,
            forwarded: None,
            mappings: BTreeMap::new(),
        }
    }

    /// Returns its public address.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Gives it another public address, which ends all mappings.
    pub fn redial(&mut self, address: IpAddr) {
        self.address = address;
        self.mappings.clear();
    }

    /// Returns the source that a host's datagram has outside.
    pub(super) fn outward(&mut self, inner: SocketAddr, remote: SocketAddr) -> SocketAddr {
        self.mappings
            .retain(|_, mapping| mapping.used.elapsed() < LIFETIME);
        let mut mappings = self.mappings.iter();
        let known =
            mappings.find(|(flow, mapping)| flow.remote == remote && mapping.inner == inner);
        let flow = known.map_or_else(|| self.new_flow(inner, remote), |(flow, _)| *flow);
        let used = Instant::now();
        self.mappings.insert(flow, Mapping { inner, used });
        SocketAddr::new(self.address, flow.public_port)
    }

    fn new_flow(&self, inner: SocketAddr, remote: SocketAddr) -> Flow {
        let mut flow = Flow {
            remote,
            public_port: inner.port(),
        };
        let may_keep = self
            .forwarded
            .map_or(self.keeps_ports, |host| host == inner);
        if !may_keep {
            flow.public_port = fastrand::u16(10_000..);
        }
        while self.mappings.contains_key(&flow) {
            flow.public_port = fastrand::u16(10_000..);
        }
        flow
    }

    /// Returns the host that gets a datagram from outside.
    pub(super) fn inward(&self, remote: SocketAddr, public_port: u16) -> Option<SocketAddr> {
        match self.mappings.get(&Flow {
            remote,
            public_port,
        }) {
            Some(mapping) if mapping.used.elapsed() < LIFETIME => Some(mapping.inner),
            _ => self.forwarded.filter(|host| host.port() == public_port),
        }
    }
}
