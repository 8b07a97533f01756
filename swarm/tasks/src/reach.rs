//! Finds the task that a client means by the name of a container.

use weft_model::View;
use weft_model::name::SHORT_ID;
use weft_model::workload::{Slot, Task, TaskState, Workloads};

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
    let status = &task.status;
    let runs = matches!(status.state, TaskState::Starting | TaskState::Running);
    // A lost node cannot report the end of a task that has been replaced.
    (
        task.is_serving(),
        runs && task.is_wanted(),
        status.has_started,
        task.plan.serial,
    )
}
