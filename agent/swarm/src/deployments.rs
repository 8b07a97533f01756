//! Updates the services whose files have changed, unless a deployment does.
//!
//! `docker stack deploy` sends a stack's files first. Then it asks the registry about each image, and sends the service.
//! A service takes its new files with that spec.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::debug;
use weft_engine::labels::STACK;
use weft_model::Labels;
use weft_model::workload::{Workload, WorkloadCommand, Workloads};
use weft_tasks::version::Versions;

use crate::shared::{Shared, now_ms};

/// Time without a change of a stack after which the leader acts, in case the deployment's manager has failed.
const ABANDONED_MS: u64 = 120_000;
const POLL: Duration = Duration::from_millis(500);

/// Never returns.
pub(crate) async fn follow(shared: Arc<Shared>) {
    let mut changed = shared.changed.subscribe();
    loop {
        changed.mark_unchanged();
        let all = shared.backend.workloads().unwrap_or_default();
        let waiting = { all.services.values() }.filter(|row| !row.pending_files.is_empty());
        let waiting: Vec<_> = waiting.collect();
        if waiting.is_empty() {
            drop(all);
            let _ = changed.changed().await;
            continue;
        }
        let (versions, ended) = (shared.versions(&all), shared.activity.ended(&all));
        for row in waiting {
            let is_due = !row.pending_files.is_disjoint(&ended)
                || (shared.backend.is_leader() && !may_get_spec(&all, &versions, row, now_ms()));
            if is_due
                && let Err(error) = shared
                    .backend
                    .submit(WorkloadCommand::TakeFiles(row.id))
                    .await
            {
                debug!(%error, "cannot update a service with its new files yet");
            }
        }
        sleep(POLL).await;
    }
}

/// Whether a workload's pending files belong to its stack, and that has changed recently.
fn may_get_spec(all: &Workloads, versions: &Versions, workload: &Workload, now_ms: u64) -> bool {
    let labels_of = |row: &Workload| versions.current(row).map(|it| &it.spec.labels);
    let Some(stack) = labels_of(workload).and_then(|labels| labels.get(STACK)) else {
        return false;
    };
    let is_in_stack = |labels: &Labels| labels.get(STACK) == Some(stack);
    let files = workload
        .pending_files
        .iter()
        .filter_map(|id| all.files.get(id));
    let files = files.filter(|file| is_in_stack(&file.spec.labels));
    let services = all
        .services
        .values()
        .filter(|row| labels_of(row).is_some_and(is_in_stack));
    let mut stamps = { files.clone().map(|file| file.stamp) }.chain(services.map(|row| row.stamp));
    files.count() > 0 && stamps.any(|stamp| now_ms.abs_diff(stamp.updated_ms) < ABANDONED_MS)
}

#[cfg(test)]
mod tests;
