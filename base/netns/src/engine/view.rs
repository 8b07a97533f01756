//! Parses the kernel's description of a link.

use std::net::IpAddr;

use netlink_packet_route::link::{
    AfSpecInet, AfSpecInet6, AfSpecUnspec, BridgeStpState, In6AddrGenMode, InfoBridge,
    InfoBridgePort, InfoData, InfoIpVlan, InfoKind, InfoMacVlan, InfoPortData, InfoVlan, InfoVxlan,
    LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage, Prop,
};

use super::link::IPV6_SETTINGS;
use super::requests::{NO_QDISC, OUTER_TTL};
use super::{Kind, Link, SegmentDevice, Setting};
use crate::Family;
use crate::objects::Mac;

/// A link as the kernel reports it, with references to other links by index.
#[derive(Clone, Debug, Default)]
pub struct LinkView {
    /// Interface index.
    pub index: u32,
    /// Interface name.
    pub name: String,
    /// Kind and settings, except those that name another link.
    pub link: Link,
    /// The kernel's name for its driver.
    pub driver: Option<InfoKind>,
    /// Index of the bridge, bond or VRF that it belongs to.
    pub controller: Option<u32>,
    /// `IFLA_GROUP`.
    pub group: u32,
    /// Index of a veth's other end, or of the parent, in that link's namespace.
    pub peer: Option<u32>,
    /// Id of the namespace that contains the peer or the tunnel socket; `None` for the link's own namespace.
    pub other_namespace: Option<i32>,
    /// Id of a VLAN device.
    pub vlan: Option<u16>,
    /// Driver and mode of a macvlan or ipvlan device.
    pub device: Option<SegmentDevice>,
}

impl LinkView {
    /// Parses a link.
    pub fn new(message: LinkMessage) -> Self {
        use Setting as S;
        let mut view = Self {
            index: message.header.index,
            link: Link::new(Kind::Other, IPV6_SETTINGS),
            ..Self::default()
        };
        view.note(S::Up, message.header.flags.contains(LinkFlags::Up));
        view.note(S::NoArp, message.header.flags.contains(LinkFlags::NoArp));
        for attribute in message.attributes {
            view.attribute(attribute);
        }
        view.note(S::Bridge(None), view.controller.is_none());
        // A TUN device has no link layer.
        let is_ethernet = message.header.link_layer_type == LinkLayerType::Ether;
        match view.driver {
            Some(InfoKind::Veth) => view.link.kind = Kind::Veth(None),
            Some(InfoKind::Tun) if is_ethernet => view.link.kind = Kind::Tap,
            _ => {}
        }
        view
    }

    /// Returns the link, with its membership in `bridge`.
    pub fn beside(&self, bridge: Option<&Self>) -> Link {
        let mut link = self.link.clone();
        let bridge = bridge.filter(|bridge| self.controller == Some(bridge.index));
        let membership = bridge.map(|bridge| Setting::Bridge(Some(bridge.name.clone())));
        link.settings.extend(membership);
        link
    }

    fn note(&mut self, setting: Setting, holds: bool) {
        if holds {
            self.link.settings.insert(setting);
        }
    }

    fn require(&mut self, setting: &Setting, holds: bool) {
        if !holds {
            self.link.settings.remove(setting);
        }
    }

    fn attribute(&mut self, attribute: LinkAttribute) {
        match attribute {
            LinkAttribute::IfName(name) => self.name = name,
            LinkAttribute::Group(group) => self.group = group,
            LinkAttribute::Controller(index) => self.controller = Some(index),
            LinkAttribute::Link(index) => self.peer = Some(index),
            LinkAttribute::LinkNetNsId(id) => self.other_namespace = Some(id),
            LinkAttribute::Mtu(mtu) => self.note(Setting::Mtu(mtu), true),
            LinkAttribute::IfAlias(alias) => self.note(Setting::Alias(alias), true),
            LinkAttribute::PropList(all) => {
                for property in all {
                    if let Prop::AltIfName(name) = property {
                        self.note(Setting::AltName(name), true);
                    }
                }
            }
            LinkAttribute::GsoMaxSegs(segments) => self.note(Setting::GsoMaxSegs(segments), true),
            LinkAttribute::GsoMaxSize(bytes) => self.note(Setting::GsoMaxSize(bytes), true),
            LinkAttribute::TxQueueLen(packets) => self.note(Setting::Queue(packets), true),
            LinkAttribute::Qdisc(kind) => self.note(Setting::NoQdisc, kind == NO_QDISC),
            LinkAttribute::Address(bytes) => {
                let mac = bytes.try_into().ok().map(|mac| Setting::Mac(Mac(mac)));
                self.link.settings.extend(mac);
            }
            LinkAttribute::AfSpecUnspec(families) => {
                for family in &families {
                    match family {
                        AfSpecUnspec::Inet(all) => all.iter().for_each(|one| self.inet(one)),
                        AfSpecUnspec::Inet6(all) => all.iter().for_each(|one| self.inet6(one)),
                        _ => {}
                    }
                }
            }
            LinkAttribute::LinkInfo(infos) => infos.into_iter().for_each(|info| self.info(info)),
            _ => {}
        }
    }

