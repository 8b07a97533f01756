//! Computes the changes from observed to desired content of the table, without accessing the kernel.
//!
//! A packet first looks up the class of its service and then the backend of a slot; a transaction may commit
//! in between. A plan therefore has three stages, committed in order: first add all slots of the new classes,
//! then switch the classes, then remove the slots that only the old classes used. Every slot that a packet
//! can select exists at all times.

mod content;

use std::collections::{BTreeMap, BTreeSet};

use content::ServiceEntries;

use crate::chain_pool::{ClassChange, ClassDraft};
use crate::idle::{ConntrackSupport, Idle, IdleTimeouts, usual_key};
use crate::observed::{ObservedService, ObservedServices};
use crate::spec::{Changes, Family, ServiceKey, ServicePorts, Spec, VirtualService};
use crate::transaction::ServiceTableOp;

/// What distinguishes the tables of different namespaces with the same spec.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Namespace {
    pub(crate) tracking: ConntrackSupport,
    /// Shifts the first turn of round robin, as a fraction of 2^32 of the slots.
    pub(crate) phase: u32,
}

/// Changes in stages, each of which must be visible before the next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServiceTablePlan {
    pub(crate) stages: [Vec<ServiceTableOp>; 3],
}

impl ServiceTablePlan {
    /// Makes the table match `spec` exactly.
    pub(crate) fn full(spec: &Spec, observed: &ObservedServices, namespace: Namespace) -> Self {
        let keys: BTreeSet<&ServiceKey> = spec.keys().chain(observed.services.keys()).collect();
        let wanted = keys.into_iter().map(|key| (key, spec.get(key)));
        Self::new(wanted, observed, namespace)
    }

    /// Changes some services. The time is proportional to their number.
    pub(crate) fn partial(
        changes: &Changes,
        observed: &ObservedServices,
        namespace: Namespace,
    ) -> Self {
        let wanted = changes.iter().map(|(key, service)| (key, service.as_ref()));
        let addresses = changes.keys().filter(|key| key.ports == ServicePorts::All);
        let single_ports = addresses.flat_map(|whole| {
            let following = observed.services.range(whole..).map(|(key, _)| key);
            following.take_while(|key| key.address == whole.address)
        });
        let omitted = single_ports.filter(|key| !changes.contains_key(key));
        Self::new(
            wanted.chain(omitted.map(|key| (key, None))),
            observed,
            namespace,
        )
    }

    fn new<'a>(
        wanted: impl Iterator<Item = (&'a ServiceKey, Option<&'a VirtualService>)>,
        observed: &ObservedServices,
        namespace: Namespace,
    ) -> Self {
        let mut plan = Self::default();
        let mut draft = ClassDraft::new(&observed.classes);
        let absent = ObservedService::default();
        let mut services = observed.services.len();
        for (key, service) in wanted {
            let entry = observed.services.get(key);
            services += usize::from(service.is_some());
            services -= usize::from(entry.is_some());
            let entry = entry.unwrap_or(&absent);
            let content =
                service.map(|service| ServiceEntries::new(key, service, entry, namespace));
            plan.service(key, content, entry, &mut draft);
        }
        let none = IdleTimeouts::new();
        let usual = namespace.tracking.usual();
        for key in Family::ALL.map(usual_key) {
            let present = observed.usual.get(&key).unwrap_or(&none);
            plan.times(key, present, if services > 0 { &usual } else { &none });
        }
        let [first, _, last] = &mut plan.stages;
        first.extend(draft.added().into_iter().map(ServiceTableOp::AddClass));
        last.extend(
            draft
                .removed(services)
                .into_iter()
                .map(ServiceTableOp::RemoveClass),
        );
        plan.idles(&observed.idles);
        plan
    }

    fn service(
        &mut self,
        key: &ServiceKey,
        wanted: Option<ServiceEntries>,
        entry: &ObservedService,
        draft: &mut ClassDraft<'_>,
    ) {
        let class = draft.move_to(entry.class, wanted.as_ref().map(|content| content.class));
        let ServiceEntries {
            backends,
            picks,
            times,
            ..
        } = wanted.unwrap_or_default();
        let key = *key;
        let [first, middle, last] = &mut self.stages;
        let set = |(slot, old, new)| ServiceTableOp::SetBackend {
            key,
            slot,
            old,
            new,
        };
        let [come, go] = differences(&entry.backends, &backends);
        first.extend(come.into_iter().map(set));
        last.extend(go.into_iter().map(set));
        let set = |(slot, old, new)| ServiceTableOp::SetPick {
            key,
            slot,
            old,
            new,
        };
        let [come, go] = differences(&entry.picks, &picks);
        first.extend(come.into_iter().map(set));
        last.extend(go.into_iter().map(set));
        if class.map(|class| class.class) != entry.class {
            middle.push(ServiceTableOp::SetClass {
                key,
                old: entry.class,
                new: class,
            });
        }
        self.times(key, &entry.times, &times);
    }

    fn times(&mut self, key: ServiceKey, present: &IdleTimeouts, wanted: &IdleTimeouts) {
        let set = |(protocol, old, new)| ServiceTableOp::SetIdle {
            key,
            protocol,
            old,
            new,
        };
        let [first, _, last] = &mut self.stages;
        let [come, go] = differences(present, wanted);
        first.extend(come.into_iter().map(set));
        last.extend(go.into_iter().map(set));
    }

    /// Adds timeout policies before their first service and removes them after the last. `present` maps the
    /// existing policies to their number of users.
    fn idles(&mut self, present: &BTreeMap<Idle, usize>) {
        let mut users = present.clone();
        for op in self.stages.iter().flatten() {
            let ServiceTableOp::SetIdle {
                protocol, old, new, ..
            } = *op
            else {
                continue;
            };
            let idle = |seconds| Idle { protocol, seconds };
            if let Some(new) = new.map(idle) {
                *users.entry(new).or_default() += 1;
            }
            if let Some(users) = old.and_then(|old| users.get_mut(&idle(old))) {
                *users = users.saturating_sub(1);
            }
        }
        let [first, _, last] = &mut self.stages;
        let (used, unused): (Vec<_>, Vec<_>) = users.into_iter().partition(|(_, n)| *n > 0);
        let added = used.into_iter().map(|(idle, _)| idle);
        let added = added.filter(|idle| !present.contains_key(idle));
        // Before the services that need them, in case the stage does not fit into one transaction.
        first.splice(0..0, added.map(ServiceTableOp::AddIdle));
        last.extend(
            unused
                .into_iter()
                .map(|(idle, _)| ServiceTableOp::RemoveIdle(idle)),
        );
    }

    /// Number of changes.
    pub(crate) fn ops(&self) -> usize {
        self.stages.iter().map(Vec::len).sum()
    }
}

