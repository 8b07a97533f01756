use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use weft_netns::Family;
use weft_netns::engine::{Kind, Place, Unavailable};

use super::ObservedGateway;
use crate::gateway::layout;
use crate::gateway::record::Record;
use crate::gateway::spec::{GatewaySpec, LegAddresses};

/// Address assignment for the gateway interfaces of a spec.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::gateway) struct Assigned {
    /// Attached interfaces with their addresses.
    pub(in crate::gateway) legs: BTreeMap<String, LegAddresses>,
    /// Interfaces that cannot be attached, with the reason.
    pub(in crate::gateway) failed: BTreeMap<String, String>,
    /// Addresses that the ports of failed interfaces keep.
    pub(in crate::gateway) kept: BTreeMap<String, Ipv4Addr>,
    /// Interfaces whose container is gone.
    pub(in crate::gateway) gone: BTreeSet<String>,
    /// IP versions for which an interface with egress is not the default route, because the container has
    /// another one.
    pub(in crate::gateway) own_way: BTreeMap<String, BTreeSet<Family>>,
}

/// Assigns an address to each gateway interface: its observed one, else the lowest free one. `taken` lists
/// the addresses of interfaces outside this spec.
pub(in crate::gateway) fn assign(
    spec: &GatewaySpec,
    observed: &ObservedGateway,
    taken: &BTreeSet<Ipv4Addr>,
) -> Assigned {
    let mut assigned = Assigned::default();
    let mut attachable = Vec::new();
    for key in spec.legs.keys() {
        match observed.unavailable.get(key) {
            Some(Unavailable::Gone) => drop(assigned.gone.insert(key.clone())),
            Some(Unavailable::Unusable(why)) => {
                drop(assigned.failed.insert(key.clone(), why.clone()))
            }
            None => {
                attachable.push(key);
                let own_way = observed.own_way.get(key).filter(|own| !own.is_empty());
                assigned
                    .own_way
                    .extend(own_way.map(|own| (key.clone(), own.clone())));
            }
        }
    }
    let mut held = BTreeMap::new();
    for key in assigned.failed.keys().chain(attachable.iter().copied()) {
        if let Some(address) = seen(spec, observed, key).filter(|seen| !taken.contains(seen)) {
            held.entry(address).or_insert(key.clone());
        }
    }
    let kept: BTreeMap<&String, Ipv4Addr> = held.iter().map(|(a, key)| (key, *a)).collect();
    for key in assigned.failed.keys() {
        let port = observed.state.link(&Place::Own, &layout::port(key));
        let stays = port.is_some_and(|port| matches!(port.kind, Kind::Veth(_)));
        let address = kept.get(key).filter(|_| stays);
        assigned.kept.extend(address.map(|v4| (key.clone(), *v4)));
    }
    let mut free = (1..=spec.hosts())
        .map(|number| spec.address4(number))
        .filter(|address| spec.is_for_legs(*address))
        .filter(|address| !held.contains_key(address) && !taken.contains(address));
    for key in attachable {
        if let Some(v4) = kept.get(key).copied().or_else(|| free.next()) {
            let v6 = observed.ipv6.then(|| spec.address6(v4));
            assigned.legs.insert(key.clone(), LegAddresses { v4, v6 });
        } else {
            let why = format!("no free address in {}", spec.subnet4);
            assigned.failed.insert(key.clone(), why);
        }
    }
    assigned
}

/// Returns the current address of an interface, according to the record at the hub's end, or else to the
/// container.
fn seen(spec: &GatewaySpec, observed: &ObservedGateway, key: &str) -> Option<Ipv4Addr> {
    let port = observed.state.link(&Place::Own, &layout::port(key))?;
    let record = port.alias().and_then(Record::from_alias);
    let recorded = record.filter(|record| record.key == key);
    let end = match &port.kind {
        Kind::Veth(Some((place, name))) => observed.state.link(place, name),
        _ => None,
    };
    let inside = end.into_iter().flat_map(|end| &end.addresses);
    let inside = inside.filter_map(|address| match address.addr() {
        IpAddr::V4(v4) => Some(v4),
        IpAddr::V6(_) => None,
    });
    let recorded = recorded.map(|record| record.address);
    recorded
        .into_iter()
        .chain(inside)
        .find(|address| spec.is_for_legs(*address))
}
