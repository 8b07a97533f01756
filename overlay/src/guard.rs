//! Protects the data path: drops tunnel datagrams that were not sent by a member, and exempts tunnels from
//! connection tracking.
//!
//! One nftables table of family `inet`. For IPv4, with the same rules for IPv6:
//!
//! ```text
//! table inet weft {
//!     set members4 { type ipv4_addr; size 16384 }       # VTEPs of all nodes
//!     set networks { type ipv4_addr }                   # VNIs and a zero byte: 4097 is 0.16.1.0
//!     set tunnels  { type inet_service; elements = { 4789, 4790 } }
//!     chain input {
//!         type filter hook input priority raw; policy accept;
//!         th dport 4789 goto check-input
//!     }
//!     chain forward {
//!         type filter hook forward priority raw; policy accept;
//!         th dport 4789 goto check-forward
//!     }
//!     chain output {                                    # the same rule for port 4790
//!         type filter hook output priority raw; policy accept;
//!         th dport 4789 goto check-output
//!     }
//!     chain prerouting {                                # the same rule for port 4790
//!         type filter hook prerouting priority raw; policy accept;
//!         th dport 4789 goto check-prerouting
//!     }
//!     chain check-input {
//!         ..                                            # the rules of `paths`, as in check-output
//!         udp dport 4789 ip saddr != @members4 goto drop-non-member4
//!     }
//!     chain check-forward {
//!         udp dport 4789 ip saddr != @members4 ip daddr @members4 goto drop-forwarded
//!     }
//!     chain check-output {
//!         th sport < 1024 ip protocol udp ip saddr LOCAL ip daddr @members4 notrack accept
//!         udp dport 4789 ip daddr @members4 udp sport >= 1024 goto drop-local
//!         udp dport 4790 ip daddr @members4 udp sport >= 1024 goto drop-local
//!         udp dport @tunnels ip saddr @members4 ip daddr @members4 notrack
//!     }
//!     chain check-prerouting {
//!         ip protocol udp ip daddr LOCAL ip saddr @members4 notrack accept
//!         udp dport @tunnels ip saddr @members4 ip daddr @members4 fib saddr . iif oif 0 goto drop-forwarded
//!         udp dport @tunnels ip saddr @members4 ip daddr @members4 notrack
//!     }
//!     chain drop-non-member4 {                          # the other drop chains alike
//!         @th,96,24 != @networks accept
//!         counter drop
//!     }
//! }
//! ```
//!
//! - **Input** sees exactly the datagrams that this host's sockets may receive: unicast, broadcast and
//!   multicast, after any redirection.
//! - **Paths**: plain tunnels use only the interfaces and hops of [`GuardSpec::paths`]. Otherwise they would follow
//!   the default route when a link fails, and a public interface would accept a forged private source.
//! - **Forward**: packets of containers and guests leave with this host's address, so only this host can
//!   distinguish them from a member's. If they forge a member's address, the receiving interface reveals it
//!   (prerouting).
//! - **Output**: ordinary users cannot send from ports below 1024, and weft's VXLAN devices use only these.
//!   The rules are installed once that holds for all devices ([`GuardSpec::unprivileged_from`]).
//! - **Other overlays** (Docker Swarm, Calico) may share the port: the VNI distinguishes them. Datagrams
//!   without a readable VNI are dropped.
//! - **Connection tracking** would need two entries for each flow inside a tunnel, since both directions use
//!   the same destination port. Containers' own tunnels to other machines remain tracked, because they are
//!   masqueraded.
//! - **ESP** between port 4500 of this node and of a member is not tracked either ([`GuardSpec::esp_port`]), unless
//!   this host translates it. The input chain adds the peer of an answered flow without NAT to the set
//!   `direct-esp` for 20 s. The few packets in between keep the flow, so masquerading gives no guest its port.
//! - **Fragments.** IPv4 datagrams are reassembled before the input hook. For other fragments, the first one
//!   carries the ports and is dropped, so the datagram can never be reassembled.
//! - **No authentication**: a host that can send from a member's address on its path passes the guard.
//!   Encrypted networks protect against this.
//!
//! [`OwnedTable`] describes how the table is maintained.

mod error;
mod paths;
mod rules;
mod spec;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use weft_netns::nft::{OwnedTable, TableContent, TableError};