/// A slot or protocol with its current and its wanted value.
type ValueChange<K, T> = (K, Option<T>, Option<T>);

/// Returns the entries to set, and the entries to remove afterwards.
fn differences<K: Copy + Ord, T: Copy + PartialEq>(
    present: &BTreeMap<K, T>,
    wanted: &BTreeMap<K, T>,
) -> [Vec<ValueChange<K, T>>; 2] {
    let come = wanted.iter().filter_map(|(slot, new)| {
        let old = present.get(slot).copied();
        (old != Some(*new)).then_some((*slot, old, Some(*new)))
    });
    let go = present
        .iter()
        .filter(|(slot, _)| !wanted.contains_key(slot));
    let go = go.map(|(slot, old)| (*slot, Some(*old), None));
    [come.collect(), go.collect()]
}

impl ObservedServices {
    /// Applies a change to the observed content.
    pub(crate) fn apply(&mut self, op: &ServiceTableOp) {
        match *op {
            ServiceTableOp::AddClass(ClassChange { class, .. }) => {
                self.classes.add(class);
            }
            ServiceTableOp::RemoveClass(ClassChange { class, .. }) => {
                self.classes.remove(class.class)
            }
            ServiceTableOp::SetBackend { key, slot, new, .. } => {
                let entry = self.services.entry(key).or_default();
                match new {
                    Some(backend) => entry.backends.insert(slot, backend),
                    None => entry.backends.remove(&slot),
                };
                self.forget_if_gone(&key);
            }
            ServiceTableOp::SetPick { key, slot, new, .. } => {
                let entry = self.services.entry(key).or_default();
                match new {
                    Some(number) => entry.picks.insert(slot, number),
                    None => entry.picks.remove(&slot),
                };
                self.forget_if_gone(&key);
            }
            ServiceTableOp::SetClass { key, old, new } => {
                let new = new.map(|class| class.class);
                self.services.entry(key).or_default().class = new;
                if let Some(old) = old {
                    self.classes.leave(old);
                }
                if let Some(new) = new {
                    self.classes.enter(new);
                }
                self.forget_if_gone(&key);
            }
            ServiceTableOp::AddIdle(idle) => {
                self.idles.insert(idle, 0);
            }
            ServiceTableOp::RemoveIdle(idle) => {
                self.idles.remove(&idle);
            }
            ServiceTableOp::SetIdle {
                key,
                protocol,
                old,
                new,
            } => {
                let times = self.times_mut(key);
                match new {
                    Some(seconds) => times.insert(protocol, seconds),
                    None => times.remove(&protocol),
                };
                self.usual.retain(|_, times| !times.is_empty());
                let idle = |seconds| Idle { protocol, seconds };
                if let Some(users) = old.and_then(|old| self.idles.get_mut(&idle(old))) {
                    *users = users.saturating_sub(1);
                }
                if let Some(new) = new {
                    *self.idles.entry(idle(new)).or_default() += 1;
                }
                self.forget_if_gone(&key);
            }
        }
    }

    fn forget_if_gone(&mut self, key: &ServiceKey) {
        if self.services.get(key) == Some(&ObservedService::default()) {
            self.services.remove(key);
        }
    }
}

#[cfg(test)]
mod tests;
