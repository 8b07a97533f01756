//! Host configuration for encrypted networks: no frame of theirs leaves or enters the host unencrypted.
//!
//! # Routing to the user-space path
//! The VXLAN devices of encrypted networks send to a dedicated UDP port, the inner port. A rule directs
//! locally generated datagrams for this port to a separate routing table. Its default route leads to the
//! device [`TAP`], which the data-plane process reads; without the device, a blackhole route applies:
//!
//! ```text
//! 110: from all iif lo ipproto udp dport 4790 lookup 2003304448 proto 121
//!
//! default dev wf-esp proto 121 scope link metric 1
//! blackhole default proto 121 metric 30568
//! ```
//!
//! - The device and its routes exist while a process holds the device open. Only the address family of the
//!   VTEPs has a route through it.
//! - The rule comes after the local table, and before the rules of VPN clients (wg-quick 32764, Tailscale
//!   5210) and of the gateway (119 and up).
//! - `iif lo` matches locally generated packets only, so forwarded traffic is unaffected. It also spares the
//!   kernel from parsing the ports of every received packet, which an unrestricted port rule requires.
//! - The process writes packets whose source addresses are routed through other devices. `rp_filter=2`
//!   accepts them. The larger of the device's value and `conf/all` applies, so an administrator's 0 or 1 does
//!   no harm. The device also needs an address for this (seen on 6.18). Over IPv4 it gets [`TAP_ADDRESS`]: a
//!   loopback address, unreachable from other hosts, with scope `host`, so that the kernel never selects it
//!   as a source.
//! - A host may have no route at all to the private VTEP of a peer at another site. While it has such peers, the
//!   process's packets get a mark, and a second rule leads their reverse path to the device (`src_valid_mark`).
//!
//! # The guard
//! Another program could undo this configuration by mistake. An nftables table therefore drops unencrypted
//! datagrams; it is created first and removed last:
//!
//! ```text
//! table inet weft-esp {
//!     chain output {
//!         type filter hook output priority raw; policy accept;
//!         udp dport 4790 goto sent
//!     }
//!     chain sent {
//!         oifname != "wf-esp" goto drop-out
//!     }
//!     chain leaving {
//!         type filter hook postrouting priority raw; policy accept;
//!         udp dport 4790 oifname != "wf-esp" ip saddr LOCAL goto drop-out
//!     }
//!     chain input {
//!         type filter hook input priority raw; policy accept;
//!         udp dport 4790 goto arrived
//!     }
//!     chain arrived {
//!         iifname != "wf-esp" goto drop-in
//!     }
//! }
//! ```
//!
//! A drop is final, whatever other chains accept. The first chain sees packets before NAT can change their
//! port, the second one after other chains have rerouted them. Further rules drop ICMP errors that quote a
//! decrypted datagram.
//!
//! With kernel ESP, the conditions are `rt ipsec missing` and `meta secpath missing`, and the
//! table also drops packets of networks that the sender does not share with this node
//! ([`HostSpec::allowed`]). It also records the peers that get packets. [`OwnedTable`] describes how the table is maintained.

mod guard;
mod kernel;
mod plan;
mod spec;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use weft_netns::Netns;
use weft_netns::engine::{self, ApplyError, Session};
use weft_netns::nft::{OwnedTable, TableError};

use guard::GuardCounters;
use kernel::Routing;
pub use spec::{ALLOWED_MAX, HostSpec, Mode, WirePath};

/// Device that exchanges frames between the kernel and the user-space path. The data-plane process creates
/// it; this module configures it.
pub const TAP: &str = crate::userspace::IFNAME;
/// Address of the device, if VTEPs use IPv4.
pub const TAP_ADDRESS: std::net::Ipv4Addr = std::net::Ipv4Addr::new(127, 119, 102, 1);
/// Name of the guard's nftables table.
pub const TABLE: &str = "weft-esp";
/// Priority of the routing rule.
pub const RULE_PRIORITY: u32 = 110;
/// Routing table for the inner port.
pub const ROUTE_TABLE: u32 = 0x7768_0000;
/// Packet mark with which the reverse path filter uses that table.
const MARK_OPENED: u32 = 0x0787;
/// `rtm_protocol` and `FRA_PROTOCOL` of our routes and rules. The gateway uses 119 and 120.
pub const PROTOCOL: u8 = 121;

/// Reconciles the host's configuration for encrypted networks. Keeps no state: every call reads the kernel's.
/// Calls block for some milliseconds at most.
#[derive(Debug)]
pub struct HostReconciler {
    session: Session,
    table: OwnedTable,
}

