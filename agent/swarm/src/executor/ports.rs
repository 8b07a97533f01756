//! Reports the ports that Docker publishes for this node's tasks, so that floating IPs and probes know them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::debug;
use weft_engine::objects::Container;
use weft_model::command::NodeChange;
use weft_model::workload::TaskState;
use weft_model::{Protocol, TaskPort, TaskPortState, TaskPorts, limits};

use super::Executor;

/// Shortest time between two reports.
const PAUSE: Duration = Duration::from_millis(500);

/// A task's container at its last inspection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct InspectedPorts {
    /// Protocol, target and published port. Those that Docker chooses differ between hosts, and are left out.
    fixed: Vec<(Protocol, u16, u16)>,
    is_paused: bool,
}

impl InspectedPorts {
    pub(super) fn of(container: &Container) -> Self {
        Self {
            fixed: container.fixed_host_ports(),
            is_paused: container.state.status == "paused",
        }
    }
}

impl Executor {
    /// Never returns.
    pub(super) async fn report_ports(&self) {
        let (mut assignment, mut inspected, mut view) = (
            self.assignment.subscribe(),
            self.docker.inspected.subscribe(),
            self.shared.changed.subscribe(),
        );
        loop {
            sleep(PAUSE).await;
            if let (Some(this), Some(ports)) = (self.shared.backend.local_node(), self.task_ports())
                && self.shared.plugin().with_view(|view| {
                    view.nodes
                        .get(&this)
                        .is_some_and(|row| *row.task_ports != ports)
                })
            {
                let change = NodeChange {
                    task_ports: Some(Arc::new(ports)),
                    ..NodeChange::default()
                };
                if let Err(error) = self.shared.backend.report_node(this, change).await {
                    debug!(%error, "cannot report the ports of tasks yet");
                    continue;
                }
            }
            tokio::select! {
                _ = assignment.changed() => {}
                _ = inspected.changed() => {}
                _ = view.changed() => {}
            }
        }
    }

    /// Returns `None` until a restarted agent has seen its running tasks.
    fn task_ports(&self) -> Option<TaskPorts> {
        let (assignment, inspected) = (self.assignment()?, self.docker.inspected.borrow());
        let mut ports = TaskPorts::new();
        for task in assignment
            .tasks
            .values()
            .map(|it| &it.task)
            .filter(|it| !it.status.state.has_ended())
        {
            let is_running = task.status.state == TaskState::Running;
            let container = match inspected.get(&task.id) {
                Some(container) => container,
                None if is_running && !task.status.ports.is_empty() => return None,
                None => continue,
            };
            let state = if container.is_paused {
                TaskPortState::Paused
            } else if is_running && task.is_wanted() {
                TaskPortState::Serving
            } else {
                TaskPortState::Changing
            };
            for &(protocol, target, published) in &container.fixed {
                let port = TaskPort {
                    state,
                    service: task.service,
                    target,
                };
                ports
                    .entry((protocol, published))
                    .and_modify(|known| *known = port.min(*known))
                    .or_insert(port);
            }
        }
        Some(ports.into_iter().take(limits::TASK_PORTS).collect())
    }
}
