//! Keeps replicas on one image if their spec has only a tag.
//!
//! Each node resolves a tag by itself, and uses the image that it has if the pull fails. So the first task chooses the
//! image, and later tasks get the same one while a task with that image is meant to run.

use std::collections::BTreeSet;

use weft_model::Revision;
use weft_model::workload::{Task, TaskImage, WorkloadCommand, Workloads};

use crate::version::Versions;

/// The tasks of a service that have the same containers as one of them.
pub struct Siblings<'a> {
    all: &'a Workloads,
    task: &'a Task,
    definitions: BTreeSet<Revision>,
}

impl<'a> Siblings<'a> {
    /// Finds the siblings of a task. Scaling, for example, adds a definition but replaces no task.
    pub fn of(all: &'a Workloads, versions: &Versions, task: &'a Task) -> Self {
        let service = task.service;
        let fingerprint = |definition| Some(versions.get(service, definition)?.fingerprint);
        let own = fingerprint(task.plan.definition);
        let definitions = all
            .definitions
            .range((service, Revision::MIN)..=(service, Revision::MAX))
            .map(|((_, definition), _)| *definition)
            .filter(|definition| fingerprint(*definition) == own)
            .collect();
        Self {
            all,
            task,
            definitions,
        }
    }

    /// Returns the image that the live ones have.
    pub fn image(&self) -> Option<TaskImage> {
        self.all.image_of_siblings(self.task.id, &self.definitions)
    }

    /// Whether any has ever started, so that the task continues a deployment instead of beginning one.
    pub fn have_started(&self) -> bool {
        self.all.tasks.values().any(|other| {
            other.service == self.task.service
                && other.status.has_started
                && self.definitions.contains(&other.plan.definition)
        })
    }

    /// Returns the command that gives the task this image, unless a sibling comes first with another.
    pub fn propose(&self, image: TaskImage) -> WorkloadCommand {
        WorkloadCommand::SetImage {
            task: self.task.id,
            definitions: self.definitions.clone(),
            image,
        }
    }
}
