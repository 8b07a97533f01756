//! The ingress mesh on one host: routes connections to published ports between nodes and returns the
//! replies. [`Balancer`](crate::Balancer) chooses the backends in the same namespace.
//!
//! # Path of a connection
//!
//! ```text
//! client ---- 8080 ----> node A ---- ingress network ----> node B ---- leg ----> container
//!                 A's balancer chooses B          B's chooses its container
//! ```
//!
//! A sends the packet to B's ingress address and keeps the source address, so the container sees the
//! client. B records the entry node of each connection: A's frames carry A's MAC on the ingress network,
//! and each entry node has its own connection tracking zone, numbered like the node. Replies from the
//! container get a packet mark derived from the zone, and a policy rule on the host routes this mark to A:
//! only A can restore the address that the client connected to. B's own resets and ICMP errors take the
//! same path.
//!
//! The zone applies to the original direction only. When one client port connects through two nodes, the
//! reply tuples would collide, so the kernel gives the second connection another source port.
//!
//! # Packet marks
//!
//! A mark is a whole value, [`mark`] of the entry's node number, never a bit field: other programs on a
//! host test single bits and leave no field free. It has none of the bits that portmap, kube-proxy,
//! Tailscale and Calico test. The table sets it after other programs' usual chains (priority `mangle`),
//! because `wg-quick` and others restore a mark there from the connection. The connection's own mark is
//! left to them, with one exception (below).
//!
//! A host with several uplinks often has a routing rule for each of its addresses
//! (`from ADDRESS lookup TABLE`). A reply gets that address only after routing, so replies from such
//! addresses are marked too ([`sources`](IngressSpec::sources)).
//!
//! Packets from the mesh have the mark [`MARK_MESH`]. With it, the kernel's reverse path filter finds a
//! route to clients that the host has no route to.
//!
//! # Clients in the host's own subnets
//!
//! An outside client may have an address that the host routes to the gateway, the mesh or a container network
//! ([`shadowed`](IngressSpec::shadowed)). Its connection gets a mark, unless it already has one, and the replies get
//! [`MARK_OUTSIDE`], which selects the host's other routes. A zone would hide the connection from the ICMP errors of
//! routers. The remaining packets from the gateway and the mesh to these subnets get a mark too, so that routing
//! rules can tell them from the lookups of a strict reverse path filter, which have none.
//!
//! # Egress
//!
//! Each container has a gateway interface, its *leg*. Traffic from legs to external destinations is
//! masqueraded with the host's address, because legs are not routable outside the host. TCP connections
//! through the legs and into the mesh have their MSS clamped to the path MTU (`maxseg`).
//!
//! # Source addresses
//!
//! The source is rewritten where replies to the client's address could not return: to the host's ingress
//! address on the ingress network, and to the gateway's address on the gateway. This applies to:
//! - programs of the host that connect to `localhost`;
//! - containers that use a published port of their own node;
//! - programs of the host that reach a container on the same host through another node
//!   ([`peers`](IngressSpec::peers)), which get a separate address;
//! - all clients of ports that request it ([`snat_ports`](IngressSpec::snat_ports)).
//!
//! # Existing connections of the host
//!
//! This table may be the first to activate connection tracking, which then takes the next packet of an
//! older connection for the first of a new flow. A published port would capture that packet. The chains
//! `first-in` and `first-out` leave it to the host if the host has a socket for it, except
//! where the kernel lacks `CONFIG_NFT_SOCKET`.
//!
//! # Dropped and counted packets
//! - New connections to a restricted published port from sources that are not
//!   [`allowed`](IngressSpec::allowed). The entry node checks them, whether they come from outside, from a
//!   container or from a program of the host; connections from the mesh are not checked again.
//! - New connections from the mesh that would be forwarded but whose frames come from no entry node.
//! - Other packets routed to the gateway or the mesh without a published port. Containers thus cannot
//!   reach one another through the gateway, and no client can bypass the entry node's check. The same
//!   counter covers packets from legs into a container network that the host is in
//!   ([`networks`](IngressSpec::networks)).
//! - Packets forwarded from legs with a source address that belongs to no leg, and IPv4 packets from the mesh
//!   with an address of the host as their source.
//! - Packets from the mesh and from containers with addresses of `127.0.0.0/8`, which `route_localnet`
//!   (below) would otherwise admit.
//!
//! # The table
//!
//! As `nft` lists it, for IPv4, without the chains that count and drop, and the rules for shadowed subnets.
//! `(M)` exists only with [`marks`](IngressSpec::marks), `(A)` only while a port is restricted:
//!
//! ```text
//! table inet weft-ingress {
//!     map zones      { type ether_addr : mark }
//!     map replies    { type mark : mark }
//!     map sources4   { type ipv4_addr : mark }
//!     set restricted { type inet_proto . inet_service }
//!     set allowed4   { type inet_proto . inet_service . ipv4_addr; flags interval }
//!     set rewritten  { type inet_proto . inet_service }
//!     set peers4     { type ipv4_addr . ipv4_addr }
//!     set networks   { type ifname }
//!     # for ports on one address also restricted-at4, allowed-at4 and rewritten-at4, with `ip daddr`
//!     chain raw {
//!         type filter hook prerouting priority raw; policy accept;
//!         @nh,96,8 0x7f jump loopback         # ip saddr 127.0.0.0/8, and the same for daddr
//!         iifname "wf-ingress" ct original zone set ether saddr map @zones    (M)
//!     }
//!     chain loopback {
//!         iifname "wf-ingress" meta nfproto ipv4 goto drop-loopback           # and "weft-gw"
//!     }
//!     chain restricted {                      (A)
//!         type filter hook prerouting priority mangle + 10; policy accept;
//!         ct state new iifname != "wf-ingress" goto limits
//!     }
//!     chain prerouting {                      (M)
//!         type filter hook prerouting priority dstnat + 10; policy accept;
//!         iifname "weft-gw" goto from-inside
//!         iifname "wf-ingress" goto from-mesh
//!     }
//!     chain from-mesh {
//!         ct status & (confirmed | dnat) != confirmed | dnat fib saddr type local goto drop-foreign
//!         ct state invalid,untracked fib saddr type local goto drop-foreign
//!         ct direction reply goto from-inside
//!         meta mark set 0x700
//!     }
//!     chain from-inside {
//!         ct original zone != 0 ct direction reply meta mark set ..           # each rule of `replies`
//!     }
//!     chain replies {
//!         meta mark set ct original ip daddr map @sources4 accept             # if the map has elements
//!         ct original zone != 0 meta mark set ct original zone map @replies accept
//!     }
//!     chain output {
//!         type route hook output priority mangle + 10; policy accept;
//!         ct direction reply goto replies     (M)
//!         ct state new goto limits            (A)
//!     }
//!     chain limits {
//!         meta l4proto . th dport @restricted fib daddr type local \
//!             meta l4proto . th dport . ip saddr != @allowed4 goto drop-not-allowed
//!     }
//!     chain fitting {
//!         oifname "weft-gw" tcp flags syn tcp option maxseg size set rt mtu   # and from it, and to the mesh
//!     }
//!     chain leaving {
//!         ip saddr != LEGS goto drop-foreign
//!         ct status ! dnat oifname @networks goto drop-not-published
//!     }
//!     chain forward {
//!         type filter hook forward priority filter; policy accept;
//!         @th,96,32 & 0x20000 != 0 jump fitting                               # SYN
//!         iifname "weft-gw" jump leaving
//!         ct state established,related accept
//!         oifname != "wf-ingress" oifname != "weft-gw" accept
//!         iifname "wf-ingress" ct original zone 0 goto drop-no-entry
//!         ct status dnat accept
//!         goto drop-not-published
//!     }
//!     chain postrouting {
//!         type nat hook postrouting priority srcnat; policy accept;
//!         oifname "wf-ingress" goto to-mesh
//!         oifname "weft-gw" goto to-gateway
//!         ip saddr LEGS masquerade
//!     }
//!     chain first-in {                        (M)
//!         type nat hook prerouting priority dstnat - 10; policy accept;
//!         @th,96,32 & 0x20000 == 0 goto sessions
//!     }
//!     chain sessions {
//!         tcp flags & syn == 0 fib daddr type local socket transparent { 0, 1 } dnat ip to ip daddr
//!     }
//!     chain to-mesh {
//!         ip saddr 127.0.0.0/8 snat ip to MESH
//!         ip saddr LEGS snat ip to MESH
//!         ct status dnat meta l4proto . ct original proto-dst @rewritten snat ip to MESH
//!         ip saddr . ip daddr @peers4 snat ip to RETURNING
//!     }
//!     chain to-gateway {
//!         ip saddr 127.0.0.0/8 masquerade
//!         ip saddr LEGS masquerade
//!         ct status dnat meta l4proto . ct original proto-dst @rewritten masquerade
//!     }
//! }
//! ```
//!
//! Another node or port adds elements, not rules. The first port and the first restriction replace the
//! table in one transaction. The table carries the flags
//! `owner` and `persist`: other processes cannot change it, a foreign `nft flush ruleset` skips it, and it
//! outlives the agent. While no agent runs, the table is unprotected; the next agent repairs it. Kernels
//! before 6.9 lack `persist`; there the table has no owner, and [`IngressReport::exclusive`] is false.
//!
//! # Host configuration
//!
//! Determined by experiment on Linux 6.18, with `net.ipv4.conf.all.rp_filter=1` everywhere as
//! distributions set it. Create the table first, then configure:
//! - `net.ipv4.ip_forward=1` and `net.ipv6.conf.all.forwarding=1`. The second makes the host ignore
//!   router advertisements: interfaces with `accept_ra=1` need 2.
//! - On the mesh device `rp_filter=2`, because routes to clients use other devices. The effective value is
//!   the maximum of this and `all`, so 0 does not help. With 2 the host still needs some route to the
//!   client, or it drops the packets; with `src_valid_mark=1` a rule for [`MARK_MESH`] provides one.
//! - On the gateway device `rp_filter=2` too: 1 works unless `net.ipv4.conf.all.src_valid_mark=1` is set,
//!   as `wg-quick` does. The reverse path lookup then uses the reply's mark.
//! - On both `route_localnet=1`, for `127.0.0.1`.
//! - IPv6 has no such switch. For `::1` each of the two devices needs its own routing table with
//!   `local ::1/128 dev DEVICE`, and a rule `iif DEVICE to ::1` that selects it: the kernel accepts a
//!   packet to `::1` only if the route's device is the one that received the packet.
//! - On both, and on the underlay's device, an IPv6 link-local address: routers use no other source for
//!   neighbour solicitations.
//! - A rule `fwmark MARK` for each entry node, to a table with its ingress address as default gateway. It
//!   must precede other programs' rules that match marks (Tailscale's start at 5210).
//! - `accept_local=1` on the mesh device saves a route lookup per packet; the table checks the source instead.
//! - `send_redirects` does not matter: the kernel sends no redirect for a flow with a rewritten address.
//! - A container needs a rule `from LEG` to a default route through the gateway. A UDP server without a
//!   bound address, however, looks up the route before it has a source address. Over IPv4 this fails as
//!   unreachable unless another rule matches its port (`ipproto udp sport PORT`) or all traffic that no
//!   other rule routes. The latter also provides a route to the host's other addresses.
//! - Where `net.bridge.bridge-nf-call-iptables` is 1, as in new namespaces and on hosts with Docker, a
//!   packet that is rewritten from one leg to another leg of the same bridge never leaves the bridge. Legs
//!   that are isolated ports or lack hairpin mode do not receive it. Without isolation, the table's own
//!   chain then separates the legs, because it sees bridged packets. Where the switch is 0, port isolation
//!   separates them and has no drawbacks.

