//! Builds the requests that create, configure and delete links.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, AsRawFd as _};

use libc::{EAFNOSUPPORT, EBUSY, EEXIST, EINVAL, ENODEV, EOPNOTSUPP, EXFULL};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{
    AfSpecInet6, AfSpecUnspec, BridgeStpState, In6AddrGenMode, InfoBridge, InfoBridgePort,
    InfoData, InfoIpVlan, InfoKind, InfoMacVlan, InfoPortData, InfoPortKind, InfoVeth, InfoVlan,
    InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, Prop, VxlanPortRange,
};
use netlink_packet_route::tc::{TcAttribute, TcHandle, TcMessage};

use super::{Kind, Link, Place, SegmentDevice, Setting};
use crate::netlink::NetlinkError;
use crate::rtnl::RtnlRequest;
use crate::{Family, Netns};

/// Outer hop limit of tunnels. Constant, so that it does not reveal the inner one.
pub(super) const OUTER_TTL: u8 = 64;
/// Kind of the queueing discipline of a link that has none.
pub(super) const NO_QDISC: &str = "noqueue";

/// Builds the request that creates a link, with those of its settings that need no further request. A veth pair
/// needs [`create_veth`].
///
/// Send the request for a VXLAN device in the host's namespace, with [`inside`]: the tunnel's socket stays in the
/// namespace of the request. `EEXIST` then means that the VNI is in use.
pub fn create(name: &str, link: &Link, more: &[LinkAttribute]) -> RtnlRequest {
    let (kind, data) = match link.kind {
        Kind::Vxlan { vni, port, family } => {
            let data = vxlan_options(vni, port, family, link);
            (InfoKind::Vxlan, InfoData::Vxlan(data))
        }
        Kind::Vlan { id, .. } => (InfoKind::Vlan, InfoData::Vlan(vec![InfoVlan::Id(id)])),
        Kind::Segment { device, .. } => match device {
            SegmentDevice::Macvlan(mode) => {
                let data = vec![InfoMacVlan::Mode(mode)];
                (InfoKind::MacVlan, InfoData::MacVlan(data))
            }
            SegmentDevice::Ipvlan(mode) => {
                let data = vec![InfoIpVlan::Mode(mode)];
                (InfoKind::IpVlan, InfoData::IpVlan(data))
            }
        },
        _ => (InfoKind::Bridge, InfoData::Bridge(bridge_options())),
    };
    let mut message = named(name, &link.settings, more);
    message.attributes.push(info(kind, data));
    RtnlRequest::create(RouteNetlinkMessage::NewLink(message))
}

/// Builds the request that creates both ends of a veth pair, or neither. `bridge` is an interface index.
pub fn create_veth(
    (name, settings): (&str, &BTreeSet<Setting>),
    bridge: Option<u32>,
    (peer, peer_settings): (&str, &BTreeSet<Setting>),
    peer_namespace: &Netns,
) -> RtnlRequest {
    let peer = named(peer, peer_settings, &[inside(peer_namespace)]);
    let data = info(InfoKind::Veth, InfoData::Veth(vec![InfoVeth::Peer(peer)]));
    let mut message = named(name, settings, &[data]);
    message
        .attributes
        .extend(bridge.map(LinkAttribute::Controller));
    RtnlRequest::create(RouteNetlinkMessage::NewLink(message))
}

/// Returns the attribute that creates a link in a namespace.
pub fn inside(netns: &Netns) -> LinkAttribute {
    LinkAttribute::NetNsFd(netns.as_fd().as_raw_fd())
}

/// Returns the attributes that direct a request to a place. Only a numbered namespace has no socket of its own.
pub(super) fn target(place: &Place) -> Vec<LinkAttribute> {
    let Place::Numbered(id) = place else {
        return Vec::new();
    };
    // The former name of `IFLA_TARGET_NETNSID`.
    vec![LinkAttribute::IfNetNsId(*id)]
}

/// Builds the request that deletes a link, which may be missing.
pub fn delete(name: &str) -> RtnlRequest {
    deletion(named(name, &BTreeSet::new(), &[]))
}

pub(super) fn deletion(message: LinkMessage) -> RtnlRequest {
    RtnlRequest::delete(RouteNetlinkMessage::DelLink(message)).tolerating(&[ENODEV])
}

