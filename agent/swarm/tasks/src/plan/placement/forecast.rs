//! Applies the rules of placement to tasks that do not exist yet.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::NodeId;
use weft_model::workload::{Slot, Task};

use super::{Presence, Request, Spread};
use crate::plan::claims::Affinity;
use crate::plan::slot::SlotTasks;
use crate::plan::workload::WorkloadPlanner;

/// A task whose successor would run on an emptier node.
pub(in crate::plan) struct Displacement<'t> {
    pub(in crate::plan) task: &'t Task,
    pub(in crate::plan) from: NodeId,
    pub(in crate::plan) to: NodeId,
}

impl WorkloadPlanner<'_, '_> {
    /// Returns why a node with this many of the service's slots cannot take another, even with its local data.
    pub(in crate::plan) fn misfit(
        &self,
        slot: Slot,
        node: NodeId,
        slots: usize,
        needs_room: bool,
    ) -> Option<String> {
        let request = Request {
            slot,
            home: None,
            hold: None,
            is_joined: false,
            companions: BTreeSet::new(),
            volumes: Vec::new(),
            shared: self.claims(slot, Affinity::Share),
            freed: BTreeMap::new(),
            starts_first: false,
            is_restart: false,
        };
        let host = self.round.hosts.by_id.get(&node)?;
        self.obstacle(host, &request, Presence { slots, failures: 0 })
            .filter(|it| needs_room || !it.is_lack_of_room())
            .map(|it| it.to_string())
    }

    /// Returns why heads on a drained node would find no other.
    pub(in crate::plan) fn unplaceable(
        &mut self,
        slots: &[SlotTasks<'_>],
        node: NodeId,
    ) -> BTreeMap<Slot, String> {
        let mut spread = self.spread(slots);
        let mut reasons = BTreeMap::new();
        for slot in slots {
            if let Some(head) = slot.head()
                && slot.tasks[head].plan.node == Some(node)
            {
                match self.choose(&self.successor(slot, head), &spread) {
                    Ok(other) => self.occupy(other, &mut spread),
                    Err(reason) => drop(reasons.insert(slot.key, reason)),
                }
            }
        }
        reasons
    }

    /// Returns the fewest stateless tasks whose replacement spreads the service like a new one.
    pub(in crate::plan) fn displacements<'t>(
        &mut self,
        slots: &'t [SlotTasks<'_>],
    ) -> Vec<Displacement<'t>> {
        let mut spread = self.spread(slots);
        let mut movable: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for slot in slots.iter().filter(|slot| self.is_stateless(slot.key)) {
            if let Some(head) = slot.head()
                && slot.tasks[head].is_serving()
                && let Some(node) = slot.tasks[head].plan.node
            {
                movable.entry(node).or_default().push((slot, head));
            }
        }
        let mut all = Vec::new();
        let count = |spread: &Spread, node: NodeId| spread.get(&node).map_or(0, |it| it.slots);
        while let Some(from) = movable
            .keys()
            .copied()
            .max_by_key(|node| count(&spread, *node))
        {
            let Some((slot, head)) = movable.get_mut(&from).and_then(Vec::pop) else {
                movable.remove(&from);
                continue;
            };
            spread.entry(from).or_default().slots -= 1;
            let to = self
                .choose(&self.successor(slot, head), &spread)
                .unwrap_or(from);
            // The choice also avoids a paused node, which is no reason to leave it.
            let mut both = Vec::from_iter(
                [from, to]
                    .iter()
                    .filter_map(|node| self.round.hosts.by_id.get(node)),
            );
            self.apply_preferences(&mut both, &spread);
            let best = both
                .iter()
                .map(|host| host.node.id)
                .min_by_key(|node| count(&spread, *node));
            if best == Some(from) {
                spread.entry(from).or_default().slots += 1;
                movable.remove(&from);
            } else {
                self.occupy(to, &mut spread);
                all.push(Displacement {
                    task: &slot.tasks[head],
                    from,
                    to,
                });
            }
        }
        all
    }

    /// Returns the request of a task that replaces a placed head.
    fn successor(&self, slot: &SlotTasks<'_>, head: usize) -> Request {
        Request {
            home: slot.tasks[head].plan.node,
            starts_first: false,
            is_restart: false,
            ..self.request(slot, head)
        }
    }

    fn occupy(&mut self, node: NodeId, spread: &mut Spread) {
        spread.entry(node).or_default().slots += 1;
        self.round.hosts.occupy(node, self.version);
    }
}
