//! Reads objects from the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::{AsFd as _, AsRawFd as _};

use ipnet::IpNet;
use libc::{EAFNOSUPPORT, ENOENT, EOPNOTSUPP, ESRCH};
use netlink_packet_route::neighbour::NeighbourMessage;
use netlink_packet_route::nsid::{NsIdAttribute, NsIdMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::{Kind, LinkView, Objects, Place, Session, requests};
use crate::netlink::NetlinkError;
use crate::objects::{Entry, Mac, Route, RoutingRule};
use crate::{Family, Netns};

pub(super) fn text(error: NetlinkError) -> String {
    error.to_string()
}

impl Session {
    /// Reads the link with this name.
    pub fn link(&mut self, place: &Place, name: &str) -> Result<Option<LinkView>, String> {
        let found = self.rtnl(place)?.link(name).map_err(text)?;
        Ok(found.map(|message| self.seen(place, LinkView::new(message))))
    }

    /// Reads the link with this index.
    pub fn link_at(&mut self, place: &Place, index: u32) -> Result<Option<LinkView>, String> {
        let found = self.rtnl(place)?.link_at(index).map_err(text)?;
        Ok(found.map(|message| self.seen(place, LinkView::new(message))))
    }

    /// Reads all links.
    pub fn links(&mut self, place: &Place) -> Result<Vec<LinkView>, String> {
        let target = requests::target(place);
        let links = self.rtnl(place)?.links(&target, LinkView::new);
        let links = links.map_err(text)?.into_iter();
        Ok(links.map(|link| self.seen(place, link)).collect())
    }

    fn seen(&mut self, place: &Place, link: LinkView) -> LinkView {
        self.remember(place, &link.name, link.index);
        link
    }

    /// Reads the other end of a veth in [`Place::Own`], if that end is in `place`. The kernel reports its index and
    /// namespace, which no chosen name or address can imitate.
    pub fn other_end(
        &mut self,
        veth: &LinkView,
        place: &Place,
    ) -> Result<Option<LinkView>, String> {
        let (Kind::Veth(_), Some(peer)) = (&veth.link.kind, veth.peer) else {
            return Ok(None);
        };
        let there = self.namespace_id(&Place::Own, place)?;
        if there.is_none() || there != veth.other_namespace {
            return Ok(None);
        }
        self.link_at(place, peer)
    }

    /// Returns the id by which the namespace `home` refers to `other`. Without one, no link of `home` has its peer
    /// there.
    pub fn namespace_id(&mut self, home: &Place, other: &Place) -> Result<Option<i32>, String> {
        let other = self.netns(other)?;
        let query = RouteNetlinkMessage::GetNsId(about(&other));
        let answer = self.rtnl(home)?.get(query, &[]).map_err(text)?;
        Ok(answer.and_then(assigned_id))
    }

    /// Lists the namespaces for which [`Place::Own`] has an id.
    pub fn numbered(&mut self) -> Result<Vec<i32>, String> {
        let query = RouteNetlinkMessage::GetNsId(NsIdMessage::default());
        let rtnl = self.rtnl(&Place::Own)?;
        rtnl.dump(&query, assigned_id).map_err(text)
    }

    /// Reads the addresses of the link with this index.
    pub fn addresses(&mut self, place: &Place, index: u32) -> Result<BTreeSet<IpNet>, String> {
        let all = self.rtnl(place)?.interface_addresses().map_err(text)?;
        let own = all.into_iter().filter(|(at, _)| *at == index);
        Ok(own.map(|(_, address)| address).collect())
    }

    /// Reads the routes with a protocol number.
    pub fn routes(
        &mut self,
        place: &Place,
        protocol: u8,
    ) -> Result<BTreeSet<Route<String>>, String> {
        let routes = self.rtnl(place)?.routes_by(protocol).map_err(text)?;
        self.with_names(place, routes)
    }

    /// Reads the routes of a table, including those of other programs.
    pub fn table(&mut self, place: &Place, table: u32) -> Result<BTreeSet<Route<String>>, String> {
        let routes = self.rtnl(place)?.routes_in(table).map_err(text)?;
        self.with_names(place, routes.into_iter().map(|(route, _)| route).collect())
    }

    /// Replaces indices with names. Omits a route whose link has just disappeared.
    pub fn with_names(
        &mut self,
        place: &Place,
        routes: Vec<Route<u32>>,
    ) -> Result<BTreeSet<Route<String>>, String> {
        let mut names = BTreeMap::new();
        for index in BTreeSet::from_iter(routes.iter().filter_map(|route| route.device)) {
            let name = match self.known_name(place, index) {
                Some(name) => Some(name.clone()),
                None => self.link_at(place, index)?.map(|link| link.name),
            };
            names.extend(name.map(|name| (index, name)));
        }
        let named = routes.into_iter().filter_map(|route| match route.device {
            Some(index) => Some(route.through(Some(names.get(&index)?.clone()))),
            None => Some(route.through(None)),
        });
        Ok(named.collect())
    }

    /// Reads the routing rules with a protocol number.
    pub fn rules(&mut self, place: &Place, protocol: u8) -> Result<BTreeSet<RoutingRule>, String> {
        let rules = self.rtnl(place)?.rules_by(protocol).map_err(text)?;
        Ok(rules.into_iter().map(|(rule, _)| rule).collect())
    }

    /// Reads the bridge's entries for the links of `own`, and the entries of its VXLAN devices.
    pub fn entries(&mut self, own: &mut Objects) -> Result<(), String> {
        let mut names = BTreeMap::new();
        for name in own.links.keys() {
            names.insert(self.index(&Place::Own, name)?, name.clone());
        }
        let has_tunnel = { own.links.values() }.any(|link| matches!(link.kind, Kind::Vxlan { .. }));
        let families = Family::ALL.into_iter().filter(|_| has_tunnel);
        for family in families.map(Into::into).chain([AddressFamily::Bridge]) {
            for message in self.rtnl(&Place::Own)?.neighbours(family).map_err(text)? {
                if let Some(name) = names.get(&message.header.ifindex) {
                    own.insert_entry(name, &message);
                }
            }
        }
        Ok(())
    }

    /// As [`entries`](Self::entries), for some addresses only. The cost does not grow with the other entries.
    pub fn entries_of(
        &mut self,
        own: &mut Objects,
        macs: &BTreeSet<Mac>,
        addresses: &BTreeSet<IpAddr>,
    ) -> Result<(), String> {
        let mut queries = Vec::new();
        for (name, link) in &own.links {
            let index = self.index(&Place::Own, name)?;
            match link.kind {
                Kind::Bridge => queries.extend(macs.iter().map(|m| Entry::get_station(index, *m))),
                Kind::Vxlan { .. } => {
                    queries.extend(macs.iter().map(|mac| Entry::get_forward(index, *mac)));
                    queries.extend(addresses.iter().map(|ip| Entry::get_neighbour(index, *ip)));
                }
                _ => {}
            }
        }
        for query in queries {
            let absent = [ENOENT, ESRCH, EAFNOSUPPORT, EOPNOTSUPP];
            let answer = self.rtnl(&Place::Own)?.get(query, &absent).map_err(text)?;
            if let Some(RouteNetlinkMessage::NewNeighbour(message)) = answer
                && let Some(name) = self.known_name(&Place::Own, message.header.ifindex)
            {
                own.insert_entry(name, &message);
            }
        }
        Ok(())
    }
}

impl Objects {
    fn insert_entry(&mut self, name: &str, message: &NeighbourMessage) {
        let Some(link) = self.links.get_mut(name) else {
            return;
        };
        let is_tunnel = matches!(link.kind, Kind::Vxlan { .. });
        match Entry::parse(message) {
            Some(Entry::Station(mac)) => drop(self.stations.insert(mac, name.to_owned())),
            Some(Entry::Forward(forward)) if is_tunnel => drop(link.forwards.insert(forward)),
            Some(Entry::Neighbour(ip, mac)) if is_tunnel => drop(link.neighbours.insert(ip, mac)),
            _ => {}
        }
    }
}

/// Builds a message about the id of a namespace.
pub(super) fn about(netns: &Netns) -> NsIdMessage {
    let mut message = NsIdMessage::default();
    let descriptor = netns.as_fd().as_raw_fd().cast_unsigned();
    message.attributes = vec![NsIdAttribute::Fd(descriptor)];
    message
}

fn assigned_id(object: RouteNetlinkMessage) -> Option<i32> {
    let RouteNetlinkMessage::NewNsId(message) = object else {
        return None;
    };
    message.attributes.iter().find_map(|found| match found {
        NsIdAttribute::Id(id) if *id >= 0 => Some(*id),
        _ => None,
    })
}
