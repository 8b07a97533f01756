//! Finds the task that a client means by the name of a container.

use weft_model::View;
use weft_model::name::SHORT_ID;
use weft_model::workload::{Slot, Task, TaskState, Workloads};

/// Names in the list of choices.
const CHOICES: usize = 5;

/// The running tasks of a service that a client names in place of a container.
pub struct Replicas<'a> {
    /// Its name.
    pub service: &'a str,
    /// One for each slot.
    pub tasks: Vec<&'a Task>,
}

impl<'a> Replicas<'a> {
    /// Returns `None` unless `wanted` is the name or the ID of a service.
    pub fn of(all: &'a Workloads, wanted: &str) -> Option<Self> {
        let (id, mut services) = (wanted.parse().ok(), all.all_current().map(|it| &it.service));
        let service = services.find(|it| it.name == wanted || Some(it.id) == id)?;
        let own = all
            .tasks
            .values()
            .filter(|task| task.service == service.id && runs(task));
        let mut tasks = Vec::from_iter(own.map(|task| &**task));
        tasks.sort_by_key(|task| (task.plan.slot, std::cmp::Reverse(rank(task))));
        tasks.dedup_by_key(|task| task.plan.slot);
        Some(Self {
            service: &service.name,
            tasks,
        })
    }

    /// Lists the names of the tasks.
    pub fn advice(&self, view: &View) -> String {
        let service = self.service;
        let names = self.tasks.iter().take(CHOICES).map(|task| {
            if let Slot::Node(id) = task.plan.slot
                && let Some(node) = view.nodes.get(&id)
            {
                return format!("{service}.{}", node.name);
            }
            format!("{service}.{}", task.plan.slot)
        });
        let names = Vec::from_iter(names).join(", ");
        match self.tasks.len() {
            0 => format!("it has no running task, see 'docker service ps {service}'"),
            1..=CHOICES => format!("name a task: {names}"),
            _ => format!("name a task: {names}, or another of 'docker service ps {service}'"),
        }
    }
}

/// Returns the task with this container, which is named in one of three ways:
///
/// - `SERVICE.SLOT.TASK`, the container's name
/// - `SERVICE.SLOT`, where a global service's slot is the name or the ID of a node
/// - the container's ID, with at least the digits that Docker shows. Fewer could be a mistyped name, such as `db`.
pub fn find<'a>(view: &View, all: &'a Workloads, wanted: &str) -> Result<Option<&'a Task>, String> {
    let tasks = all.tasks.values().map(|task| &**task);
    let tasks = tasks.filter(|task| !task.status.container.is_empty());
    let Some((_, last)) = wanted.rsplit_once('.') else {
        let is_id = wanted.len() >= SHORT_ID && wanted.bytes().all(|it| it.is_ascii_hexdigit());
        let mut found = tasks.filter(|task| is_id && task.status.container.starts_with(wanted));
        // Nodes report the IDs themselves, so one could claim another's.
        return match (found.next(), found.next()) {
            (only, None) => Ok(only),
            _ => Err(format!(
                "container {wanted} is ambiguous: several tasks have that ID; use SERVICE.SLOT"
            )),
        };
    };
    if let Some(task) = last.parse().ok().and_then(|id| all.tasks.get(&id)) {
        let is_named = all.name_of(task) == wanted && !task.status.container.is_empty();
        return Ok(is_named.then_some(task));
    }
    let found = all.all_current().find_map(|definition| {
        let rest = wanted.strip_prefix(&definition.service.name)?;
        Some((&definition.service, rest.strip_prefix('.')?))
    });
    let Some((service, slot)) = found else {
        return Ok(None);
    };
    let named = view.nodes.values().filter(|node| node.name == slot);
    let mut slots: Vec<_> = named.map(|node| Slot::Node(node.id)).collect();
    slots.extend(slot.parse().map(Slot::Number));
    slots.extend(slot.parse().map(Slot::Node));
    let own = tasks.filter(|task| task.service == service.id && slots.contains(&task.plan.slot));
    Ok(own.max_by_key(|task| rank(task)))
}

/// Prefers the task that serves. If none runs, the last one that has run has the logs.
fn rank(task: &Task) -> (bool, bool, bool, u64) {
    (
        task.is_serving(),
        runs(task),
        task.status.has_started,
        task.plan.serial,
    )
}

/// A lost node cannot report the end of a task that has been replaced.
fn runs(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Starting | TaskState::Running) && task.is_wanted()
}
