//! Links as plain values.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::link::{IpVlanMode, MacVlanMode};

use super::Place;
use crate::Family;
use crate::objects::{Forward, Mac};

/// Minimum MTU of a link with IPv6 (RFC 8200 section 5).
const IPV6_MTU_MIN: u32 = 1280;

/// A link and the objects that disappear with it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// Attributes that are fixed at creation. A link with another kind is replaced.
    pub kind: Kind,
    /// Settings that hold, or must hold. The engine leaves all others unchanged.
    pub settings: BTreeSet<Setting>,
    /// Addresses with their prefix lengths.
    pub addresses: BTreeSet<IpNet>,
    /// Forwarding entries of a VXLAN device.
    pub forwards: BTreeSet<Forward>,
    /// Neighbour entries; `None` for one that is not permanent.
    pub neighbours: BTreeMap<IpAddr, Option<Mac>>,
}

/// Type of a link, with the attributes that cannot change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// A link that the engine configures, but neither creates nor deletes: `lo`, a host's interface, or the far end
    /// of a [`Veth`](Self::Veth).
    #[default]
    Borrowed,
    /// A bridge.
    Bridge,
    /// A TAP device. Only the program that holds it open can create it.
    Tap,
    /// A VXLAN device that answers ARP and neighbour discovery, with its socket in the host's namespace.
    Vxlan {
        /// VXLAN network identifier.
        vni: u32,
        /// UDP port.
        port: u16,
        /// IP version of the underlay.
        family: Family,
    },
    /// One end of a veth pair, with the namespace and name of the other. `None` if that end is not where the
    /// component expects it.
    Veth(Option<(Place, String)>),
    /// An IEEE 802.1Q device.
    Vlan {
        /// Interface in the host's namespace.
        parent: String,
        /// VLAN id.
        id: u16,
    },
    /// An interface on the layer-2 segment of a host interface.
    Segment {
        /// Interface in the host's namespace.
        parent: String,
        /// Driver and mode.
        device: SegmentDevice,
        /// `IFLA_GROUP`, by which its owner finds it.
        group: u32,
    },
    /// Anything else.
    Other,
}

/// Driver of an interface on top of a parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentDevice {
    /// Has its own MAC address in all modes except `passthru`.
    Macvlan(MacVlanMode),
    /// Shares the parent's MAC address.
    Ipvlan(IpVlanMode),
}

/// Mutable property of a link.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    /// MTU in bytes.
    Mtu(u32),
    /// MAC address.
    Mac(Mac),
    /// `IFLA_IFALIAS`.
    Alias(String),
    /// Has this alternative name (Linux 5.5).
    AltName(String),
    /// Maximum number of segments in a GSO packet.
    GsoMaxSegs(u32),
    /// Size limit of GSO packets in bytes, exclusive.
    GsoMaxSize(u32),
    /// Length of the transmit queue in packets.
    Queue(u32),
    /// Has no queueing discipline (`noqueue`).
    NoQdisc,
    /// Is a port of this bridge, or of none.
    Bridge(Option<String>),
    /// Resolves no neighbours.
    NoArp,
    /// A bridge without multicast snooping, VLAN filtering and spanning tree.
    PlainBridge,
    /// A VXLAN device that sends from this address with a constant hop limit, and learns no remote VTEPs.
    Tunnel(IpAddr),
    /// A VXLAN device that takes the hop limit from the inner packet instead. Only for a new device.
    InheritedTtl,
    /// First and last UDP source port of a VXLAN device. The kernel cannot change them, so an existing device
    /// keeps its own.
    SourcePorts(u16, u16),
    /// Has no link-local address, and therefore sends no duplicate address detection, multicast reports or router
    /// solicitations.
    NoLinkLocal,
    /// A bridge port that learns no MAC addresses.
    NoLearning,
    /// A bridge port that exchanges no frames with other isolated ports.
    Isolated,
    /// Ignores router advertisements and redirects.
    FixedRoutes,
    /// Derives its link-local address, if it has one, from its MAC address.
    PlainLinkLocal,
    /// Accepts IPv6 addresses.
    Ipv6,
    /// Has no IPv6 addresses and routes. A bridge port still forwards IPv6 packets.
    NoIpv6,
    /// Uses its IPv6 addresses without duplicate address detection (RFC 4862 section 5.4).
    NoDad,
    /// Answers and sends ARP with its own addresses only.
    OwnArp,
    /// Accepts packets whose source is routed through another interface (`rp_filter` 2).
    LooseSources,
    /// Its reverse path filter respects a packet's mark (`src_valid_mark`).
    MarkedSources,
    /// Announces its addresses when it comes up, so it gets them first. Never observed.
    Announces,
    /// Administratively up.
    Up,
}

/// Length of each queue of a TAP, in packets. It holds a burst until the reader gets a processor. The kernel
/// has no limit in bytes, so the reader must apply one.
pub const TAP_QUEUE: u32 = 20_000;

