//! Specification and results of the traffic statistics of a namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::ops::AddAssign;

use weft_netns::IFNAME_MAX;

use crate::spec::Protocol;

/// Maximum number of addresses, and of ports, per namespace: every port of both protocols.
pub const BACKENDS_MAX: usize = 2 << 16;

/// Backends whose traffic is counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatsSpec {
    /// Addresses of backends, for all traffic except that of published ports.
    pub addresses: BTreeSet<IpAddr>,
    /// Name of the gateway interface, through which published ports arrive. It need not exist.
    pub leg: String,
    /// Mark of packets that leave through the leg although their source is not the leg's address.
    pub leg_mark: u32,
    /// Published ports of backends, for traffic through the leg.
    pub ports: BTreeSet<(Protocol, NonZeroU16)>,
    /// Addresses that receive all datagrams from the leg, because the default route leaves through their interface. A
    /// server that listens at all addresses replies from them.
    pub default_sources: BTreeSet<IpAddr>,
}

/// Counters of one backend address or port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficCounts {
    /// Incoming connections.
    pub connections: u64,
    /// Packets from clients.
    pub packets_in: u64,
    /// Bytes of IP packets from clients.
    pub bytes_in: u64,
    /// Packets to clients.
    pub packets_out: u64,
    /// Bytes of IP packets to clients.
    pub bytes_out: u64,
}

/// Counters of a namespace, since each address or port was added to its table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespaceTotals {
    /// By address, through any device except the leg.
    pub addresses: BTreeMap<IpAddr, TrafficCounts>,
    /// By port, through the leg.
    pub ports: BTreeMap<(Protocol, NonZeroU16), TrafficCounts>,
}

/// Error in a [`StatsSpec`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StatsSpecError {
    /// The interface name is invalid.
    #[error("invalid interface name `{0}`: use 1 to {IFNAME_MAX} bytes without zero bytes")]
    Leg(String),
    /// More entries than a table may have.
    #[error(
        "too many addresses or ports of one container: {0}; at most {BACKENDS_MAX} can be counted"
    )]
    TooMany(usize),
}

impl StatsSpec {
    pub(super) fn check(&self) -> Result<(), StatsSpecError> {
        let leg = &self.leg;
        if leg.is_empty() || leg.len() > IFNAME_MAX || leg.contains('\0') {
            return Err(StatsSpecError::Leg(leg.escape_debug().to_string()));
        }
        let most = self.addresses.len().max(self.ports.len());
        match most > BACKENDS_MAX {
            true => Err(StatsSpecError::TooMany(most)),
            false => Ok(()),
        }
    }
}

impl AddAssign for TrafficCounts {
    fn add_assign(&mut self, other: Self) {
        self.connections += other.connections;
        self.packets_in += other.packets_in;
        self.bytes_in += other.bytes_in;
        self.packets_out += other.packets_out;
        self.bytes_out += other.bytes_out;
    }
}