/// Result of a reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostReport {
    /// Number of changes; zero if the kernel was already configured.
    pub ops: usize,
    /// Unencrypted datagrams to the inner port dropped on arrival. The counters survive the agent, but not a
    /// loss of the table.
    pub dropped_in: u64,
    /// Unencrypted datagrams to the inner port dropped before they left.
    pub dropped_out: u64,
    /// Datagrams dropped because their sender does not share the network with this node.
    pub dropped_foreign: u64,
    /// The same by the sender's VTEP address, for peers that share a network. Only with kernel ESP.
    pub foreign_of: BTreeMap<IpAddr, u64>,
    /// Whether the kernel protects the guard from changes by other processes (Linux 6.9 and later).
    pub exclusive: bool,
    /// Whether [`TAP`] exists and receives the inner port's traffic.
    pub tap: bool,
}

/// Reason why the host cannot carry encrypted networks: none may be programmed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HostError {
    /// The namespace or its netlink socket cannot be opened.
    #[error("encrypted networks need the host's network namespace: {0}")]
    Open(String),
    /// The guard table cannot be installed.
    #[error("cannot install the guard of encrypted networks: {0}")]
    Guard(#[from] TableError),
    /// The specification is invalid.
    #[error("cannot prepare encrypted networks: {0}")]
    Spec(String),
    /// A change failed.
    #[error("cannot prepare encrypted networks: cannot {0}")]
    Step(ApplyError),
}

impl HostReconciler {
    /// Opens the calling thread's network namespace; changes nothing.
    ///
    /// # Errors
    /// If the kernel has no nf_tables, or privileges are missing.
    pub fn open() -> Result<Self, HostError> {
        let netns = Netns::current().map_err(|e| HostError::Open(e.to_string()))?;
        let table = OwnedTable::open_in(&netns, TABLE)?;
        let session = Session::new(Arc::new(netns)).map_err(HostError::Open)?;
        Ok(Self { session, table })
    }

    /// Configures the host according to `spec`; without one, removes our configuration. A missing device is
    /// no error. Call this again when the device appears, and periodically.
    ///
    /// Protection is installed first and removed last, so a failure never exposes traffic.
    ///
    /// # Errors
    /// [`HostError`]. The guard is then the previous or the wanted one; other changes may be incomplete.
    pub fn reconcile(&mut self, spec: Option<&HostSpec>) -> Result<HostReport, HostError> {
        let (report, _) = self.first_changes(spec, usize::MAX)?;
        Ok(report)
    }

    /// Performs only the first `limit` changes, like an agent that is killed or fails then. Returns whether
    /// those were all. For tests of partial configurations and of the next reconciliation.
    ///
    /// # Errors
    /// As [`reconcile`](Self::reconcile).
    #[doc(hidden)]
    pub fn reconcile_up_to(
        &mut self,
        spec: Option<&HostSpec>,
        limit: usize,
    ) -> Result<bool, HostError> {
        Ok(self.first_changes(spec, limit)?.1)
    }

    fn first_changes(
        &mut self,
        spec: Option<&HostSpec>,
        limit: usize,
    ) -> Result<(HostReport, bool), HostError> {
        spec.map_or(Ok(()), HostSpec::check)?;
        if limit == 0 {
            return Ok((HostReport::default(), false));
        }
        let mut report = HostReport::default();
        let mut left = limit;
        if let Some(spec) = spec {
            let done = self.table.reconcile(&guard::content(spec))?;
            report.count(guard::dropped(&done.before));
            report.ops = done.ops;
            left -= usize::from(done.ops > 0);
        }
        let mut routing = Routing {
            spec: spec.filter(|spec| spec.mode == Mode::Userspace),
            has_tap: false,
        };
        let outcome = engine::reconcile(&mut self.session, &mut routing, left);
        outcome.failed.map(HostError::Step).map_or(Ok(()), Err)?;
        let (done, whole) = (outcome.done, !outcome.is_cut);
        report.ops += done;
        report.tap = routing.has_tap;
        if spec.is_none() && done < left {
            let before = self.table.content()?;
            report.ops += usize::from(before.is_some());
            report.count(guard::dropped(&before.unwrap_or_default()));
            self.table.remove()?;
        }
        report.exclusive = self.table.exclusive();
        Ok((report, whole && (spec.is_some() || done < left)))
    }
}

impl HostReport {
    fn count(&mut self, dropped: GuardCounters) {
        self.dropped_in = dropped.incoming;
        self.dropped_out = dropped.outgoing;
        self.dropped_foreign = dropped.foreign;
        self.foreign_of = dropped.foreign_of;
    }
}
