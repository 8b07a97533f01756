//! Netlink protocol of netfilter's subsystems (linux/netfilter/nfnetlink.h); its scalars are big-endian.
//! Parsers check all bounds: malformed input is an error, never a panic.

pub(crate) mod attr;
mod error;
mod link;
pub(crate) mod message;

pub use error::{FailureCause, NftError};
pub(crate) use link::{NetfilterRequest, NetfilterSocket, enlarge, is_own_port};
pub use message::NetlinkRefusal;
