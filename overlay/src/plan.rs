//! Describes the kernel objects of an overlay network, and plans the steps that lead to them.
#![deny(clippy::disallowed_methods, reason = "planners are pure")]

mod faults;
pub(crate) mod interface;
pub(crate) mod sandbox;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use weft_netns::engine::{self, Change, Kind, Op, Place, State, Step, Unavailable};

use crate::change::SandboxChange;
use crate::sources::{FilterStep, SourceFilter, sources};
use crate::spec::{Mac, SandboxSpec};

pub use crate::names;
pub(crate) use faults::{endpoint_faults, network_fault};

/// Observed state of one network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObservedNetwork {
    /// The network's objects. Lists the containers that need a change.
    pub(crate) state: State,
    /// Endpoints that cannot be attached, by id.
    pub(crate) unavailable: BTreeMap<String, Unavailable>,
    /// The sandbox's source filter.
    pub(crate) filter: SourceFilter,
    /// UDP source ports for a new VXLAN device.
    pub(crate) source_ports: (u16, u16),
}

/// Change of a network besides those of its links and tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NetworkStep {
    /// Changes the source filter.
    Filter(FilterStep),
    /// Announces the MAC addresses of these IP addresses to the containers behind the bridge.
    Announce(BTreeMap<IpAddr, Mac>),
}

/// Returns the steps that make a network match its spec; none if it already does. Without a spec the network is
/// removed.
pub(crate) fn plan(
    id: &str,
    spec: Option<&SandboxSpec>,
    observed: &ObservedNetwork,
) -> Vec<Step<NetworkStep>> {
    let Some(spec) = spec else {
        let ops = engine::plan(&observed.state.emptied(), &observed.state);
        return ops.into_iter().map(Step::Engine).collect();
    };
    steps(id, spec, observed, false)
}

/// Returns the steps that apply a change, for an observation of the endpoints concerned. `None` if the network's own
/// links differ from their spec.
pub(crate) fn plan_change(
    id: &str,
    change: &SandboxChange,
    observed: &ObservedNetwork,
) -> Option<Vec<Step<NetworkStep>>> {
    let concerns_endpoints = |step: &Step<NetworkStep>| match step {
        Step::Engine(op) => match &op.change {
            Change::DeleteLink { name } => names::is_port(name),
            _ => op.is_entry() || op.endpoint.is_some(),
        },
        Step::Custom(step) => !matches!(step, NetworkStep::Filter(FilterStep::Create(_))),
    };
    let steps = steps(id, &change.after, observed, change.has_others);
    steps.iter().all(concerns_endpoints).then_some(steps)
}

/// `has_others` means that the sandbox has endpoints which `observed` omits.
fn steps(
    id: &str,
    spec: &SandboxSpec,
    observed: &ObservedNetwork,
    has_others: bool,
) -> Vec<Step<NetworkStep>> {
    let ops = engine::plan(&sandbox::objects(id, spec, observed), &observed.state);
    let own = observed.state.places.get(&Place::Own);
    let mut links = own.into_iter().flat_map(|own| own.links.values());
    // A sandbox without containers has no neighbour caches to update.
    let has_containers = has_others || links.any(|link| matches!(link.kind, Kind::Veth(_)));
    let announce = has_containers.then(|| announcement(spec, &ops)).flatten();
    let mut steps: Vec<_> = ops.into_iter().map(Step::Engine).collect();
    steps.extend(announce.map(Step::Custom));
    let filter = &observed.filter;
    filter.plan(sources(spec), &mut steps, NetworkStep::Filter);
    steps
}

/// Announces MAC addresses that are new on the bridge, because containers may have cached an IP address with its
/// previous MAC address.
fn announcement(spec: &SandboxSpec, ops: &[Op]) -> Option<NetworkStep> {
    let new = ops.iter().filter_map(|op| match op.change {
        Change::SetStation { mac, .. } => Some(mac),
        _ => None,
    });
    let new: BTreeSet<Mac> = new.collect();
    if new.is_empty() {
        return None;
    }
    let remotes = { spec.remotes.iter() }
        .flat_map(|(mac, remote)| remote.addresses.iter().map(|address| (*address, *mac)));
    let locals = { spec.locals.values() }
        .flat_map(|local| local.addresses.iter().map(|net| (net.addr(), local.mac)));
    // An endpoint that has moved to this node is local.
    let mut addresses: BTreeMap<IpAddr, Mac> = remotes.chain(locals).collect();
    addresses.retain(|_, mac| new.contains(mac));
    (!addresses.is_empty()).then_some(NetworkStep::Announce(addresses))
}

impl fmt::Display for NetworkStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Filter(step) => step.fmt(f),
            Self::Announce(new) => write!(f, "announce {} addresses to the containers", new.len()),
        }
    }
}