mod allowed;
mod error;
mod layout;
mod rules;
mod spec;

use weft_netns::Netns;
use weft_netns::nft::{OwnedTable, TableContent};

use crate::sockets;
pub use error::IngressError;
use layout::IngressLayout;
use rules::DropReason;
pub use rules::handshakes::Handshakes;
pub use rules::paths::{EncryptedPorts, MARK_DECRYPTED, MARK_ENCRYPTED, PathsSpec, segment_size};
pub use spec::{
    DEVICES_MAX, ENTRIES_MAX, IngressSpec, IngressSpecError, MARK_MESH, MARK_NODES, MARK_OUTSIDE,
    NODE_MAX, PEERS_MAX, PORTS_MAX, PREFIXES_MAX, PeerAddress, ProtocolPort, SOURCES_MAX, mark,
};

/// Name of the table on a host.
pub const TABLE: &str = "weft-ingress";

/// Owner of the ingress table of a host's network namespace.
///
/// Calls block, usually for some milliseconds: reading and changing take about 10 microseconds per
/// element, and longer where ports have thousands of prefixes ([`PREFIXES_MAX`]).
#[derive(Debug)]
pub struct Ingress {
    table: OwnedTable,
    /// See [`IngressLayout::sockets`].
    sockets: bool,
}

