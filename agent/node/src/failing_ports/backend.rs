//! Reads the counters and the sockets of one backend's container, and probes it. All functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::time::Instant;
use weft_lb::ingress::ProtocolPort;
use weft_lb::spec as lb;
use weft_lb::stats::{Attempts, NOTED_PORTS_MAX, Stats};
use weft_model::{Endpoint, Protocol, PublishedPort, Scheduler, Service, TargetPort};
use weft_netns::half_open::{Dialer, HalfOpen, Signature};
use weft_netns::listeners::{IPPROTO_TCP, IPPROTO_UDP, listeners};
use weft_netns::{Netns, connections};
use weft_overlay::names::STATS_TABLE;

use super::verdict::{Expectation, Sockets, Traffic, Verdicts};
use crate::service_plane::namespace;

/// A backend of this node.
#[derive(Debug)]
pub(super) struct WatchedBackend {
    pub(super) row: Arc<Endpoint>,
    service: Arc<Service>,
    expected: Expectation,
    pub(super) verdicts: Verdicts,
    /// Kept open between looks, until the container ends.
    stats: Option<Stats>,
    counts: Attempts,
}

impl WatchedBackend {
    pub(super) fn new(row: &Arc<Endpoint>, service: &Arc<Service>) -> Self {
        Self {
            row: row.clone(),
            service: service.clone(),
            expected: expectation(service),
            verdicts: Verdicts::new(row.failing_ports(), Instant::now()),
            stats: None,
            counts: Attempts::default(),
        }
    }

    pub(super) fn update(&mut self, row: &Arc<Endpoint>, service: &Arc<Service>) {
        self.row = row.clone();
        if !Arc::ptr_eq(&self.service, service) {
            self.service = service.clone();
            self.expected = expectation(service);
        }
    }

    /// Takes one look. The verdicts remain if the container cannot be read.
    pub(super) fn look(&mut self) {
        let Ok(netns) = namespace::open(&[weft_translate::netns(&self.row.attachment)].into())
        else {
            weft_netns::close_later(self.stats.take());
            return;
        };
        let Some(traffic) = self.read_traffic(&netns) else {
            return;
        };
        let mut addresses = BTreeMap::new();
        let read = || {
            netns
                .visit(|| sockets(&self.row, &mut addresses))
                .ok()?
                .ok()
        };
        let probed = self
            .verdicts
            .look(&self.expected, &traffic, read, Instant::now());
        for port in probed {
            if let Some(address) = addresses.get(&port) {
                // The next look finds the answer in the counters.
                let _ = netns.visit(|| probe(SocketAddr::new(*address, port)));
            }
        }
    }

    fn read_traffic(&mut self, netns: &Netns) -> Option<Traffic> {
        let mut stats = self
            .stats
            .take()
            .or_else(|| Stats::open(netns, STATS_TABLE).ok())?;
        let now = stats.attempts().ok()?;
        self.stats = Some(stats);
        let before = std::mem::replace(&mut self.counts, now);
        // A full set may omit answers.
        let is_complete = self.counts.answers.len() < NOTED_PORTS_MAX as usize;
        is_complete.then(|| Traffic {
            attempted: changed(&before.attempts, &self.counts.attempts),
            answered: changed(&before.answers, &self.counts.answers),
        })
    }
}

fn expectation(service: &Service) -> Expectation {
    let published = || service.ports.iter().map(PublishedPort::target_port);
    let steady = TargetPort::steady(published());
    // A client's backend opens a port of a range just before the client needs it. No other backend can stand in.
    let is_sticky =
        service.settings.affinity.is_some() || service.settings.scheduler == Scheduler::SourceHash;
    Expectation {
        exempt: published()
            .filter(|port| is_sticky && !steady.contains(port))
            .collect(),
        steady,
    }
}

fn changed(
    before: &BTreeMap<ProtocolPort, u64>,
    now: &BTreeMap<ProtocolPort, u64>,
) -> BTreeSet<TargetPort> {
    let changed = now
        .iter()
        .filter(|(port, count)| before.get(port) != Some(count));
    let ports = changed.map(|((protocol, number), _)| TargetPort {
        protocol: match protocol {
            lb::Protocol::Tcp => Protocol::Tcp,
            lb::Protocol::Udp => Protocol::Udp,
        },
        number: number.get(),
    });
    ports.collect()
}

/// Reads the sockets of the calling thread's namespace. Notes an address at which each TCP port can be probed.
fn sockets(row: &Endpoint, addresses: &mut BTreeMap<u16, IpAddr>) -> std::io::Result<Sockets> {
    let mut sockets = Sockets::default();
    for (protocol, number) in [(Protocol::Tcp, IPPROTO_TCP), (Protocol::Udp, IPPROTO_UDP)] {
        for socket in listeners(number)? {
            let bound = socket.address.ip().to_canonical();
            let is_served =
                |own: &IpAddr| own.is_ipv4() == bound.is_ipv4() || own.is_ipv4() && !socket.v6_only;
            let address = if bound.is_unspecified() {
                row.addresses().find(is_served)
            } else {
                Some(bound).filter(|bound| !bound.is_loopback())
            };
            let Some(address) = address else {
                continue;
            };
            let number = socket.address.port();
            sockets.open.insert(TargetPort { protocol, number });
            if protocol == Protocol::Tcp {
                addresses.insert(number, address);
            }
        }
    }
    for (number, connection) in connections::unaccepted()? {
        let port = TargetPort {
            protocol: Protocol::Tcp,
            number,
        };
        if sockets.open.contains(&port) {
            sockets.waiting.entry(port).or_default().insert(connection);
        }
    }
    Ok(sockets)
}

/// Sends a SYN inside the calling thread's namespace, which the server's program never sees.
fn probe(to: SocketAddr) -> std::io::Result<()> {
    Dialer::open(to.ip())?.send(&HalfOpen::new(to.ip(), to, Signature::ANY.sequence(0)));
    Ok(())
}
