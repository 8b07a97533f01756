use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteMetric, RouteProtocol, RouteScope,
    RouteType, RouteVia,
};

use crate::Family;
use crate::netlink::NetlinkError;
use crate::rtnl::Rtnl;

/// `RT_TABLE_MAIN`.
pub const MAIN_TABLE: u32 = 254;
/// `RT_TABLE_LOCAL`, which the kernel consults first.
pub const LOCAL_TABLE: u32 = 255;

/// Route. `Device` is the index of its interface, or the name where the interface may not exist yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route<Device> {
    /// `rtm_protocol`, which identifies the owner.
    pub protocol: u8,
    /// Routing table.
    pub table: u32,
    /// Destination prefix.
    pub destination: IpNet,
    /// Metric; the lowest is preferred.
    pub metric: u32,
    /// Next hop.
    pub via: Option<IpAddr>,
    /// Output interface.
    pub device: Option<Device>,
    /// Source address for packets of the host itself.
    pub source: Option<IpAddr>,
    /// MTU in bytes, if it differs from that of the interface.
    pub mtu: Option<u32>,
    /// Treatment of packets.
    pub kind: RouteKind,
    /// Whether the kernel's object has attributes that this type does not cover.
    pub odd: bool,
}

/// Treatment of packets to a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteKind {
    /// They are sent through the interface.
    Unicast,
    /// They are for this host.
    Local,
    /// They are dropped.
    Blackhole,
}

impl Route<u32> {
    /// Parses a route; `None` if its destination is not an IP address.
    pub fn parse(message: &RouteMessage) -> Option<Self> {
        let header = &message.header;
        let any = Family::from_rtnl(header.address_family)?.unspecified();
        let (kind, mut odd) = match header.kind {
            RouteType::Unicast => (RouteKind::Unicast, false),
            RouteType::Local => (RouteKind::Local, false),
            RouteType::BlackHole => (RouteKind::Blackhole, false),
            _ => (RouteKind::Unicast, true),
        };
        odd |= header.tos != 0 || header.source_prefix_length != 0;
        let (mut destination, mut via, mut device, mut source) = (any, None, None, None);
        let (mut table, mut metric) = (u32::from(header.table), 0);
        let mut mtu = None;
        for attribute in &message.attributes {
            match attribute {
                RouteAttribute::Table(number) => table = *number,
                RouteAttribute::Priority(number) => metric = *number,
                // The kernel reports `lo` for a blackhole.
                RouteAttribute::Oif(_) if kind == RouteKind::Blackhole => {}
                RouteAttribute::Oif(index) => device = Some(*index),
                RouteAttribute::Destination(address) => destination = route_address(address)?,
                RouteAttribute::Gateway(address) => via = route_address(address),
                RouteAttribute::Via(RouteVia::Inet6(address)) => via = Some((*address).into()),
                RouteAttribute::PrefSource(address) => source = route_address(address),
                RouteAttribute::Metrics(metrics) => match metrics[..] {
                    [RouteMetric::Mtu(bytes)] => mtu = Some(bytes),
                    _ => odd = true,
                },
                RouteAttribute::CacheInfo(_)
                | RouteAttribute::Preference(_)
                | RouteAttribute::Other(_) => {}
                _ => odd = true,
            }
        }
        Some(Self {
            protocol: header.protocol.into(),
            table,
            destination: IpNet::new(destination, header.destination_prefix_length).ok()?,
            metric,
            via,
            device,
            source,
            mtu,
            kind,
            odd,
        })
    }
}

impl<Device> Route<Device> {
    /// Returns a unicast route of the main table without next hop and interface.
    pub fn new(protocol: u8, destination: IpNet, metric: u32) -> Self {
        Self {
            protocol,
            table: MAIN_TABLE,
            destination,
            metric,
            via: None,
            device: None,
            source: None,
            mtu: None,
            kind: RouteKind::Unicast,
            odd: false,
        }
    }

    /// Returns the fields by which the kernel finds the route to replace.
    pub(crate) fn key(&self) -> (u32, IpNet, u32) {
        (self.table, self.destination, self.metric)
    }

    /// Replaces the output interface.
    pub fn through<Other>(self, device: Option<Other>) -> Route<Other> {
        Route {
            protocol: self.protocol,
            table: self.table,
            destination: self.destination,
            metric: self.metric,
            via: self.via,
            device,
            source: self.source,
            mtu: self.mtu,
            kind: self.kind,
            odd: self.odd,
        }
    }

