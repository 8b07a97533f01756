//! Source filter of a bridge: containers send from their own MAC and IP addresses only.
//!
//! The filter is a table of family `bridge` in a network's sandbox, and in the gateway's hub. It sees every frame of a local
//! endpoint before the bridge does, whether the destination is on this host or on another:
//!
//! ```text
//! table bridge weft-sources {
//!     set addresses4 { type ifname . ether_addr . ipv4_addr }
//!     set addresses6 { type ifname . ether_addr . ipv6_addr }
//!     set interfaces { type ifname . ether_addr }
//!     set routers { type ifname . ether_addr }
//!     set reserved4 { type ipv4_addr }
//!     set reserved6 { type ipv6_addr }
//!     set senders { type ifname; counter }
//!     chain frames {
//!         type filter hook prerouting priority -300; policy accept;
//!         iifname != "wf*" accept
//!         meta protocol ip iifname . ether saddr . ip saddr @addresses4 accept
//!         meta protocol ip6 iifname . ether saddr . ip6 saddr @addresses6 goto discovery
//!         iifname . ether saddr @routers accept
//!         iifname . ether saddr != @interfaces goto forged
//!         meta protocol ip goto other4
//!         meta protocol ip6 goto other6
//!         meta protocol arp goto resolution
//!         meta protocol 8021q goto forged
//!         meta protocol 8021ad goto forged
//!     }
//!     chain forged { iifname @senders drop; counter drop }
//!     ..
//! }
//! ```
//!
//! - **Remote frames** arrive on `vxlan0` or `esp0`. Their own host has filtered them.
//! - **`resolution`** accepts ARP with the endpoint's addresses as sender, and probes (RFC 5227), whose
//!   sender address is 0.0.0.0.
//! - **`discovery`** drops neighbour advertisements for foreign addresses, router advertisements and
//!   redirects. Receivers ignore messages with a hop limit other than 255 (RFC 4861). It also drops the listener
//!   reports that each new interface sends for its solicited-node group. Only snooping switches use them, and the
//!   bridge would copy them to every container.
//! - **`other4`, `other6`** accept addresses that the operator reserved with `--aux-address`, which any
//!   endpoint may use, and packets from an interface without an address: broadcasts from 0.0.0.0, duplicate
//!   address detection for the endpoint's own addresses, and multicast listener reports.
//! - **VLAN tags.** The kernel removes one tag before the hook, so the rules apply to the payload of a tagged
//!   frame. Frames with a second tag are dropped, because a receiver would remove both.
//! - **Routers** are hosts, and endpoints that are the next hop of a `--route`. They forward packets of other
//!   senders.

mod kernel;
mod layout;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_netns::nft::{device_key, device_name};
use weft_netns::octets;

use crate::names;
use crate::spec::{LocalEndpoint, Mac, SandboxSpec};

pub(crate) use kernel::{FilterTable, probe};
pub use kernel::{ForgedFrames, addresses_in, forged, forged_in};
pub(crate) use plan::{FilterStep, SourceFilter};

/// Name of the table.
pub const TABLE: &str = "weft-sources";

/// A set of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SourceSet {
    /// IPv4 addresses that an interface may send from.
    Addresses4,
    /// IPv6 addresses that an interface may send from.
    Addresses6,
    /// MAC address of each interface.
    Interfaces,
    /// Interfaces that may send from any IP address.
    Routers,
    /// IPv4 addresses that every interface may send from.
    Reserved4,
    /// IPv6 addresses that every interface may send from.
    Reserved6,
    /// Counts the dropped frames of each interface.
    Senders,
}

/// Elements of the table's sets, by set and key.
pub type Sources = BTreeSet<(SourceSet, Vec<u8>)>;

/// Returns the permitted sources of a sandbox's endpoints.
pub(crate) fn sources(spec: &SandboxSpec) -> Sources {
    let mut containers: BTreeMap<(u64, u64), Vec<IpAddr>> = BTreeMap::new();
    let container = |local: &LocalEndpoint| (local.netns.device, local.netns.inode);
    for local in spec.locals.values() {
        let addresses = containers.entry(container(local)).or_default();
        addresses.extend(local.addresses.iter().map(|net| net.addr()));
    }
    let mut sources: Sources = { spec.reserved.iter() }
        .map(|address| match address {
            IpAddr::V4(_) => (SourceSet::Reserved4, octets(*address)),
            IpAddr::V6(_) => (SourceSet::Reserved6, octets(*address)),
        })
        .collect();
    for (id, local) in &spec.locals {
        let port = names::port(id);
        // A container with several interfaces on the network may respond through the first, regardless of the
        // destination address.
        let own = containers.get(&container(local)).into_iter().flatten();
        sources.extend(of_port(&port, local.mac, own.copied()));
        if local.any_source {
            sources.insert((SourceSet::Routers, interface_key(&port, local.mac)));
        }
    }
    sources
}

/// Returns the sources of the interface behind a port. They include the link-local address that derives from `mac`.
pub(crate) fn of_port(port: &str, mac: Mac, addresses: impl Iterator<Item = IpAddr>) -> Sources {
    let interface = interface_key(port, mac);
    let addresses = addresses.chain([mac.link_local().into()]).map(|address| {
        let set = match address {
            IpAddr::V4(_) => SourceSet::Addresses4,
            IpAddr::V6(_) => SourceSet::Addresses6,
        };
        (set, [&interface[..], &octets(address)].concat())
    });
    let mut sources: Sources = addresses.collect();
    sources.insert((SourceSet::Interfaces, interface));
    sources.insert((SourceSet::Senders, device_key(port)));
    sources
}

const INTERFACE_KEY_LEN: usize = libc::IFNAMSIZ + 8;

fn interface_key(port: &str, mac: Mac) -> Vec<u8> {
    [&device_key(port)[..], &mac.0, &[0; 2]].concat()
}

/// Reverses [`interface_key`].
fn interface_of(key: &[u8]) -> Option<(String, Mac)> {
    let (port, rest) = key.split_at_checked(libc::IFNAMSIZ)?;
    Some((device_name(port), Mac(*rest.first_chunk()?)))
}
