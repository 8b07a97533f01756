//! Content of a table, read back or remembered.

use std::collections::BTreeMap;

use weft_netns::nft::{self, Chain, MapData, MapElement, Rule, Timeout};

use crate::chain_pool::{Classes, NumberedClass};
use crate::chains::{self, ServiceChain};
use crate::class::Class;
use crate::idle::{Idle, IdleTimeouts, usual_key};
use crate::layout::{self, TableMap};
use crate::spec::{Backend, Family, ServiceKey};

/// Objects of a table as returned by the kernel.
#[derive(Clone, Debug, Default)]
pub(crate) struct Raw {
    pub(crate) chains: Vec<Chain>,
    pub(crate) maps: Vec<nft::Map>,
    pub(crate) rules: Vec<Rule>,
    pub(crate) timeouts: Vec<Timeout>,
    pub(crate) elements: BTreeMap<TableMap, Vec<MapElement>>,
}

/// Interpreted content of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObservedServices {
    /// State of each service.
    pub(crate) services: BTreeMap<ServiceKey, ObservedService>,
    /// Classes that have a chain.
    pub(crate) classes: Classes,
    /// Timeouts of the services without their own, by [`usual_key`].
    pub(crate) usual: BTreeMap<ServiceKey, IdleTimeouts>,
    /// Existing timeout policies, each with the number of elements that refer to it.
    pub(crate) idles: BTreeMap<Idle, usize>,
}

/// Observed state of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObservedService {
    /// `None` after an interrupted change: the service is not in use then.
    pub(crate) class: Option<Class>,
    /// Backend of each slot; with affinity, of each backend number. May contain more entries than the class
    /// uses, after an interrupted change.
    pub(crate) backends: BTreeMap<u32, Backend>,
    /// With affinity, the backend number of each slot. May also contain additional entries.
    pub(crate) picks: BTreeMap<u32, u32>,
    /// Its own timeouts.
    pub(crate) times: IdleTimeouts,
}

impl ObservedService {
    /// Returns the backends of the slots in use, in order.
    pub(crate) fn order(&self) -> Vec<Backend> {
        let Some(class) = self.class else {
            return Vec::new();
        };
        let slots = ..class.slots();
        if class.affinity().is_none() {
            let backends = self.backends.range(slots);
            return backends.map(|(_, backend)| *backend).collect();
        }
        let picks = self.picks.range(slots);
        picks
            .filter_map(|(_, number)| self.backends.get(number).copied())
            .collect()
    }
}

impl ObservedServices {
    /// Interprets a table; `None` if any object differs from those that this crate creates.
    pub(crate) fn read(table: &str, raw: &Raw) -> Option<Self> {
        let classes = raw.elements.get(&TableMap::Classes)?.iter();
        let classes: Option<Vec<NumberedClass>> = classes.map(layout::read_class).collect();
        let mut observed = Self {
            classes: Classes::read(classes?)?,
            ..Self::default()
        };
        if !has_shape(table, raw, &observed.classes) {
            return None;
        }
        for timeout in &raw.timeouts {
            observed.idles.insert(Idle::read(timeout)?, 0);
        }
        for family in Family::ALL {
            for element in raw.elements.get(&TableMap::Services(family))? {
                let key = layout::read_service_key(family, &element.key)?;
                let number = layout::read_number(value(element)?)?;
                let class = observed.classes.with_number(number)?;
                observed.services.entry(key).or_default().class = Some(class);
                observed.classes.enter(class);
            }
            for element in raw.elements.get(&TableMap::Backends(family))? {
                let (key, slot) = layout::read_slot_key(family, &element.key)?;
                let backend = layout::read_backend(family, value(element)?)?;
                let entry = observed.services.entry(key).or_default();
                entry.backends.insert(slot, backend);
            }
            for element in raw.elements.get(&TableMap::Picks(family))? {
                let (key, slot) = layout::read_slot_key(family, &element.key)?;
                let number = layout::read_number(value(element)?)?;
                let entry = observed.services.entry(key).or_default();
                entry.picks.insert(slot, number);
            }
            for element in raw.elements.get(&TableMap::Idles(family))? {
                let (key, protocol) = layout::read_idle_key(family, &element.key)?;
                let MapData::Object(name) = &element.data else {
                    return None;
                };
                let idle: Idle = name.parse().ok()?;
                *observed.idles.get_mut(&idle)? += 1;
                if idle.protocol != protocol {
                    return None;
                }
                observed.times_mut(key).insert(protocol, idle.seconds);
            }
        }
        Some(observed)
    }

    /// Returns the timeouts of a service, or the usual ones.
    pub(crate) fn times_mut(&mut self, key: ServiceKey) -> &mut IdleTimeouts {
        if key == usual_key(key.family()) {
            self.usual.entry(key).or_default()
        } else {
            &mut self.services.entry(key).or_default().times
        }
    }
}

fn value(element: &MapElement) -> Option<&[u8]> {
    match &element.data {
        MapData::Value(bytes) => Some(bytes),
        _ => None,
    }
}

/// Whether chains, maps and rules match exactly these classes.
fn has_shape(table: &str, raw: &Raw, classes: &Classes) -> bool {
    let affinities = classes.affinities().map(ServiceChain::Affinity);
    let classes = classes.all().filter(|class| !class.is_permanent());
    let parts: Vec<ServiceChain> = affinities.chain(classes.map(ServiceChain::Class)).collect();
    let mut chains = chains::chains(table);
    chains.extend(parts.iter().flat_map(|part| part.chains(table)));
    let mut rules = chains::rules(table);
    rules.extend(parts.iter().flat_map(|part| part.rules(table)));
    let maps = TableMap::ALL.map(|map| map.object(table)).to_vec();
    sorted(&raw.chains, |chain| &chain.name) == sorted(&chains, |chain| &chain.name)
        && sorted(&raw.maps, |map| &map.name) == sorted(&maps, |map| &map.name)
        // The order within a chain matters; the stable sort preserves it.
        && sorted(&raw.rules, |rule| &rule.chain) == sorted(&rules, |rule| &rule.chain)
}

fn sorted<T>(items: &[T], name: impl Fn(&T) -> &str) -> Vec<&T> {
    let mut items: Vec<&T> = items.iter().collect();
    items.sort_by(|a, b| name(a).cmp(name(b)));
    items
}
