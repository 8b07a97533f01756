//! Computes the operations that turn an observed state into a wanted one.
#![deny(clippy::disallowed_methods, reason = "planners are pure")]

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use super::{Change, Kind, Link, Objects, Op, Place, RouteMode, Setting, State};
use crate::EntryState;
use crate::objects::{Forward, Mac, Route};

/// Returns the operations that make `observed` match `wanted`; none if it already does.
///
/// The order keeps every intermediate state safe:
///
/// 1. Unwanted rules and links go first, so an old path closes before a new one opens.
/// 2. Shared links and their entries follow, so a container finds a complete network.
/// 3. Each endpoint gets its port, then its interface, routes and rules.
/// 4. The host's sysctls come last, because some belong to the new links.
///
/// Rules never lead to an incomplete routing table. Routes and entries change in place.
pub fn plan(wanted: &State, observed: &State) -> Vec<Op> {
    let mut planner = Planner {
        wanted,
        state: Cow::Borrowed(observed),
        endpoint: None,
        ops: Vec::new(),
    };
    if wanted.namespace == EntryState::Namespace {
        planner.create_namespace();
    }
    // New links inherit some of these.
    planner.sysctls(&Place::Own);
    // Rules first: a link may hold the only record of the container that has them.
    wanted.places.keys().for_each(|at| planner.remove_rules(at));
    wanted.places.keys().for_each(|at| planner.remove_links(at));
    planner.namespace(&Place::Own);
    planner.namespace(&Place::Host);
    planner.endpoints();
    planner.sysctls(&Place::Host);
    if wanted.namespace == EntryState::Absent && observed.namespace != EntryState::Absent {
        planner.push(&Place::Own, [Change::DeleteNamespace]);
    }
    planner.ops
}

/// Whether a container's objects need no change. A reader then leaves the container out of the observed state, so
/// that reading a thousand containers takes little memory.
pub fn is_settled(wanted: &Objects, observed: &Objects) -> bool {
    // The plan for a container alone would not create the far end of a veth pair.
    let has_links = wanted.links.keys().eq(observed.links.keys());
    let [wanted, observed] = [wanted, observed].map(|objects| State::of_host(objects.clone()));
    has_links && plan(&wanted, &observed).is_empty()
}

struct Planner<'a> {
    wanted: &'a State,
    /// The observed state after the operations so far.
    state: Cow<'a, State>,
    /// Endpoint whose port is being planned.
    endpoint: Option<&'a str>,
    ops: Vec<Op>,
}

impl<'a> Planner<'a> {
    fn push(&mut self, place: &Place, changes: impl IntoIterator<Item = Change>) {
        for change in changes {
            let op = Op {
                place: place.clone(),
                endpoint: place.endpoint().or(self.endpoint).map(str::to_owned),
                change,
            };
            self.state.to_mut().apply(&op);
            self.ops.push(op);
        }
    }

    /// Adds the changes that `compare` finds between the wanted and the present objects of a namespace.
    fn compare(&mut self, place: &Place, compare: impl FnOnce(&Objects, &Objects) -> Vec<Change>) {
        let (wanted, present) = (self.wanted.places.get(place), self.state.places.get(place));
        if let Some((wanted, present)) = wanted.zip(present) {
            self.push(place, compare(wanted, present));
        }
    }

    fn create_namespace(&mut self) {
        if self.state.namespace == EntryState::Stale {
            self.push(&Place::Own, [Change::DeleteNamespace]);
        }
        if self.state.namespace == EntryState::Absent {
            self.push(&Place::Own, [Change::CreateNamespace]);
        }
    }

    fn sysctls(&mut self, place: &Place) {
        self.compare(place, |wanted, present| {
            let differing: BTreeMap<String, String> = { wanted.sysctls.iter() }
                .filter(|(path, value)| present.sysctls.get(*path) != Some(value))
                .map(|(path, value)| (path.clone(), value.clone()))
                .collect();
            Vec::from_iter((!differing.is_empty()).then_some(Change::SetSysctls(differing)))
        });
    }

    fn remove_rules(&mut self, place: &Place) {
        self.compare(place, |wanted, present| {
            let mut unwanted = Vec::from_iter(present.rules.difference(&wanted.rules).copied());
            // The request for an ordinary rule also matches a copy, or one with more attributes.
            unwanted.sort_by_key(|rule| !rule.odd);
            unwanted.into_iter().map(Change::RemoveRule).collect()
        });
    }