    /// Builds the message that adds the route. `device` is the index of its interface, whose prefixes need not
    /// contain the next hop.
    pub fn message(&self, device: Option<u32>) -> RouteMessage {
        let mut message = RouteMessage::default();
        message.header.address_family = Family::of(self.destination.addr()).into();
        message.header.destination_prefix_length = self.destination.prefix_len();
        message.header.protocol = self.protocol.into();
        message.header.kind = match self.kind {
            RouteKind::Unicast => RouteType::Unicast,
            RouteKind::Local => RouteType::Local,
            RouteKind::Blackhole => RouteType::BlackHole,
        };
        if self.kind == RouteKind::Unicast && self.via.is_none() {
            message.header.scope = RouteScope::Link;
        }
        if self.via.is_some() && device.is_some() {
            message.header.flags = RouteFlags::OnLink;
        }
        let destination = Some(self.destination).filter(|to| to.prefix_len() > 0);
        let destination = destination.map(|to| RouteAttribute::Destination(to.addr().into()));
        let metric = Some(self.metric).filter(|metric| *metric > 0);
        let via = self.via.map(|via| match (self.destination, via) {
            (IpNet::V4(_), IpAddr::V6(via)) => RouteAttribute::Via(via.into()),
            (_, via) => RouteAttribute::Gateway(via.into()),
        });
        let source = self.source.map(|source| source.into());
        message.attributes = [
            Some(RouteAttribute::Table(self.table)),
            destination,
            metric.map(RouteAttribute::Priority),
            device.map(RouteAttribute::Oif),
            via,
            source.map(RouteAttribute::PrefSource),
            self.mtu
                .map(|mtu| RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)])),
        ]
        .into_iter()
        .flatten()
        .collect();
        message
    }

    /// Builds the message that removes the route, even if it has other attributes. `device` is the index of its
    /// interface, if that is known.
    pub fn removal(&self, device: Option<u32>) -> RouteMessage {
        let mut message = self.message(device);
        message.header.flags = RouteFlags::empty();
        message.header.kind = RouteType::Unspec;
        message.header.scope = RouteScope::Nowhere;
        message
    }
}

impl<Device: fmt::Display> fmt::Display for Route<Device> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "route to {}", self.destination)?;
        if let Some(via) = self.via {
            write!(f, " via {via}")?;
        }
        if let Some(device) = &self.device {
            write!(f, " dev {device}")?;
        }
        write!(f, " in table {}", self.table)
    }
}

impl Rtnl {
    /// Returns the routes with a protocol number.
    ///
    /// # Errors
    /// [`NetlinkError`].
    pub fn routes_by(&mut self, protocol: u8) -> Result<Vec<Route<u32>>, NetlinkError> {
        let mut query = RouteMessage::default();
        query.header.protocol = protocol.into();
        let mut messages = self.routes(&Family::ALL, &query)?;
        // Without strict checking the kernel also returns other routes.
        messages.retain(|message| message.header.protocol == protocol.into());
        Ok(messages.iter().filter_map(Route::parse).collect())
    }

    /// Returns the routes of a table, each with the kernel's message.
    pub(crate) fn routes_in(
        &mut self,
        table: u32,
    ) -> Result<Vec<(Route<u32>, RouteMessage)>, NetlinkError> {
        let mut query = RouteMessage::default();
        query.attributes.push(RouteAttribute::Table(table));
        let messages = self.routes(&Family::ALL, &query)?.into_iter();
        let routes = messages.filter_map(|message| Some((Route::parse(&message)?, message)));
        Ok(routes.filter(|(route, _)| route.table == table).collect())
    }

    /// Returns the messages that remove the routes which router advertisements created on an interface.
    pub(crate) fn advertised_routes(
        &mut self,
        index: u32,
    ) -> Result<Vec<RouteMessage>, NetlinkError> {
        let is_advertised = |message: &&RouteMessage| {
            // Routes of on-link prefixes have the kernel's protocol number; only advertised ones expire.
            let expires = { message.attributes.iter() }
                .any(|found| matches!(found, RouteAttribute::CacheInfo(info) if info.expires != 0));
            let protocol = message.header.protocol;
            protocol == RouteProtocol::Ra || (protocol == RouteProtocol::Kernel && expires)
        };
        let messages = self.routes(&[Family::V6], &RouteMessage::default())?;
        let routes = messages.iter().filter(is_advertised);
        let routes = { routes.filter_map(Route::parse) }.filter(|it| it.device == Some(index));
        Ok(routes.map(|route| route.removal(Some(index))).collect())
    }
}

/// Converts the destination or next hop of a route.
pub fn route_address(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(v4) => Some(IpAddr::V4(*v4)),
        RouteAddress::Inet6(v6) => Some(IpAddr::V6(*v6)),
        _ => None,
    }
}
