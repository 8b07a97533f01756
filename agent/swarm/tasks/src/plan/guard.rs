//! Lets a task start only on its recorded data, and as the only writer of its shared storage.

use std::collections::BTreeMap;
use std::path::Path;

use weft_model::workload::{Desired, Found, Slot, Task, TaskState, VolumeKey};

use super::Round;
use super::claims::{Affinity, VolumeClaim};
use super::hosts::Host;
use super::workload::WorkloadPlanner;
use crate::spec::STOP_GRACE;
use crate::volumes::{self, FAILOVER, describe};

/// Time after a task was due from which a missing sighting is a problem.
const EXAMINATION_MS: u64 = 60_000;
/// Time in which a node finds a forgotten task and removes it, without the task's grace period.
const FORGOTTEN_MARGIN_MS: u64 = 30_000;

/// Why a placed task must not start yet.
pub(super) enum Wait {
    /// It ends by itself.
    Passing(String),
    /// It may need an operator.
    Blocked(String),
}

impl WorkloadPlanner<'_, '_> {
    pub(super) fn all_claims(&self, slot: Slot) -> Vec<VolumeClaim> {
        let Round { hosts, records, .. } = &*self.round;
        records.claims(hosts, self.version, self.version, slot)
    }

    /// Returns a slot's claims with this affinity.
    pub(super) fn claims(&self, slot: Slot, affinity: Affinity) -> Vec<VolumeClaim> {
        let mut all = self.all_claims(slot);
        all.retain(|claim| claim.affinity(self.round.records.get(&claim.key)) == affinity);
        all
    }

    /// Whether a task on this node would get the data of a claim on shared storage.
    pub(super) fn reaches(&self, host: &Host<'_>, claim: &VolumeClaim) -> bool {
        let name = &claim.key.volume;
        let used = self.round.records.get(&claim.key);
        if used.is_none_or(|it| it.data.identity.is_none()) {
            return claim.is_portable || host.has(name);
        }
        match host.sighting(name).map(|it| it.found) {
            None | Some(Found::Missing) => {
                let device = claim.device.as_ref().and_then(|path| host.sighting(path));
                claim.is_portable || device.is_some_and(|sighting| sighting.found == Found::Shared)
            }
            Some(found) => found == Found::Shared,
        }
    }

    /// Whether the node of a task that has not started has ceased to have its data.
    pub(super) fn lacks_data(&self, task: &Task) -> bool {
        let Some(host) = self.round.hosts.of(task).filter(|host| host.is_up) else {
            return false;
        };
        self.guarded(task).iter().any(|claim| {
            let Some(used) = self.round.records.get(&claim.key) else {
                return false;
            };
            if claim.affinity(Some(used)) == Affinity::Node {
                return used.node == host.node.id && host.difference(&claim.key, used).is_some();
            }
            used.data.identity.is_some()
                && host.finds(&claim.key, used).is_some()
                && !self.reaches(host, claim)
        })
    }

    /// Whether a task lacks an anonymous volume that its predecessor has changed since the task was placed.
    pub(super) fn lacks_anonymous(&self, task: &Task) -> bool {
        let inherited = self.round.records.inherited(self.version, task.plan.slot);
        task.plan.node.is_some() && !inherited.values().all(|name| task.has_anonymous(name))
    }

    /// Returns the guarded claims that a task has in common with the current definition.
    fn guarded(&self, task: &Task) -> Vec<VolumeClaim> {
        let (hosts, slot) = (&self.round.hosts, task.plan.slot);
        let version = self
            .round
            .input
            .versions
            .of_task(task)
            .unwrap_or(self.version);
        let own = self
            .round
            .records
            .claims(hosts, self.version, version, slot);
        let mut all = self.all_claims(slot);
        all.retain(|it| {
            it.is_guarded(self.round.records.get(&it.key))
                && own.iter().any(|other| other.key == it.key)
        });
        all
    }

