//! Describes the kernel objects of a segment.
#![deny(clippy::disallowed_methods, reason = "planners are pure")]

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use weft_netns::EntryState;
use weft_netns::engine::{Kind, Link, Objects, Place, Setting, State, Unavailable};

use super::spec::SegmentSpec;
use crate::handover::{self, Handover};
use crate::names;
use crate::plan::{interface, sandbox};
use crate::spec::LocalEndpoint;

/// Observed state of one segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ObservedSegment {
    /// The network's objects. Its interfaces that belong to no endpoint are in [`Place::Numbered`].
    pub(super) state: State,
    /// Endpoints that cannot be attached, by id.
    pub(super) unavailable: BTreeMap<String, Unavailable>,
    /// The host's interface.
    pub(super) parent: Parent,
}

/// The host's interface on a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Parent {
    /// The interface does not exist.
    #[default]
    Missing,
    /// The interface is a port of the named device, such as a bridge or bond.
    PortOf(String),
    /// The interface is usable.
    Here {
        /// MTU in bytes.
        mtu: u32,
    },
}

impl Parent {
    /// Returns the reason why the interface is unusable, if it is: one line without its name.
    pub(super) fn fault(&self) -> Option<String> {
        match self {
            Self::Here { .. } => None,
            Self::Missing => Some(
                "there is no such interface on this node; attach on nodes that have it, or create \
                 the network with --opt parent=INTERFACE that all nodes have"
                    .to_owned(),
            ),
            Self::PortOf(other) => Some(format!(
                "it is a port of {other} on this node; use --opt parent={other}"
            )),
        }
    }
}

/// Returns the objects of a segment; none without a spec. While the parent is unusable, existing interfaces stay and
/// no new ones are created.
pub(super) fn objects(id: &str, spec: Option<&SegmentSpec>, observed: &ObservedSegment) -> State {
    let mut state = observed.state.emptied();
    let Some(spec) = spec else {
        return state;
    };
    state.namespace = EntryState::Namespace;
    let name = names::vlan(id);
    let vlan = vlan(id, spec, observed).map(|link| (name, link));
    state.at(Place::Host).links.extend(vlan);
    for (endpoint, local) in &spec.locals {
        let place = Place::Container(endpoint.clone());
        if local.handover == Handover::Offered {
            // Once the runtime has moved it, a second one waits until the endpoint has its namespace.
            let present = observed.state.link(&Place::Host, &local.ifname);
            let offer = link(id, spec, local, (&observed.parent, present)).map(|mut link| {
                link.settings.remove(&Setting::Announces);
                handover::offered(endpoint, link.kind, link.settings)
            });
            let host = &mut state.at(Place::Host).links;
            host.extend(offer.map(|link| (local.ifname.clone(), link)));
        } else if let Some(objects) = state.places.get_mut(&place) {
            let present = observed.state.link(&place, &local.ifname);
            let link = link(id, spec, local, (&observed.parent, present));
            let wanted = link.map(|link| interface::objects(endpoint, local, link));
            *objects = Objects {
                is_numbered: true,
                ..wanted.unwrap_or_default()
            };
        }
    }
    state
}

/// Returns the kind of the network's VLAN device, if it has one.
pub(super) fn vlan_kind(spec: &SegmentSpec) -> Option<Kind> {
    let parent = spec.parent.clone();
    spec.vlan.map(|id| Kind::Vlan { parent, id })
}

/// Returns the kind of the endpoints' interfaces.
pub(super) fn interface_kind(id: &str, spec: &SegmentSpec) -> Kind {
    Kind::Segment {
        parent: spec.vlan.map_or(spec.parent.clone(), |_| names::vlan(id)),
        device: spec.device,
        group: names::group(id),
    }
}

fn vlan(id: &str, spec: &SegmentSpec, observed: &ObservedSegment) -> Option<Link> {
    let kind = vlan_kind(spec)?;
    let Parent::Here { mtu } = observed.parent else {
        let present = observed.state.link(&Place::Host, &names::vlan(id))?;
        return (present.kind == kind).then(|| present.unchanged());
    };
    let mut link = sandbox::quiet(kind, mtu);
    link.settings.insert(Setting::Alias(names::alias(id)));
    Some(link)
}

fn link(
    id: &str,
    spec: &SegmentSpec,
    local: &LocalEndpoint,
    (parent, present): (&Parent, Option<&Link>),
) -> Option<Link> {
    let mtu = match parent {
        Parent::Here { mtu } => spec.mtu.min(*mtu),
        _ => present?.mtu()?,
    };
    let mac = spec.device.has_mac().then_some(Setting::Mac(local.mac));
    // Neighbours may have cached its addresses with another MAC address.
    let is_up = present.is_some_and(|link| link.has(&Setting::Up));
    let announces = (!is_up).then_some(Setting::Announces);
    let settings = [Setting::Mtu(mtu)].into_iter().chain(mac).chain(announces);
    Some(Link::new(interface_kind(id, spec), settings))
}
