use weft_netns::Family;
use weft_netns::nft::{
    Chain, Expr, Hook, KeyType, Map, MapTarget, MetaKey, PayloadBase, Register, Rule, TableContent,
};

use super::{SourceSet, TABLE};
use crate::names;

/// `NF_BR_PRI_NAT_DST_BRIDGED`: before filters and bridge netfilter.
const PRIORITY: i32 = -300;
/// Name prefix of the endpoints' ports; tunnel devices have other names.
const PORTS: &str = names::PREFIX;

const FRAMES: &str = "frames";
pub(super) const FORGED: &str = "forged";
const RESOLUTION: &str = "resolution";
const DISCOVERY: &str = "discovery";
const ADVERTISED: &str = "advertised";
const OTHER4: &str = "other4";
const OTHER6: &str = "other6";
const DETECTION: &str = "detection";

/// EtherTypes.
const IPV4: [u8; 2] = [0x08, 0x00];
const ARP: [u8; 2] = [0x08, 0x06];
const IPV6: [u8; 2] = [0x86, 0xdd];
const VLAN: [u8; 2] = [0x81, 0x00];
const SERVICE_VLAN: [u8; 2] = [0x88, 0xa8];

const ICMP6: u8 = 58;
/// ICMPv6 types (RFC 4861).
const ROUTER_ADVERTISEMENT: u8 = 134;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const REDIRECT: u8 = 137;
/// Hop limit of these messages.
const ON_LINK: u8 = 255;
/// Start of an ARP packet: Ethernet, IPv4, and the lengths of their addresses (RFC 826).
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];

/// Registers of a key: the interface's name, its MAC address, its IP address.
const NAME: Register = Register::slot(0);
const MAC: Register = Register::slot(4);
const ADDRESS: Register = Register::slot(6);

impl SourceSet {
    pub(super) const ALL: [Self; 7] = [
        Self::Addresses4,
        Self::Addresses6,
        Self::Interfaces,
        Self::Routers,
        Self::Reserved4,
        Self::Reserved6,
        Self::Senders,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Addresses4 => "addresses4",
            Self::Addresses6 => "addresses6",
            Self::Interfaces => "interfaces",
            Self::Routers => "routers",
            Self::Reserved4 => "reserved4",
            Self::Reserved6 => "reserved6",
            Self::Senders => "senders",
        }
    }

    fn map(self) -> Map {
        const INTERFACE: [KeyType; 2] = [KeyType::DEVICE, KeyType::ETHER_ADDR];
        let [device, mac] = INTERFACE;
        let key: &[KeyType] = match self {
            Self::Addresses4 => &[device, mac, KeyType::IPV4_ADDR],
            Self::Addresses6 => &[device, mac, KeyType::IPV6_ADDR],
            Self::Interfaces | Self::Routers => &INTERFACE,
            Self::Reserved4 => &[KeyType::IPV4_ADDR],
            Self::Reserved6 => &[KeyType::IPV6_ADDR],
            Self::Senders => &[device],
        };
        let target = match self {
            Self::Senders => MapTarget::Counted { size: None },
            _ => MapTarget::Nothing,
        };
        Map::new(TABLE, self.name(), key, target)
    }
}

/// Returns the table without the elements of its sets.
pub(super) fn content() -> TableContent {
    let rules = [
        (FORGED, forged()),
        (ADVERTISED, advertised()),
        (DISCOVERY, discovery()),
        (DETECTION, detection()),
        (RESOLUTION, resolution()),
        (OTHER4, other4()),
        (OTHER6, other6()),
        (FRAMES, frames()),
    ];
    let chain = |name| match name {
        FRAMES => Chain::new(TABLE, name).at("filter", Hook::PREROUTING, PRIORITY),
        _ => Chain::new(TABLE, name),
    };
    TableContent {
        chains: rules.iter().map(|(name, _)| chain(name)).collect(),
        maps: SourceSet::ALL.map(SourceSet::map).into(),
        rules: { rules.into_iter() }
            .flat_map(|(name, rules)| {
                rules
                    .into_iter()
                    .map(move |exprs| Rule::new(TABLE, name, exprs))
            })
            .collect(),
        ..TableContent::default()
    }
}

