//! Netlink protocol of netfilter's subsystems (linux/netfilter/nfnetlink.h); its scalars are big-endian.
//! Parsers check all bounds: malformed input is an error, never a panic.

mod error;
mod link;

pub use error::{FailureCause, NftError};
pub(crate) use link::{
    NetfilterRequest, NetfilterSocket, append_request, attributes, enlarge, is_own_port,
};
