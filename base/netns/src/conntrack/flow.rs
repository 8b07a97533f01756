//! Conntrack entries and their netlink attributes (`enum ctattr_*`).

use std::net::{IpAddr, SocketAddr};

use crate::netlink::attr::{Attr, AttrWriter, Attrs, Malformed};
use crate::nft::condition::TCP;
use crate::octets;

const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const PROTOCOL_INFO: u16 = 4;
const TIMEOUT: u16 = 7;
const ID: u16 = 12;
const ZONE: u16 = 18;
const TUPLE_ZONE: u16 = 3;
const FILTER: u16 = 25;
/// `IPS_SEEN_REPLY`.
const STATUS_REPLIED: u32 = 1 << 1;
/// `IPS_DST_NAT`.
const STATUS_DESTINATION_NAT: u32 = 1 << 5;
/// `CTA_FILTER_F_CTA_*`.
const FILTER_SOURCE: u32 = 1;
const FILTER_DESTINATION: u32 = 1 << 1;
const FILTER_PROTOCOL: u32 = 1 << 3;
const FILTER_SOURCE_PORT: u32 = 1 << 4;
const FILTER_DESTINATION_PORT: u32 = 1 << 5;
/// `TCP_CONNTRACK_ESTABLISHED`, and the default of its timeout.
const TCP_ESTABLISHED: u8 = 3;
const TCP_ESTABLISHED_S: u32 = 5 * 86_400;
/// `TCP_CONNTRACK_CLOSE_WAIT`: one side's FIN is acknowledged.
const TCP_HALF_CLOSED: u8 = 5;
/// `IP_CT_TCP_FLAG_CLOSE_INIT`: this direction has sent the first FIN.
const TCP_CLOSED_FIRST: u8 = 0x04;
/// `TCP_CONNTRACK_LAST_ACK`, `TCP_CONNTRACK_TIME_WAIT`, `TCP_CONNTRACK_CLOSE`.
const TCP_ENDING: [u8; 3] = [6, 7, 8];

/// A conntrack entry: addresses and ports of a flow in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flow {
    /// Packets from the client, as the client sent them.
    pub original: Tuple,
    /// Packets from the server, as the server sends them. With destination NAT, their source is the actual
    /// destination of the client's packets.
    pub reply: Tuple,
    /// Whether destination NAT applies.
    pub rewritten: bool,
    /// Whether the original direction has its own zone.
    pub has_zone: bool,
    /// Whether the server has sent a packet.
    pub replied: bool,
    /// Whether both sides have closed the connection (TCP); the entry remains for a while.
    pub ended: bool,
    /// Whether the server has closed the connection first (TCP), and the client has acknowledged that.
    pub closed_by_server: bool,
    /// Seconds until the entry expires without further packets; 0 if the kernel did not report it.
    pub left_s: u32,
    /// Attributes that identify the entry to the kernel.
    name: Vec<u8>,
}

/// Source and destination of a flow's packets in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuple {
    /// Transport protocol.
    pub protocol: u8,
    /// Source address and port.
    pub source: FlowEndpoint,
    /// Destination address and port.
    pub destination: FlowEndpoint,
}

/// Address and port of one side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowEndpoint {
    /// The address.
    pub address: IpAddr,
    /// The port; 0 if the protocol has none.
    pub port: u16,
}

impl From<FlowEndpoint> for SocketAddr {
    fn from(endpoint: FlowEndpoint) -> Self {
        Self::new(endpoint.address, endpoint.port)
    }
}

/// A filter for flows: all given fields must match. Ports require the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Match {
    /// Transport protocol.
    pub protocol: Option<u8>,
    /// Original destination address, before NAT.
    pub destination: Option<IpAddr>,
    /// Original destination port.
    pub destination_port: Option<u16>,
    /// Source address of replies.
    pub replier: Option<IpAddr>,
    /// Source port of replies.
    pub replier_port: Option<u16>,
}

