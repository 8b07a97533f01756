mod options;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use options::{Ipvlan, IpvlanMode, Macvlan, MacvlanMode, Vlan};
use options::{Options, listed};

use crate::codec::since::Requires;

/// Network driver: how the endpoints of a network are connected. Variants are only ever appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Driver {
    /// VXLAN tunnels between the nodes (RFC 7348).
    Overlay,
    /// A separate bridge on each node, without connectivity between nodes.
    Bridge,
    /// Each endpoint is a separate host on the segment of a node's interface.
    Macvlan(Macvlan),
    /// Like `Macvlan`, with the MAC address of the node's interface.
    Ipvlan(Ipvlan),
    /// Like `Macvlan`, on an IEEE 802.1Q VLAN of the node's interface.
    Vlan(Vlan),
    /// Routes between nodes on one segment, without encapsulation.
    HostGw,
    /// Like `Overlay`, with the endpoints' hosts attached as well.
    HostOverlay,
    /// Like `HostOverlay`, for Kubernetes: every host is attached, and routes the packets of its endpoints.
    PodOverlay(#[serde(with = "Requires::<14>")] ()),
}

impl Driver {
    /// Drivers that are available for new networks.
    const READY: &[&str] = &["overlay", "bridge", "host-gw", "macvlan", "ipvlan", "vlan"];

    /// Parses a driver name and its options.
    ///
    /// # Errors
    /// One line that names the accepted values.
    pub fn new(name: &str, options: &BTreeMap<String, String>) -> Result<Self, String> {
        Self::check_name(name)?;
        let mut options = Options::new(name, options);
        let driver = match name {
            "bridge" => Self::Bridge,
            "macvlan" => Self::Macvlan(Macvlan::read(&mut options)?),
            "ipvlan" => Self::Ipvlan(Ipvlan::read(&mut options)?),
            "vlan" => Self::Vlan(Vlan::read(&mut options)?),
            "host-gw" => Self::HostGw,
            _ => options.overlay()?,
        };
        options.finish()?;
        Ok(driver)
    }

    /// Whether each endpoint has its own MAC address instead of the one of the node's interface.
    pub fn has_own_macs(&self) -> bool {
        match self {
            Self::Macvlan(macvlan) => macvlan.mode != MacvlanMode::Passthru,
            Self::Ipvlan(_) => false,
            _ => true,
        }
    }

    /// Checks that a driver with this name is available for new networks.
    ///
    /// # Errors
    /// One line that lists the available drivers.
    pub fn check_name(name: &str) -> Result<(), String> {
        let ready = listed(Self::READY, "or");
        if Self::READY.contains(&name) {
            Ok(())
        } else {
            Err(format!("unknown driver; use {ready}"))
        }
    }

    /// The name that [`Driver::new`] accepts.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Overlay | Self::HostOverlay | Self::PodOverlay(()) => "overlay",
            Self::Bridge => "bridge",
            Self::Macvlan(_) => "macvlan",
            Self::Ipvlan(_) => "ipvlan",
            Self::Vlan(_) => "vlan",
            Self::HostGw => "host-gw",
        }
    }

    /// The options that [`Driver::new`] accepts, including defaults.
    pub fn options(&self) -> BTreeMap<String, String> {
        match self {
            Self::Bridge | Self::HostGw => BTreeMap::new(),
            Self::Overlay => options::host_access(false),
            Self::HostOverlay => options::host_access(true),
            Self::PodOverlay(()) => options::of_pods(),
            Self::Macvlan(options) => options.list(),
            Self::Ipvlan(options) => options.list(),
            Self::Vlan(options) => options.list(),
        }
    }

    /// Whether nodes exchange frames through tunnels, which have a VNI and can be encrypted.
    pub fn has_tunnels(&self) -> bool {
        matches!(
            self,
            Self::Overlay | Self::HostOverlay | Self::PodOverlay(())
        )
    }

    /// Whether each host with endpoints on a network is an endpoint too, through which host and containers
    /// reach each other.
    pub fn has_hosts(&self) -> bool {
        *self == Self::HostOverlay || self.is_routed()
    }

    /// Whether all packets between endpoints pass the routing of their hosts.
    pub fn is_routed(&self) -> bool {
        *self == Self::HostGw || self.is_for_pods()
    }

    /// Whether the network has `--opt kubernetes=true`.
    pub fn is_for_pods(&self) -> bool {
        *self == Self::PodOverlay(())
    }

    /// Whether endpoints of different nodes are isolated from each other.
    pub fn is_local(&self) -> bool {
        matches!(self, Self::Bridge)
    }

    /// Whether to connect endpoints with their own nodes where the kernel's driver does not.
    pub fn host_access(&self) -> bool {
        match self {
            Self::Macvlan(options) => options.host_access,
            Self::Ipvlan(options) => options.host_access,
            _ => false,
        }
    }

    /// Whether the networks are physical segments, shared with other hosts and their addresses.
    pub fn is_shared(&self) -> bool {
        self.parent().is_some()
    }

    /// Whether one node cannot have endpoints of both: the kernel rejects the second, or changes the mode of
    /// the first.
    pub fn excludes(&self, other: &Self) -> bool {
        if self.parent() != other.parent() {
            return false;
        }
        match (self, other) {
            (Self::Macvlan(a), Self::Macvlan(b)) => {
                a.mode == MacvlanMode::Passthru || b.mode == MacvlanMode::Passthru
            }
            (Self::Ipvlan(a), Self::Ipvlan(b)) => a.mode != b.mode,
            (Self::Vlan(a), Self::Vlan(b)) => a.id == b.id,
            (Self::Macvlan(_), Self::Ipvlan(_)) | (Self::Ipvlan(_), Self::Macvlan(_)) => true,
            _ => false,
        }
    }

    /// The parent interface on each node, if the driver uses one.
    pub fn parent(&self) -> Option<&str> {
        match self {
            Self::Overlay
            | Self::HostOverlay
            | Self::PodOverlay(())
            | Self::Bridge
            | Self::HostGw => None,
            Self::Macvlan(options) => Some(&options.parent),
            Self::Ipvlan(options) => Some(&options.parent),
            Self::Vlan(options) => Some(&options.parent),
        }
    }
}

impl fmt::Display for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
