//! Typed views of the kernel's netlink objects.

use std::net::IpAddr;

use netlink_packet_route::link::{
    AfSpecInet, AfSpecInet6, AfSpecUnspec, BridgeStpState, In6AddrGenMode, InfoBridge,
    InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoVxlan, LinkAttribute, LinkFlags,
    LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage};
use weft_netns::from_octets;
use weft_netns::rtnl::{Rtnl, RtnlError};

use crate::observed::{LinkAttributes, VxlanFixed};
use crate::spec::Mac;

/// A link.
#[derive(Clone, Debug, Default)]
pub(crate) struct LinkView {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) kind: Option<InfoKind>,
    data: Option<InfoData>,
    pub(crate) link: LinkAttributes,
    pub(crate) mac: Mac,
    pub(crate) controller: Option<u32>,
    pub(crate) learning: bool,
    pub(crate) isolated: bool,
    /// `IFLA_GROUP`.
    pub(crate) group: u32,
    pub(crate) gso_max_segs: u32,
    pub(crate) gso_max_size: u32,
    /// IPv6 is disabled.
    pub(crate) ipv6_off: bool,
    /// Its sysctls match [`APART`](crate::op::APART).
    pub(crate) apart: bool,
    /// Ignores router advertisements and redirects, for each IP version that it supports.
    pub(crate) fixed_routes: bool,
    /// Its link-local address derives from its MAC address, or does not exist.
    pub(crate) plain_link_local: bool,
    /// Index of a veth's peer in the peer's namespace.
    pub(crate) peer: Option<u32>,
    /// Id of the namespace that contains the peer or the tunnel socket; `None` for the link's own namespace.
    pub(crate) other_namespace: Option<i32>,
}

impl LinkView {
    /// Reads the link with this name.
    pub(crate) fn find(rtnl: &mut Rtnl, name: &str) -> Result<Option<Self>, RtnlError> {
        Ok(rtnl.link(name)?.map(Self::new))
    }

    /// Reads the link with this index.
    pub(crate) fn at(rtnl: &mut Rtnl, index: u32) -> Result<Option<Self>, RtnlError> {
        Ok(rtnl.link_at(index)?.map(Self::new))
    }

    /// Reads all links.
    pub(crate) fn all(rtnl: &mut Rtnl) -> Result<Vec<Self>, RtnlError> {
        rtnl.links(&[], Self::new)
    }

    pub(crate) fn new(message: LinkMessage) -> Self {
        let mut view = Self {
            index: message.header.index,
            link: LinkAttributes {
                up: message.header.flags.contains(LinkFlags::Up),
                // A link without IPv6 sends no IPv6 messages.
                quiet: true,
                ..LinkAttributes::default()
            },
            fixed_routes: true,
            plain_link_local: true,
            ..Self::default()
        };
        for attribute in message.attributes {
            view.attribute(attribute);
        }
        view
    }

    fn attribute(&mut self, attribute: LinkAttribute) {
        match attribute {
            LinkAttribute::IfName(name) => self.name = name,
            LinkAttribute::Mtu(mtu) => self.link.mtu = mtu,
            LinkAttribute::Group(group) => self.group = group,
            LinkAttribute::IfAlias(alias) => self.link.alias = Some(alias),
            LinkAttribute::Address(bytes) => {
                if let Ok(bytes) = bytes.try_into() {
                    self.mac = Mac(bytes);
                }
            }
            LinkAttribute::Controller(index) => self.controller = Some(index),
            LinkAttribute::GsoMaxSegs(segments) => self.gso_max_segs = segments,
            LinkAttribute::GsoMaxSize(bytes) => self.gso_max_size = bytes,
            LinkAttribute::Link(index) => self.peer = Some(index),
            LinkAttribute::LinkNetNsId(id) => self.other_namespace = Some(id),
            LinkAttribute::AfSpecUnspec(families) => {
                for family in &families {
                    match family {
                        AfSpecUnspec::Inet(attributes) => self.inet(attributes),
                        AfSpecUnspec::Inet6(attributes) => attributes
                            .iter()
                            .for_each(|attribute| self.inet6(attribute)),
                        _ => {}
                    }
                }
            }
            LinkAttribute::LinkInfo(infos) => infos.into_iter().for_each(|info| self.info(info)),
            _ => {}
        }
    }

    fn inet(&mut self, attributes: &[AfSpecInet]) {
        for attribute in attributes {
            if let AfSpecInet::DevConf(switches) = attribute {
                let (ignore, announce) = (switches.arp_ignore, switches.arp_announce);
                self.apart = (ignore, announce, switches.rp_filter) == (1, 2, 2);
                self.fixed_routes &= switches.accept_redirects == 0;
            }
        }
    }

    fn inet6(&mut self, attribute: &AfSpecInet6) {
        match attribute {
            AfSpecInet6::AddrGenMode(mode) => {
                self.link.quiet = *mode == In6AddrGenMode::None;
                self.plain_link_local =
                    matches!(mode, In6AddrGenMode::None | In6AddrGenMode::Eui64);
            }
            AfSpecInet6::DevConf(switches) => {
                self.ipv6_off = switches.disable_ipv6 != 0;
                self.fixed_routes &= (switches.accept_ra, switches.accept_redirects) == (0, 0);
            }
            _ => {}
        }
    }