type Exprs = Vec<Expr>;

fn frames() -> Vec<Exprs> {
    let of = |protocol, then: Vec<Exprs>| [is_protocol(protocol), then.concat()].concat();
    let known =
        |set, source| [interface(), vec![source, NAME.is_in(SourceSet::name(set))]].concat();
    vec![
        vec![
            NAME.meta(MetaKey::INPUT_NAME),
            NAME.is_not(PORTS.as_bytes()),
            Expr::ACCEPT,
        ],
        of(
            IPV4,
            vec![
                known(SourceSet::Addresses4, ADDRESS.source_address(Family::V4)),
                vec![Expr::ACCEPT],
            ],
        ),
        of(
            IPV6,
            vec![
                known(SourceSet::Addresses6, ADDRESS.source_address(Family::V6)),
                vec![Expr::goto(DISCOVERY)],
            ],
        ),
        [
            interface(),
            vec![NAME.is_in(SourceSet::Routers.name()), Expr::ACCEPT],
        ]
        .concat(),
        [
            interface(),
            vec![
                NAME.is_not_in(SourceSet::Interfaces.name()),
                Expr::goto(FORGED),
            ],
        ]
        .concat(),
        of(IPV4, vec![vec![Expr::goto(OTHER4)]]),
        of(IPV6, vec![vec![Expr::goto(OTHER6)]]),
        of(ARP, vec![vec![Expr::goto(RESOLUTION)]]),
        of(VLAN, vec![vec![Expr::goto(FORGED)]]),
        of(SERVICE_VLAN, vec![vec![Expr::goto(FORGED)]]),
    ]
}

fn forged() -> Vec<Exprs> {
    let name = NAME.meta(MetaKey::INPUT_NAME);
    vec![
        vec![name, NAME.is_in(SourceSet::Senders.name()), Expr::DROP],
        Expr::counted_drop(),
    ]
}

/// Handles IPv4 packets from an address that is not the endpoint's.
fn other4() -> Vec<Exprs> {
    const GROUP: u8 = 1;
    vec![
        vec![
            ADDRESS.source_address(Family::V4),
            ADDRESS.is_in(SourceSet::Reserved4.name()),
            Expr::ACCEPT,
        ],
        vec![
            ADDRESS.source_address(Family::V4),
            ADDRESS.is(&[0; 4]),
            MAC.payload(PayloadBase::LINK, 0, 1),
            MAC.masked(&[GROUP]),
            MAC.is(&[GROUP]),
            Expr::ACCEPT,
        ],
        vec![Expr::goto(FORGED)],
    ]
}

/// Handles IPv6 packets from an address that is not the endpoint's.
fn other6() -> Vec<Exprs> {
    let unspecified = vec![ADDRESS.source_address(Family::V6), ADDRESS.is(&[0; 16])];
    vec![
        vec![
            ADDRESS.source_address(Family::V6),
            ADDRESS.is_in(SourceSet::Reserved6.name()),
            Expr::goto(DISCOVERY),
        ],
        [unspecified, is_icmp6(), vec![Expr::goto(DETECTION)]].concat(),
        vec![Expr::goto(FORGED)],
    ]
}

/// Handles ICMPv6 packets from the unspecified address.
fn detection() -> Vec<Exprs> {
    vec![
        [
            is_type(NEIGHBOUR_SOLICITATION),
            vec![Expr::goto(ADVERTISED)],
        ]
        .concat(),
        vec![Expr::goto(DISCOVERY)],
    ]
}

