//! Lets the records follow the tasks that are placed.

use weft_model::NodeId;
use weft_model::workload::{Desired, Task, VolumeKey, VolumeUse};

use super::Records;
use super::mounts::by_slot;
use crate::plan::Input;
use crate::plan::hosts::Hosts;
use crate::version::Version;
use crate::volumes::{is_path, is_storage};

impl Records<'_> {
    /// Records the volumes of tasks that were placed without a record: before an upgrade or a restore.
    /// Returns the keys of all slots.
    pub(super) fn follow_tasks(
        &mut self,
        input: Input<'_>,
        hosts: &Hosts<'_>,
        current: &Version,
        tasks: &[&Task],
    ) -> Vec<VolumeKey> {
        let slots = by_slot(tasks).filter(|slot| slot[0].plan.desired != Desired::Remove);
        // The surplus replicas still share their names.
        let is_shrinking =
            matches!(current.spec.mode.slots(), Some(0 | 1)) && slots.clone().count() > 1;
        let mut all = Vec::new();
        for slot in slots {
            let head = slot.iter().find(|task| task.is_wanted());
            let head = head.filter(|task| task.plan.node.is_some());
            let Some(task) = head.or_else(|| slot.iter().find(|task| task.status.has_started))
            else {
                continue;
            };
            let version = input.versions.of_task(task).unwrap_or(current);
            let owned = self.claims(hosts, current, version, task.plan.slot);
            let mut keys: Vec<_> = owned.into_iter().map(|claim| claim.key).collect();
            // The task may have been placed before its predecessor changed an anonymous volume.
            keys.retain(|key| {
                self.get(key)
                    .is_none_or(|used| used.data.anonymous.is_none())
                    || task.has_anonymous(&key.volume)
            });
            if !is_shrinking && let Some(host) = hosts.of(task) {
                // A label that has changed while the task ran did not concern it.
                let labelled = if head.is_some() && !host.is_lost {
                    current
                } else {
                    version
                };
                for key in &keys {
                    self.follow_task(
                        input,
                        hosts,
                        key,
                        task,
                        host.use_by(task.plan.slot, labelled),
                    );
                }
            }
            all.extend(keys);
        }
        all
    }

    fn follow_task(
        &mut self,
        input: Input<'_>,
        hosts: &Hosts<'_>,
        key: &VolumeKey,
        task: &Task,
        mut new: VolumeUse,
    ) {
        let Some(host) = hosts.of(task) else { return };
        match self.get(key) {
            Some(used) if used.node == new.node => {
                let runs = task.is_serving() && host.is_up;
                let has_arrived = used.data.is_chosen && task.is_wanted();
                if (has_arrived || (runs && (used.is_doubtful || used.slot != new.slot)))
                    && let Some(used) = self.get_mut(key)
                {
                    used.is_doubtful &= !runs;
                    (used.data.is_chosen, used.slot) = (false, new.slot);
                }
                return;
            }
            Some(used) if !task.is_wanted() || used.data.is_chosen => return,
            Some(used) if used.data.is_changed && task.plan.data.is_withheld => return,
            // A former task must not bring the record of a deleted volume back.
            None if !task.is_wanted()
                && is_storage(key)
                && !is_path(&key.volume)
                && !host.has(&key.volume) =>
            {
                return;
            }
            _ => {}
        }
        let has_moved = |home: &NodeId| *home != new.node && !task.plan.warning.is_empty();
        let former = self.get(key).map(|used| used.node);
        let former = former.or(task.plan.home.filter(has_moved));
        if is_storage(key)
            && let Some(host) = former.and_then(|node| hosts.by_id.get(&node))
        {
            new.left = Some(host.node.name.clone());
        }
        if task.status.has_started {
            self.record(key.clone(), new);
        } else if !task.status.state.has_ended() {
            self.reserve(input, key.clone(), task, new);
        }
    }
}
