//! Keeps the slots that a workload's mode requires.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::workload::{Cause, Desired, Slot};
use weft_model::{Availability, NodeId};

use super::claims::Affinity;
use super::slot::SlotTasks;
use super::workload::WorkloadPlanner;
use crate::volumes;

impl WorkloadPlanner<'_, '_> {
    /// Ends surplus slots. Returns whether there were more than the mode needs.
    pub(super) fn shrink(&mut self, slots: &mut [SlotTasks<'_>]) -> bool {
        self.each(slots, |this, slot| {
            if let Some(desired) = this.forced_end(slot) {
                this.end(slot, desired);
            }
        });
        let used = slots.iter().filter(|slot| slot.current().is_some()).count() as u64;
        let surplus = self
            .version
            .spec
            .mode
            .slots()
            .map_or(0, |wanted| used.saturating_sub(wanted));
        if surplus == 0 {
            return false;
        }
        let mut by_priority: Vec<_> = slots
            .iter_mut()
            .filter(|slot| slot.current().is_some())
            .collect();
        // Slots that do not serve go first, then those on the fullest nodes, then high numbers.
        let mut counts: BTreeMap<_, usize> = BTreeMap::new();
        let ranks = by_priority.iter().map(|slot| {
            let is_idle = !slot.is_serving();
            let node = slot.current().and_then(|task| task.plan.node);
            let count = counts.entry((is_idle, node)).or_default();
            *count += 1;
            (slot.key, (is_idle, node.is_none(), *count))
        });
        let ranks: BTreeMap<_, _> = ranks.collect();
        // Slots with data must be the same ones after a new deployment, which numbers from 1. Only the replicas of a shared
        // name can pass their data on to another number.
        let claims = by_priority
            .iter()
            .flat_map(|slot| self.claims(slot.key, Affinity::Node));
        let keys: Vec<_> = claims
            .map(|claim| claim.key)
            .filter(volumes::is_storage)
            .collect();
        let names = |number| volumes::names(&self.version.spec, Slot::Number(number));
        let is_numbered =
            names(1) != names(2) || keys.iter().any(|key| volumes::is_anonymous(&key.volume));
        if keys.is_empty() && !is_numbered {
            by_priority.sort_by_key(|slot| ranks.get(&slot.key));
        } else if !is_numbered {
            by_priority.sort_by_key(|slot| !slot.is_serving());
        }
        for slot in by_priority.into_iter().rev().take(surplus as usize) {
            if self.round.has_room() {
                self.end(slot, Desired::Remove);
            }
        }
        true
    }

    /// Returns how a slot ends if it belongs to an earlier run of a job, or to a node that must not have it.
    fn forced_end(&self, slot: &SlotTasks<'_>) -> Option<Desired> {
        let run = slot.current()?.plan.iteration;
        if run.is_some_and(|run| run != self.workload.stamp.version) {
            return Some(Desired::Remove);
        }
        let Slot::Node(node) = slot.key else {
            return None;
        };
        let Some(host) = self.round.hosts.by_id.get(&node) else {
            return Some(Desired::Remove);
        };
        // A task that old data has there stays until the next update.
        let lacks_build = self.version.lacks_build_for(host.engine)
            && slot.current()?.plan.definition != self.workload.current;
        let must_leave = host.is_lost
            || lacks_build
            || host.node.availability == Availability::Drain
            || self.version.violated(host.node, host.engine).is_some();
        must_leave.then_some(Desired::Shutdown)
    }

    fn end(&mut self, slot: &mut SlotTasks<'_>, desired: Desired) {
        for place in 0..slot.tasks.len() {
            self.desire(slot, place, desired);
        }
    }

    /// Whether a global workload starts a task on a node.
    pub(super) fn is_eligible(&self, node: NodeId) -> bool {
        self.round.hosts.by_id.get(&node).is_some_and(|host| {
            host.is_up
                && host.node.availability == Availability::Active
                && self.version.violated(host.node, host.engine).is_none()
                && self.version.runs_on(host.engine)
        })
    }

    /// Fills missing slots.
    pub(super) fn grow(&mut self, slots: &mut Vec<SlotTasks<'_>>) {
        let mode = &self.version.spec.mode;
        let taken = slots
            .iter()
            .filter(|slot| slot.head().is_some() || slot.is_finished());
        let taken: BTreeSet<Slot> = taken.map(|slot| slot.key).collect();
        let missing: Vec<Slot> = match mode.slots().zip(mode.concurrent()) {
            Some((wanted, concurrent)) => {
                let active = slots.iter().filter(|slot| slot.head().is_some()).count();
                let count = (wanted as usize)
                    .saturating_sub(taken.len())
                    .min((concurrent as usize).saturating_sub(active));
                // Docker's command line waits for ever unless a job's slots begin at 0.
                let numbers = (u64::from(!mode.is_job())..).map(Slot::Number);
                numbers
                    .filter(|key| !taken.contains(key))
                    .take(count)
                    .collect()
            }
            None => {
                let nodes = self.round.hosts.by_id.keys().copied();
                nodes
                    .filter(|node| !taken.contains(&Slot::Node(*node)) && self.is_eligible(*node))
                    .map(Slot::Node)
                    .collect()
            }
        };
        for key in missing {
            if !self.round.has_room() {
                return;
            }
            let place = slots
                .binary_search_by_key(&key, |slot| slot.key)
                .unwrap_or_else(|place| {
                    slots.insert(place, SlotTasks::empty(key));
                    place
                });
            self.add(&mut slots[place], Cause::Vacancy);
        }
    }
}