/// Builds the requests for the settings of a link that netlink can change, except [`Setting::Up`]. `bridge` is the
/// index of the bridge that the settings name.
pub fn configure(
    index: u32,
    settings: &BTreeSet<Setting>,
    bridge: Option<u32>,
) -> Vec<RtnlRequest> {
    let with = |attribute| change(at(index, vec![attribute]));
    let port = |option| {
        let data = LinkInfo::PortData(InfoPortData::BridgePort(vec![option]));
        let infos = vec![LinkInfo::PortKind(InfoPortKind::Bridge), data];
        with(LinkAttribute::LinkInfo(infos))
    };
    // The MTU comes first: below 1280 bytes, a link has no IPv6 settings.
    let mut first: Vec<LinkAttribute> = settings.iter().filter_map(attribute).collect();
    let mut requests = Vec::new();
    for setting in settings {
        match setting {
            // Index 0 removes the link from its bridge.
            Setting::Bridge(_) => first.push(LinkAttribute::Controller(bridge.unwrap_or(0))),
            Setting::AltName(name) => {
                let names = LinkAttribute::PropList(vec![Prop::AltIfName(name.clone())]);
                let message = RouteNetlinkMessage::NewLinkProp(at(index, vec![names]));
                // A link that the engine has just created has this name already.
                requests.push(RtnlRequest::ensure(message));
            }
            Setting::NoArp => requests.push(flag(index, LinkFlags::NoArp)),
            Setting::PlainBridge => {
                let set = |options| with(info(InfoKind::Bridge, InfoData::Bridge(options)));
                // A bridge without support for VLAN filtering also rejects the request to disable it.
                let unfiltered = set(vec![InfoBridge::VlanFiltering(false)]);
                requests.extend([unfiltered.tolerating(&[EOPNOTSUPP]), set(bridge_options())]);
            }
            Setting::Tunnel(local) => {
                let data = InfoData::Vxlan(tunnel_options(*local).into());
                requests.push(with(info(InfoKind::Vxlan, data)));
            }
            Setting::NoLinkLocal => {
                let mode = AfSpecInet6::AddrGenMode(In6AddrGenMode::None);
                let inet6 = LinkAttribute::AfSpecUnspec(vec![AfSpecUnspec::Inet6(vec![mode])]);
                // A link without IPv6 has no such address anyway.
                requests.push(with(inet6).tolerating(&[EAFNOSUPPORT, EOPNOTSUPP]));
            }
            Setting::NoLearning => requests.push(port(InfoBridgePort::Learning(false))),
            Setting::Isolated => requests.push(port(InfoBridgePort::Isolated(true))),
            _ => {}
        }
    }
    let first = (!first.is_empty()).then(|| change(at(index, first)));
    // Before the length of the queue, for which the former discipline would allocate memory.
    let unqueued = settings
        .contains(&Setting::NoQdisc)
        .then(|| remove_qdisc(index));
    unqueued.into_iter().chain(first).chain(requests).collect()
}

fn remove_qdisc(index: u32) -> RtnlRequest {
    let mut message = TcMessage::with_index(index.cast_signed());
    message.header.parent = TcHandle::ROOT;
    message.attributes = vec![TcAttribute::Kind(NO_QDISC.to_owned())];
    RtnlRequest::replace(RouteNetlinkMessage::NewQdisc(message))
}

/// Returns the sysctls that implement a setting of a link, by path below `/proc/sys/net`.
pub(super) fn sysctls(name: &str, setting: &Setting) -> Vec<(String, &'static str)> {
    let sysctls: &[(&str, &str, &str)] = match setting {
        Setting::FixedRoutes => &[
            ("ipv6", "accept_ra", "0"),
            ("ipv6", "accept_redirects", "0"),
            ("ipv4", "accept_redirects", "0"),
        ],
        Setting::PlainLinkLocal => &[("ipv6", "addr_gen_mode", "0")],
        Setting::Ipv6 => &[("ipv6", "disable_ipv6", "0")],
        Setting::NoIpv6 => &[("ipv6", "disable_ipv6", "1")],
        Setting::NoDad => &[("ipv6", "accept_dad", "0")],
        Setting::OwnArp => &[("ipv4", "arp_ignore", "1"), ("ipv4", "arp_announce", "2")],
        Setting::LooseSources => &[("ipv4", "rp_filter", "2")],
        Setting::MarkedSources => &[("ipv4", "src_valid_mark", "1")],
        Setting::Announces => &[("ipv6", "ndisc_notify", "1"), ("ipv4", "arp_notify", "1")],
        _ => &[],
    };
    let path = |&(family, file, value)| (format!("{family}/conf/{name}/{file}"), value);
    sysctls.iter().map(path).collect()
}

/// Builds the request that sets a link up.
pub fn raise(index: u32) -> RtnlRequest {
    flag(index, LinkFlags::Up)
}

/// Describes why the kernel did not create a link, with the remedy if one is known.
pub fn explain(kind: &Kind, error: &NetlinkError) -> String {
    use SegmentDevice::{Ipvlan, Macvlan};
    match (error.errno(), kind) {
        (Some(EOPNOTSUPP | EAFNOSUPPORT), _) => {
            let option = kernel_option(kind);
            format!("this kernel has no {option}; load the module or use a kernel that has it")
        }
        // `BR_PORT_BITS` in net/bridge/br_private.h.
        (Some(EXFULL), Kind::Veth(_)) => {
            format!(
                "its bridge has 1023 ports, the maximum of the kernel; use another host: {error}"
            )
        }
        (Some(EEXIST), Kind::Vlan { .. }) => format!(
            "{error}: another interface of this host already uses that VLAN; keep it, and use \
             --driver macvlan with --opt parent= and its name"
        ),
        (Some(EBUSY), Kind::Segment { device, .. }) => format!(
            "{error}: the parent is already in use by another kind of device, such as a bridge, a \
             bond, or {}",
            match device {
                Macvlan(_) => "ipvlan",
                Ipvlan(_) => "macvlan",
            }
        ),
        (
            Some(EINVAL),
            Kind::Segment {
                device: Macvlan(_), ..
            },
        ) => format!(
            "{error}: an interface in mode passthru cannot share its parent with other interfaces"
        ),
        _ => error.to_string(),
    }
}