    /// Removes links one by one even if their namespace ends. That end is asynchronous, and any process can delay it;
    /// a VNI or an interface name would stay in use. Only a bridge has no effect outside.
    fn remove_links(&mut self, place: &Place) {
        let ends = *place == Place::Own && self.wanted.namespace == EntryState::Absent;
        self.compare(place, |wanted, present| {
            let stays = |name: &str, kind: &Kind| {
                let is_wanted = wanted.links.get(name).is_some_and(|l| l.kind == *kind);
                is_wanted || *kind == Kind::Borrowed || (ends && *kind == Kind::Bridge)
            };
            { present.links.iter() }
                .filter(|(name, link)| !stays(name, &link.kind))
                .map(|(name, _)| Change::DeleteLink { name: name.clone() })
                .collect()
        });
    }

    /// Plans everything in a namespace except the ports of endpoints.
    fn namespace(&mut self, place: &Place) {
        let Some(wanted) = self.wanted.places.get(place) else {
            return;
        };
        self.compare(place, |wanted, present| {
            Vec::from_iter((wanted.is_numbered && !present.is_numbered).then_some(Change::Number))
        });
        self.compare(place, |wanted, present| {
            let others = present.links.iter();
            let others = others.filter(|(name, _)| !wanted.links.contains_key(*name));
            let others = others.filter(|(_, link)| link.kind == Kind::Borrowed);
            let removals = others.flat_map(|(name, link)| removals(name, &BTreeSet::new(), link));
            removals.collect()
        });
        let shared = wanted.links.iter().filter(|(_, l)| l.endpoint().is_none());
        let mut links: Vec<_> = shared.collect();
        // The bridge precedes its ports, and one port leaves it before another joins.
        links.sort_by_key(|(_, l)| (l.kind != Kind::Bridge, !l.has(&Setting::Bridge(None))));
        let mut flushed = BTreeSet::new();
        for (name, link) in &links {
            flushed.extend(self.link(place, name, link).then_some(name.as_str()));
        }
        self.compare(place, stations);
        for (name, link) in links {
            let present = self.state.link(place, name);
            let changes = present.map(|present| entries(name, link, present));
            self.push(place, changes.unwrap_or_default());
        }
        self.compare(place, |wanted, present| routing(wanted, present, &flushed));
    }

    fn endpoints(&mut self) {
        let mut done = BTreeSet::new();
        if let Some(own) = self.wanted.places.get(&Place::Own) {
            let mut macs: BTreeMap<&str, Vec<Mac>> = BTreeMap::new();
            for (mac, port) in &own.stations {
                macs.entry(port).or_default().push(*mac);
            }
            for (name, link) in &own.links {
                if let Some(container) = link.endpoint() {
                    self.endpoint = container.endpoint();
                    self.port(name, link, &macs.remove(name.as_str()).unwrap_or_default());
                    self.namespace(container);
                    done.insert(container);
                }
            }
        }
        self.endpoint = None;
        for place in self.wanted.places.keys() {
            if !matches!(place, Place::Host | Place::Own) && !done.contains(place) {
                self.namespace(place);
            }
        }
    }

    /// Plans an endpoint's port, and the bridge's entries for it.
    fn port(&mut self, name: &str, link: &Link, macs: &[Mac]) {
        self.link(&Place::Own, name, link);
        self.compare(&Place::Own, |_, present| {
            let is_missing = |mac: &&Mac| present.stations.get(mac).is_none_or(|at| at != name);
            let set = |mac: &Mac| Change::SetStation {
                port: name.to_owned(),
                mac: *mac,
            };
            macs.iter().filter(is_missing).map(set).collect()
        });
    }

    /// Plans a link and its addresses. Returns whether the kernel may remove its IPv4 routes meanwhile.
    fn link(&mut self, place: &Place, name: &str, wanted: &Link) -> bool {
        if self.state.places.contains_key(place) && self.state.link(place, name).is_none() {
            self.create_link(place, name, wanted);
        }
        let Some(present) = self.state.link(place, name) else {
            return false;
        };
        let mut settings = present.lacks(&wanted.settings);
        let is_late = settings.contains(&Setting::Announces) && settings.remove(&Setting::Up);
        let set = |settings: BTreeSet<Setting>| {
            let name = name.to_owned();
            (!settings.is_empty()).then_some(Change::SetLink { name, settings })
        };
        // Removing the first IPv4 address of a subnet removes the others, and removing the last address removes
        // the link's routes.
        let is_v4 = |address: &IpNet| address.addr().is_ipv4();
        let flushes = present.addresses.difference(&wanted.addresses).any(is_v4);
        let additions = { wanted.addresses.iter() }
            .filter(|address| !present.addresses.contains(address) || (flushes && is_v4(address)))
            .map(|address| Change::AddAddress {
                name: name.to_owned(),
                address: *address,
            });
        let changes: Vec<Change> = { set(settings).into_iter() }
            .chain(removals(name, &wanted.addresses, present))
            .chain(additions)
            .chain(set(is_late.then_some(Setting::Up).into_iter().collect()))
            .collect();
        self.push(place, changes);
        flushes
    }

