use std::collections::{BTreeMap, BTreeSet};

use crate::names;
use crate::spec::{LocalEndpoint, SandboxSpec, Tunnel};

/// Minimum MTU of IPv4 (RFC 791).
const MTU_MIN: u32 = 68;
/// Maximum MTU of a VXLAN device.
const MTU_MAX: u32 = 65_535;
/// 24 bits (RFC 7348 section 5).
const VNI_MAX: u32 = (1 << 24) - 1;

/// Returns the reason why a spec is invalid regardless of the kernel's state.
pub(crate) fn network_fault(id: &str, spec: &SandboxSpec) -> Option<String> {
    if !names::is_id(id) {
        return Some(format!(
            "invalid network id `{id}`; use 1 to 64 characters of a-z, 0-9 and -"
        ));
    }
    if spec.tunnel != Tunnel::Closed && !(1..=VNI_MAX).contains(&spec.vni) {
        return Some(format!("VNI {} is not between 1 and {VNI_MAX}", spec.vni));
    }
    if !(MTU_MIN..=MTU_MAX).contains(&spec.mtu) {
        return Some(format!(
            "MTU {} is not between {MTU_MIN} and {MTU_MAX}",
            spec.mtu
        ));
    }
    let local = spec.vtep.local;
    (local.is_unspecified() || local.is_multicast() || spec.vtep.port == 0).then(|| {
        format!(
            "{local} port {} is not a valid tunnel endpoint; use an address of this host and a \
             UDP port",
            spec.vtep.port
        )
    })
}

/// Returns the endpoints of a spec that are invalid regardless of the kernel's state, with the reason.
pub(crate) fn endpoint_faults(
    locals: &BTreeMap<String, LocalEndpoint>,
) -> BTreeMap<String, String> {
    let mut ports = BTreeSet::new();
    let mut macs = BTreeSet::new();
    let mut places = BTreeSet::new();
    let mut faults = BTreeMap::new();
    for (id, local) in locals {
        let fault = if !names::is_id(id) {
            Some("invalid endpoint id".to_owned())
        } else if !ports.insert(names::port(id)) {
            Some(format!(
                "another endpoint already uses port {}",
                names::port(id)
            ))
        } else if !names::is_ifname(&local.ifname) {
            Some(format!(
                "invalid interface name `{}`; use 1 to 15 bytes without space, / and :",
                local.ifname
            ))
        } else if !local.mac.is_unicast() {
            Some(format!("{} is not a unicast MAC address", local.mac))
        } else if !macs.insert(local.mac) {
            Some(format!(
                "another endpoint on this node has MAC address {}",
                local.mac
            ))
        } else if !places.insert((&local.netns, &local.ifname)) {
            Some(format!(
                "another endpoint of its container already has interface {}",
                local.ifname
            ))
        } else {
            None
        };
        faults.extend(fault.map(|fault| (id.clone(), fault)));
    }
    faults
}
