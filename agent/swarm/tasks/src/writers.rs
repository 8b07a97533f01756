//! Decides whether a container on a task's host must end before the task starts.
//!
//! The planner cannot decide this: it knows neither Swarm's containers nor those of a former membership.

use std::path::PathBuf;

use weft_model::workload::{Desired, Task};

/// A volume or a path of the host that a container mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    /// Name of the volume; `None` for a bound path.
    pub volume: Option<String>,
    /// Its place on the host; empty if unknown.
    pub path: PathBuf,
    /// Whether the container can write to it.
    pub is_writable: bool,
    /// Whether it is network storage, which services share on purpose.
    pub is_remote: bool,
}

/// Who has started the container of another task.
#[derive(Clone, Copy, Debug)]
pub enum Origin<'a> {
    /// This agent, for a task that the cluster knows.
    Known(&'a Task),
    /// This agent, before a restore or in a former membership.
    Forgotten,
    /// Swarm.
    Swarm {
        /// Whether its service has the name of the starting task's service, or has been removed.
        is_predecessor: bool,
    },
}

impl Storage {
    fn overlaps(&self, other: &Self) -> bool {
        if let (Some(one), Some(other)) = (&self.volume, &other.volume) {
            return one == other;
        }
        // A socket holds no data.
        let holds_data = |it: &Self| {
            it.path.is_absolute() && it.path.extension().is_none_or(|ending| ending != "sock")
        };
        holds_data(self)
            && holds_data(other)
            && (self.path.starts_with(&other.path) || other.path.starts_with(&self.path))
    }
}

/// Returns the storage of `task` for which it must wait until another task's container has ended.
pub fn contested<'s>(
    task: &Task,
    own: &'s [Storage],
    origin: Origin<'_>,
    theirs: &[Storage],
) -> Option<&'s Storage> {
    let is_predecessor = match origin {
        Origin::Known(other) if other.plan.desired == Desired::Remove => true,
        Origin::Known(other) => {
            (other.service, other.plan.slot) == (task.service, task.plan.slot)
                && other.plan.serial < task.plan.serial
                && !task.plan.starts_first
        }
        Origin::Forgotten => true,
        Origin::Swarm { is_predecessor } => is_predecessor,
    };
    let is_swarms = matches!(origin, Origin::Swarm { .. });
    own.iter().find(|wanted| {
        theirs.iter().filter(|it| it.is_writable).any(|used| {
            // A stack may be deployed to both systems under different names, with an external volume.
            let is_same_volume = wanted.volume.is_some() && wanted.volume == used.volume;
            (is_predecessor && wanted.overlaps(used))
                || (is_swarms && is_same_volume && wanted.is_writable && !wanted.is_remote)
        })
    })
}
