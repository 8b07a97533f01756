//! Tests the kernel's support for ESP by creating an SA.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use libc::{EEXIST, ENOENT, ENOSYS, EPERM, EPROTONOSUPPORT, ESRCH};
use weft_netns::Netns;

use super::REQID;
use super::link::XfrmSocket;
use super::message::{ALGORITHM, XfrmMessage, XfrmState, kind};
use crate::datapath::ESP_PORT;
use crate::keys::{KEY, SALT, SaKey};
use weft_netns::netlink::NetlinkError;

/// Feature that the kernel lacks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProbeError {
    /// XFRM over netlink.
    #[error("the kernel has no XFRM (CONFIG_XFRM_USER, module xfrm_user): {0}")]
    Xfrm(String),
    /// ESP.
    #[error("the kernel has no ESP for {family} ({module}): {source}")]
    Esp {
        /// `IPv4` or `IPv6`.
        family: &'static str,
        /// Kernel option and module to enable.
        module: &'static str,
        /// The kernel's error.
        source: NetlinkError,
    },
    /// The algorithm.
    #[error("the kernel has no {ALGORITHM} (CONFIG_CRYPTO_GCM, CONFIG_CRYPTO_SEQIV): {0}")]
    Algorithm(NetlinkError),
    /// CAP_NET_ADMIN.
    #[error("the kernel's ESP needs CAP_NET_ADMIN in the network namespace: {0}")]
    NotPermitted(NetlinkError),
    /// Any other error.
    #[error("the kernel refused a test association: {0}")]
    Other(NetlinkError),
}

/// Adds and deletes an SA with the data path's parameters, in this thread's network namespace. It connects
/// documentation addresses of `local`'s family.
///
/// # Errors
/// [`ProbeError`] names the missing feature.
pub fn probe(local: IpAddr) -> Result<(), ProbeError> {
    let (from, to) = match local {
        IpAddr::V4(_) => (
            IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
            IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2)),
        ),
        IpAddr::V6(_) => (
            IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
            IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 2)),
        ),
    };
    let netns = Netns::current().map_err(|e| ProbeError::Xfrm(e.to_string()))?;
    let mut link = XfrmSocket::open(&netns).map_err(|e| ProbeError::Xfrm(e.to_string()))?;
    let state = XfrmState {
        from,
        to,
        spi: REQID,
        reqid: REQID,
        esp_port: ESP_PORT,
        inner_port: ESP_PORT,
        limits: (u64::MAX, u64::MAX),
    };
    let key = SaKey::from_bytes([0; KEY + SALT]);
    // An SA left behind by a killed probe serves as well.
    let added = link.settle(&XfrmMessage::add_state(&state, &key), &[EEXIST]);
    added.map_err(|source| lacking(local, source))?;
    let delete = XfrmMessage::about_state(kind::DELETE_STATE, to, REQID);
    let deleted = link.settle(&delete, &[ESRCH]);
    deleted.map_err(ProbeError::Other)
}

fn lacking(local: IpAddr, source: NetlinkError) -> ProbeError {
    let (family, module) = match local {
        IpAddr::V4(_) => ("IPv4", "CONFIG_INET_ESP, module esp4"),
        IpAddr::V6(_) => ("IPv6", "CONFIG_INET6_ESP, module esp6"),
    };
    match source.errno() {
        Some(EPERM) => ProbeError::NotPermitted(source),
        Some(EPROTONOSUPPORT) => ProbeError::Esp {
            family,
            module,
            source,
        },
        Some(ENOSYS | ENOENT) => ProbeError::Algorithm(source),
        _ => ProbeError::Other(source),
    }
}