    fn info(&mut self, info: LinkInfo) {
        match info {
            LinkInfo::Kind(kind) => self.kind = Some(kind),
            LinkInfo::Data(data) => self.data = Some(data),
            LinkInfo::PortData(InfoPortData::BridgePort(settings)) => {
                self.learning = settings.contains(&InfoBridgePort::Learning(true));
                self.isolated = settings.contains(&InfoBridgePort::Isolated(true));
            }
            _ => {}
        }
    }

    /// Returns the attributes specific to its kind.
    pub(crate) fn data(&self) -> Option<&InfoData> {
        self.data.as_ref()
    }

    /// Whether a bridge has no multicast snooping, VLAN filtering or spanning tree.
    pub(crate) fn is_plain_bridge(&self) -> bool {
        let Some(InfoData::Bridge(settings)) = &self.data else {
            return false;
        };
        !settings.iter().any(|setting| match setting {
            InfoBridge::MulticastSnooping(on) | InfoBridge::VlanFiltering(on) => *on,
            InfoBridge::VlanDefaultPvid(vlan) => *vlan != 0,
            InfoBridge::StpState(state) => *state != BridgeStpState::Disabled,
            _ => false,
        })
    }

    pub(crate) fn vxlan_settings(&self) -> VxlanSettings {
        let mut settings = VxlanSettings::default();
        if let Some(InfoData::Vxlan(infos)) = &self.data {
            infos.iter().for_each(|info| settings.read(info));
        }
        settings
    }
}

/// Attributes of a VXLAN device.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct VxlanSettings {
    pub(crate) local: Option<IpAddr>,
    pub(crate) learning: bool,
    pub(crate) ttl: u8,
    /// First and last UDP source port.
    pub(crate) source_ports: (u16, u16),
    vni: u32,
    port: u16,
    proxy: bool,
    odd: bool,
    checksum4: bool,
    no_checksum6: [bool; 2],
}

impl VxlanSettings {
    fn read(&mut self, info: &InfoVxlan) {
        match info {
            InfoVxlan::Id(vni) => self.vni = *vni,
            InfoVxlan::Port(port) => self.port = *port,
            InfoVxlan::Local(address) => self.local = Some(IpAddr::V4(*address)),
            InfoVxlan::Local6(address) => self.local = Some(IpAddr::V6(*address)),
            InfoVxlan::Learning(on) => self.learning = *on,
            InfoVxlan::Ttl(ttl) => self.ttl = *ttl,
            InfoVxlan::PortRange(ports) => self.source_ports = *ports,
            InfoVxlan::Proxy(on) => self.proxy = *on,
            InfoVxlan::UDPCsum(on) => self.checksum4 = *on,
            InfoVxlan::UDPZeroCsumTX(on) => self.no_checksum6[0] = *on,
            InfoVxlan::UDPZeroCsumRX(on) => self.no_checksum6[1] = *on,
            InfoVxlan::Rsc(on)
            | InfoVxlan::L2Miss(on)
            | InfoVxlan::L3Miss(on)
            | InfoVxlan::CollectMetadata(on)
            | InfoVxlan::RemCsumTX(on)
            | InfoVxlan::RemCsumRX(on)
            | InfoVxlan::Vnifilter(on) => self.odd |= *on,
            InfoVxlan::Group(address) => self.odd |= !address.is_unspecified(),
            InfoVxlan::Group6(address) => self.odd |= !address.is_unspecified(),
            InfoVxlan::Link(index) => self.odd |= *index != 0,
            InfoVxlan::Gbp | InfoVxlan::Gpe => self.odd = true,
            _ => {}
        }
    }

    pub(crate) fn fixed(&self, host_underlay: bool) -> VxlanFixed {
        let checksums = match self.local {
            Some(IpAddr::V6(_)) => self.no_checksum6 == [true, true],
            _ => !self.checksum4 && self.no_checksum6 == [false, false],
        };
        VxlanFixed {
            vni: self.vni,
            port: self.port,
            host_underlay,
            usual: self.proxy && !self.odd && checksums,
        }
    }
}

/// An entry of a neighbour or forwarding table.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EntryView {
    pub(crate) mac: Option<Mac>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) port: Option<u16>,
    pub(crate) vni: Option<u32>,
    pub(crate) vlan: Option<u16>,
    /// The entry belongs to the bridge, not to the port.
    pub(crate) of_bridge: bool,
}

impl EntryView {
    pub(crate) fn new(message: &NeighbourMessage) -> Self {
        let mut view = Self::default();
        for attribute in &message.attributes {
            match attribute {
                NeighbourAttribute::LinkLayerAddress(bytes) => {
                    view.mac = <[u8; 6]>::try_from(bytes.as_slice()).ok().map(Mac);
                }
                NeighbourAttribute::Destination(address) => view.address = to_ip(address),
                NeighbourAttribute::Port(port) => view.port = Some(*port),
                NeighbourAttribute::Vni(vni) => view.vni = Some(*vni),
                NeighbourAttribute::Vlan(vlan) => view.vlan = Some(*vlan),
                NeighbourAttribute::Controller(_) => view.of_bridge = true,
                _ => {}
            }
        }
        view
    }
}

/// Converts a destination address. The address family of a forwarding entry does not apply to its
/// destination, but the length identifies the IP version.
fn to_ip(address: &NeighbourAddress) -> Option<IpAddr> {
    match address {
        NeighbourAddress::Inet(address) => Some(IpAddr::V4(*address)),
        NeighbourAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        NeighbourAddress::Other(bytes) => from_octets(bytes),
        _ => None,
    }
}
