//! Connects the host itself to container networks, through a regular endpoint.
//!
//! ```text
//! container ── br0 ── wfh.. of h1 ── route ── eth0 ~~~ eth0 of h2 ── route ── wfh.. ── br0 ── container
//! ```
//!
//! On networks without tunnels, the host routes packets to endpoints of other nodes: one route per endpoint,
//! with the endpoint's node as next hop. The node must be on the same segment. If a node is known by an IPv4
//! address, the next hop for IPv6 is a link-local address derived from it ([`link_local`]), which the node
//! holds while it participates.
//!
//! Packets stay within one network: a packet filter (table [`TABLE`]) drops packets between the host's
//! interfaces in networks and any other interface than that of the nodes' segment. A sender on that segment that uses an
//! address of the network counts as an endpoint, because its packets are indistinguishable from an endpoint's.
//!
//! A network for pods is the exception ([`PodNetwork`]): the host is its gateway.

mod fence;
mod kernel;
mod plan;
mod pods;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;
use weft_netns::Netns;
use weft_netns::nft::OwnedTable;

pub use self::pods::PodNetwork;
use crate::ApplyError;

/// Name of the packet filter's table.
pub const TABLE: &str = "weft-hosts";

/// Name prefix of the host's interfaces in networks.
pub const DEVICE_PREFIX: &str = "wfh";

/// Whether a link is one of the host's interfaces in container networks.
pub fn is_device(name: &str) -> bool {
    name.starts_with(DEVICE_PREFIX) && name != crate::names::ENCRYPTED_MESH
}

/// `rtm_protocol` of the routes to other nodes' endpoints.
pub const PROTOCOL: u8 = 122;

/// Desired state of a host's routes and filter. Complete: objects with our mark that are missing here are
/// removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouterSpec {
    /// This host's address on the segment shared with other nodes.
    pub local: Option<IpAddr>,
    /// Next hops of the prefixes behind other nodes.
    pub routes: BTreeMap<IpNet, Hop>,
    /// The host's interfaces in networks, each with the prefixes that may communicate through it.
    pub devices: BTreeMap<String, BTreeSet<IpNet>>,
    /// Those of `devices` that lead to networks for pods.
    pub pods: BTreeMap<String, PodNetwork>,
    /// The host's addresses, if it has `pods`. Local containers reach pods through ports at these addresses only.
    pub addresses: BTreeSet<IpAddr>,
}

/// Next hop to a prefix behind another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hop {
    /// The node's address on the segment.
    pub node: IpAddr,
    /// The host's address in the network: source of the packets that the host itself sends there. Without it,
    /// replies could not return.
    pub source: Option<IpAddr>,
}

/// Result of a reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouterReport {
    /// Number of changes; zero if the kernel already matched the spec.
    pub ops: usize,
    /// Nodes outside this host's segment; prefixes behind them get no route.
    pub apart: BTreeSet<IpAddr>,
}

/// Reconciles the host's routes and packet filter with a spec. Reads the kernel's state every time.
#[derive(Debug, Default)]
pub struct Router {
    /// Held open to keep ownership of the table, which prevents changes by other processes.
    table: Option<OwnedTable>,
}

impl Router {
    /// Makes the calling thread's network namespace match `spec`. Blocks for some milliseconds.
    ///
    /// # Errors
    /// The first failed change. A failed route does not prevent the others.
    pub fn reconcile(&mut self, spec: &RouterSpec) -> Result<RouterReport, ApplyError> {
        // The filter comes first, so that no packet passes unfiltered.
        let fenced = self.fence(spec)?;
        let failed = |reason: String| ApplyError::new("route to other nodes' endpoints", reason);
        let host = Netns::current().map_err(|e| failed(e.to_string()))?;
        let apart = BTreeSet::new();
        let mut routes = kernel::Routes { spec, apart };
        let outcome = crate::kernel::run(&Arc::new(host), None, &mut routes, usize::MAX);
        let report = RouterReport {
            ops: fenced + outcome.done,
            apart: routes.apart,
        };
        { outcome.failed }.map_or(Ok(report), |error| Err(failed(error.to_string())))
    }

    /// Applies the packet filter of `spec` only; call this before the interfaces exist. Returns the number of
    /// changes.
    ///
    /// # Errors
    /// If the table cannot be created.
    pub fn fence(&mut self, spec: &RouterSpec) -> Result<usize, ApplyError> {
        self.filter(spec).map_err(|reason| {
            ApplyError::new(
                "filter traffic between the host's interfaces in networks",
                reason,
            )
        })
    }

    fn filter(&mut self, spec: &RouterSpec) -> Result<usize, String> {
        let mut table = match self.table.take() {
            Some(table) => table,
            None => OwnedTable::open(TABLE).map_err(|e| e.to_string())?,
        };
        if spec.devices.is_empty() {
            let there = table.head().map_err(|e| e.to_string())?.is_some();
            table.remove().map_err(|e| e.to_string())?;
            return Ok(usize::from(there));
        }
        let uplink = kernel::device_of(spec.local)?;
        let done = table.reconcile(&fence::content(spec, uplink.as_deref()));
        let ops = done.map_err(|e| e.to_string())?.ops;
        self.table = Some(table);
        Ok(ops)
    }
}

/// Link-local address at which a node with this IPv4 address receives IPv6 packets for its endpoints:
/// `fe80::7765:6674` followed by the IPv4 address.
pub fn link_local(node: Ipv4Addr) -> Ipv6Addr {
    const PREFIX: u128 = 0xfe80_0000_0000_0000_7765_6674_0000_0000;
    Ipv6Addr::from_bits(PREFIX | u128::from(node.to_bits()))
}
