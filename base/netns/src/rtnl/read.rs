//! Reads links, addresses, routes, rules and neighbours.

use libc::{EAFNOSUPPORT, ENODEV, ENOENT, EOPNOTSUPP};
use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::{LinkAttribute, LinkExtMask, LinkMessage};
use netlink_packet_route::neighbour::NeighbourMessage;
use netlink_packet_route::route::RouteMessage;
use netlink_packet_route::rule::RuleMessage;
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::Rtnl;
use crate::Family;
use crate::netlink::NetlinkError;

impl Rtnl {
    /// Returns the link with this name.
    ///
    /// # Errors
    /// [`NetlinkError`]; a missing link is no error.
    pub fn link(&mut self, name: &str) -> Result<Option<LinkMessage>, NetlinkError> {
        self.get_link(link_query(&[LinkAttribute::IfName(name.to_owned())]))
    }

    /// Returns the link with this index.
    ///
    /// # Errors
    /// As for [`link`](Self::link).
    pub fn link_at(&mut self, index: u32) -> Result<Option<LinkMessage>, NetlinkError> {
        let mut query = link_query(&[]);
        query.header.index = index;
        self.get_link(query)
    }

    fn get_link(&mut self, query: LinkMessage) -> Result<Option<LinkMessage>, NetlinkError> {
        let found = self.get(RouteNetlinkMessage::GetLink(query), &[ENODEV])?;
        Ok(found.and_then(as_link))
    }

    /// Returns the `view` of all links, or of those that match the attributes.
    ///
    /// # Errors
    /// [`NetlinkError`].
    pub fn links<T>(
        &mut self,
        attributes: &[LinkAttribute],
        view: fn(LinkMessage) -> T,
    ) -> Result<Vec<T>, NetlinkError> {
        let query = RouteNetlinkMessage::GetLink(link_query(attributes));
        self.dump(&query, |object| as_link(object).map(view))
    }

    /// Returns the addresses of all interfaces.
    ///
    /// # Errors
    /// [`NetlinkError`].
    pub fn addresses(&mut self) -> Result<Vec<AddressMessage>, NetlinkError> {
        let query = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        self.read(&query, |object| match object {
            RouteNetlinkMessage::NewAddress(message) => Some(message),
            _ => None,
        })
    }

    /// Returns the routes of these families. The kernel applies the other fields of `query` as a filter if the
    /// socket is [`strict`](Self::strict); otherwise it may return more routes.
    ///
    /// # Errors
    /// [`NetlinkError`].
    pub fn routes(
        &mut self,
        families: &[Family],
        query: &RouteMessage,
    ) -> Result<Vec<RouteMessage>, NetlinkError> {
        let mut routes = Vec::new();
        for family in families {
            let mut query = query.clone();
            query.header.address_family = (*family).into();
            let found = self.read(
                &RouteNetlinkMessage::GetRoute(query),
                |object| match object {
                    RouteNetlinkMessage::NewRoute(message) => Some(message),
                    _ => None,
                },
            );
            routes.extend(found?);
        }
        Ok(routes)
    }

    /// Returns the routing rules of both IP families.
    ///
    /// # Errors
    /// [`NetlinkError`].
    pub fn rules(&mut self) -> Result<Vec<RuleMessage>, NetlinkError> {
        let mut rules = Vec::new();
        for family in Family::ALL {
            let mut query = RuleMessage::default();
            query.header.family = family.into();
            let found = self.read(
                &RouteNetlinkMessage::GetRule(query),
                |object| match object {
                    RouteNetlinkMessage::NewRule(message) => Some(message),
                    _ => None,
                },
            );
            rules.extend(found?);
        }
        Ok(rules)
    }

    /// Returns the neighbour entries of a family; for [`AddressFamily::Bridge`], the forwarding entries.
    ///
    /// # Errors
    /// [`NetlinkError`].
    pub fn neighbours(
        &mut self,
        family: AddressFamily,
    ) -> Result<Vec<NeighbourMessage>, NetlinkError> {
        let mut query = NeighbourMessage::default();
        query.header.family = family;
        self.read(
            &RouteNetlinkMessage::GetNeighbour(query),
            |object| match object {
                RouteNetlinkMessage::NewNeighbour(message) => Some(message),
                _ => None,
            },
        )
    }

    /// Dumps objects of one kind. An unsupported address family and a table that was never used have none.
    fn read<T>(
        &mut self,
        query: &RouteNetlinkMessage,
        kind: impl Fn(RouteNetlinkMessage) -> Option<T>,
    ) -> Result<Vec<T>, NetlinkError> {
        match self.dump(query, kind) {
            Err(e) if matches!(e.errno(), Some(EAFNOSUPPORT | EOPNOTSUPP | ENOENT)) => {
                Ok(Vec::new())
            }
            objects => objects,
        }
    }
}

/// Omits the links' statistics from the response.
fn link_query(attributes: &[LinkAttribute]) -> LinkMessage {
    let mut query = LinkMessage::default();
    query.attributes = vec![LinkAttribute::ExtMask(LinkExtMask::SkipStats)];
    query.attributes.extend_from_slice(attributes);
    query
}

fn as_link(object: RouteNetlinkMessage) -> Option<LinkMessage> {
    match object {
        RouteNetlinkMessage::NewLink(message) => Some(message),
        _ => None,
    }
}