pub use error::GuardError;
pub use paths::FoundPaths;
pub use rules::OFF_PATH_CHAIN;
use rules::{DropReason, content, members};
pub use spec::{GuardSpec, HOPS_MAX, HopLimits, MEMBERS_MAX, NETWORKS_MAX, TestedPaths};

/// Manages the guard's table in the network namespace in which it was opened.
///
/// Calls block for some milliseconds at most, because a transaction waits for other transactions in the
/// namespace.
#[derive(Debug)]
pub struct Guard {
    table: OwnedTable,
    limits_hops: bool,
}

/// Result of a call. The counters survive the agent, but not a loss of the table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GuardReport {
    /// Number of changes: added and removed elements, or all objects of a new table.
    pub ops: usize,
    /// Number of members in the kernel's sets now.
    pub members: usize,
    /// IPv4 datagrams dropped because their source is not a member.
    pub dropped4: u64,
    /// IPv6 datagrams dropped because their source is not a member.
    pub dropped6: u64,
    /// Datagrams from containers, guests and neighbours to other members that were dropped.
    pub forwarded: u64,
    /// Datagrams from this host's programs that were dropped.
    pub local: u64,
    /// Datagrams from and to members that were dropped because they were not on a tested path.
    pub off_path: u64,
}

impl Guard {
    /// Opens the guard in the calling thread's network namespace; changes nothing. `table` is the name of the
    /// table and starts with `weft`.
    ///
    /// # Errors
    /// If the table name is invalid, the kernel has no nf_tables, or privileges are missing.
    pub fn open(table: &str) -> Result<Self, GuardError> {
        let table = OwnedTable::open(table)?;
        Ok(Self {
            table,
            limits_hops: true,
        })
    }

    /// Makes the kernel's table match `spec`: reads it back, and changes the differences in one transaction.
    /// With a different structure or another port, the table's content is replaced as a whole, and
    /// its counters keep their values. Without members, all datagrams to the networks are dropped.
    ///
    /// # Errors
    /// [`GuardError`]; nothing changed then.
    pub fn reconcile(&mut self, spec: &GuardSpec) -> Result<GuardReport, GuardError> {
        spec.check()?;
        let wanted = content(self.table.name(), spec, self.limits_hops);
        let done = match self.table.reconcile(&wanted) {
            // The kernel refuses a forbidden rule with the same error as a change of another process's table.
            Err(TableError::Owned { .. }) if self.limits_hops => {
                let unlimited = content(self.table.name(), spec, false);
                let done = self.table.reconcile(&unlimited)?;
                // An owner may have ended between the two attempts.
                self.limits_hops = self.table.reconcile(&wanted).is_ok();
                done
            }
            done => done?,
        };
        Ok(GuardReport {
            ops: done.ops,
            members: members(&wanted),
            ..counted(&done.before)
        })
    }

    /// Whether the table limits the hops of paths. In a user namespace, recent kernels let no rule change a packet.
    pub fn limits_hops(&self) -> bool {
        self.limits_hops
    }

    /// Reads the paths of a node at `local`; changes nothing.
    ///
    /// # Errors
    /// [`GuardError`].
    pub fn paths(&mut self, local: IpAddr) -> Result<FoundPaths, GuardError> {
        Ok(match self.table.content()? {
            Some(content) => paths::found(&content, local.to_canonical()),
            None => FoundPaths::Tested(TestedPaths::new()),
        })
    }

    /// Reads members and counters; changes nothing. `ops` is zero. `None` if there is no table.
    ///
    /// # Errors
    /// [`GuardError`].
    pub fn report(&mut self) -> Result<Option<GuardReport>, GuardError> {
        let found = self.table.content()?;
        Ok(found.map(|content| counted(&content)))
    }

    /// Removes the table when a node leaves its cluster; succeeds if there is none.
    ///
    /// # Errors
    /// [`GuardError`], for example if another process owns the table.
    pub fn remove(mut self) -> Result<(), GuardError> {
        Ok(self.table.remove()?)
    }
}

fn counted(content: &TableContent) -> GuardReport {
    let dropped = |reason: DropReason| content.dropped(reason.chain()).packets;
    GuardReport {
        ops: 0,
        members: members(content),
        dropped4: dropped(DropReason::NonMember4),
        dropped6: dropped(DropReason::NonMember6),
        forwarded: dropped(DropReason::Forwarded),
        local: dropped(DropReason::Local),
        off_path: dropped(DropReason::OffPath),
    }
}