/// Settings of a TAP's queues. A TAP drops packets instead of leaving them to a queueing discipline, and the
/// default one would allocate three times this length for each of 256 possible queues.
pub const TAP_SETTINGS: [Setting; 2] = [Setting::Queue(TAP_QUEUE), Setting::NoQdisc];

/// Settings of IPv6. A link without it reports nothing about them, and needs no change.
pub(super) const IPV6_SETTINGS: [Setting; 6] = [
    Setting::NoLinkLocal,
    Setting::FixedRoutes,
    Setting::PlainLinkLocal,
    Setting::Ipv6,
    Setting::NoIpv6,
    Setting::NoDad,
];

impl Link {
    /// Returns a link without addresses and entries.
    pub fn new(kind: Kind, settings: impl IntoIterator<Item = Setting>) -> Self {
        Self {
            kind,
            settings: settings.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Returns the wanted link that leaves this observed one in place, with its settings unchanged.
    pub fn unchanged(&self) -> Self {
        Self::new(self.kind.clone(), [])
    }

    /// Whether a setting holds.
    pub fn has(&self, setting: &Setting) -> bool {
        self.settings.contains(setting)
    }

    /// Returns the MTU in bytes.
    pub fn mtu(&self) -> Option<u32> {
        self.settings.iter().find_map(|setting| match setting {
            Setting::Mtu(mtu) => Some(*mtu),
            _ => None,
        })
    }

    /// Returns the MAC address.
    pub fn mac(&self) -> Option<Mac> {
        self.settings.iter().find_map(|setting| match setting {
            Setting::Mac(mac) => Some(*mac),
            _ => None,
        })
    }

    /// Returns the alias.
    pub fn alias(&self) -> Option<&str> {
        self.settings.iter().find_map(|setting| match setting {
            Setting::Alias(alias) => Some(alias.as_str()),
            _ => None,
        })
    }

    /// Returns the first and last UDP source port of a VXLAN device.
    pub fn source_ports(&self) -> Option<(u16, u16)> {
        self.settings.iter().find_map(|setting| match setting {
            Setting::SourcePorts(first, last) => Some((*first, *last)),
            _ => None,
        })
    }

    /// Returns the container that a veth pair leads to.
    pub(super) fn endpoint(&self) -> Option<&Place> {
        match &self.kind {
            Kind::Veth(Some((place @ Place::Container(_), _))) => Some(place),
            _ => None,
        }
    }

    /// Returns the wanted settings that do not hold, or that the others would reset.
    pub(super) fn lacks(&self, wanted: &BTreeSet<Setting>) -> BTreeSet<Setting> {
        let differing: Vec<&Setting> = wanted.difference(&self.settings).collect();
        let is_lacking = |setting: &&Setting| {
            differing.contains(setting) || differing.iter().any(|by| self.resets(by, setting))
        };
        let mutable = { wanted.iter() }.filter(|s| !matches!(s, Setting::SourcePorts(..)));
        mutable.filter(is_lacking).cloned().collect()
    }

    /// Records that these settings were applied.
    pub(super) fn set(&mut self, settings: &BTreeSet<Setting>) {
        let stays = |old: &&Setting| {
            let ends = |new| discriminant(new) == discriminant(*old) || self.resets(new, old);
            !settings.iter().any(ends)
        };
        let new = settings.iter().filter(|new| **new != Setting::Announces);
        let all = self.settings.iter().filter(stays).chain(new);
        self.settings = all.cloned().collect();
    }

    /// Whether the kernel resets `setting` when this link gets `new`.
    fn resets(&self, new: &Setting, setting: &Setting) -> bool {
        use Setting as S;
        match (new, setting) {
            (S::Bridge(_), S::NoLearning | S::Isolated) => true,
            // IPv6 returns with the namespace's defaults.
            (S::Mtu(_), setting) if IPV6_SETTINGS.contains(setting) => {
                self.mtu().is_some_and(|mtu| mtu < IPV6_MTU_MIN)
            }
            _ => false,
        }
    }

    /// Returns the settings that the request which creates the link contains.
    pub(super) fn initial_settings(&self) -> BTreeSet<Setting> {
        let is_initial = |setting: &&Setting| match setting {
            Setting::Mtu(_)
            | Setting::Mac(_)
            | Setting::PlainBridge
            | Setting::Tunnel(_)
            | Setting::InheritedTtl
            | Setting::SourcePorts(..) => true,
            // The other kinds are created from the host's namespace, where the bridge is not.
            Setting::Bridge(bridge) => bridge.is_some() && matches!(self.kind, Kind::Veth(_)),
            _ => false,
        };
        self.settings.iter().filter(is_initial).cloned().collect()
    }
}

impl SegmentDevice {
    /// Whether the interface has its own MAC address instead of the parent's.
    pub fn has_mac(self) -> bool {
        matches!(self, Self::Macvlan(mode) if mode != MacVlanMode::Passthrough)
    }

    /// Returns the kind as `ip link` names it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Macvlan(_) => "macvlan",
            Self::Ipvlan(_) => "ipvlan",
        }
    }
}