    /// Returns what the node of a task must find, or why the task must not start yet.
    pub(super) fn expected_data(&self, task: &Task) -> Result<BTreeMap<String, Found>, Wait> {
        let mut expected = BTreeMap::new();
        let Some(host) = self.round.hosts.of(task) else {
            return Ok(expected);
        };
        for VolumeClaim {
            key,
            is_writable,
            is_exclusive,
            ..
        } in self.guarded(task)
        {
            let (node, what) = (&host.node.name, describe(&key.volume));
            let used = self
                .round
                .records
                .get(&key)
                .filter(|it| it.node == host.node.id);
            let found = used.and_then(|it| host.finds(&key, it));
            match (used.and_then(|it| it.data.identity), found) {
                (_, Some(Found::Unreadable)) => {
                    return Err(Wait::Blocked(format!(
                        "waits because node {node} cannot read {what}; check its storage"
                    )));
                }
                (Some(identity), Some(found)) if found.is(identity) => {
                    if identity == Found::Shared && is_writable && is_exclusive {
                        self.check_sole_writer(task, &key)?;
                    }
                    expected.insert(
                        volumes::name_on(&key.volume, host.node).into_owned(),
                        identity,
                    );
                }
                // Docker refuses the task, or creates the directory at its start.
                (None, Some(Found::Missing)) if volumes::is_path(&key.volume) => {}
                // Its own state shows that it is being prepared.
                _ if task.status.state < TaskState::Ready => {
                    return Err(Wait::Passing(String::new()));
                }
                _ => {
                    let reason = format!("waits until node {node} has examined {what}");
                    let due_ms = task.plan.since_ms.saturating_add(task.plan.delay_ms);
                    if self.now_ms().saturating_sub(due_ms) >= EXAMINATION_MS {
                        return Err(Wait::Blocked(reason));
                    }
                    return Err(Wait::Passing(reason));
                }
            }
        }
        Ok(expected)
    }

    /// Returns the time by which nodes have stopped the predecessors of a task that the cluster has forgotten.
    pub(super) fn forgotten_deadline_ms(&self, task: &Task) -> u64 {
        let grace_ns = self.version.spec.container().stop_grace_period;
        let grace_ms = grace_ns.unwrap_or(STOP_GRACE) / 1_000_000;
        task.plan
            .since_ms
            .saturating_add(grace_ms + FORGOTTEN_MARGIN_MS)
    }

    /// Fails while a predecessor on another node may write to shared storage. Each node checks its own containers.
    fn check_sole_writer(&self, task: &Task, key: &VolumeKey) -> Result<(), Wait> {
        let (hosts, all) = (&self.round.hosts, self.round.input.workloads);
        let writes = |other: &Task| {
            let version = self.round.input.versions.of_task(other);
            let places = version.map(|it| volumes::places(&it.spec, other.plan.slot, None));
            places.into_iter().flatten().any(|it| {
                let (own, theirs) = (Path::new(&key.volume), Path::new(&it.name));
                it.is_writable && (own.starts_with(theirs) || theirs.starts_with(own))
            })
        };
        let is_predecessor = |other: &Task| {
            if other.service != task.service {
                return !all.services.contains_key(&other.service);
            }
            // Other replicas may mount a parent directory on purpose.
            if other.plan.slot != task.plan.slot && self.version.spec.mode.slots() > Some(1) {
                return false;
            }
            let may_overlap = task.plan.starts_first
                && other.plan.desired != Desired::Remove
                && !hosts.has_lost(other);
            // With a name that depends on the node, other nodes have other data.
            !may_overlap && key.slot.is_none()
        };
        let others = all.tasks.values().filter(|other| {
            !other.plan.data.is_withheld
                && !hosts.is_over(other)
                && is_predecessor(other)
                && writes(other)
        });
        // A task may have moved after the backup that was restored. Managers cannot know whether their disks were
        // reverted, so without a restore a node's word counts only until its forgotten task must have stopped.
        let trusts_reports = all.restored > 0 || self.now_ms() < self.forgotten_deadline_ms(task);
        let unknown = hosts.by_id.values().filter(|host| {
            let may_run = all.unheard.contains(&host.node.id)
                || trusts_reports && host.engine.forgotten.contains(&key.service);
            may_run && self.version.violated(host.node, host.engine).is_none()
        });
        let mut writers = others.filter_map(|other| hosts.of(other)).chain(unknown);
        match writers.find(|host| Some(host.node.id) != task.plan.node) {
            Some(host) if host.is_up => Err(Wait::Passing(format!(
                "waits for the previous task on node {} to stop",
                host.node.name
            ))),
            Some(host) => Err(Wait::Blocked(silent_writer(&host.node.name, key))),
            None => Ok(()),
        }
    }
}

/// Returns why a task waits for a node that may use its shared storage.
pub(super) fn silent_writer(node: &str, key: &VolumeKey) -> String {
    format!(
        "waits for node {node}, which may still write to the shared {}; if that host is off, run 'weft node rm --force {node}'; {FAILOVER}",
        describe(&key.volume)
    )
}
