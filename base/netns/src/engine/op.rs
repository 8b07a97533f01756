//! Planned changes of the kernel's state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use super::{Kind, Link, Place, Setting};
use crate::objects::{Forward, Mac, Route, RoutingRule};

/// A change in one namespace. Contains all parameters, so applying it requires no decisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    /// Namespace of the object.
    pub place: Place,
    /// Endpoint that is affected alone if the operation fails.
    pub endpoint: Option<String>,
    /// The change.
    pub change: Change,
}

/// Change of one object. `name` and `port` are names of links.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Change {
    /// Creates [`Place::Own`] and its file.
    CreateNamespace,
    /// Removes that file, and thereby the namespace.
    DeleteNamespace,
    /// Assigns an id in [`Place::Own`] to the namespace.
    Number,
    /// Writes sysctls, and skips those that the kernel lacks.
    SetSysctls(BTreeMap<String, String>),
    /// Creates a link, which is down; `peer` has the settings of a veth pair's other end. A single request creates it
    /// in its namespace under its final name, so a crash leaves nothing elsewhere.
    CreateLink {
        name: String,
        link: Box<Link>,
        peer: BTreeSet<Setting>,
    },
    /// Removes a link.
    DeleteLink { name: String },
    /// Applies settings to a link.
    SetLink {
        name: String,
        settings: BTreeSet<Setting>,
    },
    /// Adds an address.
    AddAddress { name: String, address: IpNet },
    /// Removes an address.
    RemoveAddress { name: String, address: IpNet },
    /// Adds a route.
    AddRoute {
        route: Route<String>,
        mode: RouteMode,
    },
    /// Removes a route.
    RemoveRoute(Route<String>),
    /// Adds a routing rule.
    AddRule(RoutingRule),
    /// Removes a routing rule.
    RemoveRule(RoutingRule),
    /// Adds or moves the bridge's static entry for a MAC address.
    SetStation { port: String, mac: Mac },
    /// Removes a static entry of the bridge.
    RemoveStation { port: String, mac: Mac },
    /// Adds or replaces a forwarding entry of a VXLAN device, or extends its flood list.
    SetForward { name: String, forward: Forward },
    /// Removes a forwarding entry of a VXLAN device.
    RemoveForward { name: String, forward: Forward },
    /// Adds or replaces a permanent neighbour entry.
    SetNeighbour {
        name: String,
        address: IpAddr,
        mac: Mac,
    },
    /// Removes a neighbour entry.
    RemoveNeighbour { name: String, address: IpAddr },
}

/// Treatment of an existing route with the same table, destination and metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteMode {
    /// It stays, and the new one is not added.
    Keep,
    /// It is replaced in place, so that no packet finds no route.
    Replace,
    /// It stays, and precedes the new one.
    Append,
}

impl Op {
    /// Whether the operation changes a table entry with a single request. Thousands of these may follow one another.
    pub fn is_entry(&self) -> bool {
        match &self.change {
            Change::RemoveRoute(route) => !route.odd,
            Change::RemoveRule(rule) => !rule.odd,
            Change::AddRoute { .. }
            | Change::AddRule(_)
            | Change::SetStation { .. }
            | Change::RemoveStation { .. }
            | Change::SetForward { .. }
            | Change::RemoveForward { .. }
            | Change::SetNeighbour { .. }
            | Change::RemoveNeighbour { .. } => true,
            _ => false,
        }
    }

    /// Whether the operations of all endpoints may depend on this one. A failure then stops the plan: a tunnel
    /// that could not be removed must not get a successor.
    pub(super) fn is_required(&self) -> bool {
        let is_shared = self.endpoint.is_none() && matches!(self.place, Place::Host | Place::Own);
        let is_routing = matches!(self.change, Change::RemoveRoute(_) | Change::RemoveRule(_));
        is_shared && !is_routing && !self.is_entry()
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.change.fmt(f)?;
        match self.place {
            Place::Host | Place::Own => Ok(()),
            _ => f.write_str(" in the container"),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateNamespace => f.write_str("create the network namespace"),
            Self::DeleteNamespace => f.write_str("delete the network namespace"),
            Self::Number => f.write_str("assign a namespace id"),
            Self::SetSysctls(values) => write!(f, "set {} network settings", values.len()),
            Self::CreateLink { name, link, .. } => describe_creation(f, name, &link.kind),
            Self::DeleteLink { name } => write!(f, "delete {name}"),
            Self::SetLink { name, .. } => write!(f, "configure {name}"),
            Self::AddAddress { name, address } => write!(f, "add {address} to {name}"),
            Self::RemoveAddress { name, address } => write!(f, "remove {address} from {name}"),
            Self::AddRoute { route, .. } => write!(f, "add {route}"),
            Self::RemoveRoute(route) => write!(f, "remove {route}"),
            Self::AddRule(rule) => write!(f, "add {rule}"),
            Self::RemoveRule(rule) => write!(f, "remove {rule}"),
            Self::SetStation { port, mac } => write!(f, "set bridge entry {mac} on {port}"),
            Self::RemoveStation { port, mac } => write!(f, "remove bridge entry {mac} on {port}"),
            Self::SetForward { name, forward } => write!(f, "set {forward} on {name}"),
            Self::RemoveForward { name, forward } => write!(f, "remove {forward} on {name}"),
            Self::SetNeighbour { name, address, mac } => {
                write!(f, "set neighbour {address} on {name} to {mac}")
            }
            Self::RemoveNeighbour { name, address } => {
                write!(f, "remove neighbour {address} on {name}")
            }
        }
    }
}

fn describe_creation(f: &mut fmt::Formatter<'_>, name: &str, kind: &Kind) -> fmt::Result {
    match kind {
        Kind::Bridge => write!(f, "create bridge {name}"),
        Kind::Vxlan { vni, port, .. } => {
            write!(f, "create VXLAN device {name} (VNI {vni}, UDP port {port})")
        }
        Kind::Veth(Some((_, peer))) => write!(f, "create veth pair {name} with {peer}"),
        Kind::Vlan { parent, id } => write!(f, "create {name} for VLAN {id} of {parent}"),
        Kind::Segment { parent, device, .. } => {
            write!(f, "create {name} as {} of {parent}", device.name())
        }
        _ => write!(f, "create {name}"),
    }
}