/// Result of a call. The counters survive an agent restart, but not the loss of the table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IngressReport {
    /// Number of changes: elements added and removed, or all objects of a new table.
    pub ops: usize,
    /// Dropped packets that would have opened a connection from the mesh but came from no entry node.
    pub no_entry: u64,
    /// Dropped packets whose source may not connect to the port.
    pub not_allowed: u64,
    /// Dropped packets that were routed to the gateway or the mesh without a published port.
    pub not_published: u64,
    /// Dropped packets from a leg with a source address that belongs to no leg, or from the mesh with the host's.
    pub foreign: u64,
    /// Dropped packets with an address of `127.0.0.0/8` from a container or the mesh.
    pub loopback: u64,
    /// Whether the kernel prevents other processes from changing the table (Linux 6.9 and later).
    pub exclusive: bool,
}

impl Ingress {
    /// Opens the table of a namespace without changing anything. `table` is its name, which starts with
    /// `weft`.
    ///
    /// # Errors
    /// When the name lacks weft's prefix, the namespace cannot be entered, the kernel has no nf_tables, or
    /// the process lacks the privilege.
    pub fn open(netns: &Netns, table: &str) -> Result<Self, IngressError> {
        let mut table = OwnedTable::open_in(netns, table)?;
        let sockets = sockets::are_known(&mut table);
        Ok(Self { table, sockets })
    }

