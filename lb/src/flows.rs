//! Manages the flows of services in connection tracking.
//!
//! A flow keeps its backend for as long as it is tracked, regardless of later table changes. The flows of a
//! removed backend must therefore be deleted. The next datagram of a UDP flow then goes to another backend.
//! The next segment of a TCP connection goes to a backend that does not know the connection and responds with
//! a reset; without any backend, the table does so. (TCP needs `net.netfilter.nf_conntrack_tcp_loose` for
//! this, which is on by default.) A client that only waits sends no segment, so it gets a [`Reset`] first.
//! A draining backend keeps its flows.

mod reset;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;

use weft_netns::conntrack::{Conntrack, Flow};
use weft_netns::nft::{FailureCause, NftError};
use weft_netns::{Netns, NetnsError};

pub use self::reset::Reset;
use crate::spec::{Address, Backend, Family, Protocol, ServiceKey, ServicePorts, protocol_number};

/// Backends with their services. Flows to a backend's own address have the key of that address with all ports.
pub type ServiceBackends = BTreeSet<(ServiceKey, Backend)>;
/// Number of flows per service and backend.
pub type FlowCounts = BTreeMap<ServiceKey, BTreeMap<Backend, u64>>;

/// Connection tracking of one network namespace.
///
/// Calls block for some milliseconds, because the kernel traverses the flows of all namespaces each time.
#[derive(Debug)]
pub struct Flows {
    conntrack: Conntrack,
    netns: Netns,
}

/// Flows of a backend to delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Removal {
    /// All except established TCP connections, which no other backend can continue.
    Movable,
    /// All. Open connections are reset.
    All,
}

