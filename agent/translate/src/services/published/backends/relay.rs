//! Published ports that the data-plane process relays: `source=proxy-v2`.
//!
//! On a backend's node, such a port leads to a listener of the data-plane process instead of a container's
//! gateway interface. The listener is bound to the host's address on the gateway, which exists on every node
//! with published ports and is unreachable from outside. It therefore cannot conflict with programs that
//! listen on the host's other addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;

use weft_lb::ingress::segment_size;
use weft_lb::relay::{RelayBackend, RelayListener, Scheduler as RelayScheduler};
use weft_lb::spec::{Address, Backend, Family};
use weft_model::{Protocol, PublishMode, PublishedPort, Scheduler, Service, SourceMode, View};
use weft_overlay::gateway::LegAddresses;

use super::Backends;
use crate::services::published::mesh_mtu;

/// Whether the data-plane process relays the connections of this port.
pub(in crate::services::published) fn is_relayed(port: &PublishedPort) -> bool {
    port.source == SourceMode::ProxyV2 && port.protocol == Protocol::Tcp
}

impl Backends {
    /// Returns this node's backend of a relayed port: the listener, which represents all of its containers.
    /// If none of them accepts new connections, its weight is 0, so that existing connections can finish.
    pub(super) fn by_relay(
        &self,
        service: &Service,
        port: &PublishedPort,
        family: Family,
    ) -> BTreeMap<Backend, u16> {
        let at = self.listens_at(service, port, family);
        let at = at.filter(|_| port.mode == PublishMode::Ingress || !self.members.is_empty());
        let weights = self.here.iter().map(|(_, weight)| *weight);
        let weight = weights.fold(0, u16::saturating_add);
        let backend = |at: SocketAddr| Backend {
            address: at.ip(),
            port: NonZeroU16::new(at.port()),
        };
        at.map(|at| (backend(at), weight)).into_iter().collect()
    }

    /// Returns the listener of a relayed port if this node has containers of its service.
    pub(in crate::services::published) fn listener(
        &self,
        view: &View,
        service: &Service,
        port: &PublishedPort,
        family: Family,
    ) -> Option<(SocketAddr, RelayListener)> {
        let relayed = is_relayed(port) && port.published != 0 && !self.members.is_empty();
        let at = self.listens_at(service, port, family).filter(|_| relayed)?;
        let weight = |leg: &LegAddresses| {
            let mut here = self.here.iter();
            here.find(|(other, _)| other == leg)
                .map_or(0, |(_, weight)| *weight)
        };
        let backends = self.members.iter().map(|(place, leg)| {
            let member = RelayBackend {
                weight: weight(leg),
                tag: place.inode,
            };
            (SocketAddr::new(of_leg(leg, family), port.target), member)
        });
        let listener = RelayListener {
            scheduler: scheduler(service.settings.scheduler),
            affinity_s: service.settings.affinity.map(|affinity| affinity.timeout_s),
            mss: (port.mode == PublishMode::Ingress).then(|| mss(view, family)),
            backends: backends.collect(),
        };
        Some((at, listener))
    }

    /// On nodes with several addresses, each address may publish the port for a different service.
    fn listens_at(
        &self,
        service: &Service,
        port: &PublishedPort,
        family: Family,
    ) -> Option<SocketAddr> {
        let gateway = self.gateway_address(family);
        let (address, number) = match (port.mode, self.address(port, family)) {
            (PublishMode::Host, None) => return None,
            (PublishMode::Host, Some(Address::Vip(address))) if !self.is_floating(port) => {
                (address, port.published)
            }
            _ => (gateway, service.mesh_port(port)),
        };
        Some(SocketAddr::new(address, number))
    }
}

/// Uses IPv4 if the container has no IPv6 address: the client's address is in the PROXY header anyway.
fn of_leg(leg: &LegAddresses, family: Family) -> IpAddr {
    match (family, leg.v6) {
        (Family::V6, Some(address)) => address.into(),
        _ => leg.v4.into(),
    }
}

/// Returns the segment size that fits the mesh, through which clients may connect.
fn mss(view: &View, family: Family) -> u16 {
    // The kernel accepts no larger value (`MAX_TCP_WINDOW`).
    segment_size(family, mesh_mtu(view)).min(32_767)
}

fn scheduler(scheduler: Scheduler) -> RelayScheduler {
    match scheduler {
        Scheduler::RoundRobin => RelayScheduler::RoundRobin,
        Scheduler::WeightedRoundRobin => RelayScheduler::WeightedRoundRobin,
        Scheduler::Random => RelayScheduler::Random,
        Scheduler::SourceHash => RelayScheduler::SourceHash,
        Scheduler::Maglev => RelayScheduler::Maglev,
        Scheduler::LeastConnections => RelayScheduler::LeastConnections,
    }
}