impl Flow {
    /// Returns `None` unless the flow is between IP addresses.
    pub(super) fn read(attrs: Attrs<'_>) -> Result<Option<Self>, Malformed> {
        let (mut original, mut reply) = (None, None);
        let (mut status, mut left_s) = (0, 0);
        let mut tcp = TcpInfo::default();
        let mut has_zone = false;
        let mut name = AttrWriter::default();
        for attr in attrs {
            let attr = attr?;
            match attr.kind {
                TUPLE_ORIGINAL => {
                    original = read_tuple(attr)?;
                    has_zone = attr.nested().find(TUPLE_ZONE)?.is_some();
                    name.nested(TUPLE_ORIGINAL, |tuple| tuple.raw(attr.value));
                }
                TUPLE_REPLY => reply = read_tuple(attr)?,
                STATUS => status = attr.u32()?,
                TIMEOUT => left_s = attr.u32()?,
                PROTOCOL_INFO => tcp = TcpInfo::read(attr)?,
                // The id prevents confusion with a later flow that has the same addresses.
                ID | ZONE => name.bytes(attr.kind, attr.value),
                _ => {}
            }
        }
        let (Some(original), Some(reply)) = (original, reply) else {
            return Ok(None);
        };
        Ok(Some(Self {
            original,
            reply,
            rewritten: status & STATUS_DESTINATION_NAT != 0,
            has_zone,
            replied: status & STATUS_REPLIED != 0,
            ended: TCP_ENDING.contains(&tcp.state),
            closed_by_server: tcp.state == TCP_HALF_CLOSED
                && tcp.reply_flags & TCP_CLOSED_FIRST != 0,
            left_s,
            name: name.finish().ok_or(Malformed)?,
        }))
    }

    pub(super) fn write_name(&self, attrs: &mut AttrWriter) {
        attrs.raw(&self.name);
    }

    /// Writes a change of the remaining time to `seconds`.
    pub(super) fn write_left(&self, seconds: u32, attrs: &mut AttrWriter) {
        self.write_name(attrs);
        attrs.u32(TIMEOUT, seconds);
    }

    pub(super) fn family(&self) -> u8 {
        family_of(self.original.destination.address)
    }

    /// Whether it is a TCP connection that may still carry data.
    pub fn is_open_tcp(&self) -> bool {
        self.original.protocol == TCP && !self.ended
    }
}

/// `AF_INET`, `AF_INET6`.
pub(super) fn family_of(address: IpAddr) -> u8 {
    match address {
        IpAddr::V4(_) => 2,
        IpAddr::V6(_) => 10,
    }
}

/// Writes the entry of an established TCP connection.
pub(super) fn write_established(client: SocketAddr, server: SocketAddr, attrs: &mut AttrWriter) {
    for (kind, source, destination) in [
        (TUPLE_ORIGINAL, client, server),
        (TUPLE_REPLY, server, client),
    ] {
        attrs.nested(kind, |tuple| {
            let first = if source.is_ipv4() { 1 } else { 3 };
            tuple.nested(1, |ip| {
                ip.bytes(first, &octets(source.ip()));
                ip.bytes(first + 1, &octets(destination.ip()));
            });
            tuple.nested(2, |proto| {
                proto.bytes(1, &[TCP]);
                proto.bytes(2, &source.port().to_be_bytes());
                proto.bytes(3, &destination.port().to_be_bytes());
            });
        });
    }
    attrs.u32(TIMEOUT, TCP_ESTABLISHED_S);
    // `IP_CT_TCP_FLAG_BE_LIBERAL`, as flag and mask. Only the handshake has told the scale of the windows.
    const LIBERAL: [u8; 2] = [0x08; 2];
    attrs.nested(PROTOCOL_INFO, |info| {
        info.nested(1, |tcp| {
            tcp.bytes(1, &[TCP_ESTABLISHED]);
            tcp.bytes(4, &LIBERAL);
            tcp.bytes(5, &LIBERAL);
        })
    });
}

impl Match {
    /// Whether a flow matches.
    pub fn matches(&self, flow: &Flow) -> bool {
        fn is<T: PartialEq>(wanted: Option<T>, found: T) -> bool {
            wanted.is_none_or(|wanted| wanted == found)
        }
        let (to, from) = (flow.original.destination, flow.reply.source);
        is(self.protocol, flow.original.protocol)
            && is(self.destination, to.address)
            && is(self.destination_port, to.port)
            && is(self.replier, from.address)
            && is(self.replier_port, from.port)
    }

    pub(super) fn address(&self) -> Option<IpAddr> {
        self.destination.or(self.replier)
    }

    /// Writes the filter for the kernel.
    pub(super) fn write(&self, attrs: &mut AttrWriter) {
        let original = TupleFilter {
            address: self.destination.map(|address| (address, false)),
            protocol: self.protocol,
            port: self.destination_port.map(|port| (port, false)),
        };
        let reply = TupleFilter {
            address: self.replier.map(|address| (address, true)),
            protocol: self.protocol,
            port: self.replier_port.map(|port| (port, true)),
        };
        original.write(TUPLE_ORIGINAL, attrs);
        reply.write(TUPLE_REPLY, attrs);
        attrs.nested(FILTER, |filter| {
            for (kind, half) in [(1, original), (2, reply)] {
                // In host byte order, unlike all other attributes.
                filter.bytes(kind, &half.flags().to_ne_bytes());
            }
        });
    }
}

