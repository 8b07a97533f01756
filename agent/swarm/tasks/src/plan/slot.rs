//! The tasks of one slot while they are planned.

use std::borrow::Cow;

use weft_model::workload::{Desired, Slot, Task, TaskPlan};

/// The newest task comes first. Changed and new ones are owned.
pub(super) struct SlotTasks<'a> {
    pub(super) key: Slot,
    pub(super) tasks: Vec<Cow<'a, Task>>,
}

impl<'a> SlotTasks<'a> {
    /// `tasks` are sorted by slot, the newest first.
    pub(super) fn all(tasks: &[&'a Task]) -> Vec<Self> {
        let slots = tasks.chunk_by(|one, other| one.plan.slot == other.plan.slot);
        slots
            .map(|tasks| Self {
                key: tasks[0].plan.slot,
                tasks: tasks.iter().copied().map(Cow::Borrowed).collect(),
            })
            .collect()
    }

    pub(super) fn empty(key: Slot) -> Self {
        Self {
            key,
            tasks: Vec::new(),
        }
    }

    /// Returns the places of the tasks that shall run: at most the head and its predecessor.
    fn wanted(&self) -> impl Iterator<Item = usize> {
        (0..self.tasks.len()).filter(|place| self.tasks[*place].is_wanted())
    }

    /// Returns the place of the newest task that shall run.
    pub(super) fn head(&self) -> Option<usize> {
        self.wanted().next()
    }

    /// Returns the place of the task that serves until the head replaces it.
    pub(super) fn predecessor(&self) -> Option<usize> {
        self.wanted().nth(1)
    }

    /// Returns the head, or else the last task that has ended. `None` if the slot is unused.
    pub(super) fn current(&self) -> Option<&Task> {
        let task = self.tasks.get(self.head().unwrap_or(0))?;
        (task.plan.desired != Desired::Remove).then_some(&**task)
    }

    /// Whether the restart policy leaves it empty.
    pub(super) fn is_finished(&self) -> bool {
        self.current().is_some_and(|task| task.plan.is_final)
    }

    pub(super) fn is_serving(&self) -> bool {
        self.tasks.iter().any(|task| task.is_serving())
    }

    /// Returns a task's plan for a change, and counts the change.
    pub(super) fn edit(&mut self, place: usize, changes: &mut usize) -> &mut TaskPlan {
        *changes += usize::from(matches!(self.tasks[place], Cow::Borrowed(_)));
        &mut self.tasks[place].to_mut().plan
    }
}