/// Error while reading or deleting flows.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FlowsError {
    /// The kernel lacks the feature.
    #[error(
        "removing tracked connections needs a kernel with CONFIG_NF_CT_NETLINK, or the module \
         nf_conntrack_netlink ({0})"
    )]
    Unsupported(#[source] NftError),
    /// The process lacks the privilege.
    #[error("removing tracked connections needs CAP_NET_ADMIN in their network namespace ({0})")]
    NotPermitted(#[source] NftError),
    /// The namespace cannot be entered.
    #[error("cannot enter the network namespace of the tracked connections: {0}")]
    Netns(#[from] NetnsError),
    /// A request failed for another reason.
    #[error("cannot {action} tracked connections: {source}")]
    Failed {
        /// `read`, `count` or `delete`.
        action: &'static str,
        /// Error of the request.
        source: NftError,
    },
}

impl Flows {
    /// Opens the connection tracking of a namespace without changing anything.
    ///
    /// # Errors
    /// When the namespace cannot be entered or the kernel has no netfilter netlink.
    pub fn open(netns: &Netns) -> Result<Self, FlowsError> {
        let conntrack = Conntrack::open_in(netns).map_err(failed("read"))?;
        let netns = netns.visit(Netns::current).flatten()?;
        Ok(Self { conntrack, netns })
    }

    /// Deletes flows of these backends. Call it after the table has changed, or new flows may choose them again.
    ///
    /// # Errors
    /// [`FlowsError`].
    pub fn forget(
        &mut self,
        backends: &ServiceBackends,
        removal: Removal,
    ) -> Result<(), FlowsError> {
        let mut flows = self.of(backends)?;
        if removal == Removal::Movable {
            flows.retain(|flow| {
                flow.original.protocol != protocol_number(Protocol::Tcp) || !flow.replied
            });
        }
        // Answers that arrive after the deletion reach the balancer, which gets them reset too.
        let _reset = Reset::start(&self.netns, &flows);
        self.conntrack
            .forget_flows(&flows)
            .map_err(failed("delete"))
    }

    /// Resets the clients that wait on these backends, and keeps their flows. Returns `None` if there are none. Unlike
    /// [`forget`](Self::forget), this reaches distant clients even if the balancer would choose the same backend again.
    ///
    /// # Errors
    /// [`FlowsError`].
    pub fn reset(&mut self, backends: &ServiceBackends) -> Result<Option<Reset>, FlowsError> {
        let flows = self.of(backends)?;
        Ok(Reset::start(&self.netns, &flows))
    }

    /// Returns those of the backends that have active flows, each with one of the ports in use.
    ///
    /// # Errors
    /// [`FlowsError`].
    pub fn in_use(
        &mut self,
        backends: &ServiceBackends,
    ) -> Result<BTreeMap<(ServiceKey, Backend), SocketAddr>, FlowsError> {
        let flows = self.of(backends)?;
        let active = flows
            .iter()
            .filter(|flow| !flow.ended && flow.reply.source.port != 0);
        let ports =
            active.filter_map(|flow| Some((among(flow, backends)?, flow.reply.source.into())));
        Ok(ports.collect())
    }

    fn of(&mut self, backends: &ServiceBackends) -> Result<Vec<Flow>, FlowsError> {
        let mut flows = Vec::new();
        // The duration of a dump depends on the flows of all namespaces.
        if backends.is_empty() || self.conntrack.count().map_err(failed("count"))? == 0 {
            return Ok(flows);
        }
        let outcome = self.conntrack.flows(|flow| {
            if among(&flow, backends).is_some() {
                flows.push(flow);
            }
        });
        outcome.map_err(failed("read"))?;
        Ok(flows)
    }

    /// Deletes UDP flows to these services that began before the service existed and therefore reach the
    /// namespace itself. Returns their number. A sender that never pauses would keep such a flow forever.
    /// Call it after the table has changed. `own` are the namespace's addresses.
    ///
    /// # Errors
    /// [`FlowsError`].
    pub fn forget_passed_by(
        &mut self,
        services: &BTreeSet<ServiceKey>,
        own: &BTreeSet<IpAddr>,
    ) -> Result<usize, FlowsError> {
        let is_udp = |key: &&ServiceKey| !matches!(key.ports, ServicePorts::One(Protocol::Tcp, _));
        let services: BTreeSet<ServiceKey> = services.iter().filter(is_udp).copied().collect();
        if services.is_empty() || self.conntrack.count().map_err(failed("count"))? == 0 {
            return Ok(0);
        }
        let outcome = self.conntrack.forget_if(|flow| {
            let to = flow.original.destination.address;
            (to.is_loopback() || own.contains(&to)) && passed_by(flow, &services)
        });
        outcome.map_err(failed("delete"))
    }

    /// Counts the active flows of these services by backend, including backends that the table no longer has.
    /// A TCP connection ends when both sides have closed it; flows of other protocols end when they are no
    /// longer tracked, some time after their last packet.
    ///
    /// # Errors
    /// [`FlowsError`].
    pub fn count(&mut self, services: &BTreeSet<ServiceKey>) -> Result<FlowCounts, FlowsError> {
        let mut counts = FlowCounts::new();
        // The duration depends on the flows of all namespaces.
        if self.conntrack.count().map_err(failed("count"))? == 0 {
            return Ok(counts);
        }
        let outcome = self.conntrack.flows(|flow| {
            if let Some((service, backend)) = place(&flow, services).filter(|_| !flow.ended) {
                let backends = counts.entry(service).or_default();
                *backends.entry(backend).or_default() += 1;
            }
        });
        outcome.map_err(failed("count"))?;
        Ok(counts)
    }
}

/// Whether a UDP flow's destination belongs to a service although no address was rewritten.
fn passed_by(flow: &Flow, services: &BTreeSet<ServiceKey>) -> bool {
    let (original, reply) = (flow.original, flow.reply);
    let as_sent = (reply.source, reply.destination) == (original.destination, original.source);
    let udp = original.protocol == protocol_number(Protocol::Udp);
    udp && as_sent && !flow.rewritten && service_of(flow, services).is_some()
}

/// Returns the service and the backend of a flow.
fn place(flow: &Flow, services: &BTreeSet<ServiceKey>) -> Option<(ServiceKey, Backend)> {
    let service = service_of(flow, services).filter(|_| flow.rewritten)?;
    Some((service, backend_of(flow, service)))
}

/// Returns the one of these backends to which a flow leads.
fn among(flow: &Flow, backends: &ServiceBackends) -> Option<(ServiceKey, Backend)> {
    // Without a rewritten address, a flow to a port has bypassed its service.
    let keys = keys_of(flow).filter(|key| flow.rewritten || key.ports == ServicePorts::All);
    keys.map(|key| (key, backend_of(flow, key)))
        .find(|found| backends.contains(found))
}

fn backend_of(flow: &Flow, service: ServiceKey) -> Backend {
    let from = flow.reply.source;
    Backend {
        address: from.address,
        port: NonZeroU16::new(from.port).filter(|_| service.ports != ServicePorts::All),
    }
}

fn service_of(flow: &Flow, services: &BTreeSet<ServiceKey>) -> Option<ServiceKey> {
    keys_of(flow).find(|key| services.contains(key))
}

/// Returns the keys that match a flow's destination, in the order of the table's lookups.
fn keys_of(flow: &Flow) -> impl Iterator<Item = ServiceKey> + use<> {
    let to = flow.original.destination;
    let vip = Address::Vip(to.address);
    let local = Address::Local(Family::of(to.address));
    let protocols = [Protocol::Tcp, Protocol::Udp].into_iter();
    let port = protocols
        .filter(|protocol| protocol_number(*protocol) == flow.original.protocol)
        .find_map(|protocol| Some(ServicePorts::One(protocol, NonZeroU16::new(to.port)?)));
    let key = |address, ports| ServiceKey { address, ports };
    let keys = [
        port.map(|port| key(vip, port)),
        Some(key(vip, ServicePorts::All)),
        port.map(|port| key(local, port)),
    ];
    keys.into_iter().flatten()
}

fn failed(action: &'static str) -> impl Fn(NftError) -> FlowsError {
    move |source| match source.first_cause() {
        FailureCause::NotPermitted => FlowsError::NotPermitted(source),
        FailureCause::Unsupported => FlowsError::Unsupported(source),
        FailureCause::Owned | FailureCause::Other => FlowsError::Failed { action, source },
    }
}