/// One direction of a filter; address and port each have a flag that selects the source.
#[derive(Clone, Copy)]
struct TupleFilter {
    address: Option<(IpAddr, bool)>,
    protocol: Option<u8>,
    port: Option<(u16, bool)>,
}

impl TupleFilter {
    fn flags(self) -> u32 {
        let address = self.address.map(|(_, source)| match source {
            true => FILTER_SOURCE,
            false => FILTER_DESTINATION,
        });
        let protocol = self.protocol.map(|_| FILTER_PROTOCOL);
        let port = self.port.map(|(_, source)| match source {
            true => FILTER_SOURCE_PORT,
            false => FILTER_DESTINATION_PORT,
        });
        let flags = [address, protocol, port].into_iter().flatten();
        flags.fold(0, |all, flag| all | flag)
    }

    fn write(self, kind: u16, attrs: &mut AttrWriter) {
        if self.flags() == 0 {
            return;
        }
        attrs.nested(kind, |tuple| {
            if let Some((address, source)) = self.address {
                let side = if source { 0 } else { 1 };
                tuple.nested(1, |ip| match address {
                    IpAddr::V4(address) => ip.bytes(1 + side, &address.octets()),
                    IpAddr::V6(address) => ip.bytes(3 + side, &address.octets()),
                });
            }
            tuple.nested(2, |proto| {
                if let Some(protocol) = self.protocol {
                    proto.bytes(1, &[protocol]);
                }
                if let Some((port, source)) = self.port {
                    let side = if source { 0 } else { 1 };
                    proto.bytes(2 + side, &port.to_be_bytes());
                }
            });
        });
    }
}

/// `CTA_TUPLE_IP`, `CTA_TUPLE_PROTO`.
fn read_tuple(tuple: Attr<'_>) -> Result<Option<Tuple>, Malformed> {
    let (mut source, mut destination) = (None, None);
    let (mut protocol, mut ports) = (0, [0; 2]);
    for attr in tuple.nested() {
        let attr = attr?;
        // A zone for this direction only (`CTA_TUPLE_ZONE`) is a plain number.
        if ![1, 2].contains(&attr.kind) {
            continue;
        }
        for field in attr.nested() {
            let field = field?;
            match (attr.kind, field.kind) {
                (1, 1 | 3) => source = Some(read_address(field)?),
                (1, 2 | 4) => destination = Some(read_address(field)?),
                (2, 1) => protocol = field.u8()?,
                (2, 2) => ports[0] = field.u16()?,
                (2, 3) => ports[1] = field.u16()?,
                _ => {}
            }
        }
    }
    let end = |(address, port)| FlowEndpoint { address, port };
    Ok(source.zip(destination).map(|(source, destination)| Tuple {
        protocol,
        source: end((source, ports[0])),
        destination: end((destination, ports[1])),
    }))
}

fn read_address(attr: Attr<'_>) -> Result<IpAddr, Malformed> {
    match *attr.value {
        [a, b, c, d] => Ok(IpAddr::from([a, b, c, d])),
        _ => {
            let octets: [u8; 16] = attr.value.try_into().map_err(|_| Malformed)?;
            Ok(IpAddr::from(octets))
        }
    }
}

/// `CTA_PROTOINFO_TCP`; zero for other protocols.
#[derive(Default)]
struct TcpInfo {
    /// `CTA_PROTOINFO_TCP_STATE`.
    state: u8,
    /// `CTA_PROTOINFO_TCP_FLAGS_REPLY`.
    reply_flags: u8,
}

