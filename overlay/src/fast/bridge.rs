//! Derives a bridge's entries in the map from its spec and from the interfaces that were found.
#![deny(clippy::disallowed_methods, reason = "planners are pure")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use weft_bpf::{LocalStation, RemoteStation, Station, StationKey};

use super::spec::{BridgeSpec, LocalSpec};
use super::{FastPathState, VXLAN_OVERHEAD_V4};
use crate::Mac;

/// This host's tunnel address and another host's.
pub(super) type Path = (Ipv4Addr, Ipv4Addr);

/// The route of each path, or why the fast path cannot use it.
pub(super) type Routes = BTreeMap<Path, Result<UplinkRoute, String>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UplinkRoute {
    pub(super) uplink: u32,
    pub(super) is_on_link: bool,
    pub(super) mtu: u32,
    /// Whether the uplink's packets may be taken before the host's IP stack.
    pub(super) receives: bool,
}

/// The interfaces that a sandbox's endpoints share.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Portal {
    pub(super) index: u32,
    pub(super) host_index: u32,
    /// Of the VXLAN device.
    pub(super) source_ports: (u16, u16),
}

/// The stations of a bridge with a fast path.
#[derive(Debug, Default)]
pub(super) struct FastBridge {
    vni: u32,
    /// The fields that all local entries share.
    common: LocalStation,
    /// The station behind each port.
    ports: BTreeMap<String, Mac>,
    locals: BTreeMap<Mac, LocalStation>,
    remotes: BTreeMap<Mac, Path>,
}

impl FastBridge {
    /// Returns a bridge without stations.
    pub(super) fn new(spec: &BridgeSpec, portal: Portal) -> Self {
        Self {
            vni: spec.vni,
            common: LocalStation {
                portal: portal.index,
                host_portal: portal.host_index,
                vtep: spec.vtep.and_then(|vtep| ipv4(vtep.local)),
                udp_port: spec.vtep.map_or(0, |vtep| vtep.port),
                source_ports: portal.source_ports,
                mtu: spec.mtu,
                ..LocalStation::default()
            },
            ..Self::default()
        }
    }

    /// Applies a spec, and returns the stations that it concerns. `index` finds a port.
    pub(super) fn apply(
        &mut self,
        spec: &BridgeSpec,
        index: impl Fn(&str) -> Option<u32>,
    ) -> BTreeSet<Mac> {
        let mut macs = BTreeSet::new();
        if let Some(replaced) = &spec.replaces {
            macs.extend(replaced.ports.iter().filter_map(|it| self.ports.remove(it)));
            macs.extend(&replaced.remotes);
        }
        for mac in &macs {
            self.locals.remove(mac);
            self.remotes.remove(mac);
        }
        for (mac, vtep) in &spec.remotes {
            let path = self.common.vtep.zip(ipv4(*vtep));
            self.remotes.extend(path.map(|path| (*mac, path)));
            macs.insert(*mac);
        }
        for (port, local) in &spec.locals {
            if let Some(index) = index(port) {
                self.locals.insert(local.mac, self.local(local, index));
                self.ports.insert(port.clone(), local.mac);
                macs.insert(local.mac);
            }
        }
        macs
    }

    fn local(&self, local: &LocalSpec, port: u32) -> LocalStation {
        let mut station = LocalStation {
            port,
            is_router: local.any_source,
            is_isolated: local.is_isolated,
            ..self.common
        };
        for address in &local.addresses {
            match *address {
                IpAddr::V4(address) => station.address4 = Some(address),
                IpAddr::V6(address) => station.address6 = Some(address),
            }
        }
        station
    }

    pub(super) fn vni(&self) -> u32 {
        self.vni
    }

    pub(super) fn key(&self, Mac(mac): Mac) -> StationKey {
        StationKey { vni: self.vni, mac }
    }

    pub(super) fn macs(&self) -> impl Iterator<Item = Mac> {
        self.locals.keys().chain(self.remotes.keys()).copied()
    }

    pub(super) fn path(&self, mac: Mac) -> Option<Path> {
        self.remotes.get(&mac).copied()
    }

    pub(super) fn paths(&self) -> BTreeSet<Path> {
        self.remotes.values().copied().collect()
    }

    pub(super) fn mac_at(&self, port: &str) -> Option<Mac> {
        self.ports.get(port).copied()
    }

    pub(super) fn is_local(&self, mac: Mac) -> bool {
        self.locals.contains_key(&mac)
    }

    /// Returns an endpoint's entry.
    pub(super) fn station(&self, mac: Mac, routes: &Routes) -> Option<Station> {
        if let Some(local) = self.locals.get(&mac) {
            return Some(Station::Local(*local));
        }
        let path = self.path(mac)?;
        let route = routes.get(&path)?.as_ref().ok()?;
        Some(Station::Remote(RemoteStation {
            vtep: path.1,
            uplink: route.uplink,
            is_on_link: route.is_on_link,
            // The ordinary path fragments longer packets.
            mtu: { route.mtu.saturating_sub(VXLAN_OVERHEAD_V4) }.min(self.common.mtu),
        }))
    }

    /// Returns the state while its entries are in the map.
    pub(super) fn state(&self, routes: &Routes) -> FastPathState {
        let mut unusable = routes.iter().filter_map(|(path, route)| {
            let why = route.as_ref().err()?;
            let is_used = self.remotes.values().any(|used| used == path);
            is_used.then(|| format!("not to {}: {why}", path.1))
        });
        let is_ipv6 = self.common.vtep.is_none() && self.common.portal != 0;
        let ipv6 = is_ipv6.then(|| "not to other hosts: the underlay is IPv6".to_owned());
        FastPathState {
            is_active: true,
            reason: ipv6.or_else(|| unusable.next()),
        }
    }
}

fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}