    /// Reconciles the kernel's table with `spec`: reads the table and applies the differences in one
    /// transaction. With another layout, other devices or other own addresses, the table's content is
    /// replaced as a whole; its counters continue. Existing flows survive.
    ///
    /// # Errors
    /// [`IngressError`]; nothing was changed then. A transaction has room for the largest valid spec, except
    /// in a user namespace: the socket's buffer cannot be enlarged there, which limits it to about 4,000
    /// elements.
    pub fn reconcile(&mut self, spec: &IngressSpec) -> Result<IngressReport, IngressError> {
        spec.check()?;
        let layout = IngressLayout {
            table: self.table.name().to_owned(),
            spec: spec.clone(),
            sockets: self.sockets,
        };
        let done = self.table.reconcile(&layout.content())?;
        Ok(IngressReport {
            ops: done.ops,
            ..self.counted(&done.before)
        })
    }

    /// Reads the counters; changes nothing. `ops` is zero. Returns `None` if there is no table.
    ///
    /// # Errors
    /// [`IngressError`].
    pub fn report(&mut self) -> Result<Option<IngressReport>, IngressError> {
        let content = self.table.content()?;
        Ok(content.map(|content| self.counted(&content)))
    }

    /// Removes the table, if there is one. Existing flows keep their rewritten addresses, but their replies
    /// no longer return through the entry node.
    ///
    /// # Errors
    /// [`IngressError`], for example when another process owns the table.
    pub fn remove(mut self) -> Result<(), IngressError> {
        Ok(self.table.remove()?)
    }

    fn counted(&self, table: &TableContent) -> IngressReport {
        let dropped = |reason: DropReason| table.dropped(reason.chain()).packets;
        IngressReport {
            ops: 0,
            no_entry: dropped(DropReason::NoEntry),
            not_allowed: dropped(DropReason::NotAllowed),
            not_published: dropped(DropReason::NotPublished),
            foreign: dropped(DropReason::Foreign),
            loopback: dropped(DropReason::Loopback),
            exclusive: self.table.exclusive(),
        }
    }
}