    fn create_link(&mut self, place: &Place, name: &str, wanted: &Link) {
        let peer = match &wanted.kind {
            Kind::Borrowed | Kind::Tap | Kind::Veth(None) | Kind::Other => return,
            Kind::Veth(Some((place, name))) => self.wanted.link(place, name),
            _ => None,
        };
        let change = Change::CreateLink {
            name: name.to_owned(),
            link: Box::new(Link::new(wanted.kind.clone(), wanted.initial_settings())),
            peer: peer.map(Link::initial_settings).unwrap_or_default(),
        };
        self.push(place, [change]);
    }
}

/// Removes a link's unwanted addresses.
fn removals(name: &str, wanted: &BTreeSet<IpNet>, present: &Link) -> Vec<Change> {
    let remove = |address: &IpNet| Change::RemoveAddress {
        name: name.to_owned(),
        address: *address,
    };
    present.addresses.difference(wanted).map(remove).collect()
}

/// Changes the bridge's entries, except that it adds none for the ports of endpoints. An entry that moves to another
/// port stays in use until then.
fn stations(wanted: &Objects, present: &Objects) -> Vec<Change> {
    let unwanted = { present.stations.iter() }
        .filter(|(mac, _)| !wanted.stations.contains_key(mac))
        .map(|(mac, port)| Change::RemoveStation {
            port: port.clone(),
            mac: *mac,
        });
    let is_shared = |port: &str| wanted.links.get(port).and_then(Link::endpoint).is_none();
    let missing = { wanted.stations.iter() }
        .filter(|(mac, port)| present.stations.get(mac) != Some(port) && is_shared(port))
        .map(|(mac, port)| Change::SetStation {
            port: port.clone(),
            mac: *mac,
        });
    unwanted.chain(missing).collect()
}

/// Changes the forwarding and neighbour entries of a link.
fn entries(name: &str, wanted: &Link, present: &Link) -> Vec<Change> {
    let name = || name.to_owned();
    let is_replaced = |old: &Forward| {
        old.is_replaceable() && Forward::first_of(&wanted.forwards, old.mac).is_some()
    };
    let mut changes = Vec::new();
    for forward in present.forwards.difference(&wanted.forwards).copied() {
        if !is_replaced(&forward) {
            let name = name();
            changes.push(Change::RemoveForward { name, forward });
        }
    }
    for forward in wanted.forwards.difference(&present.forwards).copied() {
        let name = name();
        changes.push(Change::SetForward { name, forward });
    }
    for address in present.neighbours.keys().copied() {
        if !wanted.neighbours.contains_key(&address) {
            let name = name();
            changes.push(Change::RemoveNeighbour { name, address });
        }
    }
    for (&address, entry) in &wanted.neighbours {
        if let Some(mac) = entry.filter(|_| present.neighbours.get(&address) != Some(entry)) {
            let name = name();
            changes.push(Change::SetNeighbour { name, address, mac });
        }
    }
    changes
}

/// Changes routes and adds rules. `flushed` lists the links that may have lost their IPv4 routes.
fn routing(wanted: &Objects, present: &Objects, flushed: &BTreeSet<&str>) -> Vec<Change> {
    let remove = |route: &Route<String>| Change::RemoveRoute(route.clone());
    let mut unwanted: BTreeMap<_, Vec<&Route<String>>> = BTreeMap::new();
    for route in present.routes.difference(&wanted.routes) {
        unwanted.entry(route.key()).or_default().push(route);
    }
    let mut changes = Vec::new();
    for route in &wanted.routes {
        let is_flushed = route.destination.addr().is_ipv4()
            && route.device.as_deref().is_some_and(|d| flushed.contains(d));
        if present.routes.contains(route) && !is_flushed {
            continue;
        }
        let mode = if wanted.appends_routes {
            RouteMode::Append
        } else if present.routes.contains(route) {
            RouteMode::Keep
        } else if let Some(replaced) = unwanted.remove(&route.key()) {
            // The kernel replaces the first route with this key, so only one may remain.
            changes.extend(replaced.into_iter().skip(1).map(remove));
            RouteMode::Replace
        } else {
            RouteMode::Keep
        };
        let route = route.clone();
        changes.push(Change::AddRoute { route, mode });
    }
    let rules = wanted.rules.difference(&present.rules);
    changes.extend(rules.copied().map(Change::AddRule));
    changes.extend(unwanted.into_values().flatten().map(remove));
    changes
}
