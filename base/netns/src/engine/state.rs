//! Wanted or observed objects, and the effect of operations on them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Change, Kind, Link, Op, RouteMode, Setting};
use crate::EntryState;
use crate::objects::{Forward, Mac, Route, RoutingRule};

/// Network namespace in which a component has objects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// The host's namespace.
    Host,
    /// The namespace that the component creates, such as a network's sandbox.
    Own,
    /// The container of an endpoint, by the endpoint's id. A failure there affects only that endpoint.
    Container(String),
    /// A container that has objects left from a removed endpoint.
    Detached(String),
    /// A container that is known only by its id in [`Own`](Self::Own). Its links can be listed and deleted.
    Numbered(i32),
}

/// Objects of a component in one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Objects {
    /// Links by name.
    pub links: BTreeMap<String, Link>,
    /// Static entries of the bridge: the port of each MAC address.
    pub stations: BTreeMap<Mac, String>,
    /// Routes.
    pub routes: BTreeSet<Route<String>>,
    /// Whether other routes may have the same destination and metric. Ours then follow them and replace none.
    pub appends_routes: bool,
    /// Policy routing rules.
    pub rules: BTreeSet<RoutingRule>,
    /// Values by path below `/proc/sys/net`. Sysctls that are not wanted keep their values.
    pub sysctls: BTreeMap<String, String>,
    /// Whether [`Place::Own`] has an id for this namespace.
    pub is_numbered: bool,
}

/// Objects of a component in all namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// State of the file of [`Place::Own`].
    pub namespace: EntryState,
    /// Objects by namespace. The engine changes a namespace only if both the wanted and the observed state list it.
    pub places: BTreeMap<Place, Objects>,
}

impl Place {
    /// Returns the endpoint whose container this is.
    pub fn endpoint(&self) -> Option<&str> {
        match self {
            Self::Container(endpoint) => Some(endpoint),
            _ => None,
        }
    }
}

impl State {
    /// Returns the state of a component that has objects only in the host's namespace.
    pub fn of_host(objects: Objects) -> Self {
        Self {
            namespace: EntryState::Absent,
            places: [(Place::Host, objects)].into(),
        }
    }

    /// Returns the objects of a namespace, and lists the namespace if it is missing.
    pub fn at(&mut self, place: Place) -> &mut Objects {
        self.places.entry(place).or_default()
    }

    /// Returns a link.
    pub fn link(&self, place: &Place, name: &str) -> Option<&Link> {
        self.places.get(place)?.links.get(name)
    }

    /// Returns the wanted state that removes everything in this observed one.
    pub fn emptied(&self) -> Self {
        let places = self.places.keys().cloned();
        Self {
            namespace: EntryState::Absent,
            places: places.map(|place| (place, Objects::default())).collect(),
        }
    }

    /// Changes this state as the operation changes the kernel's.
    pub fn apply(&mut self, op: &Op) {
        match &op.change {
            Change::CreateNamespace => {
                self.namespace = EntryState::Namespace;
                self.places.insert(Place::Own, Objects::default());
            }
            Change::DeleteNamespace => {
                self.namespace = EntryState::Absent;
                self.places.remove(&Place::Own);
            }
            Change::CreateLink { name, link, peer } => {
                if let Kind::Veth(Some((place, name))) = &link.kind
                    && let Some(objects) = self.places.get_mut(place)
                {
                    let end = Link::new(Kind::Borrowed, peer.iter().cloned());
                    objects.links.insert(name.clone(), end);
                }
                let links = &mut self.at(op.place.clone()).links;
                links.insert(name.clone(), link.as_ref().clone());
            }
            Change::DeleteLink { name } => {
                let link = self.at(op.place.clone()).remove_link(name);
                if let Some(Kind::Veth(Some((place, name)))) = link.map(|link| link.kind)
                    && let Some(objects) = self.places.get_mut(&place)
                {
                    objects.remove_link(&name);
                }
            }
            change => self.at(op.place.clone()).apply(change),
        }
    }
}

impl Objects {
    /// Removes a link and the objects that depend on it.
    fn remove_link(&mut self, name: &str) -> Option<Link> {
        let link = self.links.remove(name)?;
        self.stations.retain(|_, port| port != name);
        self.routes
            .retain(|route| route.device.as_deref() != Some(name));
        let directory = format!("/conf/{name}/");
        self.sysctls.retain(|path, _| !path.contains(&directory));
        if !matches!(link.kind, Kind::Veth(_)) {
            let membership = Setting::Bridge(Some(name.to_owned()));
            let ports = self.links.iter().filter(|(_, port)| port.has(&membership));
            for port in ports.map(|(port, _)| port.clone()).collect::<Vec<_>>() {
                self.set_link(&port, &[Setting::Bridge(None)].into());
            }
        }
        Some(link)
    }

    fn set_link(&mut self, name: &str, settings: &BTreeSet<Setting>) {
        if settings.iter().any(|s| matches!(s, Setting::Bridge(_))) {
            self.stations.retain(|_, port| port != name);
        }
        self.change_link(name, |link| link.set(settings));
    }

    fn change_link<T>(&mut self, name: &str, change: impl FnOnce(&mut Link) -> T) {
        self.links.get_mut(name).map(change);
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::Number => self.is_numbered = true,
            Change::SetSysctls(values) => self.sysctls.extend(values.clone()),
            Change::SetLink { name, settings } => self.set_link(name, settings),
            Change::AddAddress { name, address } => {
                self.change_link(name, |link| link.addresses.insert(*address));
            }
            Change::RemoveAddress { name, address } => {
                self.change_link(name, |link| link.addresses.remove(address));
            }
            Change::AddRoute { route, mode } => {
                if *mode == RouteMode::Replace {
                    self.routes.retain(|old| old.key() != route.key());
                }
                self.routes.insert(route.clone());
            }
            Change::RemoveRoute(route) => drop(self.routes.remove(route)),
            Change::AddRule(rule) => drop(self.rules.insert(*rule)),
            Change::RemoveRule(rule) => drop(self.rules.remove(rule)),
            Change::SetStation { port, mac } => drop(self.stations.insert(*mac, port.clone())),
            Change::RemoveStation { mac, .. } => drop(self.stations.remove(mac)),
            Change::SetForward { name, forward } => self.change_link(name, |link| {
                let old = Forward::first_of(&link.forwards, forward.mac).copied();
                if let Some(old) = old.filter(|old| !old.floods()) {
                    link.forwards.remove(&old);
                }
                link.forwards.insert(*forward)
            }),
            Change::RemoveForward { name, forward } => {
                self.change_link(name, |link| link.forwards.remove(forward));
            }
            Change::SetNeighbour { name, address, mac } => {
                self.change_link(name, |link| link.neighbours.insert(*address, Some(*mac)));
            }
            Change::RemoveNeighbour { name, address } => {
                self.change_link(name, |link| link.neighbours.remove(address));
            }
            Change::CreateNamespace
            | Change::DeleteNamespace
            | Change::CreateLink { .. }
            | Change::DeleteLink { .. } => {}
        }
    }
}
