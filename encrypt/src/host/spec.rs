use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use weft_netns::Family;

use super::HostError;
use crate::datapath::PeerRoute;
use crate::steering::NodeNumber;

/// Limit for pairs of a peer and a network in the guard. In a user namespace, which cannot enlarge socket
/// buffers, a transaction holds only about 4,000 pairs, and larger ones fail.
pub const ALLOWED_MAX: usize = 65_536;
/// Minimum MTU of a device with IPv6 (RFC 8200 section 5).
const LEAST_MTU6: u32 = 1280;
/// Largest VNI (RFC 7348 section 5: 24 bits).
const VNI_MAX: u32 = 0x00ff_ffff;

/// Component that performs ESP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The data-plane process, behind [`TAP`](super::TAP).
    Userspace,
    /// The kernel, by XFRM policies.
    Kernel,
}

/// Specification of the host configuration for encrypted networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostSpec {
    /// Component that performs ESP.
    pub mode: Mode,
    /// UDP port of the VXLAN devices of encrypted networks.
    pub inner_port: u16,
    /// UDP port of ESP.
    pub esp_port: u16,
    /// This node's VTEP address.
    pub local: IpAddr,
    /// MTU of [`TAP`](super::TAP) in bytes: the length of the largest packet from a VXLAN device with the
    /// largest inner MTU.
    pub tap_mtu: u32,
    /// VNIs of the networks that a peer shares with this node, by the peer's VTEP address. The guard enforces
    /// them for kernel ESP; the data-plane process has its own specification.
    pub allowed: BTreeMap<IpAddr, BTreeSet<u32>>,
    /// The routes of all peers that have one.
    pub routes: BTreeSet<PeerRoute>,
    /// The peers whose packets have other addresses on the wire than the VTEPs, by their names.
    pub wire: BTreeMap<Ipv4Addr, WirePath>,
    /// If set, the host's firewall sees decrypted packets with the port of ESP, except those of these VNIs.
    pub as_esp_except: Option<BTreeSet<u32>>,
    /// See [`PathSpec::test_vni`](crate::datapath::PathSpec::test_vni).
    pub test_vni: Option<u32>,
}

/// How the host's firewall sees the packets of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WirePath {
    /// Distinguishes peers behind the same router.
    pub number: NodeNumber,
    /// The addresses on the wire.
    pub route: PeerRoute,
}

impl HostSpec {
    /// Whether decrypted packets may have sources to which the host has no route.
    pub(super) fn needs_reverse_path(&self) -> bool {
        self.mode == Mode::Userspace && !self.wire.is_empty()
    }

    /// Returns the IP version of the underlay.
    pub(super) fn family(&self) -> Family {
        Family::of(self.local.to_canonical())
    }

    pub(super) fn check(&self) -> Result<(), HostError> {
        let count: usize = self.allowed.values().map(BTreeSet::len).sum();
        let reason = if self.inner_port == 0 {
            "port 0 is invalid: use 1 to 65535".to_owned()
        } else if count > ALLOWED_MAX {
            format!(
                "too many pairs of peers and networks: {count}; at most {ALLOWED_MAX} are accepted"
            )
        } else if self.allowed.values().flatten().any(|vni| *vni > VNI_MAX) {
            format!("a VNI exceeds the maximum of {VNI_MAX}")
        } else if self.local.is_ipv6() && self.tap_mtu < LEAST_MTU6 {
            let mtu = self.tap_mtu;
            format!(
                "MTU {mtu} of device {} is too small: IPv6 needs {LEAST_MTU6}",
                super::TAP
            )
        } else {
            return Ok(());
        };
        Err(HostError::Spec(reason))
    }
}
