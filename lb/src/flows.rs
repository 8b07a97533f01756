//! Manages the flows of services in connection tracking.
//!
//! A flow keeps its backend for as long as it is tracked, regardless of later table changes. The flows of a
//! removed backend must therefore be deleted. The next datagram of a UDP flow then goes to another backend.
//! The next segment of a TCP connection goes to a backend that does not know the connection and responds with
//! a reset; without any backend, the table does so. (TCP needs `net.netfilter.nf_conntrack_tcp_loose` for
//! this, which is on by default.) A draining backend keeps its flows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU16;

use weft_netns::Netns;
use weft_netns::conntrack::{Conntrack, Flow, Match};
use weft_netns::nft::{FailureCause, NftError};

use crate::spec::{Address, Backend, Family, Protocol, ServiceKey, ServicePorts, protocol_number};

/// Most backends for which one request each costs less than reading all flows.
const SINGLE_MAX: usize = 16;

/// Number of flows per service and backend.
pub type FlowCounts = BTreeMap<ServiceKey, BTreeMap<Backend, u64>>;

/// Connection tracking of one network namespace.
///
/// Calls block for some milliseconds, because the kernel traverses the flows of all namespaces each time.
#[derive(Debug)]
pub struct Flows {
    conntrack: Conntrack,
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
        Ok(Self { conntrack })
    }

    /// Deletes the flows of a removed backend, for one service or all; without a port, those of all
    /// protocols. Call it after the table has changed, or new flows may choose the backend again.
    ///
    /// # Errors
    /// [`FlowsError`].
    pub fn forget(
        &mut self,
        backend: &Backend,
        service: Option<&ServiceKey>,
    ) -> Result<(), FlowsError> {
        for wanted in matches(backend, service) {
            let outcome = self.conntrack.forget(&wanted);
            outcome.map_err(failed("delete"))?;
        }
        Ok(())
    }

    /// Like [`forget`](Self::forget), for many backends with their services, such as those of a range of ports.
    ///
    /// # Errors
    /// [`FlowsError`].
    pub fn forget_all(&mut self, gone: &BTreeSet<(ServiceKey, Backend)>) -> Result<(), FlowsError> {
        if gone.len() <= SINGLE_MAX {
            return gone
                .iter()
                .try_for_each(|(service, backend)| self.forget(backend, Some(service)));
        }
        let services = gone.iter().map(|(service, _)| *service).collect();
        let is_gone = |flow: &Flow| place(flow, &services).is_some_and(|at| gone.contains(&at));
        self.conntrack
            .forget_if(is_gone)
            .map(drop)
            .map_err(failed("delete"))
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

/// Conntrack filter for a backend's flows.
fn matches(backend: &Backend, service: Option<&ServiceKey>) -> Vec<Match> {
    let mut all = Match {
        replier: Some(backend.address),
        ..Match::default()
    };
    if let Some(Address::Vip(address)) = service.map(|service| service.address) {
        all.destination = Some(address);
    }
    let protocols = match service.map(|service| service.ports) {
        Some(ServicePorts::One(protocol, port)) => {
            all.destination_port = Some(port.get());
            vec![protocol]
        }
        // A port requires a protocol.
        _ if backend.port.is_some() => vec![Protocol::Tcp, Protocol::Udp],
        _ => return vec![all],
    };
    let of = |protocol| Match {
        protocol: Some(protocol_number(protocol)),
        replier_port: backend.port.map(NonZeroU16::get),
        ..all
    };
    protocols.into_iter().map(of).collect()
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
    if !flow.rewritten {
        return None;
    }
    let service = service_of(flow, services)?;
    let from = flow.reply.source;
    let port = match service.ports {
        ServicePorts::All => None,
        ServicePorts::One(..) => Some(NonZeroU16::new(from.port)?),
    };
    let address = from.address;
    Some((service, Backend { address, port }))
}

/// Finds the service of a flow's destination in the order of the table's lookups.
fn service_of(flow: &Flow, services: &BTreeSet<ServiceKey>) -> Option<ServiceKey> {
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
    let mut keys = keys.into_iter().flatten();
    keys.find(|key| services.contains(key))
}

fn failed(action: &'static str) -> impl Fn(NftError) -> FlowsError {
    move |source| match source.first_cause() {
        FailureCause::NotPermitted => FlowsError::NotPermitted(source),
        FailureCause::Unsupported => FlowsError::Unsupported(source),
        FailureCause::Owned | FailureCause::Other => FlowsError::Failed { action, source },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::testing::{all_ports, backend, key, local};

    #[test]
    fn backend_without_port_matches_all_ports() {
        let whole = backend("10.0.0.2", 0);
        let any = Match {
            replier: Some(whole.address),
            ..Match::default()
        };
        assert_eq!(matches(&whole, None), [any]);
        let service = all_ports("10.0.9.9");
        let destination = Some("10.0.9.9".parse().unwrap());
        assert_eq!(
            matches(&whole, Some(&service)),
            [Match { destination, ..any }]
        );
    }

    #[test]
    fn port_match_includes_the_protocol() {
        let one = backend("10.0.0.2", 8080);
        let found = matches(&one, None);
        let protocols: Vec<_> = found.iter().map(|m| m.protocol).collect();
        assert_eq!(protocols, [Some(6), Some(17)]);
        assert!(found.iter().all(|m| m.replier_port == Some(8080)));
        let [found] = matches(&one, Some(&key("10.0.9.9", 80)))[..] else {
            panic!("of one protocol");
        };
        assert_eq!(
            (found.protocol, found.destination_port),
            (Some(6), Some(80))
        );
        // The destination may have been any address of the namespace.
        let [found] = matches(&one, Some(&local("10.0.9.9", 80)))[..] else {
            panic!("of one protocol");
        };
        assert_eq!(
            (found.destination, found.destination_port),
            (None, Some(80))
        );
    }
}
