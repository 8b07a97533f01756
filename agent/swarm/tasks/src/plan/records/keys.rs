//! Lets the records of a name that replicas share follow their number.
//!
//! The only replica has the key without a slot, so it finds its data under any number. Each of several replicas has the
//! key with its own number.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_model::ServiceId;
use weft_model::workload::{Desired, Slot, Task, VolumeKey, VolumeRecord};

use super::Records;
use super::mounts::by_slot;
use crate::plan::claims;
use crate::plan::hosts::Hosts;
use crate::version::Version;

impl Records<'_> {
    pub(super) fn follow_replicas(
        &mut self,
        hosts: &Hosts<'_>,
        tasks: &BTreeMap<ServiceId, Vec<&Task>>,
    ) {
        let mut outdated = Vec::new();
        for (key, used) in self.uses() {
            let Some((workload, version)) = self.services.get(&key.service) else {
                continue;
            };
            let may_differ = match version.spec.mode.slots() {
                Some(0 | 1) => key.slot.is_some(),
                Some(2..) => key.slot.is_none(),
                None => false,
            };
            if !may_differ {
                continue;
            }
            let all = claims::of_spec(hosts, version, version, Slot::Number(used.slot));
            let mut keys = all.iter().map(|claim| &claim.key);
            if keys.any(|other| other.volume == key.volume && other != key) {
                let tasks = tasks.get(&workload.id).map_or(&[][..], Vec::as_slice);
                outdated.push((key.clone(), used.slot, numbers(version, tasks)));
            }
        }
        for (key, slot, numbers) in outdated {
            if key.slot.is_none() {
                let heir = numbers.get(&slot).or(numbers.first());
                self.give_number(key, heir.copied().unwrap_or(slot));
            } else if numbers == BTreeSet::from([slot]) {
                self.drop_number(key);
            }
        }
    }

    /// Gives the data of the only replica to one of several. An earlier copy with that number gets a free one.
    fn give_number(&mut self, key: VolumeKey, number: u64) {
        let with = |number| VolumeKey {
            slot: Some(number),
            ..key.clone()
        };
        if let Some(earlier) = self.all.remove(&with(number)) {
            let is_free = |other: &u64| *other != number && !self.all.contains_key(&with(*other));
            let free = (1..=u64::MAX).find(is_free).unwrap_or_default();
            self.all.insert(with(free), renumbered(earlier, free));
        }
        if let Some(record) = self.all.remove(&key) {
            self.all.insert(with(number), renumbered(record, number));
        }
    }

    fn drop_number(&mut self, key: VolumeKey) {
        let sole = VolumeKey {
            slot: None,
            ..key.clone()
        };
        if !self.all.contains_key(&sole)
            && let Some(record) = self.all.remove(&key)
        {
            self.all.insert(sole, record);
        }
    }
}

/// Returns the numbers of a service's slots, or else the first that it will get.
fn numbers(version: &Version, tasks: &[&Task]) -> BTreeSet<u64> {
    let slots = by_slot(tasks).filter(|slot| slot[0].plan.desired != Desired::Remove);
    let mut all: BTreeSet<u64> = slots
        .map(|slot| claims::key_number(slot[0].plan.slot))
        .collect();
    if all.is_empty() {
        all.insert(u64::from(!version.spec.mode.is_job()));
    }
    all
}

fn renumbered(mut record: Arc<VolumeRecord>, number: u64) -> Arc<VolumeRecord> {
    let VolumeRecord { used, reserved } = Arc::make_mut(&mut record);
    for used in reserved.iter_mut().map(|(_, used)| used).chain(used) {
        used.slot = number;
    }
    record
}