/// Handles IPv6 packets from an address of the endpoint.
fn discovery() -> Vec<Exprs> {
    let hop_limit = ADDRESS.payload(PayloadBase::NETWORK, 7, 1);
    let dropped = |kind| [is_icmp6(), is_type(kind), vec![Expr::goto(FORGED)]].concat();
    vec![
        [is_solicited_node_report(), vec![Expr::DROP]].concat(),
        vec![hop_limit, ADDRESS.is_not(&[ON_LINK]), Expr::ACCEPT],
        dropped(ROUTER_ADVERTISEMENT),
        dropped(REDIRECT),
        [
            is_icmp6(),
            is_type(NEIGHBOUR_ADVERTISEMENT),
            vec![Expr::goto(ADVERTISED)],
        ]
        .concat(),
        vec![Expr::ACCEPT],
    ]
}

/// Handles neighbour discovery for a target address that must belong to the endpoint.
fn advertised() -> Vec<Exprs> {
    let target = || ADDRESS.payload(PayloadBase::TRANSPORT, 8, 16);
    let own = vec![
        target(),
        NAME.is_in(SourceSet::Addresses6.name()),
        Expr::ACCEPT,
    ];
    vec![
        [
            interface(),
            vec![NAME.is_in(SourceSet::Routers.name()), Expr::ACCEPT],
        ]
        .concat(),
        [interface(), own].concat(),
        vec![
            target(),
            ADDRESS.is_in(SourceSet::Reserved6.name()),
            Expr::ACCEPT,
        ],
        vec![Expr::goto(FORGED)],
    ]
}

/// Handles ARP packets from the interface's MAC address.
fn resolution() -> Vec<Exprs> {
    let sender_mac = MAC.payload(PayloadBase::NETWORK, 8, 6);
    let sender = || ADDRESS.payload(PayloadBase::NETWORK, 14, 4);
    let name = || NAME.meta(MetaKey::INPUT_NAME);
    vec![
        vec![
            ADDRESS.payload(PayloadBase::NETWORK, 0, 6),
            ADDRESS.is_not(&ARP_HEADER),
            Expr::goto(FORGED),
        ],
        vec![
            name(),
            sender_mac.clone(),
            NAME.is_not_in(SourceSet::Interfaces.name()),
            Expr::goto(FORGED),
        ],
        vec![
            name(),
            sender_mac,
            sender(),
            NAME.is_in(SourceSet::Addresses4.name()),
            Expr::ACCEPT,
        ],
        vec![
            sender(),
            ADDRESS.is_in(SourceSet::Reserved4.name()),
            Expr::ACCEPT,
        ],
        vec![sender(), ADDRESS.is(&[0; 4]), Expr::ACCEPT],
        vec![Expr::goto(FORGED)],
    ]
}

/// Loads the input port and source MAC address of a frame.
fn interface() -> Exprs {
    vec![
        NAME.meta(MetaKey::INPUT_NAME),
        MAC.payload(PayloadBase::LINK, 6, 6),
    ]
}

fn is_protocol(protocol: [u8; 2]) -> Exprs {
    vec![NAME.meta(MetaKey::PROTOCOL), NAME.is(&protocol)]
}

fn is_icmp6() -> Exprs {
    vec![ADDRESS.meta(MetaKey::L4PROTO), ADDRESS.is(&[ICMP6])]
}

/// Matches a multicast listener report whose only record is for a solicited-node group (RFC 3810 section 5.2).
fn is_solicited_node_report() -> Exprs {
    const LISTENER_REPORT: u8 = 143;
    const GROUPS: [u8; 13] = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff];
    let record = vec![
        ADDRESS.payload(PayloadBase::TRANSPORT, 6, 2),
        ADDRESS.is(&1_u16.to_be_bytes()),
        ADDRESS.payload(PayloadBase::TRANSPORT, 12, 13),
        ADDRESS.is(&GROUPS),
    ];
    [is_icmp6(), is_type(LISTENER_REPORT), record].concat()
}

fn is_type(kind: u8) -> Exprs {
    vec![
        ADDRESS.payload(PayloadBase::TRANSPORT, 0, 1),
        ADDRESS.is(&[kind]),
    ]
}
