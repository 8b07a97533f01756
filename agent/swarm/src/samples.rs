//! Rows for tests.

use weft_model::workload::{Cause, Desired, Restarts, Slot, Stamp, Task, TaskPlan, TaskStatus};
use weft_model::{NodeId, ServiceId, TaskId};

/// Returns a new task; all its IDs are the lowest ones.
pub(crate) fn task(desired: Desired) -> Task {
    let plan = TaskPlan {
        data: weft_model::workload::DataPlan::default(),
        slot: Slot::Number(1),
        serial: 0,
        definition: 1,
        iteration: None,
        node: Some(NodeId::MIN),
        home: None,
        desired,
        cause: Cause::Vacancy,
        starts_first: false,
        is_final: false,
        restarts: Restarts::default(),
        since_ms: 0,
        delay_ms: 0,
        settled_ms: None,
        reason: String::new(),
        warning: String::new(),
        follows_listener: false,
    };
    Task {
        id: TaskId::MIN,
        service: ServiceId::MIN,
        stamp: Stamp::default(),
        plan,
        status: TaskStatus::default(),
    }
}
