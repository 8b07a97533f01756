//! Describes a bridge with a fast path: a network's, or the gateway's.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::change::SandboxChange;
use crate::spec::FastMode;
use crate::{LocalEndpoint, Mac, ReconcileReport, SandboxSpec, Tunnel, Vtep, names};

/// The stations of a bridge.
#[derive(Debug, Default)]
pub(crate) struct BridgeSpec {
    /// 0 for the gateway.
    pub(crate) vni: u32,
    /// See [`FastMode::Auto`].
    pub(crate) is_auto: bool,
    pub(crate) mtu: u32,
    /// `None` without a VXLAN device.
    pub(crate) vtep: Option<Vtep>,
    /// By the name of their port.
    pub(crate) locals: BTreeMap<String, LocalSpec>,
    /// The VTEP of each.
    pub(crate) remotes: BTreeMap<Mac, IpAddr>,
    /// The stations that these replace; `None` for all.
    pub(crate) replaces: Option<Stations>,
    /// Why the ordinary path is not ready.
    pub(crate) obstacle: Option<&'static str>,
}

/// An interface behind a port.
#[derive(Debug)]
pub(crate) struct LocalSpec {
    pub(crate) mac: Mac,
    /// Other addresses that the source filter permits take the ordinary path.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) any_source: bool,
    /// Exchanges no frames with other isolated ports.
    pub(crate) is_isolated: bool,
}

/// Some stations of a bridge.
#[derive(Debug, Default)]
pub(crate) struct Stations {
    pub(crate) ports: BTreeSet<String>,
    pub(crate) remotes: BTreeSet<Mac>,
}

impl BridgeSpec {
    /// Describes a network, or the part that `change` concerns, after the reconciliation with this report.
    pub(super) fn of_network(
        spec: &SandboxSpec,
        change: Option<&SandboxChange>,
        report: &ReconcileReport,
    ) -> Self {
        let spec = change.map_or(spec, |change| &change.after);
        let local = |(id, local): (&String, &LocalEndpoint)| {
            let local = LocalSpec {
                mac: local.mac,
                addresses: local.addresses.iter().map(|net| net.addr()).collect(),
                any_source: local.any_source,
                is_isolated: false,
            };
            (!report.endpoints_failed.contains_key(id)).then(|| (names::port(id), local))
        };
        let mut remotes: BTreeMap<Mac, IpAddr> =
            { spec.remotes.iter().map(|(mac, it)| (*mac, it.vtep)) }.collect();
        // An endpoint that has moved to this node is local.
        for local in spec.locals.values() {
            remotes.remove(&local.mac);
        }
        let is_ready = report.failed.is_empty() && spec.tunnel == Tunnel::Vxlan;
        Self {
            vni: spec.vni,
            is_auto: spec.fast_path == FastMode::Auto,
            mtu: spec.mtu,
            vtep: Some(spec.vtep),
            locals: spec.locals.iter().filter_map(local).collect(),
            remotes,
            replaces: change.map(|SandboxChange { before, .. }| Stations {
                ports: before.locals.keys().map(|id| names::port(id)).collect(),
                remotes: before.remotes.keys().copied().collect(),
            }),
            obstacle: (!is_ready).then_some("the network's tunnel is not ready"),
        }
    }
}
