//! Sums up the pending notifications of one namespace, so that a comparison reads no more than they concern.

use std::collections::{BTreeMap, BTreeSet};

use netlink_packet_route::link::{LinkAttribute, LinkEvent, LinkFlags, LinkMessage};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::DriftLocation;
use super::relevance::{is_faulty_in_hub, is_learnt, is_of_host};
use crate::host::link_name;
use crate::{Mac, names};

/// A change, as exactly as its notifications tell.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    /// Anything in this place may have changed.
    Place(DriftLocation),
    /// An endpoint's port in this sandbox.
    Port {
        sandbox: DriftLocation,
        name: String,
        is_gone: bool,
    },
    /// A forwarding or neighbour entry in this sandbox.
    Entry { sandbox: DriftLocation, mac: Mac },
}

#[derive(Debug)]
pub(super) struct Findings<'a> {
    place: &'a DriftLocation,
    is_whole: bool,
    /// By index.
    links: BTreeMap<u32, ChangedLink>,
    entries: Vec<ChangedEntry>,
}

#[derive(Debug, Default)]
struct ChangedLink {
    name: String,
    is_new: bool,
    is_gone: bool,
    /// Only in the hub.
    is_faulty: bool,
}

#[derive(Debug)]
struct ChangedEntry {
    mac: Mac,
    /// The port whose own address it is. The kernel keeps such an entry for each.
    of_port: Option<u32>,
}

impl<'a> Findings<'a> {
    pub(super) fn new(place: &'a DriftLocation) -> Self {
        Self {
            place,
            is_whole: false,
            links: BTreeMap::new(),
            entries: Vec::new(),
        }
    }

    pub(super) fn add_unknown(&mut self) {
        self.is_whole = true;
    }

    /// Whether further notifications would add nothing.
    pub(super) fn is_whole(&self) -> bool {
        self.is_whole
    }

    pub(super) fn add(&mut self, message: &RouteNetlinkMessage) {
        use DriftLocation::{Host, Hub, Sandbox};
        use RouteNetlinkMessage::{DelLink, DelNeighbour, NewLink, NewNeighbour};
        match (self.place, message) {
            (Host, _) => self.is_whole |= is_of_host(message),
            (Hub | Sandbox(_), NewLink(link)) => self.add_link(link, false),
            (Hub | Sandbox(_), DelLink(link)) => self.add_link(link, true),
            (Hub, _) => {}
            _ if is_learnt(message) => {}
            (Sandbox(_), NewNeighbour(entry) | DelNeighbour(entry)) => self.add_entry(entry),
            _ => self.is_whole = true,
        }
    }

    fn add_link(&mut self, message: &LinkMessage, is_deletion: bool) {
        // Each port that comes or goes changes the bridge's offloads, which weft does not set.
        if message
            .attributes
            .contains(&LinkAttribute::Event(LinkEvent::Features))
        {
            return;
        }
        let name = link_name(message).unwrap_or_default();
        let link = self.links.entry(message.header.index).or_default();
        let is_renamed = !link.name.is_empty() && link.name != name;
        let is_port = names::is_port(name) && !is_renamed;
        self.is_whole |= *self.place != DriftLocation::Hub && !is_port;
        link.name = name.to_owned();
        // The bridge reports its ports separately, and a port that leaves it as deleted.
        if message.header.interface_family == AddressFamily::Bridge {
            return;
        }
        link.is_gone = is_deletion;
        link.is_new |= message.header.change_mask == LinkFlags::from_bits_retain(u32::MAX);
        // A new link starts down and outside the bridge. An older one loses its settings there.
        link.is_faulty = is_faulty_in_hub(message) || link.is_faulty && !link.is_new;
    }

    fn add_entry(&mut self, message: &NeighbourMessage) {
        let mac = message.attributes.iter().find_map(|it| match it {
            NeighbourAttribute::LinkLayerAddress(bytes) => Some(Mac(bytes[..].try_into().ok()?)),
            _ => None,
        });
        let header = &message.header;
        let is_own_address =
            header.family == AddressFamily::Bridge && header.state == NeighbourState::Permanent;
        let of_port = is_own_address.then_some(header.ifindex);
        match mac {
            Some(mac) => self.entries.push(ChangedEntry { mac, of_port }),
            None => self.is_whole = true,
        }
    }

    pub(super) fn finish(self) -> BTreeSet<Finding> {
        let whole = [Finding::Place(self.place.clone())].into();
        if self.is_whole {
            return whole;
        }
        if *self.place == DriftLocation::Hub {
            // A deleted link has disappeared with its container, or else the container's namespace reports it.
            let has_fault = self.links.values().any(|it| it.is_faulty && !it.is_gone);
            return if has_fault { whole } else { BTreeSet::new() };
        }
        let has_new_state = |port| {
            self.links
                .get(&port)
                .is_some_and(|it| it.is_new || it.is_gone)
        };
        let entries = self.entries.iter();
        let entries = entries.filter(|it| !it.of_port.is_some_and(has_new_state));
        let entries = entries.map(|entry| Finding::Entry {
            sandbox: self.place.clone(),
            mac: entry.mac,
        });
        let ports = self.links.values().map(|link| Finding::Port {
            sandbox: self.place.clone(),
            name: link.name.clone(),
            is_gone: link.is_gone,
        });
        entries.chain(ports).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A notification about link 7.
    #[derive(Clone, Copy)]
    enum Told {
        Created,
        Working,
        Detached,
        Deleted,
    }

    fn found(place: &DriftLocation, name: &str, all: &[Told]) -> Vec<Finding> {
        let mut findings = Findings::new(place);
        for told in all {
            let mut link = LinkMessage::default();
            link.header.index = 7;
            link.attributes.push(LinkAttribute::IfName(name.to_owned()));
            match told {
                Told::Created => link.header.change_mask = LinkFlags::from_bits_retain(u32::MAX),
                Told::Working => {
                    link.header.flags = LinkFlags::Up;
                    link.attributes.push(LinkAttribute::Controller(2));
                }
                Told::Detached | Told::Deleted => {}
            }
            findings.add(&match told {
                Told::Deleted => RouteNetlinkMessage::DelLink(link),
                _ => RouteNetlinkMessage::NewLink(link),
            });
        }
        findings.finish().into_iter().collect()
    }

    #[test]
    fn hub_reports_only_links_that_may_be_broken() {
        use Told::*;
        let is_news = |all| !found(&DriftLocation::Hub, "wfg1", all).is_empty();
        assert!(!is_news(&[Created, Detached, Working]) && !is_news(&[Detached, Deleted]));
        assert!(is_news(&[Created]) && is_news(&[Created, Working, Detached]));
        assert!(is_news(&[Detached]) && is_news(&[Detached, Working]));
    }

    #[test]
    fn port_concerns_only_its_endpoint() {
        let sandbox = DriftLocation::Sandbox("web".to_owned());
        let port = |is_gone| Finding::Port {
            sandbox: sandbox.clone(),
            name: "wf1".to_owned(),
            is_gone,
        };
        assert_eq!(found(&sandbox, "wf1", &[Told::Detached]), [port(false)]);
        assert_eq!(found(&sandbox, "wf1", &[Told::Deleted]), [port(true)]);
        let whole = Finding::Place(sandbox.clone());
        assert_eq!(found(&sandbox, "vxlan0", &[Told::Working]), [whole]);
    }
}