impl TcpInfo {
    fn read(attr: Attr<'_>) -> Result<Self, Malformed> {
        let Some(tcp) = attr.nested().find(1)? else {
            return Ok(Self::default());
        };
        let first_byte = |kind| {
            let found = tcp.nested().find(kind)?;
            Ok(found
                .and_then(|field| field.value.first().copied())
                .unwrap_or(0))
        };
        Ok(Self {
            state: first_byte(1)?,
            reply_flags: first_byte(5)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CLIENT: [u8; 4] = [10, 1, 0, 1];
    const SERVICE: [u8; 4] = [10, 1, 0, 200];
    const BACKEND: [u8; 4] = [10, 1, 0, 11];

    fn write_tuple(attrs: &mut AttrWriter, kind: u16, ends: [([u8; 4], u16); 2]) {
        attrs.nested(kind, |tuple| {
            tuple.nested(1, |ip| {
                ip.bytes(1, &ends[0].0);
                ip.bytes(2, &ends[1].0);
            });
            tuple.nested(2, |proto| {
                proto.bytes(1, &[6]);
                proto.bytes(2, &ends[0].1.to_be_bytes());
                proto.bytes(3, &ends[1].1.to_be_bytes());
            });
            if kind == TUPLE_ORIGINAL {
                tuple.bytes(3, &7_u16.to_be_bytes());
            }
        });
    }

    /// Returns a connection to a service, decoded from attributes like the kernel's.
    fn flow(state: u8) -> Flow {
        let mut attrs = AttrWriter::default();
        write_tuple(&mut attrs, 1, [(CLIENT, 40_000), (SERVICE, 80)]);
        write_tuple(&mut attrs, 2, [(BACKEND, 8080), (CLIENT, 40_000)]);
        attrs.u32(3, 0x2e);
        attrs.nested(4, |info| info.nested(1, |tcp| tcp.bytes(1, &[state])));
        attrs.u32(7, 299);
        attrs.u32(12, 77);
        let bytes = attrs.finish().unwrap();
        Flow::read(Attrs::new(&bytes)).unwrap().unwrap()
    }

    #[test]
    fn flow_round_trips() {
        let flow = flow(3);
        assert!(flow.rewritten && flow.replied && !flow.ended);
        assert_eq!(flow.left_s, 299);
        assert_eq!(flow.original.destination.address, IpAddr::from(SERVICE));
        let from = flow.reply.source;
        assert_eq!((from.address, from.port), (IpAddr::from(BACKEND), 8080));
        let mut name = AttrWriter::default();
        flow.write_name(&mut name);
        let name = name.finish().unwrap();
        let kinds = Attrs::new(&name).map(|attr| attr.unwrap().kind);
        assert_eq!(kinds.collect::<Vec<_>>(), [1, 12]);
        let tuple = Attrs::new(&name).find(1).unwrap().unwrap();
        assert_eq!(read_tuple(tuple), Ok(Some(flow.original)));
    }

    #[test]
    fn closed_connection_is_recognised() {
        for (state, ended) in [(1, false), (5, false), (6, true), (7, true), (8, true)] {
            assert_eq!(flow(state).ended, ended);
        }
    }

    #[test]
    fn every_given_field_must_match() {
        let flow = flow(3);
        let good = Match {
            protocol: Some(6),
            destination: Some(SERVICE.into()),
            destination_port: Some(80),
            replier: Some(BACKEND.into()),
            replier_port: Some(8080),
        };
        assert!(good.matches(&flow) && Match::default().matches(&flow));
        for other in [
            Match {
                protocol: Some(17),
                ..good
            },
            Match {
                destination: Some(BACKEND.into()),
                ..good
            },
            Match {
                destination_port: Some(81),
                ..good
            },
            Match {
                replier: Some(SERVICE.into()),
                ..good
            },
            Match {
                replier_port: Some(80),
                ..good
            },
        ] {
            assert!(!other.matches(&flow), "{other:?}");
        }
    }

    #[test]
    fn filter_lists_its_fields() {
        let filter = Match {
            protocol: Some(17),
            destination: Some(SERVICE.into()),
            replier: Some(BACKEND.into()),
            replier_port: Some(53),
            ..Match::default()
        };
        let mut attrs = AttrWriter::default();
        filter.write(&mut attrs);
        let bytes = attrs.finish().unwrap();
        let flags = Attrs::new(&bytes).find(FILTER).unwrap().unwrap();
        let flags = |kind| flags.nested().find(kind).unwrap().unwrap().value.to_vec();
        assert_eq!(flags(1), (2u32 | 8).to_ne_bytes());
        assert_eq!(flags(2), (1u32 | 8 | 16).to_ne_bytes());
        let reply = Attrs::new(&bytes).find(TUPLE_REPLY).unwrap().unwrap();
        let ip = reply.nested().find(1).unwrap().unwrap();
        assert_eq!(ip.nested().find(1).unwrap().unwrap().value, BACKEND);
        assert_eq!(Match::default().address(), None);
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Flow::read(Attrs::new(&bytes));
        }
    }
}