/// Returns the kernel's build option for a kind of link.
pub fn kernel_option(kind: &Kind) -> &'static str {
    match kind {
        Kind::Vxlan { .. } => "CONFIG_VXLAN",
        Kind::Veth(_) => "CONFIG_VETH",
        Kind::Vlan { .. } => "CONFIG_VLAN_8021Q",
        Kind::Segment { device, .. } => match device {
            SegmentDevice::Macvlan(_) => "CONFIG_MACVLAN",
            SegmentDevice::Ipvlan(_) => "CONFIG_IPVLAN",
        },
        _ => "CONFIG_BRIDGE",
    }
}

fn bridge_options() -> Vec<InfoBridge> {
    vec![
        InfoBridge::MulticastSnooping(false),
        // With a default VLAN, the kernel would create every static entry twice.
        InfoBridge::VlanDefaultPvid(0),
        InfoBridge::StpState(BridgeStpState::Disabled),
    ]
}

fn vxlan_options(vni: u32, port: u16, family: Family, link: &Link) -> Vec<InfoVxlan> {
    let mut options = vec![
        InfoVxlan::Id(vni),
        InfoVxlan::Port(port),
        InfoVxlan::Proxy(true),
        // The inner packets have their own checksums, and an outer one would make the kernel read every byte
        // again. RFC 7348 section 5 specifies zero.
        InfoVxlan::UdpCsum(false),
    ];
    // Zero over IPv6 must be enabled explicitly (RFC 6935, 6936). Devices with different receive flags cannot
    // share a port, so IPv4 devices keep the default for the sake of other programs.
    if family == Family::V6 {
        options.extend([InfoVxlan::UdpZeroCsumTx, InfoVxlan::UdpZeroCsumRx].map(|on| on(true)));
    }
    options.extend(
        link.has(&Setting::InheritedTtl)
            .then_some(InfoVxlan::TtlInheritRequest),
    );
    if let Some((first, last)) = link.source_ports() {
        options.push(InfoVxlan::PortRange(VxlanPortRange::new(first, last)));
    }
    for setting in &link.settings {
        if let Setting::Tunnel(local) = setting {
            options.extend(tunnel_options(*local));
        }
    }
    options
}

fn tunnel_options(local: IpAddr) -> [InfoVxlan; 3] {
    let local = match local {
        IpAddr::V4(local) => InfoVxlan::Local(local),
        IpAddr::V6(local) => InfoVxlan::Local6(local),
    };
    [local, InfoVxlan::Learning(false), InfoVxlan::Ttl(OUTER_TTL)]
}

fn attribute(setting: &Setting) -> Option<LinkAttribute> {
    Some(match setting {
        Setting::Mtu(mtu) => LinkAttribute::Mtu(*mtu),
        Setting::Mac(mac) => LinkAttribute::Address(mac.0.into()),
        Setting::Alias(alias) => LinkAttribute::IfAlias(alias.clone()),
        Setting::GsoMaxSegs(segments) => LinkAttribute::GsoMaxSegs(*segments),
        Setting::GsoMaxSize(bytes) => LinkAttribute::GsoMaxSize(*bytes),
        Setting::Queue(packets) => LinkAttribute::TxQueueLen(*packets),
        _ => return None,
    })
}

fn info(kind: InfoKind, data: InfoData) -> LinkAttribute {
    LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind), LinkInfo::Data(data)])
}

fn named(name: &str, settings: &BTreeSet<Setting>, more: &[LinkAttribute]) -> LinkMessage {
    let mut attributes = vec![LinkAttribute::IfName(name.to_owned())];
    attributes.extend(settings.iter().filter_map(attribute));
    attributes.extend_from_slice(more);
    at(0, attributes)
}

pub(super) fn at(index: u32, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.attributes = attributes;
    message
}

fn flag(index: u32, flag: LinkFlags) -> RtnlRequest {
    let mut message = at(index, Vec::new());
    (message.header.flags, message.header.change_mask) = (flag, flag);
    change(message)
}

/// Changes an existing link. `RTM_SETLINK` would ignore attributes specific to the link's kind.
fn change(message: LinkMessage) -> RtnlRequest {
    RtnlRequest::change(RouteNetlinkMessage::NewLink(message))
}
