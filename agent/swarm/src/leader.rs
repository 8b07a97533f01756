//! Proposes the planner's decisions while this node leads.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{debug, info};
use weft_api::plugin::is_refusal;
use weft_api::types::ApiError;
use weft_model::ServiceId;
use weft_model::workload::{UpdatePhase, WorkloadCommand, WorkloadPlan, Workloads};
use weft_tasks::plan::plan;
use weft_tasks::short_line;

use crate::shared::{Shared, random};

/// Pause after a failed proposal.
const RETRY: Duration = Duration::from_millis(200);
/// Longest time between two plans, in case the clock is set.
const RESYNC: Duration = Duration::from_secs(10);

/// Never returns.
pub(crate) async fn lead(shared: Arc<Shared>) {
    let mut changed = shared.changed.subscribe();
    loop {
        changed.mark_unchanged();
        match round(&shared).await {
            Ok(again_in) => {
                _ = timeout(again_in.unwrap_or(RESYNC).min(RESYNC), changed.changed()).await
            }
            Err(error) => {
                debug!(%error, "cannot apply a plan of tasks yet");
                sleep(RETRY).await;
            }
        }
    }
}

/// Makes one plan and proposes it. Returns the time after which the same rows need another.
async fn round(shared: &Arc<Shared>) -> Result<Option<Duration>, ApiError> {
    let Some(workloads) = shared.backend.workloads() else {
        return Ok(None);
    };
    // Tasks and records of volumes outlive their workloads.
    let is_empty = workloads.services.is_empty()
        && workloads.tasks.is_empty()
        && workloads.volumes.is_empty()
        && workloads.transfers.is_empty();
    if is_empty || !shared.backend.is_leader() {
        return Ok(None);
    }
    let (this, seed) = (shared.clone(), u64::from_ne_bytes(random()?));
    // A large plan must not delay heartbeats.
    let planned =
        tokio::task::spawn_blocking(move || this.with_plan_input(&workloads, seed, plan)).await;
    let decisions = planned.map_err(|error| ApiError::failed(error.to_string()))?;
    for command in decisions.commands {
        log_transfers(&command);
        let rollback = match command {
            WorkloadCommand::Rollback { id, .. } => Some(id),
            _ => None,
        };
        match (shared.backend.submit(command).await, rollback) {
            (Err(error), Some(id)) if is_refusal(&error) => {
                if let Some(command) = shared
                    .backend
                    .workloads()
                    .and_then(|all| pause(&all, id, &error))
                {
                    shared.backend.submit(command).await?;
                }
            }
            (result, _) => _ = result?,
        }
    }
    Ok(decisions.again_in)
}

/// Pauses a failed update whose rollback the cluster refuses, for example because its port is taken.
fn pause(workloads: &Workloads, id: ServiceId, refusal: &ApiError) -> Option<WorkloadCommand> {
    let workload = workloads.services.get(&id)?;
    let mut update = workload
        .update
        .clone()
        .filter(|update| update.phase == UpdatePhase::Failed)?;
    update.phase = UpdatePhase::Paused;
    update.reason = short_line(&format!("{}; cannot roll back: {refusal}", update.reason));
    let plan = WorkloadPlan {
        id,
        base: Some(workload.basis()),
        update: Some(update),
        tasks: Vec::new(),
        removals: Vec::new(),
    };
    Some(WorkloadCommand::Plan {
        base: workloads.planned,
        plans: vec![plan],
        volumes: Vec::new(),
        transfers: Vec::new(),
    })
}

fn log_transfers(command: &WorkloadCommand) {
    let WorkloadCommand::Plan { transfers, .. } = command else {
        return;
    };
    for it in transfers {
        info!(kind = %it.kind, volumes = ?it.volumes.keys(), phase = ?it.phase, reason = it.error, "a transfer advances");
    }
}