    fn inet(&mut self, attribute: &AfSpecInet) {
        if let AfSpecInet::DevConf(sysctls) = attribute {
            let arp = (sysctls.arp_ignore, sysctls.arp_announce);
            self.note(Setting::OwnArp, arp == (1, 2));
            self.note(Setting::LooseSources, sysctls.rp_filter == 2);
            self.note(Setting::MarkedSources, sysctls.src_vmark == 1);
            self.require(&Setting::FixedRoutes, sysctls.accept_redirects == 0);
        }
    }

    fn inet6(&mut self, attribute: &AfSpecInet6) {
        match attribute {
            AfSpecInet6::AddrGenMode(mode) => {
                let is_plain = matches!(mode, In6AddrGenMode::None | In6AddrGenMode::Eui64);
                self.require(&Setting::NoLinkLocal, *mode == In6AddrGenMode::None);
                self.require(&Setting::PlainLinkLocal, is_plain);
            }
            AfSpecInet6::DevConf(sysctls) => {
                let accepted = (sysctls.accept_ra, sysctls.accept_redirects);
                self.require(&Setting::Ipv6, sysctls.disable_ipv6 == 0);
                self.require(&Setting::NoIpv6, sysctls.disable_ipv6 != 0);
                self.require(&Setting::NoDad, sysctls.accept_dad <= 0);
                self.require(&Setting::FixedRoutes, accepted == (0, 0));
            }
            _ => {}
        }
    }

    fn info(&mut self, info: LinkInfo) {
        match info {
            LinkInfo::Kind(driver) => self.driver = Some(driver),
            LinkInfo::PortData(InfoPortData::BridgePort(port)) => {
                let learns = port.contains(&InfoBridgePort::Learning(true));
                let is_isolated = port.contains(&InfoBridgePort::Isolated(true));
                self.note(Setting::NoLearning, !learns);
                self.note(Setting::Isolated, is_isolated);
            }
            LinkInfo::Data(InfoData::Bridge(options)) => {
                self.link.kind = Kind::Bridge;
                self.note(Setting::PlainBridge, options.iter().all(is_plain));
            }
            LinkInfo::Data(InfoData::Vxlan(infos)) => self.vxlan(&infos),
            LinkInfo::Data(InfoData::Vlan(infos)) => {
                self.vlan = infos.iter().find_map(|info| match info {
                    InfoVlan::Id(id) => Some(*id),
                    _ => None,
                });
            }
            LinkInfo::Data(InfoData::MacVlan(infos)) => {
                self.device = infos.iter().find_map(|info| match info {
                    InfoMacVlan::Mode(mode) => Some(SegmentDevice::Macvlan(*mode)),
                    _ => None,
                });
            }
            LinkInfo::Data(InfoData::IpVlan(infos)) => {
                self.device = infos.iter().find_map(|info| match info {
                    InfoIpVlan::Mode(mode) => Some(SegmentDevice::Ipvlan(*mode)),
                    _ => None,
                });
            }
            _ => {}
        }
    }

    /// A device with options that change its behaviour keeps the kind [`Kind::Other`].
    fn vxlan(&mut self, infos: &[InfoVxlan]) {
        let (mut vni, mut port, mut local) = (0, 0, None);
        for info in infos {
            match *info {
                InfoVxlan::Id(id) => vni = id,
                InfoVxlan::Port(number) => port = number,
                InfoVxlan::Local(address) => local = Some(IpAddr::V4(address)),
                InfoVxlan::Local6(address) => local = Some(IpAddr::V6(address)),
                InfoVxlan::PortRange(range) => {
                    self.note(Setting::SourcePorts(range.low, range.high), true);
                }
                _ => {}
            }
        }
        let Some(local) = local else {
            return;
        };
        let has = |info| infos.contains(&info);
        let zero6 = [InfoVxlan::UdpZeroCsumTx, InfoVxlan::UdpZeroCsumRx].map(|on| has(on(true)));
        let has_no_checksums = match local {
            IpAddr::V4(_) => !has(InfoVxlan::UdpCsum(true)) && zero6 == [false; 2],
            IpAddr::V6(_) => zero6 == [true; 2],
        };
        if has_no_checksums && has(InfoVxlan::Proxy(true)) && !infos.iter().any(is_unusual) {
            let family = Family::of(local);
            self.link.kind = Kind::Vxlan { vni, port, family };
        }
        let is_static = !has(InfoVxlan::Learning(true)) && has(InfoVxlan::Ttl(OUTER_TTL));
        self.note(Setting::Tunnel(local), is_static);
    }
}

fn is_plain(option: &InfoBridge) -> bool {
    match option {
        InfoBridge::MulticastSnooping(on) | InfoBridge::VlanFiltering(on) => !on,
        InfoBridge::VlanDefaultPvid(vlan) => *vlan == 0,
        InfoBridge::StpState(state) => *state == BridgeStpState::Disabled,
        _ => true,
    }
}

fn is_unusual(info: &InfoVxlan) -> bool {
    match info {
        InfoVxlan::Rsc(on)
        | InfoVxlan::L2Miss(on)
        | InfoVxlan::L3Miss(on)
        | InfoVxlan::CollectMetadata(on)
        | InfoVxlan::RemCsumTx(on)
        | InfoVxlan::RemCsumRx(on)
        | InfoVxlan::VniFilter(on) => *on,
        InfoVxlan::Group(address) => !address.is_unspecified(),
        InfoVxlan::Group6(address) => !address.is_unspecified(),
        InfoVxlan::Link(index) => *index != 0,
        InfoVxlan::Gbp | InfoVxlan::Gpe => true,
        _ => false,
    }
}
