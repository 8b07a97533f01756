//! Traffic statistics for the backends of one namespace, counted by the kernel: incoming connections, and
//! their packets and bytes in both directions.
//!
//! The counters are elements of sets in a separate table. They outlive the agent, adding or removing a
//! backend does not affect the others, and a packet passes the same few rules regardless of the number of
//! backends:
//!
//! ```text
//! table inet weft-stats {
//!     set connections      { type ipv4_addr; counter }            # by address of a backend
//!     set received         { type ipv4_addr; counter }
//!     set sent             { type ipv4_addr; counter }
//!     set connections6     { type ipv6_addr; counter }            # and so on
//!     set port-connections { type inet_proto . inet_service; counter }  # by port, on the leg
//!     set port-received    { type inet_proto . inet_service; counter }
//!     set port-sent        { type inet_proto . inet_service; counter }
//!     chain input {
//!         type filter hook input priority filter - 10; policy accept;
//!         iifname "wfgw" goto port-taken                                # only with ports
//!         ip version 4 ct direction original iif != lo ip daddr @received ct status ! confirmed ip daddr @connections
//!     }                                                                 # the same rule for IPv6
//!     chain port-taken {
//!         ct direction original meta l4proto . th dport @port-received \
//!             ct status ! confirmed meta l4proto . th dport @port-connections
//!     }
//!     chain output {
//!         type route hook output priority mangle + 10; policy accept;   # without ports: a filter
//!         ct status dnat ct direction reply meta mark set MARK          # only with ports
//!         oifname "wfgw" goto port-answered                             # only with ports
//!         ip version 4 ct direction reply oif != lo ip saddr @sent
//!     }
//!     chain port-answered { ct direction reply meta l4proto . th sport @port-sent }
//!     chain redirect {
//!         type nat hook prerouting priority dstnat; policy accept;
//!         iifname "wfgw" socket transparent { 0, 1 } accept
//!         iifname "wfgw" dnat ip to ADDRESS
//!     }
//! }
//! ```
//!
//! The leg is the gateway interface, through which published ports arrive, with an address chosen by the
//! host; there the port identifies the backend, over IPv4 and IPv6. The chain `redirect` reaches a server
//! that does not listen at this address at its container's own address.
//!
//! Two further sets hold the recent [`Attempts`] to connect, which show whether a port fails its clients.
//!
//! # Counting rules
//! - A connection counts once, with its first packet, which connection tracking has not confirmed yet:
//!   retransmissions, or a second datagram before the reply, do not count. For UDP and other protocols, a
//!   flow is one connection until its idle timeout. An echo request (ICMP) counts as one as well, as do
//!   attempts that the backend refuses.
//! - Connections opened by the container do not count, nor does its loopback traffic, including health
//!   checks.
//! - Bytes are those of IP packets with their headers. A packet is one unit in the network stack: segments
//!   that the device merges (GSO, GRO) count as one packet with one header.
//! - A connection older than the table counts as one if its next packet comes from the client, and not at
//!   all if it comes from the backend.
//!
//! The table carries the flags `owner` and `persist`, with the same effect as for
//! [`Balancer`](crate::Balancer).

mod attempts;
mod error;
mod layout;
mod observe;
mod redirect;
mod spec;

use weft_netns::Netns;
use weft_netns::nft::{OwnedTable, TableError};

use crate::sockets;
pub use attempts::{Attempts, NOTED_PORTS_MAX};
pub use error::StatsError;
use layout::StatsLayout;
use observe::totals;
pub use spec::{BACKENDS_MAX, NamespaceTotals, StatsSpec, StatsSpecError, TrafficCounts};

/// Owner of the counters of one network namespace.
///
/// Calls block, usually for less than a millisecond.
#[derive(Debug)]
pub struct Stats {
    table: OwnedTable,
    netns: Netns,
    /// See [`StatsLayout::sockets`].
    sockets: bool,
}

impl Stats {
    /// Opens the counters of a namespace without changing anything. `table` is the name of their table, which
    /// starts with `weft`.
    ///
    /// # Errors
    /// When the name lacks weft's prefix, the namespace cannot be entered, the kernel has no nf_tables, or
    /// the process lacks the privilege.
    pub fn open(netns: &Netns, table: &str) -> Result<Self, StatsError> {
        let mut table = OwnedTable::open_in(netns, table)?;
        let sockets = sockets::are_known(&mut table);
        let netns = netns.visit(Netns::current).flatten()?;
        Ok(Self {
            table,
            netns,
            sockets,
        })
    }

    /// Reconciles the kernel's counters with `spec`: reads the table, applies the differences in one
    /// transaction and returns the number of changes. Existing counters continue, even when the table has
    /// another layout and is replaced.
    ///
    /// # Errors
    /// [`StatsError`].
    pub fn reconcile(&mut self, spec: &StatsSpec) -> Result<usize, StatsError> {
        spec.check()?;
        let layout = StatsLayout {
            table: self.table.name().to_owned(),
            spec: spec.clone(),
            sockets: self.sockets,
        };
        let ops = self.table.reconcile(&layout.content())?.ops;
        // The rules may have loaded the module that has these sysctls.
        if ops > 0 {
            for (name, least) in layout.least_timeouts() {
                let seconds = self.netns.sysctl(name)?.and_then(|text| text.parse().ok());
                if seconds.is_some_and(|seconds: u64| seconds < least.as_secs()) {
                    self.netns.set_sysctl(name, &least.as_secs().to_string())?;
                }
            }
        }
        Ok(ops)
    }

    /// Reads the counters; changes nothing. Returns `None` if there is no table.
    ///
    /// # Errors
    /// [`StatsError`].
    pub fn read(&mut self) -> Result<Option<NamespaceTotals>, StatsError> {
        Ok(self.table.content()?.as_ref().map(totals))
    }

    /// Reads the recent attempts to connect, which takes some tens of microseconds.
    ///
    /// # Errors
    /// [`StatsError`], also if there is no table.
    pub fn attempts(&mut self) -> Result<Attempts, StatsError> {
        let name = self.table.name().to_owned();
        Ok(Attempts::read(self.table.socket(), &name).map_err(TableError::unread)?)
    }

    /// Removes the table, if there is one.
    ///
    /// # Errors
    /// [`StatsError`], for example when another process owns the table.
    pub fn remove(self) -> Result<(), StatsError> {
        Ok(self.table.discard()?)
    }
}
