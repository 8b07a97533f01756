//! Access to the kernel's networking: network namespaces, sockets inside them, rtnetlink, nftables and conntrack.
//!
//! Only threads that were started for this purpose change their network namespace, and they end afterwards. The worker
//! threads of an async runtime stay in the namespace in which the process started.
//!
//! # Modules
//!
//! - `background` moves calls that wait for the kernel's RCU grace periods to other threads.
//! - `challenge` makes the client of a TCP connection send a segment, by provoking a challenge ACK.
//! - `connections` lists and aborts the TCP connections of a namespace.
//! - `conntrack` reads, adds and deletes the flows of connection tracking.
//! - `engine` reconciles links, addresses, routes, rules and forwarding entries with a desired state (ADR 0011).
//! - `family` defines address families, and converts addresses to bytes.
//! - `half_open` builds TCP connection attempts that test a port without reaching the program behind it.
//! - `icmp` encodes echo requests, and decodes their replies.
//! - `listeners` lists listening sockets.
//! - `namespace` creates, opens and identifies network namespaces.
//! - `neighbour` builds the frames of ARP and neighbour discovery.
//! - `netlink` is the blocking client that all netlink families share.
//! - `nfnetlink` implements the netlink protocol of netfilter.
//! - `nft` is the nftables client (ADR 0009).
//! - `objects` represents addresses, routes, rules and table entries as plain values.
//! - `packet` opens packet sockets.
//! - `rtnl` is a blocking rtnetlink socket.
//! - `sockets` opens sockets inside a namespace.
//! - `sysctl` reads and writes the settings below `/proc/sys/net`.
//! - `version` reads the version of the kernel.

mod background;
pub mod challenge;
pub mod connections;
pub mod conntrack;
pub mod engine;
mod family;
pub mod half_open;
pub mod icmp;
pub mod listeners;
mod namespace;
pub mod neighbour;
pub mod netlink;
mod nfnetlink;
pub mod nft;
pub mod objects;
mod packet;
pub mod rtnl;
mod sockets;
mod sysctl;
mod version;

pub use background::close_later;
pub use family::{Family, from_octets, octets};
pub use namespace::{
    EntryState, NamespaceFile, NamespaceIdentity, Netns, NetnsError, create, delete, entry_state,
    list,
};
pub use packet::{FrameReceiver, FrameSender, ReceivedFrame};
pub use sysctl::{Sysctls, sysctls};
pub use version::{KernelVersion, OldKernel};

/// Maximum length of an interface name in bytes (`IFNAMSIZ` without the terminating zero).
pub const IFNAME_MAX: usize = libc::IFNAMSIZ - 1;

/// Returns the 64-bit FNV-1a hash, which is as stable as [`fnv1a`].
pub fn fnv1a_64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Returns the 32-bit FNV-1a hash. Unlike std's hashers, it is stable across versions, so names and numbers of
/// kernel objects can derive from it.
pub fn fnv1a(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
    })
}
