//! Events about tasks. These are no part of the view, so a manager compares successive reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_api::types::{Event, EventAction, EventObject, EventType, Task};
use weft_model::{Revision, ServiceId};
use weft_observe::events::fields::task_changes;
use weft_raft::control::ControlPlane;

use super::warnings::warning;
use crate::task_report::{TaskReader, TaskReport};

/// Interval between comparisons, each of which reads all tasks.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);

/// The tasks as listeners know them.
#[derive(Default)]
pub(super) struct TaskEvents {
    reader: TaskReader,
    /// `None` until this node is a manager with its own copy. The first report is no news.
    known: Option<TaskReport>,
    read_at: Option<Revision>,
}

impl TaskEvents {
    /// Returns the changes since the last call, as events of `revision`.
    pub(super) fn poll(&mut self, control: &ControlPlane, revision: Revision) -> Vec<Event> {
        let newest = control.workloads().map(|all| all.revision);
        if std::mem::replace(&mut self.read_at, newest) == newest {
            return Vec::new();
        }
        let Some(now) = self.reader.read(control) else {
            self.read_at = None;
            return Vec::new();
        };
        let events = self
            .known
            .as_ref()
            .map(|before| differences(before, &now, revision));
        self.known = Some(now);
        events.unwrap_or_default()
    }
}

fn differences(before: &TaskReport, now: &TaskReport, revision: Revision) -> Vec<Event> {
    let event = |action, task: &Task, changes| Event {
        name: Some(task.name.clone()),
        object: (action != EventAction::Removed).then(|| EventObject::Task(Box::new(task.clone()))),
        node: task.node.clone(),
        service: Some(task.service.clone()),
        changes,
        reason: task.reason.clone(),
        ..Event::new(revision, EventType::Task, action, &task.id)
    };
    let mut former: BTreeMap<_, _> = tasks(before).map(|task| (&task.id, task)).collect();
    let changed = tasks(now).filter_map(|task| match former.remove(&task.id) {
        None => Some(event(
            EventAction::Created,
            task,
            task_changes(None, Some(task)),
        )),
        Some(old) => (old != task).then(|| {
            event(
                EventAction::Changed,
                task,
                task_changes(Some(old), Some(task)),
            )
        }),
    });
    let mut events: Vec<Event> = changed.collect();
    events.extend(
        former
            .values()
            .map(|old| event(EventAction::Removed, old, task_changes(Some(old), None))),
    );
    let (was, is) = (warnings(before), warnings(now));
    for (action, news) in [
        (EventAction::Cleared, &was - &is),
        (EventAction::Warning, &is - &was),
    ] {
        events.extend(news.into_iter().map(|(id, name, message)| {
            warning(
                Event::new(revision, EventType::Service, action, id),
                Some(name),
                None,
                message,
            )
        }));
    }
    events
}

fn tasks(report: &TaskReport) -> impl Iterator<Item = &Task> {
    report.values().flat_map(|(_, workload)| &workload.tasks)
}

fn warnings(report: &TaskReport) -> BTreeSet<(&ServiceId, &String, &String)> {
    let all = report.iter().flat_map(|(id, (name, workload))| {
        workload.warnings.iter().map(move |text| (id, name, text))
    });
    all.collect()
}

#[cfg(test)]
mod tests {
    use weft_api::types::EventAction::{Changed, Cleared, Created, Removed, Warning};
    use weft_api::types::Workload;

    use super::*;

    fn report(state: &str, warning: Option<&str>) -> TaskReport {
        let workload = Workload {
            tasks: vec![Task {
                state: state.to_owned(),
                ..Task::default()
            }],
            warnings: Vec::from_iter(warning.map(str::to_owned)),
            ..Workload::default()
        };
        [(ServiceId::new([1; _]), ("web".to_owned(), workload))].into()
    }

    #[test]
    fn each_change_is_reported_once() {
        let actions = |before, now| {
            let events = differences(before, now, 7).into_iter();
            events.map(|event| event.action).collect::<Vec<_>>()
        };
        let (none, running) = (TaskReport::new(), report("running", None));
        let pending = report("pending", Some("no suitable node"));
        assert_eq!(actions(&none, &pending), [Created, Warning]);
        assert_eq!(actions(&pending, &pending), []);
        assert_eq!(actions(&pending, &running), [Changed, Cleared]);
        assert_eq!(actions(&pending, &none), [Removed, Cleared]);
    }
}
