//! Network namespaces and the sockets that weft opens inside them.
//!
//! Only threads started for this purpose change their network namespace, and they end afterwards. The workers
//! of an async runtime stay in the namespace in which the process started.

mod background;
pub mod challenge;
pub mod connections;
pub mod conntrack;
pub mod engine;
mod family;
pub mod half_open;
pub mod listeners;
mod namespace;
mod nfnetlink;
pub mod nft;
pub mod objects;
mod packet;
pub mod rtnl;
mod sockets;
mod sysctl;

pub use background::close_later;
pub use family::{Family, from_octets, octets};
pub use namespace::{
    EntryState, NamespaceFile, NamespaceIdentity, Netns, NetnsError, create, delete, entry_state,
    list,
};
pub use packet::{FrameReceiver, FrameSender, ReceivedFrame};
pub use sysctl::{Sysctls, sysctls};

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
